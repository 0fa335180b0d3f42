//! Builds the `what_happened` report for a config path: the jobs that wrote its current and its
//! previous value.

use super::answer::Answer;
use super::query::{HistoryTimelineReport, TimelineQuery};
use super::record::Record;
use super::source::{HistoryScanCoverage, ScannedHistoryRecord, TimelineError, TimelineScanFilter};
use super::subject::Subject;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::{
    Seen, answers, in_order, narrow_change_to_path, narrow_changes_to_path, rows,
};

/// The period that is searched for manual edits if `since` is not given: one week.
const HAND_EDITS_US: i64 = 7 * 86_400_000_000;
/// The text that precedes the list of config paths in a `hand_edit` event, which reports a manual
/// edit of a node's config file.
const DIFFERS_AT: &str = "; it differs at ";

/// The number of newest records in which a failed or denied change is looked for.
const ATTEMPTS_LOOK_BACK: usize = 2_000;

/// Collects the changes to one config path during a scan of the history, newest first.
struct ConfigPathChangeCollector<'a> {
    question: &'a TimelineQuery<'a>,
    path: &'a str,
    /// The record of the last job that changed the path. Its list of changes is cut down to the
    /// first change at or below the path.
    last: Option<Seen>,
    /// The job that wrote the path's previous value, before the job in `last` replaced that value.
    previous: Option<Seen>,
    listed: Vec<(u64, Seen)>,
    /// Number of changes in the period that exceed the row limit.
    omitted: u64,
    tokens: BTreeMap<u64, String>,
}

pub(super) fn build(
    question: &TimelineQuery<'_>,
    subject: &Subject,
) -> Result<HistoryTimelineReport, TimelineError> {
    let path = subject.name.as_str();
    let mut query = TimelineScanFilter {
        since: question.since,
        until: question.until,
        own_jobs_only: question.sees_own_jobs_only(),
        ..TimelineScanFilter::default()
    };
    let (mut changes, mut coverage) =
        ConfigPathChangeCollector::scan_history(question, path, &query)?;
    // If the scan did not find the jobs that wrote the current and the previous value, they may
    // have run before the requested period. Scan again without a start time.
    if question.sees_all && !changes.has_found_last_writers() && query.since.take().is_some() {
        (changes, coverage) = ConfigPathChangeCollector::scan_history(question, path, &query)?;
    }
    let mut answer = Answer::new(question);
    let rests_on = changes.last.as_ref().map(Seen::at);
    if question.sees_all {
        answer.say_all(changes.summary_sentences(path, coverage)?);
        let last = changes.last.as_ref().and_then(|last| last.job.as_deref());
        if let Some(mut last) = last.map(|id| question.job(id)).transpose()?.flatten() {
            last.seen.change = narrow_changes_to_path(&last.change, path);
            let token = last.cause.token.as_ref();
            answer.say_all(token.map(|name| format!("{} used the token {name}.", last.id())));
            answer.causes(&last)?;
            answer.consequences(&last)?;
        }
        answer.conditions(subject)?;
        answer.say_all(describe_manual_edits(question, path)?);
    }
    describe_later_attempt(&mut answer, path, rests_on)?;
    changes.listed.reverse();
    let rows = rows(&in_order(changes.listed, 0), &question.names);
    Ok(HistoryTimelineReport {
        sentences: answer.sentences,
        tokens: changes.tokens,
        rests_on,
        needs_counts: false,
        tally: rows.iter().collect(),
        rows,
        left_out: changes.omitted,
        from: question.since.unwrap_or_default(),
        coverage,
    })
}

impl<'a> ConfigPathChangeCollector<'a> {
    fn scan_history(
        question: &'a TimelineQuery<'a>,
        path: &'a str,
        query: &TimelineScanFilter,
    ) -> Result<(ConfigPathChangeCollector<'a>, HistoryScanCoverage), TimelineError> {
        let mut changes = ConfigPathChangeCollector {
            question,
            path,
            last: None,
            previous: None,
            listed: Vec::new(),
            omitted: 0,
            tokens: BTreeMap::new(),
        };
        let coverage = question
            .source
            .scan_config_changes(path, query, &mut |found| changes.visit_record(found))?;
        Ok((changes, coverage))
    }

    /// Whether the scan has found the jobs that wrote the current and the previous value. A newly
    /// created value has no previous value.
    fn has_found_last_writers(&self) -> bool {
        let is_new = self.last.as_ref().is_some_and(|last| last.change[0].old.is_none());
        is_new || self.previous.is_some()
    }

