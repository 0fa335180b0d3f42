//! Per-node invariants: leading, answering, starting commands and restarting.

use super::super::agent::CommandId;
use super::super::ledger::{Ledger, StateFingerprint};
use super::super::machine::Machine;
use super::super::process::Process;
use super::{CheckResult, Violation, require};
use std::collections::BTreeSet;
use tiebeam_core::State;
use tiebeam_core::job::live::NodeCommand;
use tiebeam_proto::record::JobRecord;
use tiebeam_replica::membership::RaftMembership;
use tiebeam_replica::raft_node::RaftHaltReason;

/// Maximum lag of a learner when its promotion takes effect. Allows for entries appended since the
/// operator checked.
const PROMOTION_LAG_MAX: u64 = 500;

/// Check 1, when a single node starts: its log contains every acknowledged entry.
pub(in super::super) fn acknowledged_entries_are_there(ledger: &Ledger, last: u64) -> CheckResult {
    let acknowledged = ledger.acknowledged_index;
    require(last >= acknowledged, (1, "acknowledged_changes_survive"), || {
        format!("entry {acknowledged} was acknowledged, the log ends at {last}")
    })
}

/// Check 1, when any node starts: its log still has every entry that it reported as durable.
/// Each response relies on a majority of such reports.
pub(in super::super) fn durable_entries_survive(promised: u64, last: u64) -> CheckResult {
    require(last >= promised, (1, "acknowledged_changes_survive"), || {
        format!("entry {promised} was durable on this node, its log ends at {last}")
    })
}

/// 1: no leader finds that a member has forgotten what it acknowledged, unless its disk was lost.
pub(in super::super) fn no_log_is_lost(why: &RaftHaltReason, lost: bool) -> CheckResult {
    require(lost, (1, "acknowledged_changes_survive"), || format!("a sound node halted: {why:?}"))
}

/// 3: one node leads in a term.
pub(in super::super) fn one_leads_in_a_term(
    ledger: &mut Ledger,
    term: u64,
    node: u32,
) -> CheckResult {
    let leader = *ledger.leaders.entry(term).or_insert(node);
    require(leader == node, (3, "one_leads_in_a_term"), || {
        format!("nodes {leader} and {node} lead in term {term}")
    })
}

/// 7: after everything was healed, no job is left.
pub(in super::super) fn jobs_end_in_time<'a>(
    states: impl Iterator<Item = &'a State>,
    waited_us: u64,
) -> CheckResult {
    for state in states {
        require(state.jobs.is_empty(), (7, "jobs_end_in_time"), || {
            let left: Vec<&str> = state.jobs.values().map(|job| &*job.record.job).collect();
            format!("{left:?} did not end within {waited_us} µs")
        })?;
    }
    Ok(())
}

/// Check 7: after healing, there is one master and all nodes have caught up with it.
pub(in super::super) fn the_cluster_comes_back(
    machines: &[&Machine],
    waited_us: u64,
) -> CheckResult {
    let name = (7, "the_cluster_comes_back");
    let applied: Vec<Option<u64>> = machines
        .iter()
        .map(|machine| machine.applied_state().map(|applied_state| applied_state.applied))
        .collect();
    let running = machines.iter().filter_map(|machine| machine.process.as_ref());
    let masters = running.clone().filter(|process| process.is_master()).count();
    let gaps = running.filter(|process| process.archive.has_gap()).count();
    let equal = applied.windows(2).all(|two| two[0] == two[1]);
    require(masters == 1 && gaps == 0 && equal, name, || {
        format!("{waited_us} µs later: {masters} masters, {gaps} gaps, applied {applied:?}")
    })
}

/// Check 8: a command starts once, under a logged intent, and never after its fence.
///
/// Check 10: the daemon that launched it had not applied a cancel. `ordered_at` is its applied
/// index at the launch. A later cancel does not prevent the shim from starting, but stops it
/// afterwards.
pub(in super::super) fn commands_start_once(
    ledger: &mut Ledger,
    name: &CommandId,
    (node, ordered_at): (u32, u64),
    command: &NodeCommand,
) -> CheckResult {
    let rule = (8, "commands_start_once");
    let key = (name.0, name.1.clone(), node);
    let intent = ledger.intents.get(&key).copied();
    require(intent == Some(command.epoch), rule, || {
        format!("{name:?} starts under epoch {}, its intent is of {intent:?}", command.epoch)
    })?;
    require(!ledger.fenced.contains(&key), rule, || format!("{name:?} starts after its fence"))?;
    let stopped = ledger.stopped.get(&name.0).filter(|index| **index <= ordered_at);
    require(stopped.is_none(), (10, "cancels_are_definite"), || {
        format!("{name:?} starts on node {node}, which knows that it was cancelled at {stopped:?}")
    })?;
    let new = ledger.started.insert(key);
    require(new, rule, || format!("{name:?} starts twice on node {node}"))
}

