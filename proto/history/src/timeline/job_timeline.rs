//! Builds the `what_happened` report for a job: its outcome, and the config changes since the same
//! call last succeeded.

use super::node_timeline::offline_event_before;
use super::query::{DEFAULT_PERIOD_US, HistoryTimelineReport, TimelineQuery};
use super::source::{HistoryScanCoverage, JobWaitReason, TimelineError};
use super::timeline_scan::{HistoryTimelineScanResult, TimelineRowInclusion};
use std::collections::BTreeSet;
use tiebeam_proto::Outcome;
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::answers::{self, Compared, UNCHANGED, touches};
use tiebeam_proto::timeline::{Placed, Seen, name_of};

/// Maximum number of changes since the job's last success that the report lists.
const CHANGED_MAX: usize = 20;

pub(super) fn build_job_timeline(
    question: &TimelineQuery<'_>,
    id: &str,
) -> Result<HistoryTimelineReport, TimelineError> {
    let found = question.source.find_job(id)?.filter(|seen| question.can_see(seen));
    let job = found.ok_or_else(|| TimelineError(format!("there is no job {id}")))?;
    let has_failed = job.outcome.is_some_and(|outcome| outcome != Outcome::Ok);
    let last_success =
        if has_failed { question.source.previous_successful_job(&job)? } else { None };
    let last_success = last_success.filter(|seen| question.can_see(seen));
    let begun = job.stages.submitted.unwrap_or(job.at());
    let from = last_success.as_ref().map_or(Time(begun.0 - DEFAULT_PERIOD_US), Seen::at);
    let until = job.outcome.map(|_| job.at());

    let locked = locked_paths(&job);
    let child_suffix = format!("part of {id}");
    let mut changed = Vec::new();
    let listing = |record: &Seen| {
        let is_itself = record.job.as_deref() == Some(id) || record.addendum.as_deref() == Some(id);
        let is_compared =
            is_itself || last_success.as_ref().is_some_and(|one| one.job == record.job);
        let changes_locked =
            record.change.iter().any(|change| locked.iter().any(|path| touches(change, path)));
        if has_failed && changes_locked && !is_compared && changed.len() < CHANGED_MAX {
            changed.push(record.clone());
        }
        let reason = record.reason.as_deref().unwrap_or_default();
        let is_child = reason.trim_end_matches(')').ends_with(&child_suffix);
        let shares_lock = record
            .scheduling
            .locks
            .iter()
            .any(|lock| lock.strip_prefix("write ").is_some_and(|path| locked.contains(&path)));
        // If the job that the report is about has failed, list every record of the period, because
        // any of them may explain the failure.
        TimelineRowInclusion::counted_if(
            has_failed || is_itself || is_child || changes_locked || shares_lock,
        )
    };
    let HistoryTimelineScanResult { placed, mut answer } =
        HistoryTimelineScanResult::scan_history(question, from, until, listing)?;

    let compared = Compared {
        worked: last_success.as_ref(),
        changed: changed.iter().collect(),
        upgraded: describe_daemon_starts(question, &job, &placed),
    };
    answer.sentences = answers::of_job(&job, &compared, &question.names);
    if answer.coverage != HistoryScanCoverage::Complete || !question.sees_all {
        answer.sentences.retain(|sentence| sentence != UNCHANGED);
    }
    if job.outcome.is_none() {
        answer.sentences.extend(describe_wait_reasons(question, &job)?);
    }
    Ok(answer)
}

fn locked_paths(job: &Seen) -> Vec<&str> {
    job.scheduling.locks.iter().filter_map(|lock| Some(lock.split_once(' ')?.1)).collect()
}

/// Describes the daemon starts on the nodes where the job has commands.
fn describe_daemon_starts(
    question: &TimelineQuery<'_>,
    job: &Seen,
    placed: &[Placed],
) -> Vec<String> {
    let nodes: BTreeSet<u32> = job.commands.iter().map(|command| command.node).collect();
    let starts = placed.iter().filter(|one| one.seen.is("started"));
    let sentence = |one: &Placed| {
        let name = name_of(&question.names, one.seen.node.filter(|node| nodes.contains(node))?);
        let text = one.seen.text.as_deref().unwrap_or_default();
        Some(format!("{name} started at {}: {text}", one.time))
    };
    starts.filter_map(sentence).collect()
}

/// Describes what an unfinished job is waiting for: its start time, or commands on nodes.
fn describe_wait_reasons(
    question: &TimelineQuery<'_>,
    job: &Seen,
) -> Result<Vec<String>, TimelineError> {
    let live = question.source.live_cluster().zip(job.job.as_deref());
    let nodes = match live.and_then(|(cluster, id)| cluster.job_wait(id)) {
        None => return Ok(Vec::new()),
        Some(JobWaitReason::StartTime) => {
            let time = job.scheduling.not_before.unwrap_or_default();
            return Ok(vec![format!("It waits for its time, {time}.")]);
        }
        Some(JobWaitReason::Commands(nodes)) => nodes,
    };
    let mut sentences = Vec::new();
    for node in nodes {
        let name = name_of(&question.names, node);
        if !question.is_offline(node) {
            sentences.push(format!("It waits for its command on {name}."));
            continue;
        }
        let since = offline_event_before(question, node, None)?
            .map(|left| left.seen.reason.as_deref().and_then(Time::parse).unwrap_or(left.time));
        let since = since.map(|time| format!(" since {time}")).unwrap_or_default();
        sentences.push(format!("It waits for its command on {name}, which is silent{since}."));
    }
    Ok(sentences)
}
