//! Builds the report for any named thing. Its parts have a fixed order, so that a harmless later
//! change hides no cause: the present state, failures that still stand, the jobs that had an
//! effect, the last author of each field, and then the rest.

use super::answer::Answer;
use super::query::{HistoryTimelineReport, TimelineQuery};
use super::record::Record;
use super::source::TimelineError;
use super::state::LastChange;
use super::subject::{Subject, dependencies};
use super::timeline_scan::{HistoryTimelineScanResult, TimelineRowInclusion};
use super::{faults, job_timeline, kinds, wording};
use std::collections::BTreeSet;
use tiebeam_proto::phrases::PROBLEM_NOW;
use tiebeam_proto::record::ChangeOp;
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::{Seen, name_of};
use tiebeam_proto::{Kind, Outcome};

/// The number of records before the period in which a subject's last job is looked for.
const LOOK_BACK: usize = 20_000;
const SORTS_MAX: usize = 100;
const ROLLOUTS_MAX: usize = 1000;
const NAMED_MAX: usize = 3;
/// An outage that ended this long before an event may still have caused it.
const CAUSE_DELAY_US: i64 = 10_000_000;

/// The newest record of each sort, newest first. A thousand good runs thus hide no failure.
#[derive(Default)]
struct Recent {
    records: Vec<Record>,
    sorts: BTreeSet<(String, [bool; 4])>,
}

impl Recent {
    fn add(&mut self, record: &Record) {
        let name = record.event.as_ref().or(record.audit.as_ref()).unwrap_or(&record.name);
        let has_missed = record.cause.missed.is_some();
        let flags = [record.is_ok(), record.is_run(), record.had_effect(), has_missed];
        if self.sorts.len() < SORTS_MAX && self.sorts.insert((name.clone(), flags)) {
            self.records.push(record.clone());
        }
    }

    fn newest(&self, is_wanted: impl Fn(&Record) -> bool) -> Option<&Record> {
        self.records.iter().filter(|it| is_wanted(it)).max_by_key(|it| (it.log.last(), it.at()))
    }

    fn last_run(&self) -> Option<&Record> {
        self.newest(|job| job.is_run() && !job.is_bookkeeping())
    }

    /// The jobs that had an effect on a machine or a database. A backup has none.
    fn actions(&self, subject: &Subject) -> impl Iterator<Item = &Record> {
        let has_actions = subject.has_actions();
        let is_action = |job: &Record| job.had_effect() && !job.name.starts_with("db_backup_");
        self.records.iter().filter(move |job| has_actions && is_action(job))
    }

    /// A person's refused call has changed nothing, and that person has seen why.
    fn standing_failures(&self) -> impl Iterator<Item = &Record> {
        self.records.iter().filter(|job| {
            let has_acted = job.kind == Some(Kind::Act) && job.outcome != Some(Outcome::Declined);
            let last = || self.newest(|other| other.is_run() && other.name == job.name);
            job.is_run()
                && job.has_failed()
                && (has_acted || job.mode == "scheduled" || !job.cause.uses.is_empty())
                && last().is_some_and(Record::has_failed)
        })
    }

    /// Each reported problem, with the event that has ended it.
    fn problems(&self) -> impl Iterator<Item = (&Record, Option<&Record>)> {
        let pairs = [("problem", "solved"), ("database_unprotected", "database_protected")];
        pairs.into_iter().filter_map(|(begin, end)| {
            let problem = self.newest(|it| it.is(begin))?;
            let is_end =
                |it: &Record| it.is(end) && it.at() >= problem.at() && it.reason == problem.reason;
            Some((problem, self.newest(is_end)))
        })
    }
}

