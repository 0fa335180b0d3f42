//! Collects the sentences of an answer, and follows the links between records: back from a job to
//! a person or a fault, and on to what it led to.

use super::query::TimelineQuery;
use super::record::{Record, has_word};
use super::sentence::capitalise;
use super::source::{TimelineError, TimelineScanFilter};
use super::subject::{dependencies, subjects_of};
use super::{faults, job_timeline, triggers, wording};
use crate::cause::Trigger;
use std::collections::BTreeSet;
use tiebeam_proto::Kind;
use tiebeam_proto::timeline::name_of;

/// The jobs that begin because of another job.
const FOLLOWERS: [&str; 4] = ["template_apply", "config_revert", "config_promote", "device_return"];
const FOLLOWERS_MAX: usize = 5;
/// A bundle's records may form any graph.
const LINKS_MAX: usize = 30;

pub(super) struct Answer<'a> {
    pub question: &'a TimelineQuery<'a>,
    pub sentences: Vec<String>,
    /// The jobs that have a sentence of their own.
    pub told: BTreeSet<String>,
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

    /// Says what a job did, after the words `lead` if there are any, and then why it ran.
    pub fn job(&mut self, lead: &str, job: &Record) -> Result<(), TimelineError> {
        if self.has_told(job) {
            return Ok(());
        }
        let whole = self.whole_of(job)?;
        let mut sentence = whole.as_ref().unwrap_or(job).sentence(&self.question.names, "");
        if let Some(whole) = &whole {
            self.told.insert(job.id().to_owned());
            if self.has_told(whole) {
                return Ok(());
            }
            sentence += &format!(" That included {} (job {}).", job.call(), job.id());
        }
        self.say(if lead.is_empty() {
            capitalise(&sentence)
        } else {
            format!("{lead} {sentence}")
        });
        self.causes(whole.as_ref().unwrap_or(job))
    }

    /// Like `job`, with its warning. A failure is also compared with its last success.
    pub fn run(&mut self, lead: &str, job: &Record) -> Result<(), TimelineError> {
        if self.has_told(job) {
            return Ok(());
        }
        self.job(lead, job)?;
        self.warning(job);
        if job.has_failed() {
            job_timeline::compare(self, job, job_timeline::last_success(self.question, job)?)?;
        }
        Ok(())
    }

    pub fn warning(&mut self, job: &Record) {
        let warning =
            job.warnings.first().map(|it| wording::with_node_names(it, &self.question.names));
        self.say_all(warning.map(|text| format!("Job {} warned: {text}.", job.id())));
    }

    /// The job that a person has started, if `job` is a step of it that went well.
    fn whole_of(&self, job: &Record) -> Result<Option<Record>, TimelineError> {
        let mut whole: Option<Record> = None;
        for _ in 0..if job.is_ok() { LINKS_MAX } else { 0 } {
            let Some(id) = &whole.as_ref().unwrap_or(job).parent else { break };
            let Some(parent) = self.question.job(id)? else { break };
            whole = Some(parent);
        }
        Ok(whole.filter(|it| job.kind == Some(Kind::Act) && !it.has_failed()))
    }

    /// Follows a job, which the last sentence has described, back to a person or a fault.
    pub fn causes(&mut self, job: &Record) -> Result<(), TimelineError> {
        let id = job.id();
        if !self.told.insert(id.to_owned()) || self.told.len() > LINKS_MAX {
            return Ok(());
        }
        if let Some(parent) = &job.parent {
            return self.linked_job(&format!("Job {id} was a step of a larger one:"), parent);
        }
        if job.is_automatic && job.cause.triggers.is_empty() {
            self.say(format!("The record of job {id} does not name its trigger."));
        }
        if let Some(first) = self.first_of_failures(job)? {
            self.first_failure(job, &first)?;
        }
        for trigger in &triggers::of(self.question, job)? {
            match trigger {
                Trigger::Job(cause) if !job.cause.triggers.contains(trigger) => {
                    self.late_change(job, cause)?;
                }
                Trigger::Job(cause) => self.linked_job(&format!("Job {id} ran because"), cause)?,
                Trigger::Event(event, Some(node)) => {
                    let name = name_of(&self.question.names, *node);
                    self.say(format!("The event `{event}` of {name} triggered job {id}."));
                    let begun = job.stages.submitted.unwrap_or_default();
                    self.say_all(faults::during(self.question, begun..=begun, Some(&[*node]))?);
                }
                Trigger::Event(event, None) if job.is_rollout() => {
                    self.say(format!("The event `{event}` triggered job {id}."));
                }
                // The job's reason has these in words.
                Trigger::Event(..) | Trigger::Due(_) => {}
            }
        }
        // What changed before a failure explains more than the schedule does.
        if job.has_failed() { Ok(()) } else { self.schedule_of(job) }
    }

    pub fn schedule_of(&mut self, job: &Record) -> Result<(), TimelineError> {
        for schedule in job.cause.uses.keys().filter(|path| path.starts_with("schedules/")) {
            let then = TimelineQuery { until: job.stages.submitted, ..self.question.clone() };
            if let Some(change) = then.last_change(schedule, None)? {
                self.job("Earlier,", &change)?;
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

    fn first_failure(&mut self, job: &Record, first: &Record) -> Result<(), TimelineError> {
        let mut all = triggers::of(self.question, first)?;
        all.retain(|it| matches!(it, Trigger::Job(_)) && job.is_same_failure(first));
        let (recorded, late): (Vec<_>, Vec<_>) =
            all.iter().partition(|it| first.cause.triggers.contains(it));
        let lead = format!("It has failed so since job {}, which ran because", first.id());
        match recorded.first() {
            Some(Trigger::Job(cause)) => self.linked_job(&lead, cause)?,
            _ => self.job("It has failed ever since", first)?,
        }
        match late.first() {
            Some(Trigger::Job(cause)) => self.late_change(first, cause),
            _ => Ok(()),
        }
    }

    fn late_change(&mut self, rollout: &Record, change: &str) -> Result<(), TimelineError> {
        let lead = format!("Job {} included a change that came while it waited:", rollout.id());
        self.linked_job(&lead, change)
    }

    fn linked_job(&mut self, lead: &str, id: &str) -> Result<(), TimelineError> {
        match self.question.job(id)? {
            Some(job) => self.job(lead, &job)?,
            None if self.question.sees_all => {
                self.say(format!("{lead} somebody ran job {id}, which has no record here."))
            }
            None => self.say(format!("{lead} somebody ran a job that you cannot see.")),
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
            let (name, since) = (Some(name.into()), job.stages.submitted);
            let filter = TimelineScanFilter { name, since, ..question.until_then() };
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
            let is_related = is_direct(later)
                || (later.has_failed() || later.had_effect()) && {
                    let uses = dependencies(question, subjects_of(later))?;
                    uses.iter().any(|path| path != "nodes" && job.changes(path))
                };
            count += usize::from(is_related);
            if is_related && count <= FOLLOWERS_MAX {
                let lead = if is_direct(later) && later.cause.triggers.len() < 2 {
                    "Because of"
                } else {
                    "After"
                };
                self.job(&format!("{lead} job {},", job.id()), later)?;
            }
        }
        if count > FOLLOWERS_MAX {
            self.say(format!("{} more jobs followed {}.", count - FOLLOWERS_MAX, job.id()));
        }
        Ok(())
    }
}
