//! The jobs that were running at a moment. A job's record is filed under its end, so a scan of a
//! period misses one that ended later.

use super::answer::Answer;
use super::query::TimelineQuery;
use super::record::Record;
use super::source::{HistoryScanCoverage, TimelineError, TimelineScanFilter};
use super::subject::Subject;
use super::{kinds, node_timeline, wording};
use std::collections::BTreeSet;
use std::ops::ControlFlow::Continue;
use tiebeam_proto::path::overlap;
use tiebeam_proto::time::Time;

const NAMED_MAX: usize = 5;

impl TimelineQuery<'_> {
    pub(super) fn running_at(
        &self,
        time: Time,
        is_wanted: impl Fn(&Record) -> bool,
    ) -> Result<(Vec<Record>, HistoryScanCoverage), TimelineError> {
        let filter =
            TimelineScanFilter { since: Some(time), until: Some(time), ..self.until_then() };
        let mut jobs = Vec::new();
        let coverage = self.source.scan_overlapping_jobs(&filter, &mut |found| {
            let job = Record::read(found.canonical);
            let ran = (job.start()..job.at()).contains(&Time(time.0.saturating_add(found.off_us)));
            if ran && job.is_run() && self.can_see(&job) && is_wanted(&job) {
                jobs.push(job);
            }
            Continue(())
        })?;
        Ok((jobs, coverage))
    }
}

/// Returns the sentences on the jobs that had not ended by the period's end, and the warning of a
/// search that has reached its limit.
pub(super) fn describe(
    question: &TimelineQuery<'_>,
    about: Option<&Subject>,
) -> Result<(Vec<String>, Option<String>), TimelineError> {
    let cluster = question.source.live_cluster();
    let mut answer = Answer::new(question);
    answer
        .say_all(cluster.into_iter().flat_map(|it| it.describe_unfinished(about, question.until)));
    let has_runs = about.is_none_or(|it| *it.kind != kinds::JOB);
    let (Some(end), true) = (question.until, has_runs) else { return Ok((answer.sentences, None)) };
    let (mut jobs, coverage) = question.running_at(end, |job| match about {
        Some(it) if *it.kind == kinds::NODE => node_timeline::is_involved(question, it, job),
        Some(it) if *it.kind == kinds::USER => job.user.as_ref() == Some(&it.name),
        Some(it) if *it.kind == kinds::PATH => {
            job.cause.uses.keys().any(|used| overlap(used, &it.name))
        }
        Some(it) => it.is_concerned(job),
        None => true,
    })?;
    let ids = BTreeSet::from_iter(jobs.iter().map(|job| job.job.clone()));
    jobs.retain(|job| !ids.contains(&job.parent));
    jobs.iter().take(NAMED_MAX).try_for_each(|job| answer.job("", job))?;
    if let more @ 1.. = jobs.len().saturating_sub(NAMED_MAX) {
        answer.say(format!("{} ran then.", wording::count(more, "more job")));
    }
    let warning = match coverage {
        HistoryScanCoverage::Limit { time, .. } => {
            Some(format!("A job that ran then and ended after {time} would be missing here."))
        }
        _ => None,
    };
    Ok((answer.sentences, warning))
}
