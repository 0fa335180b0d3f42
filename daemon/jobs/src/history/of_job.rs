//! `what_happened` about a job: its outcome, and the changes since the same call last succeeded.

use super::of_node::departure_before;
use super::period::{Listing, Period};
use super::question::{DEFAULT_US, Question, WhatHappened};
use super::reader::Coverage;
use crate::JobError;
use std::collections::BTreeSet;
use tiebeam_core::member::NodeState;
use tiebeam_proto::Outcome;
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::answers::{self, Compared, UNCHANGED, touches};
use tiebeam_proto::timeline::{Placed, Seen, name_of};

/// Changes since the job last worked that the answer names.
const CHANGED_MAX: usize = 20;

pub(super) fn answer(question: &Question<'_>, id: &str) -> Result<WhatHappened, JobError> {
    let world = question.run.world();
    let found = world.history().job(id)?.filter(|seen| question.sees(seen));
    let job = found.ok_or_else(|| JobError::failed(format!("there is no job {id}")))?;
    let has_failed = job.outcome.is_some_and(|outcome| outcome != Outcome::Ok);
    let worked = if has_failed { world.history().last_success(&job)? } else { None };
    let worked = worked.filter(|seen| question.sees(seen));
    let begun = job.stages.submitted.unwrap_or(job.at());
    let from = worked.as_ref().map_or(Time(begun.0 - DEFAULT_US), Seen::at);
    let until = job.outcome.map(|_| job.at());

    let locked = locked_paths(&job);
    let child_mark = format!("part of {id}");
    let mut changed = Vec::new();
    let listing = |seen: &Seen| {
        let is_itself = seen.job.as_deref() == Some(id) || seen.addendum.as_deref() == Some(id);
        let is_compared = is_itself || worked.as_ref().is_some_and(|one| one.job == seen.job);
        let changes_locked =
            seen.change.iter().any(|change| locked.iter().any(|path| touches(change, path)));
        if has_failed && changes_locked && !is_compared && changed.len() < CHANGED_MAX {
            changed.push(seen.clone());
        }
        let reason = seen.reason.as_deref().unwrap_or_default();
        let is_child = reason.trim_end_matches(')').ends_with(&child_mark);
        let shares_lock = seen
            .scheduling
            .locks
            .iter()
            .any(|lock| lock.strip_prefix("write ").is_some_and(|path| locked.contains(&path)));
        // Anything may be the cause of a failure.
        Listing::counted_if(has_failed || is_itself || is_child || changes_locked || shares_lock)
    };
    let Period { placed, mut answer } = Period::read(question, from, until, listing)?;

    let compared = Compared {
        worked: worked.as_ref(),
        changed: changed.iter().collect(),
        upgraded: restarts(question, &job, &placed),
    };
    answer.sentences = answers::of_job(&job, &compared, &question.names);
    if answer.coverage != Coverage::Whole || !question.viewer.sees_all {
        answer.sentences.retain(|sentence| sentence != UNCHANGED);
    }
    if job.outcome.is_none() {
        answer.sentences.extend(awaited(question, &job)?);
    }
    Ok(answer)
}

fn locked_paths(job: &Seen) -> Vec<&str> {
    job.scheduling.locks.iter().filter_map(|lock| Some(lock.split_once(' ')?.1)).collect()
}

/// The starts of nodes on which the job has commands.
fn restarts(question: &Question<'_>, job: &Seen, placed: &[Placed]) -> Vec<String> {
    let nodes: BTreeSet<u32> = job.commands.iter().map(|command| command.node).collect();
    let starts = placed.iter().filter(|one| one.seen.is("started"));
    let sentence = |one: &Placed| {
        let name = name_of(&question.names, one.seen.node.filter(|node| nodes.contains(node))?);
        let text = one.seen.text.as_deref().unwrap_or_default();
        Some(format!("{name} started at {}: {text}", one.time))
    };
    starts.filter_map(sentence).collect()
}

/// Describes what a live job waits for: its start time, or commands on nodes.
fn awaited(question: &Question<'_>, job: &Seen) -> Result<Vec<String>, JobError> {
    let live = job.job.as_deref().and_then(|id| question.state.live_job(id));
    let Some(live) = live else { return Ok(Vec::new()) };
    if question.state.deferred.contains(&live.sequence) {
        let time = job.scheduling.not_before.unwrap_or_default();
        return Ok(vec![format!("It waits for its time, {time}.")]);
    }
    let open = live.commands.iter().filter(|command| !command.ended);
    let mut sentences = Vec::new();
    for node in open.map(|command| command.node).collect::<BTreeSet<u32>>() {
        let name = name_of(&question.names, node);
        if question.run.cluster().node_state(node) != NodeState::Offline {
            sentences.push(format!("It waits for its command on {name}."));
            continue;
        }
        let since = departure_before(question, node, None)?
            .map(|left| left.seen.reason.as_deref().and_then(Time::parse).unwrap_or(left.time));
        let since = since.map(|time| format!(" since {time}")).unwrap_or_default();
        sentences.push(format!("It waits for its command on {name}, which is silent{since}."));
    }
    Ok(sentences)
}
