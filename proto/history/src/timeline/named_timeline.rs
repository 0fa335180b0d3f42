//! Gathers the facts about any named thing, from the records that concern it.

use super::answer::Answer;
use super::kinds;
use super::order::{Deed, Facts, Rank, Symptom};
use super::query::{HistoryTimelineReport, TimelineQuery};
use super::record::Record;
use super::source::TimelineError;
use super::subject::{Subject, dependencies};
use super::timeline_scan::{HistoryTimelineScanResult, TimelineRowInclusion};
use super::wording;
use std::collections::BTreeSet;
use tiebeam_proto::Kind;
use tiebeam_proto::timeline::Seen;

/// The number of records before the period in which a subject's last job is looked for.
const LOOK_BACK: usize = 20_000;
const SORTS_MAX: usize = 100;
const NAMED_MAX: usize = 3;
/// The events that begin and end a problem.
const PAIRS: [(&str, &str); 2] =
    [("problem", "solved"), ("database_unprotected", "database_protected")];

/// Each node reports its own drift, while a new master ends the problems of an old one.
fn event_key(event: &Record) -> (Option<&str>, Option<&str>, Option<u32>) {
    let reason = event.reason.as_deref();
    (reason, event.problem.as_deref(), event.node.filter(|_| reason == Some("drift")))
}

/// The newest record of each sort, newest first. A thousand good runs thus hide no failure.
#[derive(Default)]
pub(super) struct Recent {
    pub records: Vec<Record>,
    sorts: BTreeSet<(String, [bool; 4])>,
}

impl Recent {
    fn add(&mut self, record: &Record) {
        let name = match &record.event {
            Some(event) => format!("{event} {:?}", event_key(record)),
            None => record.audit.as_ref().unwrap_or(&record.name).clone(),
        };
        let has_missed = record.cause.missed.is_some();
        let flags = [record.is_ok(), record.is_run(), record.had_effect(), has_missed];
        if self.sorts.len() < SORTS_MAX && self.sorts.insert((name, flags)) {
            self.records.push(record.clone());
        }
    }

    fn newest(&self, is_wanted: impl Fn(&Record) -> bool) -> Option<&Record> {
        self.records.iter().filter(|it| is_wanted(it)).max_by_key(|it| (it.log.last(), it.at()))
    }

    fn works_again(&self, job: &Record) -> bool {
        self.newest(|other| other.is_run() && other.name == job.name).is_some_and(Record::is_ok)
    }

    fn event_symptom(&self, event: &Record) -> Option<Symptom> {
        let name = event.event.as_deref()?;
        let Some((begin, end)) = PAIRS.into_iter().find(|pair| pair.0 == name || pair.1 == name)
        else {
            // A database's first primary replaces no other, and explains nothing.
            let is_first = event.is("database_primary") && event.other.is_none();
            return (!is_first).then(|| Symptom::Event(event.clone()));
        };
        let is_end =
            |it: &Record| it.is(end) && it.at() >= event.at() && event_key(it) == event_key(event);
        (name == begin)
            .then(|| Symptom::Problem(event.clone(), self.newest(is_end).map(|it| it.at())))
    }

    fn symptoms(&self) -> Vec<Symptom> {
        let stands = |job: &&Record| job.is_notable_failure() && !self.works_again(job);
        let failures = self.records.iter().filter(stands).take(NAMED_MAX).cloned();
        let missed = self.newest(|run| run.cause.missed.is_some()).cloned();
        let refusals = self.records.iter().filter(|it| it.audit.is_some()).cloned();
        let mut symptoms = Vec::from_iter(failures.map(Symptom::Failure));
        symptoms.extend(self.records.iter().filter_map(|it| self.event_symptom(it)));
        symptoms.extend(missed.map(Symptom::Missed));
        symptoms.extend(refusals.map(Symptom::Refusal));
        symptoms
    }