    fn visit_record(&mut self, found: ScannedHistoryRecord<'_>) -> ControlFlow<()> {
        let mut record = Seen::read(found.canonical);
        record.change = narrow_changes_to_path(&record.change, self.path);
        let is_later = self.question.until.is_some_and(|until| record.at() > until);
        if record.change.is_empty() || is_later {
            return ControlFlow::Continue(());
        }
        self.track_last_writers(&record);
        if Some(record.at()) < self.question.since {
            if self.has_found_last_writers() {
                return ControlFlow::Break(());
            }
        } else if self.listed.len() < self.question.limit {
            record.condense(&self.question.names);
            let record = Record::complete(record, found.canonical);
            self.tokens.extend(record.cause.token.map(|name| (found.index, name)));
            self.listed.push((found.index, record.seen));
        } else {
            self.omitted += 1;
        }
        ControlFlow::Continue(())
    }

    fn track_last_writers(&mut self, record: &Seen) {
        let Some(last) = &self.last else {
            self.last = Some(Seen { change: record.change[..1].to_vec(), ..record.clone() });
            return;
        };
        let quoted = &last.change[0].path;
        if self.previous.is_none()
            && record.change.iter().any(|one| narrow_change_to_path(one, quoted).is_some())
        {
            self.previous = Some(record.clone());
        }
    }

    fn summary_sentences(
        &self,
        path: &str,
        coverage: HistoryScanCoverage,
    ) -> Result<Vec<String>, TimelineError> {
        let question = self.question;
        let Some(last) = &self.last else {
            return Ok(vec![describe_unchanged_path(question, path, coverage)?]);
        };
        let revision = last.result.result_revision.filter(|_| question.until.is_some());
        let value = question.source.describe_value(path, revision)?;
        let made = Vec::from_iter([last].into_iter().chain(&self.previous));
        Ok(answers::of_path(path, value.as_deref(), &made))
    }
}

fn describe_later_attempt(
    answer: &mut Answer<'_>,
    path: &str,
    since: Option<Time>,
) -> Result<(), TimelineError> {
    let question = answer.question;
    let is_near = |other: &str| covers(other, path) || covers(path, other);
    let is_attempt = |it: &Record| match it.audit.as_deref() {
        Some("denied") => it.object.iter().filter_map(|it| it.split(' ').nth(1)).any(is_near),
        _ => it.is_run() && it.has_failed() && it.param("path").is_some_and(is_near),
    };
    let filter = TimelineScanFilter { since, ..question.until_then() };
    let needle = Vec::from_iter(path.split('/').take(2)).join("/");
    for attempt in question.search_among(ATTEMPTS_LOOK_BACK, filter, &needle, 1, is_attempt)? {
        match &attempt.user {
            Some(user) if attempt.audit.is_some() => {
                answer.say(format!(
                    "{user} was denied at {}: {}.",
                    attempt.at(),
                    answer.effect(&attempt)
                ));
                answer.rights(user)?;
            }
            _ => answer.run("A later change did not succeed:", &attempt)?,
        }
    }
    Ok(())
}

fn describe_unchanged_path(
    question: &TimelineQuery<'_>,
    path: &str,
    coverage: HistoryScanCoverage,
) -> Result<String, TimelineError> {
    let value = question.source.describe_value(path, None)?;
    if coverage == HistoryScanCoverage::Complete
        && path.starts_with("app/")
        && !question.source.has_path(path)?
    {
        return Ok(format!("No record has a value for {path}: no change of it was found."));
    }
    if coverage == HistoryScanCoverage::Complete {
        return Ok(answers::of_path(path, value.as_deref(), &[]).concat());
    }
    let value = value.as_deref().unwrap_or("nothing");
    Ok(format!("{path} is {value} now. The records that were read do not show since when."))
}

fn describe_manual_edits(
    question: &TimelineQuery<'_>,
    path: &str,
) -> Result<Vec<String>, TimelineError> {
    let since = question.since.unwrap_or(Time(question.to.0 - HAND_EDITS_US));
    let until = question.until;
    let query = TimelineScanFilter {
        since: Some(since),
        until,
        events: &["hand_edit"],
        ..TimelineScanFilter::default()
    };
    let is_about_path = |record: &Seen| {
        let paths = record.text.as_deref().and_then(|text| text.split_once(DIFFERS_AT));
        let paths = paths.into_iter().flat_map(|(_, paths)| paths.split(", "));
        let mut paths = paths.filter_map(|edited| question.source.parse_path(edited));
        (since..=until.unwrap_or(Time(i64::MAX))).contains(&record.at())
            && paths.any(|edited| covers(&edited, path) || covers(path, &edited))
    };
    let edits = in_order(question.newest_records(query, 1, is_about_path)?, 0);
    Ok(answers::hand_edits(&edits, &question.names))
}

/// Whether `inner` is `outer` or lies below it.
fn covers(outer: &str, inner: &str) -> bool {
    let rest = inner.strip_prefix(outer);
    rest.is_some_and(|rest| outer.is_empty() || rest.is_empty() || rest.starts_with('/'))
}
