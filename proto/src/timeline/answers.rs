//! Builds the sentences that summarize a timeline. They are shown before its rows.

use super::outages::{Outage, outages};
use super::{Names, Placed, Seen};
use crate::record::Change;
use crate::time::Time;
use std::collections::BTreeMap;

/// Maximum number of manual edits that a summary lists.
const LISTED_EDITS_MAX: usize = 3;

/// The uncertainty in the start of an outage. A killed node's outage is dated from the last moment
/// at which the node was known to be running, and the node may have run up to this much longer. A
/// shorter overlap of all nodes' outages therefore does not prove that the whole cluster was down.
const LAST_ALIVE_SLACK_US: i64 = 6_000_000;

/// Describes unplanned outages, open problems and manual edits.
pub fn incidents(placed: &[Placed], names: &Names) -> Vec<String> {
    let all = outages(placed);
    let notable = all.iter().filter(|outage| !outage.is_meant || outage.heir.is_some());
    let mut answers: Vec<String> = describe_full_outage(&all, names).into_iter().collect();
    answers.extend(notable.map(|outage| format!("{}.", outage.text(names))));
    answers.extend(describe_open_problems(placed, names));
    answers.extend(hand_edits(placed, names));
    answers
}

/// Describes the most recent manual edits of `cluster.yaml`.
pub fn hand_edits(placed: &[Placed], names: &Names) -> Vec<String> {
    let edits = placed.iter().rev().filter(|one| one.seen.is("hand_edit")).take(LISTED_EDITS_MAX);
    let text = |one: &Placed| {
        let node = super::name_of(names, one.seen.node.unwrap_or_default());
        let detail = one.seen.text.as_deref().unwrap_or_default();
        format!(
            "cluster.yaml on {node} was edited by hand, and put back at {}: {detail}.",
            one.time
        )
    };
    edits.map(text).collect()
}

/// Describes the period in which all nodes were down, if there was one.
fn describe_full_outage(outages: &[Outage], names: &Names) -> Option<String> {
    let last =
        |node: &u32| outages.iter().rfind(|outage| outage.node == *node && outage.has_started);
    let off: Vec<&Outage> = names.keys().map(last).collect::<Option<_>>()?;
    let from = off.iter().filter_map(|outage| outage.from).max()?;
    let to = off.iter().filter_map(|outage| outage.to).min()?;
    (to.0 - from.0 > LAST_ALIVE_SLACK_US)
        .then(|| format!("All nodes were off from {from} to {to}."))
}

/// Describes the reported problems that are still unresolved.
fn describe_open_problems(placed: &[Placed], names: &Names) -> Vec<String> {
    let mut open: BTreeMap<_, &Placed> = BTreeMap::new();
    for one in placed {
        let Seen { node, reason, .. } = &one.seen;
        let key =
            (*node, reason.as_deref(), one.seen.problem_subject(), one.seen.problem.as_deref());
        match one.seen.event.as_deref() {
            Some("problem") => {
                // An upgrade reports the open problems again, now with their ids.
                open.remove(&(key.0, key.1, key.2, None));
                open.insert(key, one);
            }
            Some("solved") => drop(open.remove(&key)),
            // A problem without an id gets no `solved` from a node that has restarted.
            Some("started") => open.retain(|(own, .., id), _| own != node || id.is_some()),
            _ => {}
        }
    }
    let text = |one: &&Placed| {
        let node = one.seen.node.map(|node| super::name_of(names, node)).unwrap_or_default();
        let problem = one.seen.text.as_deref().unwrap_or_default();
        format!("{node} has had a problem since {}: {problem}.", one.time)
    };
    open.values().map(text).collect()
}

/// The summary of a period that has no rows.
pub const NOTHING: &str = "Nothing happened.";
/// The summary of a period that has only logins, events and reads.
pub const NO_CHANGE: &str = "No job changed anything or failed.";

/// Whether a config change touches `path`, an ancestor of it or a descendant of it.
pub fn touches(change: &Change, path: &str) -> bool {
    crate::path::overlap(&change.path, path)
}

/// Describes a node's last outage, the jobs that were running there when it began, and the node's
/// open problems.
pub fn describe_node_incidents(node: u32, placed: &[Placed], names: &Names) -> Vec<String> {
    let own = |outage: &Outage| outage.node == node;
    let mut answers = Vec::new();
    if let Some(outage) = outages(placed).into_iter().rfind(own) {
        let ran =
            outage.from.into_iter().flat_map(|from| describe_jobs_running_at(placed, node, from));
        let ran: Vec<String> = ran.collect();
        let cause = match (ran.is_empty(), &outage.why, outage.is_meant) {
            (false, ..) => format!(". At that time it was running {}", ran.join(" and ")),
            (true, None, false) if outage.has_started => ". No cause is on record".to_owned(),
            _ => String::new(),
        };
        answers.push(format!("{}{cause}.", outage.text(names)));
    }
    let own_rows = |one: &Placed| one.seen.node == Some(node);
    let own: Vec<Placed> = placed.iter().filter(|one| own_rows(one)).cloned().collect();
    answers.extend(describe_open_problems(&own, names));
    answers.extend(hand_edits(&own, names));
    answers
}

/// The jobs that had a command running on `node` at time `at`.
fn describe_jobs_running_at(
    placed: &[Placed],
    node: u32,
    at: Time,
) -> impl Iterator<Item = String> {
    let was_running = move |one: &&Placed| {
        one.seen.job.is_some()
            && one.seen.commands_on(node).any(|command| {
                let begun = command.started.is_some_and(|started| started <= at);
                let ended = command.ended.is_some_and(|ended| ended < at);
                begun && !ended
            })
    };
    placed.iter().filter(was_running).map(|Placed { seen, .. }| {
        let [user, job] = [&seen.user, &seen.job].map(|it| it.as_deref().unwrap_or_default());
        let reason = seen.reason.as_ref().map(|why| format!(", \"{why}\"")).unwrap_or_default();
        format!("{} for {user} (job {job}{reason})", seen.name)
    })
}