/// 8: only a command that has not started is fenced.
pub(in super::super) fn commands_are_fenced(
    ledger: &mut Ledger,
    name: &CommandId,
    node: u32,
) -> CheckResult {
    let key = (name.0, name.1.clone(), node);
    let started = ledger.started.contains(&key);
    ledger.fenced.insert(key);
    require(!started, (8, "commands_start_once"), || format!("{name:?} is fenced after its start"))
}

/// 9: a read sees at least every revision that was acknowledged before it was asked for.
pub(in super::super) fn reads_see_what_was_committed(state: &State, floor: u64) -> CheckResult {
    require(state.revision >= floor, (9, "reads_see_what_was_committed"), || {
        format!("a read saw revision {}, {floor} had been acknowledged", state.revision)
    })
}

/// 12: after the log failed nothing new is acknowledged.
pub(in super::super) fn a_failed_disk_is_silent(may: bool, index: u64) -> CheckResult {
    require(may, (12, "a_failed_disk_is_silent"), || {
        format!("entry {index} was acknowledged after the log had failed")
    })
}

/// Check 13: a node that starts from a damaged directory has a State that really existed.
pub(in super::super) fn damage_is_detected(
    ledger: &Ledger,
    state: &State,
    what: &str,
) -> CheckResult {
    let known = ledger.fingerprint(state.applied);
    require(
        known.is_none_or(|known| known == StateFingerprint::new(state)),
        (13, "damage_is_detected"),
        || format!("{what}: the node started with another State at entry {}", state.applied),
    )
}

/// Check 13: a node that starts from a damaged directory has lost no acknowledged entry.
pub(in super::super) fn damage_hides_nothing(
    ledger: &Ledger,
    state: &State,
    what: &str,
) -> CheckResult {
    require(state.applied >= ledger.acknowledged_index, (13, "damage_is_detected"), || {
        let acknowledged = ledger.acknowledged_index;
        format!(
            "{what}: the node started at entry {}, {acknowledged} was acknowledged",
            state.applied
        )
    })?;
    damage_is_detected(ledger, state, what)
}

/// 13: a node whose log is damaged below what it acknowledged does not start.
pub(in super::super) fn a_damaged_log_is_refused(refused: bool) -> CheckResult {
    require(refused, (13, "damage_is_detected"), || "a node started on a damaged log".to_owned())
}

/// 13: a node that was only stopped starts again.
pub(in super::super) fn a_stopped_node_starts<T>(
    started: Result<T, String>,
) -> Result<T, Violation> {
    let violation = |detail| Violation { number: 13, invariant: "a_stopped_node_starts", detail };
    started.map_err(violation)
}

/// 15: a call, repeated or not, is answered with a job of its own user.
pub(in super::super) fn callers_are_told_of_their_own(
    user: &str,
    record: &JobRecord,
) -> CheckResult {
    require(*record.user == *user, (15, "callers_are_told_of_their_own"), || {
        format!("{user} was told of {}, a job of {}", record.job, record.user)
    })
}

/// 17: no assertion of the product fails.
pub(in super::super) fn no_assertion_fails(text: String) -> Violation {
    Violation { number: 17, invariant: "no_assertion_fails", detail: text }
}

/// Check 18: an installed snapshot equals the State that its entries produce.
pub(in super::super) fn installed_states_are_known(ledger: &Ledger, state: &State) -> CheckResult {
    require(
        ledger.fingerprint(state.applied) == Some(StateFingerprint::new(state)),
        (18, "nodes_are_the_same"),
        || format!("a snapshot at entry {} is not what the entries lead to", state.applied),
    )
}

