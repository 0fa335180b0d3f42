//! Describes unfinished jobs for `what_happened`. Such jobs have no history record yet, so they are
//! read from the replicated state.

use super::timeline_subject::HistoryTimelineSubject;
use super::what_happened_context::TimelineQuery;
use tiebeam_core::Job;
use tiebeam_proto::Kind;
use tiebeam_proto::record::{JobRecord, Mode};

/// Maximum number of jobs that one sentence lists.
const NAMED_MAX: usize = 3;

/// Returns one sentence each for the running, waiting and deferred jobs that were submitted by
/// `until`.
pub(super) fn describe_live_jobs(
    question: &TimelineQuery<'_>,
    about: &HistoryTimelineSubject,
) -> Vec<String> {
    let state = &question.state;
    let is_relevant = |job: &&Job| {
        let record = &job.record;
        record.kind != Kind::Read
            && record.mode != Mode::DryRun
            && question.until.is_none_or(|until| record.stages.submitted <= Some(until))
            && question.viewer.can_see_job(&record.user, &record.job)
            && about.matches_job(job)
    };
    let queues = [
        ("Still running", &state.running),
        ("Waiting for locks", &state.waiting),
        ("Deferred", &state.deferred),
    ];
    let sentence = |(label, queue): (&str, Vec<&Job>)| {
        let named = queue.iter().take(NAMED_MAX).map(|job| describe_job(&job.record));
        let more = (queue.len() > NAMED_MAX).then(|| format!("{} more", queue.len() - NAMED_MAX));
        format!("{label}: {}.", Vec::from_iter(named.chain(more)).join("; "))
    };
    let fitting = queues.into_iter().map(|(label, queue)| {
        (label, Vec::from_iter(queue.iter().map(|job| &*state.jobs[job]).filter(is_relevant)))
    });
    fitting.filter(|(_, jobs)| !jobs.is_empty()).map(sentence).collect()
}

fn describe_job(record: &JobRecord) -> String {
    let submitted = record.stages.submitted.unwrap_or_default();
    let when = match (record.stages.scheduled, record.scheduling.not_before) {
        (Some(scheduled), _) => format!("since {scheduled}"),
        (None, Some(time)) => format!("for {time}, submitted at {submitted}"),
        (None, None) => format!("since {submitted}"),
    };
    let reason = record.reason.as_ref().map(|why| format!(", {why}")).unwrap_or_default();
    format!("{} {} {when} ({}{reason})", record.name, record.job, record.user)
}