    /// The jobs that are not among the changes of the subject.
    fn runs(&self, question: &TimelineQuery<'_>, subject: &Subject, authors: &[Deed]) -> Vec<Deed> {
        let entry = subject.entry();
        let runs = self.records.iter().filter(|job| {
            let is_overwritten = question.sees_all
                && job.kind == Some(Kind::Modify)
                && entry.as_ref().is_some_and(|entry| job.changes(entry));
            let is_author = authors.iter().any(|it| it.job.job == job.job);
            job.is_run()
                && !(job.is_bookkeeping() || job.found_nothing() || is_overwritten || is_author)
        });
        let (mut actions, others): (Vec<_>, Vec<_>) =
            runs.partition(|job| subject.has_actions() && job.is_action());
        // A step is told within the sentence of its whole job, and says more than that.
        let parents = BTreeSet::from_iter(actions.iter().map(|job| &job.parent));
        actions.retain(|job| !parents.contains(&job.job));
        let other = |job: &Record| {
            let mut deed = Deed::new(Rank::Other, job.clone());
            if let Some(why) = &job.result.result_desc
                && self.works_again(job)
            {
                deed.job.seen.result.result_desc = Some(wording::without_advice(why).to_owned());
                return deed.after("Before it worked again,");
            }
            deed
        };
        let actions = actions.into_iter().take(NAMED_MAX).map(|job| {
            let rank = if job.at() >= question.start_time() { Rank::Effect } else { Rank::Change };
            Deed::new(rank, job.clone())
        });
        actions.chain(others.into_iter().take(NAMED_MAX).map(other)).collect()
    }
}

pub(super) fn scan(
    question: &TimelineQuery<'_>,
    subject: &Subject,
) -> Result<(HistoryTimelineReport, Recent), TimelineError> {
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
    let report = HistoryTimelineScanResult::scan_subject(question, subject, listing)?;
    let lacks_action = subject.has_actions() && recent.newest(Record::is_action).is_none();
    if recent.newest(|job| job.is_run() && !job.is_bookkeeping()).is_none() || lacks_action {
        let before = TimelineQuery { until: Some(start), ..question.clone() };
        let is_wanted = |it: &Record| it.is_run() && subject.is_concerned(it);
        let mut filter = before.until_then();
        filter.skipped_value_jobs = subject.unrelated_value_jobs();
        let older = before.search_among(LOOK_BACK, filter, subject.needle(), 10, is_wanted)?;
        older.iter().for_each(|record| recent.add(record));
    }
    Ok((report, recent))
}

/// `owner` is the subject, or the thing that holds it.
pub(super) fn gather(
    answer: &Answer<'_>,
    [subject, owner]: [&Subject; 2],
    recent: &Recent,
    report: &mut HistoryTimelineReport,
) -> Result<Facts, TimelineError> {
    let question = answer.question;
    let last = if question.sees_all { answer.last_change(subject)? } else { None };
    report.rests_on = last.as_ref().map(|last| last.job.at());
    report.needs_counts = last.is_some() || !report.rows.is_empty();
    let mut facts = Facts { symptoms: recent.symptoms(), ..Facts::default() };
    if let Some(last) = &last {
        let users = Vec::from_iter((!last.has_ended).then(|| owner.clone()));
        question.add_candidates(&mut facts, [subject, owner], &dependencies(question, users)?)?;
        facts.deeds.extend(subject.entry().is_none().then(|| last.to_deed(Rank::Change)));
        facts.followed = Some(last.job.clone());
    } else if question.sees_all {
        facts.symptoms.insert(0, answer.no_record(subject)?);
    }
    facts.deeds.extend(recent.runs(question, subject, &facts.deeds));
    Ok(Facts { last, ..facts })
}

pub(super) fn build(
    question: &TimelineQuery<'_>,
    subject: &Subject,
) -> Result<HistoryTimelineReport, TimelineError> {
    let (mut report, recent) = scan(question, subject)?;
    let answer = Answer::new(question);
    let mut facts = gather(&answer, [subject, subject], &recent, &mut report)?;
    let is_election = |it: &Record| it.is("database_primary") && subject.is_concerned(it);
    if *subject.kind == kinds::DATABASE {
        let mut filter = question.until_then();
        filter.events = &["database_primary"];
        let last = question.search(filter, subject.needle(), 1, is_election)?;
        facts.old_event = last.into_iter().next();
    }
    let has_acted = recent.newest(|job| job.is_run() && job.kind == Some(Kind::Act)).is_some();
    if *subject.kind == kinds::DEVICE
        && !has_acted
        && facts.last.is_some()
        && question.until.is_none()
    {
        let cluster = question.source.live_cluster();
        facts.notes.extend(cluster.map(|it| it.describe_last_device_action(&subject.name)));
    }
    answer.finish(Some(subject), facts, report)
}