/// 20: no member that lacks acknowledged history leads.
pub(in super::super) fn who_leads_has_the_history(process: &Process) -> CheckResult {
    history_is_complete(process.identity.node, process.archive.gap().map(|gap| gap.last))
}

/// Check 20 for one node. `lacks` is the newest record that is missing from its history.
pub(super) fn history_is_complete(node: u32, lacks: Option<u64>) -> CheckResult {
    require(lacks.is_none(), (20, "who_leads_has_the_history"), || {
        format!("node {node} leads and lacks record {lacks:?}")
    })
}

/// Check 20: the records of a compacted log prefix are in the histories of a majority, back to
/// the start of the compacting node's contiguous history.
pub(in super::super) fn what_is_dropped_is_in_histories(
    ledger: &Ledger,
    own: u64,
    voters: &BTreeSet<u64>,
    record: u64,
) -> CheckResult {
    let range_of = |member: &u64| ledger.held.get(member).copied().unwrap_or_default();
    let from = range_of(&own).from;
    let has = |member: &&u64| range_of(member).from <= from && range_of(member).to >= record;
    let holders = voters.iter().filter(has).count();
    require(holders > voters.len() / 2, (20, "what_is_dropped_is_in_histories"), || {
        let held: Vec<_> = voters.iter().map(|voter| (voter, range_of(voter))).collect();
        format!("{own} dropped the log's records up to {record}, {holders} have them: {held:?}")
    })
}

/// 21: a request that was read gets one answer.
pub(in super::super) fn requests_are_answered_once(
    ledger: &mut Ledger,
    attempt: u64,
) -> CheckResult {
    let new = ledger.answered.insert(attempt);
    require(new, (21, "requests_are_answered_once"), || {
        format!("attempt {attempt} was answered twice")
    })
}

/// 21: a request that was read gets an answer, unless the node crashes.
pub(in super::super) fn requests_are_answered(open: usize, waited_us: u64) -> CheckResult {
    require(open == 0, (21, "requests_are_answered_once"), || {
        format!("{open} requests are without an answer after {waited_us} µs")
    })
}

/// Check 23: a removed node answers no read that was sent after its removal was known.
pub(in super::super) fn removed_node_is_silent(
    sent_us: u64,
    removed_us: Option<u64>,
) -> CheckResult {
    require(
        removed_us.is_none_or(|removed_us| sent_us < removed_us),
        (23, "removed_is_out"),
        || {
            format!(
                "a read that was sent at {sent_us} was answered by a node removed at {removed_us:?}"
            )
        },
    )
}

/// 23: raft counts the voters and learners that State has at the same entry.
pub(in super::super) fn membership_matches_state(
    state: &State,
    group: &RaftMembership,
) -> CheckResult {
    let seated = |votes: bool| {
        let members = state.members.values().filter(move |member| member.voter == votes);
        members.map(|member| member.raft_id).collect()
    };
    let expected = RaftMembership { voters: seated(true), learners: seated(false) };
    require(*group == expected, (23, "removed_is_out"), || {
        format!("at entry {} raft counts {group:?}, State says {expected:?}", state.applied)
    })
}

/// Check 24: only a nearly caught-up node is promoted to voter. `held` is its last durable
/// index, or `None` if it has no disk.
pub(in super::super) fn new_voter_is_caught_up(
    raft_id: u64,
    index: u64,
    held: Option<u64>,
) -> CheckResult {
    let near = held.is_some_and(|held| held + PROMOTION_LAG_MAX >= index);
    require(near, (24, "quorum_is_not_given_away"), || {
        format!("{raft_id:#x} became a voter at entry {index} and has {held:?}")
    })
}

/// Check 25: a master with a hung disk hands over to a voter with a working one.
pub(in super::super) fn a_master_whose_disk_hangs_goes(since_us: u64, most_us: u64) -> CheckResult {
    require(since_us <= most_us, (25, "a_master_whose_disk_hangs_goes"), || {
        format!("it has led for {since_us} µs without a disk")
    })
}

/// Check 26: every member learns of a commit promptly, without waiting for the next heartbeat.
pub(in super::super) fn commits_are_told_to_all(since_us: u64, most_us: u64) -> CheckResult {
    require(since_us <= most_us, (26, "commits_are_told_to_all"), || {
        format!("a member that is well has not heard of a commit for {since_us} µs")
    })
}