pub(super) fn build(
    question: &TimelineQuery<'_>,
    subject: &Subject,
) -> Result<HistoryTimelineReport, TimelineError> {
    let needle = memchr::memmem::Finder::new(subject.needle());
    let mut recent = Recent::default();
    let listing = |seen: &Seen, canonical: &[u8]| {
        let record = needle.find(canonical).map(|_| Record::complete(seen.clone(), canonical));
        let record = record.filter(|it| subject.is_concerned(it));
        let has_happened = |it: &&Record| question.until.is_none_or(|until| it.at() <= until);
        record.iter().filter(has_happened).for_each(|record| recent.add(record));
        // The parent of a `db_set` has a row that says the same.
        TimelineRowInclusion::counted_if(
            record.is_some_and(|it| it.name != "db_set" || it.parent.is_none()),
        )
    };
    let start = question.start_time();
    let mut report =
        HistoryTimelineScanResult::scan_history(question, start, question.until, listing)?.answer;
    let lacks_action = subject.has_actions() && recent.actions(subject).next().is_none();
    if recent.last_run().is_none() || lacks_action {
        let before = TimelineQuery { until: Some(start), ..question.clone() };
        let is_wanted = |it: &Record| it.is_run() && subject.is_concerned(it);
        let older =
            before.search_among(LOOK_BACK, before.until_then(), subject.needle(), 10, is_wanted)?;
        older.iter().for_each(|record| recent.add(record));
    }
    if *subject.kind == kinds::DATABASE {
        let mut filter = question.until_then();
        filter.events = &["database_primary"];
        let is_wanted = |it: &Record| it.is("database_primary") && subject.is_concerned(it);
        question
            .search(filter, subject.needle(), 1, is_wanted)?
            .iter()
            .for_each(|it| recent.add(it));
    }
    let mut answer = Answer::new(question);
    let change = if question.sees_all { answer.last_change(subject)? } else { None };
    if *subject.kind == kinds::FILE {
        recent.records.retain(|job| !job.name.starts_with("bucket_"));
    }
    report.rests_on = change.as_ref().map(|change| change.job.at());
    answer.main_facts(subject, change.as_ref(), &recent)?;
    answer.other_facts(subject, change.as_ref(), &recent)?;
    report.sentences = answer.sentences;
    report.needs_counts = change.is_some() || !report.rows.is_empty();
    Ok(report)
}

