//! Builds the report for any named thing: its condition, its newest change, job and event with
//! their causes, the changes of what it depends on, and what followed.

use super::answer::Answer;
use super::query::{HistoryTimelineReport, TimelineQuery};
use super::record::Record;
use super::source::TimelineError;
use super::state::LastChange;
use super::subject::{Subject, dependencies};
use super::timeline_scan::{HistoryTimelineScanResult, TimelineRowInclusion};
use super::{faults, job_timeline, kinds};
use std::collections::BTreeSet;
use tiebeam_proto::record::ChangeOp;
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::Seen;

/// The number of records before the period in which a subject's last job is looked for.
const LOOK_BACK: usize = 20_000;
const SORTS_MAX: usize = 100;
const NAMED_MAX: usize = 3;
/// An outage that ended this long before an event may still have caused it.
const CAUSE_DELAY_US: i64 = 10_000_000;

/// The newest record of each sort, newest first. A thousand good runs thus hide no failure.
#[derive(Default)]
struct Recent {
    records: Vec<Record>,
    sorts: BTreeSet<(String, [bool; 3])>,
}

impl Recent {
    fn add(&mut self, record: &Record) {
        let name = record.event.as_ref().or(record.audit.as_ref()).unwrap_or(&record.name);
        let flags = [record.is_ok(), record.is_run(), record.cause.missed.is_some()];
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
    if recent.last_run().is_none() {
        let before = TimelineQuery { until: Some(start), ..question.clone() };
        let is_wanted = |it: &Record| it.is_run() && subject.is_concerned(it);
        let older =
            before.search_among(LOOK_BACK, before.until_then(), subject.needle(), 2, is_wanted)?;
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
    answer.newest_facts(subject, change.as_ref(), &recent)?;
    answer.other_facts(subject, change.as_ref(), &recent)?;
    report.sentences = answer.sentences;
    report.needs_counts = change.is_some() || !report.rows.is_empty();
    Ok(report)
}

impl Answer<'_> {
    fn newest_facts(
        &mut self,
        subject: &Subject,
        change: Option<&LastChange>,
        recent: &Recent,
    ) -> Result<(), TimelineError> {
        if let Some(end) = change.filter(|change| change.has_ended) {
            self.tell_change(subject, end)?;
        }
        self.conditions(subject)?;
        if change.is_none() && self.question.sees_all {
            self.no_record(subject)?;
        }
        let dependencies = self.changed_dependencies(subject, change, recent)?;
        let is_noise = |job: &Record| {
            job.is_bookkeeping()
                && (job.name != "db_set" || job.change[0].path.ends_with("/backup_end_s"))
        };
        let changed = change.map(|change| &change.job);
        let missed = recent.newest(|run| run.cause.missed.is_some());
        let last_run = recent.newest(|job| {
            job.is_run() && !job.is_bookkeeping() && changed.is_none_or(|it| it.job != job.job)
        });
        let lead = format!(
            "{} last job on {subject} was",
            if self.question.sees_all { "The" } else { "Your" }
        );
        let facts = [
            changed.filter(|job| !is_noise(job) || last_run.is_none()),
            missed,
            last_run
                .filter(|job| job.change.is_empty() || changed.is_none_or(|it| it.at() < job.at())),
            recent.newest(|it| it.is("database_primary")),
            recent.newest(|it| it.event.is_some() && !it.is("database_protected")),
        ];
        let mut facts = Vec::from_iter(facts.into_iter().flatten().chain(&dependencies));
        // A good run changes the state only of a device or a database.
        let acts = [&kinds::DEVICE, &kinds::DATABASE].contains(&subject.kind);
        let is_routine = |fact: &Record| {
            !acts
                && fact.is_ok()
                && fact.cause.missed.is_none()
                && last_run.is_some_and(|run| std::ptr::eq(run, fact))
        };
        // A failed run explains the problems that it has caused.
        let is_symptom = |fact: &Record| {
            (fact.is("problem") || fact.is("solved")) && last_run.is_some_and(Record::has_failed)
        };
        facts.sort_by_key(|fact| {
            (is_routine(fact) || is_symptom(fact), std::cmp::Reverse(fact.at()))
        });
        for fact in facts {
            self.missed_runs(fact)?;
            match change.filter(|change| change.job.job == fact.job) {
                Some(change) => self.tell_change(subject, change)?,
                None if fact.event.is_some() => self.event(fact, recent)?,
                None if dependencies.iter().any(|it| std::ptr::eq(it, fact)) => {
                    self.job(&format!("What {} depends on was changed by", subject.name), fact)?;
                }
                None if last_run.is_some_and(|run| run.job == fact.job) => self.run(&lead, fact)?,
                None => {}
            }
        }
        Ok(())
    }

    fn other_facts(
        &mut self,
        subject: &Subject,
        change: Option<&LastChange>,
        recent: &Recent,
    ) -> Result<(), TimelineError> {
        let question = self.question;
        if let Some(failure) = recent.newest(|job| job.is_run() && job.has_failed()) {
            self.run("Its last failure was", failure)?;
        }
        let older = recent
            .records
            .iter()
            .filter(|job| job.is_run() && job.is_ok() && !job.is_bookkeeping());
        for job in older.take(NAMED_MAX) {
            self.job("Earlier:", job)?;
        }
        if let Some(change) = change {
            self.consequences(&change.job)?;
        }
        recent.records.iter().for_each(|record| self.refusal(record));
        let is_quiet_device = *subject.kind == kinds::DEVICE && recent.last_run().is_none();
        if is_quiet_device
            && change.is_some()
            && let Some(cluster) = question.source.live_cluster()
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
        self.say_all(job.warnings.first().map(|text| format!("{} warned: {text}.", job.id())));
        if job.has_failed() {
            job_timeline::compare(self, job, job_timeline::last_success(self.question, job)?)?;
        }
        Ok(())
    }

    fn event(&mut self, event: &Record, recent: &Recent) -> Result<(), TimelineError> {
        let at = event.at();
        let text = event.text.as_deref().unwrap_or_default();
        let (database, detail) = text.split_once(": ").unwrap_or_default();
        let is_over = || recent.newest(|it| it.is("database_protected") && it.at() >= at).is_some();
        let sentence = match event.event.as_deref().unwrap_or_default() {
            "database_primary" => format!("{database} last got a primary at {at}: {detail}."),
            "database_unprotected" if is_over() => return Ok(()),
            "problem" if self.sentences.last().is_some_and(|last| last.contains(text)) => {
                format!("That problem was reported at {at}.")
            }
            "problem" if self.mentions(text) => return Ok(()),
            "problem" => format!("A problem was reported at {at}: {text}."),
            "solved" => format!("A problem was solved at {at}: {text}."),
            _ => format!("At {at}, {text}."),
        };
        self.say(sentence);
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
        self.say(format!("The last {what} was at {}: {}.", access.at(), self.effect(access)));
    }

    fn changed_dependencies(
        &self,
        subject: &Subject,
        change: Option<&LastChange>,
        recent: &Recent,
    ) -> Result<Vec<Record>, TimelineError> {
        let question = self.question;
        let Some(change) = change.filter(|change| !change.has_ended) else { return Ok(Vec::new()) };
        let last_good = recent.newest(|job| job.is_run() && job.is_ok()).unwrap_or(&change.job);
        let mut since = question.start_time().min(last_good.at());
        if change.is_creation {
            since = since.max(change.job.at());
        }
        let mut jobs = Vec::new();
        for path in dependencies(question, vec![subject.clone()])? {
            let is_set_up = |job: &Record| {
                job.at() <= change.job.at() && job.change.iter().all(|it| it.op == ChangeOp::Add)
            };
            jobs.extend(question.last_change(&path, Some(since))?.filter(|job| !is_set_up(job)));
        }
        jobs.retain(|job| job.job != change.job.job);
        jobs.sort_by_key(|job| std::cmp::Reverse(job.at()));
        jobs.truncate(NAMED_MAX);
        Ok(jobs)
    }
}
