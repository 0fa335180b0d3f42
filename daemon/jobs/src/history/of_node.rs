//! `what_happened` about a node: its last outage, its problems, and the commands that failed there.

use super::period::{Listing, Period};
use super::question::{Question, WhatHappened};
use super::reader::{Coverage, RecordQuery};
use crate::JobError;
use tiebeam_core::member::NodeState;
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::answers::{author, incidents_of_node};
use tiebeam_proto::timeline::outages::outages;
use tiebeam_proto::timeline::{Placed, Seen, in_order, name_of};

/// The events by which a node goes and comes.
const PRESENCE: &[&str] = &["stopped", "silent", "started", "back", "removed"];
/// Jobs that are named as running when an outage began.
const RUNNING_MAX: usize = 10;

pub(super) fn answer(question: &Question<'_>, node: u32) -> Result<WhatHappened, JobError> {
    let mut failed = 0;
    let mut last_failed = None;
    let listing = |seen: &Seen| {
        let count = seen.commands_on(node).filter(|command| command.has_failed()).count();
        if count > 0 {
            failed += count;
            last_failed.get_or_insert_with(|| format!("{} {}", seen.name, author(seen)));
        }
        Listing::counted_if(concerns(seen, node))
    };
    let Period { mut placed, mut answer } =
        Period::read(question, question.from(), question.until, listing)?;
    if !question.viewer.sees_all {
        return Ok(answer);
    }
    let departure = departure_before(question, node, Some(question.from()))?;
    placed.splice(0..0, departure.filter(|one| !one.seen.is("removed")));
    placed.extend(running_at_last_outage(question, node, &placed)?);
    answer.sentences = incidents_of_node(node, &placed, &question.names);
    if !outages(&placed).iter().any(|outage| outage.node == node) {
        answer.sentences.insert(0, without_outage(question, node, answer.coverage));
    }
    if let Some(last) = last_failed {
        let commands = if failed == 1 { "command" } else { "commands" };
        answer.sentences.push(format!("{failed} {commands} failed there, the last in {last}."));
    }
    Ok(answer)
}

/// Whether a record tells of the node, or ran there.
fn concerns(seen: &Seen, node: u32) -> bool {
    seen.node == Some(node)
        || seen.other == Some(node)
        || seen.job.is_some() && seen.commands_on(node).next().is_some()
}

/// The event by which a node left, if it was still away at `time`.
pub(super) fn departure_before(
    question: &Question<'_>,
    node: u32,
    time: Option<Time>,
) -> Result<Option<Placed>, JobError> {
    let query = RecordQuery { until: time, events: PRESENCE, ..RecordQuery::default() };
    let is_earlier = |seen: &Seen| time.is_none_or(|time| seen.at() < time);
    // A node reports its stop only after its next start, so the chain's order is not enough.
    let recent = question.newest(query, 3, |seen| seen.node == Some(node) && is_earlier(seen))?;
    let last = recent.into_iter().max_by_key(|(_, seen)| seen.at());
    let left = last.filter(|(_, seen)| !seen.is("started") && !seen.is("back"));
    Ok(in_order(left.into_iter().collect(), 0).pop())
}

fn running_at_last_outage(
    question: &Question<'_>,
    node: u32,
    placed: &[Placed],
) -> Result<Vec<Placed>, JobError> {
    let last = outages(placed).into_iter().rfind(|outage| outage.node == node);
    let Some(begin) = last.and_then(|outage| outage.from) else { return Ok(Vec::new()) };
    let ran_then = |seen: &Seen| {
        seen.commands_on(node).any(|command| {
            command.started.is_some_and(|started| started <= begin)
                && command.ended.is_none_or(|ended| ended >= begin)
        })
    };
    let since = Some(begin.max(question.from()));
    let query =
        RecordQuery { since, until: question.until, node: Some(node), ..RecordQuery::default() };
    Ok(in_order(question.newest(query, RUNNING_MAX, ran_then)?, 0))
}

fn without_outage(question: &Question<'_>, node: u32, coverage: Coverage) -> String {
    let name = name_of(&question.names, node);
    let entry = question.state.config.at(&["nodes", &node.to_string()]);
    let added = entry.and_then(|entry| entry.text("added")).and_then(Time::parse);
    match added {
        None if entry.is_none() => format!("{name} is no member any more."),
        Some(added) if added > question.to => format!("{name} joined only later, at {added}."),
        _ if coverage != Coverage::Whole => {
            format!("The records that were read have no outage of {name}.")
        }
        _ if question.until.is_none()
            && question.run.cluster().node_state(node) == NodeState::Offline =>
        {
            format!("{name} does not answer now.")
        }
        Some(added) if added > question.from() => {
            format!("{name} was there all the time. It joined at {added}.")
        }
        _ => format!("{name} was there all the time."),
    }
}