impl Answer<'_> {
    fn main_facts(
        &mut self,
        subject: &Subject,
        change: Option<&LastChange>,
        recent: &Recent,
    ) -> Result<(), TimelineError> {
        if let Some(end) = change.filter(|change| change.has_ended) {
            self.tell_change(subject, end)?;
        }
        let is_observed = self.conditions(subject)?;
        // A failed rollout is told by its job, and has no sentence as a problem.
        let is_healthy = is_observed
            && !self.sentences.iter().any(|it| it.starts_with(PROBLEM_NOW))
            && !recent.standing_failures().any(Record::is_rollout);
        if change.is_none() && self.question.sees_all {
            self.no_record(subject)?;
        }
        recent.standing_failures().take(NAMED_MAX).try_for_each(|job| self.run("", job))?;
        let (open, over): (Vec<_>, Vec<_>) =
            recent.problems().partition(|(_, end)| end.is_none() && !is_healthy);
        // A database's first primary replaces no other, and explains nothing.
        let failover =
            recent.newest(|it| it.is("database_primary")).filter(|it| it.other.is_some());
        let is_new = |event: &&Record| event.at() >= self.question.start_time();
        let events = failover.filter(is_new).into_iter().chain(open.iter().map(|it| it.0));
        Vec::from_iter(events).into_iter().try_for_each(|event| self.event(event))?;
        self.suspects(subject, change, recent)?;
        if let Some(run) = recent.newest(|run| run.cause.missed.is_some()) {
            self.missed_runs(run)?;
        }
        let mut actions = Vec::from_iter(recent.actions(subject).take(NAMED_MAX));
        if *subject.kind == kinds::TEMPLATE {
            self.last_effective_rollout(subject)?;
        } else if *subject.kind == kinds::DEVICE {
            // A device's fields only describe it, while a database's fields change how it runs.
            actions.drain(..).try_for_each(|job| self.run("", job))?;
        }
        self.authors(subject, &actions)?;
        if let Some(change) = change.filter(|_| subject.entry().is_none()) {
            self.tell_change(subject, change)?;
            if *subject.kind == kinds::FILE {
                self.replaced_upload(subject, &change.job)?;
            }
        }
        for (problem, end) in over {
            let text = wording::without_advice(problem.text.as_deref().unwrap_or_default());
            let end = end.map_or_else(|| "is over".into(), |it| format!("ended at {}", it.at()));
            self.say(format!("A problem began at {}, and {end}. It was: {text}.", problem.at()));
        }
        Ok(())
    }

    /// Tells the changes that a present problem points to, and those that came with a warning.
    fn suspects(
        &mut self,
        subject: &Subject,
        change: Option<&LastChange>,
        recent: &Recent,
    ) -> Result<(), TimelineError> {
        // A template's rollouts show which changes had an effect.
        let Some(entry) = subject.entry().filter(|_| *subject.kind != kinds::TEMPLATE) else {
            return Ok(());
        };
        let problems =
            String::from_iter(self.sentences.iter().filter_map(|it| it.strip_prefix(PROBLEM_NOW)));
        let mut own = self.question.blame(&entry, None)?;
        own.retain(|job| job.change[0].path != entry);
        let (named, others): (Vec<_>, Vec<_>) =
            own.iter().partition(|job| job.is_named_in(&problems));
        named.iter().try_for_each(|job| self.run("", job))?;
        if named.is_empty() && !problems.is_empty() {
            self.tell_dependencies(subject, change, recent)?;
        }
        let start = self.question.start_time();
        let mut warned = others.iter().filter(|job| !job.warnings.is_empty() && job.at() >= start);
        warned.try_for_each(|job| self.run("", job))
    }

    fn tell_dependencies(
        &mut self,
        subject: &Subject,
        change: Option<&LastChange>,
        recent: &Recent,
    ) -> Result<(), TimelineError> {
        let lead = format!("Something that {} uses has changed:", subject.name);
        self.changed_dependencies(subject, change, recent)?
            .iter()
            .try_for_each(|job| self.job(&lead, job))
    }

    /// Tells the last rollout that changed a file or the set of nodes, and counts the later ones.
    /// For the file of one node, only that node counts.
    fn last_effective_rollout(&mut self, subject: &Subject) -> Result<(), TimelineError> {
        let is_asked = |node: &u32| subject.node.is_none_or(|asked| asked == *node);
        let nodes = |job: &Record| {
            Vec::from_iter(job.results().filter_map(|row| row.0.parse().ok()).filter(is_asked))
        };
        let had_effect = |job: &Record| match subject.node {
            Some(_) => job.nodes_with("changed").any(|node| is_asked(&node)),
            None => job.had_effect(),
        };
        let mut newer: Option<Record> = None;
        let mut moved = None;
        let mut idle = 0;
        let mut filter = self.question.until_then();
        filter.name = Some("template_apply");
        let changed = self.question.search(filter, subject.needle(), 1, |job| {
            if !job.is_run() || !job.is_ok() || job.param("name") != Some(&subject.name) {
                return false;
            }
            if moved.is_none() && !job.parameters.contains_key("nodes") {
                moved = newer.replace(job.clone()).filter(|newer| nodes(newer) != nodes(job));
            }
            idle += usize::from(!had_effect(job));
            had_effect(job) || idle == ROLLOUTS_MAX
        })?;
        moved.iter().try_for_each(|job| self.run("Its set of nodes changed when", job))?;
        if let Some(job) = changed.first().filter(|job| had_effect(job)) {
            self.run("", job)?;
        }
        if idle > 0 {
            let noun = if changed.is_empty() { "rollout" } else { "later rollout" };
            let place = subject.node.map(|id| format!(" on {}", name_of(&self.question.names, id)));
            let rollouts = wording::count(idle, noun);
            self.say(format!("{rollouts} changed no file{}.", place.unwrap_or_default()));
        }
        Ok(())
    }

    fn other_facts(
        &mut self,
        subject: &Subject,
        change: Option<&LastChange>,
        recent: &Recent,
    ) -> Result<(), TimelineError> {
        let is_template = *subject.kind == kinds::TEMPLATE;
        let runs = recent.records.iter().filter(|job| {
            let is_overwritten = self.question.sees_all
                && job.kind == Some(Kind::Modify)
                && subject.entry().is_some_and(|entry| job.changes(&entry));
            let is_counted = is_template && job.is_rollout() && job.is_ok();
            job.is_run()
                && !(job.is_bookkeeping() || is_overwritten || is_counted || self.has_told(job))
        });
        for job in Vec::from_iter(runs.take(NAMED_MAX)) {
            let mut job = job.clone();
            let last = recent.newest(|other| other.is_run() && other.name == job.name);
            if let Some(why) =
                job.seen.result.result_desc.as_mut().filter(|_| last.is_some_and(Record::is_ok))
            {
                *why = wording::without_advice(why).to_owned();
                self.job("Before it worked again,", &job)?;
            }
            self.run("", &job)?;
        }
        // A rollout names the values that had an effect, unless it has not run.
        let auto = format!("{}/auto", subject.entry().unwrap_or_default());
        if !is_template || self.question.value(&auto)? == Some(false.into()) {
            self.tell_dependencies(subject, change, recent)?;
        }
        let paired = ["problem", "solved", "database_unprotected", "database_protected"];
        let events = recent
            .records
            .iter()
            .filter(|record| record.event.as_deref().is_some_and(|event| !paired.contains(&event)));
        events.take(NAMED_MAX).try_for_each(|event| self.event(event))?;
        if let Some(change) = change.filter(|change| !is_template || change.has_ended) {
            self.consequences(&change.job)?;
        }
        recent.records.iter().for_each(|record| self.refusal(record));
        if *subject.kind == kinds::DEVICE
            && recent.newest(|job| job.is_run() && job.kind == Some(Kind::Act)).is_none()
            && change.is_some()
            && self.question.until.is_none()
            && let Some(cluster) = self.question.source.live_cluster()
        {
            self.say(cluster.describe_last_device_action(&subject.name));
        }
        Ok(())
    }

    pub fn run(&mut self, lead: &str, job: &Record) -> Result<(), TimelineError> {
        if self.has_told(job) {
            return Ok(());
        }
        self.job(lead, job)?;
        let warning =
            job.warnings.first().map(|it| wording::with_node_names(it, &self.question.names));
        self.say_all(warning.map(|text| format!("Job {} warned: {text}.", job.id())));
        if job.has_failed() {
            job_timeline::compare(self, job, job_timeline::last_success(self.question, job)?)?;
        }
        Ok(())
    }

    fn event(&mut self, event: &Record) -> Result<(), TimelineError> {
        let at = event.at();
        let text = event.text.as_deref().unwrap_or_default();
        let (database, detail) = text.split_once(": ").unwrap_or_default();
        if event.is("database_primary") {
            self.say(format!("{database} last got a primary at {at}: {detail}."));
        } else if self.sentences.last().is_some_and(|last| last.contains(text)) {
            self.say(format!("That problem was reported at {at}."));
        } else if !self.mentions(text) {
            self.say(format!("At {at}, the cluster reported: {text}."));
        }
        let nodes = match event.other {
            None if event.is("database_unprotected") => {
                Vec::from_iter(self.question.names.keys().copied())
            }
            other => Vec::from_iter(other),
        };
        if !nodes.is_empty() {
            let period = Time(at.0 - CAUSE_DELAY_US)..=at;
            self.say_all(faults::during(self.question, period, Some(&nodes))?);
        }
        Ok(())
    }

    pub fn refusal(&mut self, access: &Record) {
        let what = match access.audit.as_deref() {
            Some("denied") => "denied call",
            Some("login_failed") => "failed login",
            _ => return,
        };
        let text = access.row_text(&self.question.names);
        self.say(format!("The last {what} was at {}: {text}.", access.at()));
    }

    fn changed_dependencies(
        &self,
        subject: &Subject,
        change: Option<&LastChange>,
        recent: &Recent,
    ) -> Result<Vec<Record>, TimelineError> {
        let question = self.question;
        let Some(change) = change.filter(|change| !change.has_ended) else { return Ok(Vec::new()) };
        let last_good = recent.newest(Record::had_effect).unwrap_or(&change.job);
        let since = Some(question.start_time().min(last_good.at()));
        let mut jobs = Vec::new();
        // A file has no entry, but its bucket decides who may read it.
        let is_file = *subject.kind == kinds::FILE;
        let bucket = subject.name.split('/').next().filter(|_| is_file);
        let owner = bucket.map_or_else(|| subject.clone(), |it| Subject::new(&kinds::BUCKET, it));
        for path in dependencies(question, vec![owner])? {
            if Some(&path) != subject.entry().as_ref() {
                jobs.extend(question.blame(&path, since)?);
            }
        }
        let is_set_up = |job: &Record| {
            let only_adds = job.change.iter().all(|it| it.op == ChangeOp::Add);
            job.at() <= change.job.at() && (change.is_creation && !is_file || only_adds)
        };
        jobs.retain(|job| !is_set_up(job) && !self.has_told(job));
        jobs.truncate(NAMED_MAX);
        Ok(jobs)
    }
}
