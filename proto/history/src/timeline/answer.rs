//! Collects the sentences of an answer, and follows the links between records: back from a job to
//! a person or a fault, and on to what it led to.

use super::faults;
use super::query::TimelineQuery;
use super::record::{Record, has_word};
use super::source::{TimelineError, TimelineScanFilter};
use super::subject::{dependencies, subjects_of};
use crate::cause::Trigger;
use std::collections::BTreeSet;
use tiebeam_proto::timeline::{Placed, name_of, rows};

/// The jobs that the daemon starts because of another job.
const FOLLOWERS: [&str; 3] = ["template_apply", "config_revert", "device_return"];
const FOLLOWERS_MAX: usize = 5;
/// A bundle's records may form any graph.
const LINKS_MAX: usize = 30;

pub(super) struct Answer<'a> {
    pub question: &'a TimelineQuery<'a>,
    pub sentences: Vec<String>,
    /// The jobs that have a sentence of their own.
    told: BTreeSet<String>,
}

impl<'a> Answer<'a> {
    pub fn new(question: &'a TimelineQuery<'a>) -> Answer<'a> {
        Answer { question, sentences: Vec::new(), told: BTreeSet::new() }
    }

    pub fn say(&mut self, sentence: String) {
        if !self.sentences.contains(&sentence) {
            self.sentences.push(sentence);
        }
    }

    pub fn say_all(&mut self, sentences: impl IntoIterator<Item = String>) {
        sentences.into_iter().for_each(|sentence| self.say(sentence));
    }

    pub fn has_told(&self, job: &Record) -> bool {
        self.told.contains(job.id())
    }

    pub fn mentions(&self, word: &str) -> bool {
        self.sentences.iter().any(|sentence| has_word(sentence, word))
    }

    /// The text of a record's row.
    pub fn effect(&self, record: &Record) -> String {
        let mut seen = record.seen.clone();
        // The author has the deferral already.
        seen.scheduling.not_before = None;
        let placed = Placed { index: 0, seen, time: record.at(), off_s: 0, log: 0 };
        let text = rows::row(&placed, &self.question.names).map(|row| row.text).unwrap_or_default();
        match record.outcome {
            None if record.job.is_some() => "it has not ended".to_owned(),
            _ if !record.is_ok() || !record.change.is_empty() => text,
            _ if text.is_empty() => "ok".to_owned(),
            _ => format!("ok, with {text}"),
        }
    }

    /// Says what a job did, after the words `lead`, and then why it ran.
    pub fn job(&mut self, lead: &str, job: &Record) -> Result<(), TimelineError> {
        if self.has_told(job) {
            return Ok(());
        }
        let effect = self.effect(job);
        self.say(format!("{lead} {} at {} ({}): {effect}.", job.name, job.at(), job.author()));
        self.causes(job)
    }

    /// Follows a job, which the last sentence has described, back to a person or a fault.
    pub fn causes(&mut self, job: &Record) -> Result<(), TimelineError> {
        let id = job.id();
        if !self.told.insert(id.to_owned()) || self.told.len() > LINKS_MAX {
            return Ok(());
        }
        if let Some(parent) = &job.parent {
            return self.linked_job(&format!("{id} was part of"), parent);
        }
        if job.is_automatic && job.cause.triggers.is_empty() {
            self.say(format!("The daemon started {id}. Its record does not name the trigger."));
        }
        if let Some(first) = self.first_of_failures(job)? {
            let cause = first.cause.triggers.iter().find_map(|trigger| match trigger {
                Trigger::Job(cause) if self.effect(&first) == self.effect(job) => Some(cause),
                _ => None,
            });
            match cause {
                Some(cause) => {
                    self.linked_job(
                        &format!("It has failed so since {}, after", first.id()),
                        cause,
                    )?;
                }
                None => self.job(&format!("Before {id}, it had failed already since"), &first)?,
            }
        }
        for trigger in &job.cause.triggers {
            match trigger {
                Trigger::Job(cause) => self.linked_job(&format!("{id} was triggered by"), cause)?,
                Trigger::Event(event, Some(node)) => {
                    let name = name_of(&self.question.names, *node);
                    self.say(format!("{id} was triggered by the event `{event}` of {name}."));
                    let begun = job.stages.submitted.unwrap_or_default();
                    self.say_all(faults::during(self.question, begun..=begun, Some(&[*node]))?);
                }
                // The job's reason has these in words.
                Trigger::Event(..) | Trigger::Due(_) => {}
            }
        }
        // What changed before a failure explains more than the schedule does.
        if job.has_failed() { Ok(()) } else { self.schedule_of(job) }
    }

    pub fn schedule_of(&mut self, job: &Record) -> Result<(), TimelineError> {
        let id = job.id();
        for schedule in job.cause.uses.keys().filter(|path| path.starts_with("schedules/")) {
            let then = TimelineQuery { until: job.stages.submitted, ..self.question.clone() };
            if let Some(change) = then.last_change(schedule, None)? {
                self.job(&format!("The schedule of {id} was last set by"), &change)?;
            }
        }
        Ok(())
    }

    /// The trigger of a job that was failing anyway is not the cause. That of the first failure is.
    fn first_of_failures(&self, job: &Record) -> Result<Option<Record>, TimelineError> {
        let name = FOLLOWERS.into_iter().find(|name| *name == job.name && job.has_failed());
        let then = TimelineQuery { until: job.stages.submitted, ..self.question.clone() };
        let is_same = |other: &Record| other.parameters == job.parameters && other.job != job.job;
        let earlier = then.jobs_named(name, job.param("name").unwrap_or_default(), 100, is_same)?;
        Ok(earlier.into_iter().take_while(Record::has_failed).last())
    }

    fn linked_job(&mut self, lead: &str, id: &str) -> Result<(), TimelineError> {
        match self.question.job(id)? {
            Some(job) => self.job(lead, &job)?,
            None if self.question.sees_all => {
                self.say(format!("{lead} {id}, which has no record here."))
            }
            None => self.say(format!("{lead} a job that you cannot see.")),
        }
        Ok(())
    }

    pub fn missed_runs(&mut self, run: &Record) -> Result<(), TimelineError> {
        let Some(missed) = run.cause.missed else { return Ok(()) };
        let next = run.stages.submitted.unwrap_or_default();
        self.say(format!("{missed}, until the run {} at {next}.", run.id()));
        let faults = faults::during(self.question, missed.first..=next, None)?;
        if faults.is_empty() && self.question.sees_all {
            self.say("No cause of that is on record.".to_owned());
        }
        self.say_all(faults);
        Ok(())
    }

    /// Says what became of a job: the jobs that it triggered, and the last rollout of each template
    /// that reads what it changed. Failures come first.
    pub fn consequences(&mut self, job: &Record) -> Result<(), TimelineError> {
        let question = self.question;
        let trigger = Trigger::Job(job.id().to_owned());
        let is_direct = |later: &Record| {
            later.cause.triggers.contains(&trigger) || later.param("job_id") == Some(job.id())
        };
        let mut found = Vec::new();
        let mut templates = BTreeSet::new();
        for name in FOLLOWERS {
            let since = job.stages.submitted;
            let filter = TimelineScanFilter { name: Some(name), since, ..question.until_then() };
            found.extend(question.search(filter, "", 1000, |later| {
                let revision = job.result.result_revision;
                let has_it = revision.is_some_and(|it| it <= later.scheduling.base_revision);
                let template = later.param("name").filter(|_| has_it && later.is_run());
                let is_last = template.is_some_and(|name| templates.insert(name.to_owned()));
                is_last || later.is_run() && is_direct(later)
            })?);
        }
        found.sort_by_key(|later| (later.is_ok(), later.at()));
        let mut count = 0;
        for later in &found {
            let is_related = is_direct(later) || {
                let uses = dependencies(question, subjects_of(later))?;
                uses.iter().any(|path| path != "nodes" && job.changes(path))
            };
            count += usize::from(is_related);
            if is_related && count <= FOLLOWERS_MAX {
                let verb = if is_direct(later) { "led to" } else { "was followed by" };
                self.job(&format!("{} {verb}", job.id()), later)?;
            }
        }
        if count > FOLLOWERS_MAX {
            self.say(format!("{} more jobs followed {}.", count - FOLLOWERS_MAX, job.id()));
        }
        Ok(())
    }
}
