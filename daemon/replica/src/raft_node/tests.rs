//! Tests of diskless raft nodes: a single node, and three nodes on a message bus. Each known raft
//! pitfall has a test here or next to the code that avoids it.

mod early_elections;
mod elections;

use super::test_network::{RaftTestNetwork, initial_state, test_node_settings};
use super::*;
use crate::log_types::{RaftLogEntry, RaftLogEntryKind};
use crate::membership::RaftMemberChange;
use crate::recovery::{FIRST_POSITION, RaftNodeStartState, initial_snapshot_meta};
use crate::snapshot::SnapshotMeta;

pub(super) fn single_node() -> RaftNode {
    RaftNode::new(test_node_settings(1), initial_state(RaftMembership::from_voters([1]))).unwrap()
}

/// Drives the node until it is idle, as if persisting and applying were instant and never failed.
/// Returns all outputs.
pub(super) fn run_until_idle(node: &mut RaftNode) -> Vec<RaftNodeOutput> {
    let mut outputs = Vec::new();
    let mut queue = VecDeque::from(node.ready());
    while let Some(output) = queue.pop_front() {
        match &output {
            RaftNodeOutput::Persist(group) => {
                queue.extend(node.step(RaftNodeInput::Persisted { group: group.number }));
            }
            RaftNodeOutput::Committed(entries) => apply(node, entries, &mut queue),
            _ => {}
        }
        outputs.push(output);
    }
    outputs
}

fn apply(node: &mut RaftNode, entries: &[RaftLogEntry], queue: &mut VecDeque<RaftNodeOutput>) {
    for entry in entries {
        if entry.kind == RaftLogEntryKind::Conf {
            let applied = RaftNodeInput::ConfApplied { index: entry.index, accepted: true };
            queue.extend(node.step(applied));
        }
        queue.extend(node.step(RaftNodeInput::Applied { index: entry.index }));
    }
}

pub(super) fn committed_payloads(outputs: &[RaftNodeOutput]) -> Vec<Bytes> {
    let committed = outputs.iter().filter_map(|output| match output {
        RaftNodeOutput::Committed(entries) => Some(entries),
        _ => None,
    });
    committed
        .flatten()
        .filter(|e| e.kind == RaftLogEntryKind::Normal)
        .map(|e| e.payload.clone())
        .collect()
}

pub(super) fn propose(ticket: u64, payload: &'static str) -> RaftNodeInput {
    RaftNodeInput::Propose { ticket, payload: Bytes::from_static(payload.as_bytes()) }
}

#[test]
fn a_node_alone_leads_at_once_and_commits_only_what_is_persisted() {
    let mut node = single_node();
    let outputs = node.ready();
    let leads = |one: &RaftNodeOutput| match one {
        RaftNodeOutput::Role(role) => role.role == RaftRole::Leader,
        _ => false,
    };
    assert!(outputs.iter().any(leads), "no tick was needed: {outputs:?}");
    run_until_idle(&mut node);
    node.receive_input(RaftNodeInput::Persisted { group: 1 });
    run_until_idle(&mut node);
    node.receive_input(propose(7, "one"));
    node.receive_input(propose(8, "two"));
    let outputs = node.ready();
    let groups: Vec<_> = outputs
        .iter()
        .filter_map(|one| match one {
            RaftNodeOutput::Persist(group) => Some(group.clone()),
            _ => None,
        })
        .collect();
    assert_eq!(groups.len(), 1, "what waited together shares a group");
    assert!(groups[0].must_sync && groups[0].entries.len() == 2);
    assert!(committed_payloads(&outputs).is_empty(), "nothing is committed before it is durable");
    let outputs = node.step(RaftNodeInput::Persisted { group: groups[0].number });
    assert_eq!(committed_payloads(&outputs), ["one", "two"]);
}

#[test]
fn a_commit_index_alone_is_written_with_the_next_tick_and_never_synced() {
    let mut node = single_node();
    run_until_idle(&mut node);
    node.receive_input(propose(1, "x"));
    run_until_idle(&mut node);
    let commit = node.status().commit;
    let outputs = node.step(RaftNodeInput::Tick);
    let [RaftNodeOutput::Persist(group)] = &outputs[..] else { panic!("{outputs:?}") };
    assert!(!group.must_sync && group.entries.is_empty());
    assert_eq!(group.hard_state.map(|state| state.commit), Some(commit));
    assert!(node.step(RaftNodeInput::Tick).is_empty(), "once");
}

#[test]
fn a_stale_commit_index_is_lifted_to_the_snapshot_and_never_above_the_log() {
    for commit in [0, 1, 3, 99] {
        let entry = |index| RaftLogEntry {
            index,
            term: 1,
            kind: RaftLogEntryKind::Normal,
            payload: Bytes::from_static(b"x"),
        };
        let begun = RaftNodeStartState {
            snapshot: SnapshotMeta {
                position: RaftLogPosition { index: 3, term: 1 },
                ..initial_snapshot_meta(1)
            },
            entries: (2..=5).map(entry).collect(),
            hard_state: HardState { term: 1, vote: 1, commit },
            ..initial_state(RaftMembership::from_voters([1]))
        };
        let mut node = RaftNode::new(test_node_settings(1), begun).unwrap();
        let outputs = run_until_idle(&mut node);
        assert_eq!(committed_payloads(&outputs).len(), 2, "entries 4 and 5 are replayed, 3 is not");
    }
}

#[test]
fn a_log_that_does_not_fit_its_snapshot_is_refused() {
    for (snapshot, floor) in [(1, 4), (9, 1)] {
        let begun = RaftNodeStartState {
            snapshot: SnapshotMeta {
                position: RaftLogPosition { index: snapshot, term: 1 },
                ..initial_snapshot_meta(1)
            },
            floor: RaftLogPosition { index: floor, term: 1 },
            ..initial_state(RaftMembership::from_voters([1]))
        };
        let refused = RaftNode::new(test_node_settings(1), begun);
        assert!(matches!(refused, Err(RaftNodeError::LogDoesNotFit { .. })));
    }
}

#[test]
fn invalid_proposals_are_refused_with_a_reason() {
    let mut node = single_node();
    run_until_idle(&mut node);
    let refusal = |outputs: Vec<RaftNodeOutput>| match &outputs[..] {
        [RaftNodeOutput::Refused { ticket: 5, reason }, ..] => *reason,
        other => panic!("{other:?}"),
    };
    assert_eq!(refusal(node.step(propose(5, ""))), RaftRequestRefusalReason::InvalidPayload);
    let remove = RaftNodeInput::ProposeConf {
        ticket: 5,
        change: RaftMemberChange::Remove(1),
        context: Bytes::new(),
    };
    assert_eq!(refusal(node.step(remove)), RaftRequestRefusalReason::IsLeader);
    let add = |member| RaftNodeInput::ProposeConf {
        ticket: 5,
        change: RaftMemberChange::AddLearner(member),
        context: Bytes::from_static(b"record"),
    };
    let outputs = node.step(add(2));
    assert!(outputs.iter().any(|one| matches!(one, RaftNodeOutput::Proposed { ticket: 5, .. })));
    assert_eq!(
        refusal(node.step(add(3))),
        RaftRequestRefusalReason::TooBusy,
        "one change at a time"
    );
    let mut follower =
        RaftNode::new(test_node_settings(1), initial_state(RaftMembership::from_voters([1, 2, 3])))
            .unwrap();
    let reason = refusal(follower.step(propose(5, "x")));
    assert_eq!(reason, RaftRequestRefusalReason::NotLeader { leader: None });
}

#[test]
fn proposals_are_refused_while_uncommitted_bytes_exceed_the_limit() {
    let small = RaftNodeSettings {
        uncommitted_bytes_max: 100,
        message_bytes_max: 100,
        ..test_node_settings(1)
    };
    let mut node = RaftNode::new(small, initial_state(RaftMembership::from_voters([1]))).unwrap();
    run_until_idle(&mut node);
    let payload = Bytes::from(vec![1; 80]);
    let call = |ticket| RaftNodeInput::Propose { ticket, payload: payload.clone() };
    node.receive_input(call(1));
    node.receive_input(call(2));
    let outputs = run_until_idle(&mut node);
    let busy = |one: &RaftNodeOutput| {
        matches!(
            one,
            RaftNodeOutput::Refused { ticket: 2, reason: RaftRequestRefusalReason::TooBusy }
        )
    };
    assert!(outputs.iter().any(busy));
    let outputs = node.step(call(3));
    assert!(outputs.iter().any(|one| matches!(one, RaftNodeOutput::Proposed { ticket: 3, .. })));
}

/// Returns a start state with these voters, whose last log entry removes the member `removed`.
fn start_with_removal(removed: u64, voters: &[u64]) -> RaftNodeStartState {
    let raw = RaftMemberChange::Remove(removed).to_conf_change(Bytes::new());
    let entry = RaftLogEntry {
        index: 2,
        term: 1,
        kind: RaftLogEntryKind::Conf,
        payload: raw.write_to_bytes().unwrap().into(),
    };
    let membership = RaftMembership::from_voters(voters.iter().copied());
    RaftNodeStartState { entries: vec![entry], ..initial_state(membership) }
}

#[test]
fn a_sole_voter_becomes_leader_after_applying_its_conf_change() {
    // This is the log of a two-node cluster whose second member was removed. Raft does not campaign
    // while a committed conf change is unapplied.
    let hard_state = HardState { term: 1, vote: 1, commit: 2 };
    let begun = RaftNodeStartState { hard_state, ..start_with_removal(2, &[1, 2]) };
    let mut node = RaftNode::new(test_node_settings(1), begun).unwrap();
    run_until_idle(&mut node);
    assert_eq!(node.status().role.role, RaftRole::Leader);
    assert_eq!(node.status().membership, RaftMembership::from_voters([1]));
}

#[test]
fn a_failed_write_halts_the_node_permanently() {
    let mut node = single_node();
    run_until_idle(&mut node);
    node.receive_input(RaftNodeInput::Read { ticket: 3 });
    node.receive_input(propose(1, "doubtful"));
    let outputs = node.step(RaftNodeInput::PersistFailed);
    assert!(
        outputs
            .iter()
            .any(|one| matches!(one, RaftNodeOutput::Halted(RaftHaltReason::PersistFailed)))
    );
    assert!(outputs.iter().any(|one| matches!(one, RaftNodeOutput::ReadFailed { ticket: 3 })));
    let outputs = node.step(propose(2, "later"));
    let [RaftNodeOutput::Refused { ticket: 2, reason: RaftRequestRefusalReason::Halted }] =
        outputs[..]
    else {
        panic!("{outputs:?}")
    };
    assert!(node.step(RaftNodeInput::Tick).is_empty());
    assert_eq!(node.status().role.role, RaftRole::Follower);
}

#[test]
fn three_nodes_elect_replicate_and_hand_leadership_over() {
    let mut bus = RaftTestNetwork::new(&[1, 2, 3]);
    let leader = bus.tick_until_elected();
    assert_eq!(leader, 1, "the shortest fixed election time wins, in every run");
    for ticket in 0..20 {
        bus.send_input(leader, propose(ticket, "entry"));
    }
    bus.tick_all_nodes(3);
    assert!(bus.applied.values().all(|applied| applied.len() == 20), "{:?}", bus.applied);
    bus.send_input(leader, RaftNodeInput::Transfer { to: Some(3) });
    bus.tick_all_nodes(1);
    assert_eq!(bus.leader(), Some(3), "handed over within a tick");
    bus.send_input(3, propose(30, "after"));
    bus.tick_all_nodes(3);
    let expected: Vec<Bytes> = bus.applied[&3].clone();
    assert_eq!(expected.len(), 21);
    assert!(bus.applied.values().all(|applied| *applied == expected));
}

#[test]
fn a_partitioned_leader_is_replaced_and_loses_its_uncommitted_entry() {
    let mut bus = RaftTestNetwork::new(&[1, 2, 3]);
    let first = bus.tick_until_elected();
    let term = bus.nodes[&first].status().role.term;
    bus.cut.insert(first);
    bus.send_input(first, propose(1, "lost"));
    bus.send_input(first, RaftNodeInput::Read { ticket: 2 });
    let second = bus.tick_until_elected();
    assert_ne!(first, second);
    bus.send_input(second, propose(3, "kept"));
    bus.tick_all_nodes(30);
    let status = bus.nodes[&first].status();
    assert_ne!(status.role.role, RaftRole::Leader, "it stepped down without a quorum");
    assert_eq!(status.role.term, term, "and raised no term while it was alone");
    let answered =
        |one: &RaftNodeOutput| matches!(one, RaftNodeOutput::ReadReady { ticket: 2, .. });
    assert!(!bus.outputs_of(first).iter().any(answered), "no read from a leader that is cut off");
    bus.cut.clear();
    bus.tick_all_nodes(30);
    assert_eq!(bus.leader(), Some(second), "its return disturbs nobody");
    assert!(bus.applied.values().all(|applied| *applied == ["kept"]));
    bus.tick_all_nodes(60);
    let failed = |one: &RaftNodeOutput| {
        matches!(
            one,
            RaftNodeOutput::ReadFailed { ticket: 2 } | RaftNodeOutput::ReadReady { ticket: 2, .. }
        )
    };
    assert_eq!(bus.outputs_of(first).iter().filter(|one| failed(one)).count(), 1);
}

#[test]
fn reads_wait_for_a_leader_and_are_answered_on_every_node() {
    let mut bus = RaftTestNetwork::new(&[1, 2, 3]);
    for id in 1..=3 {
        bus.send_input(id, RaftNodeInput::Read { ticket: 10 + id });
    }
    let leader = bus.tick_until_elected();
    bus.send_input(leader, propose(1, "x"));
    bus.tick_all_nodes(10);
    for id in 1..=3 {
        let ready = |one: &&RaftNodeOutput| match one {
            RaftNodeOutput::ReadReady { ticket, index } => *ticket == 10 + id && *index > 1,
            _ => false,
        };
        assert_eq!(bus.outputs_of(id).iter().filter(ready).count(), 1, "node {id}");
    }
}

#[test]
fn a_member_joins_by_snapshot_becomes_a_voter_and_another_leaves() {
    let mut bus = RaftTestNetwork::new(&[1]);
    bus.nodes.get_mut(&1).unwrap().ready();
    bus.send_input(1, RaftNodeInput::Persisted { group: 1 });
    for ticket in 0..5 {
        bus.send_input(1, propose(ticket, "early"));
    }
    let status = bus.nodes[&1].status();
    bus.snapshots.insert(status.applied, bus.applied[&1].clone());
    let mark = status.last;
    assert_eq!(mark.index, status.applied);
    bus.send_input(
        1,
        RaftNodeInput::SnapshotTaken {
            position: mark,
            membership: status.membership,
            manifest: Bytes::from_static(b"chunks"),
        },
    );
    bus.send_input(1, RaftNodeInput::Compact { index: mark.index });
    // Seed the joining node as `join` does, with a snapshot that already lists it as a member.
    let learner = RaftMemberChange::AddLearner(2);
    let joined = RaftMembership::from_voters([1]).with_change(learner).unwrap();
    let mut seeded = initial_state(joined);
    seeded.snapshot.position = FIRST_POSITION;
    bus.nodes.insert(2, RaftNode::new(test_node_settings(2), seeded).unwrap());
    let conf =
        |ticket, change| RaftNodeInput::ProposeConf { ticket, change, context: Bytes::new() };
    bus.send_input(1, conf(20, learner));
    bus.tick_all_nodes(6);
    let wanted =
        |one: &RaftNodeOutput| matches!(one, RaftNodeOutput::SnapshotWanted { peer: 2, .. });
    assert!(bus.outputs_of(1).iter().any(wanted), "the snapshot at hand does not know the member");
    let status = bus.nodes[&1].status();
    bus.snapshots.insert(status.applied, bus.applied[&1].clone());
    bus.send_input(
        1,
        RaftNodeInput::SnapshotTaken {
            position: status.last,
            membership: status.membership,
            manifest: Bytes::from_static(b"chunks"),
        },
    );
    bus.tick_all_nodes(10);
    let installed = |one: &RaftNodeOutput| match one {
        RaftNodeOutput::InstallSnapshot { manifest, .. } => &manifest[..] == b"chunks",
        _ => false,
    };
    assert!(bus.outputs_of(2).iter().any(installed), "{:?}", bus.nodes[&2]);
    // Deliver a late apply result for an entry that the snapshot has replaced.
    bus.send_input(2, RaftNodeInput::ConfApplied { index: 1, accepted: true });
    bus.send_input(1, propose(21, "late"));
    bus.tick_all_nodes(6);
    assert_eq!(bus.applied[&2], bus.applied[&1]);
    bus.send_input(1, conf(22, RaftMemberChange::AddVoter(2)));
    bus.tick_all_nodes(6);
    assert_eq!(bus.nodes[&2].status().membership, RaftMembership::from_voters([1, 2]));
    bus.send_input(1, RaftNodeInput::Transfer { to: None });
    bus.tick_all_nodes(3);
    assert_eq!(bus.leader(), Some(2));
    bus.send_input(2, conf(23, RaftMemberChange::Remove(1)));
    bus.tick_all_nodes(3);
    bus.cut.insert(1);
    bus.send_input(2, propose(24, "alone"));
    bus.tick_all_nodes(3);
    assert_eq!(bus.applied[&2].last(), Some(&Bytes::from_static(b"alone")));
}

#[test]
fn a_leader_that_commits_its_own_removal_steps_down() {
    let mut bus = RaftTestNetwork::new(&[1, 2, 3]);
    // The previous leader proposed the removal, replicated it only to this node, and then failed.
    let hard_state = HardState { term: 1, vote: 0, commit: 1 };
    let begun = RaftNodeStartState { hard_state, ..start_with_removal(1, &[1, 2, 3]) };
    bus.nodes.insert(1, RaftNode::new(test_node_settings(1), begun).unwrap());
    bus.tick_until_elected();
    bus.tick_all_nodes(80);
    let next = bus.leader().unwrap();
    assert_ne!(next, 1);
    assert_eq!(bus.nodes[&next].status().membership, RaftMembership::from_voters([2, 3]));
    assert_eq!(bus.nodes[&1].status().role.role, RaftRole::Follower);
    bus.send_input(next, propose(5, "after"));
    bus.tick_all_nodes(3);
    assert_eq!(bus.applied[&next].last(), Some(&Bytes::from_static(b"after")));
}

#[test]
fn a_refused_change_of_membership_leaves_the_members_as_they_were() {
    let mut node = single_node();
    run_until_idle(&mut node);
    let add = RaftNodeInput::ProposeConf {
        ticket: 1,
        change: RaftMemberChange::AddVoter(2),
        context: Bytes::new(),
    };
    node.receive_input(add);
    let mut outputs = VecDeque::from(node.ready());
    let mut applied = false;
    while let Some(output) = outputs.pop_front() {
        match output {
            RaftNodeOutput::Persist(group) => {
                outputs.extend(node.step(RaftNodeInput::Persisted { group: group.number }));
            }
            RaftNodeOutput::Committed(entries) => {
                let index = entries[0].index;
                node.receive_input(RaftNodeInput::ConfApplied { index, accepted: false });
                outputs.extend(node.step(RaftNodeInput::Applied { index }));
                applied = true;
            }
            _ => {}
        }
    }
    assert!(applied);
    assert_eq!(node.status().membership, RaftMembership::from_voters([1]));
}

#[test]
fn a_node_that_lost_acknowledged_entries_halts_without_panicking() {
    let mut bus = RaftTestNetwork::new(&[1, 2, 3]);
    let leader = bus.tick_until_elected();
    bus.send_input(leader, propose(1, "x"));
    bus.tick_all_nodes(3);
    let membership = RaftMembership::from_voters([1, 2, 3]);
    let forgetful = RaftNode::new(test_node_settings(3), initial_state(membership)).unwrap();
    bus.nodes.insert(3, forgetful);
    bus.tick_all_nodes(3);
    let lost = |one: &RaftNodeOutput| {
        matches!(one, RaftNodeOutput::Halted(RaftHaltReason::LogLost { last: 1, .. }))
    };
    assert!(bus.outputs_of(3).iter().any(lost));
    bus.send_input(leader, propose(2, "y"));
    assert_eq!(bus.applied[&leader].len(), 2, "the others go on");
}

#[test]
fn a_snapshot_may_be_applied_before_it_is_persisted() {
    let membership = RaftMembership::from_voters([1, 2, 3]);
    let mut node = RaftNode::new(test_node_settings(1), initial_state(membership.clone())).unwrap();
    let mut offer = eraftpb::Message::default();
    offer.set_msg_type(MessageType::MsgSnapshot);
    (offer.from, offer.to, offer.term) = (2, 1, 2);
    let mut snapshot = eraftpb::Snapshot::default();
    let metadata = snapshot.mut_metadata();
    (metadata.index, metadata.term) = (50, 2);
    metadata.mut_conf_state().voters = membership.voters.iter().copied().collect();
    offer.set_snapshot(snapshot);
    let bytes = Bytes::from(offer.write_to_bytes().unwrap());
    let outputs = node.step(RaftNodeInput::Message { from: 2, bytes });
    let group = outputs.iter().find_map(|one| match one {
        RaftNodeOutput::Persist(group) => Some(group),
        _ => None,
    });
    let group = group.expect("the log begins anew");
    assert_eq!(group.reset, Some(RaftLogPosition { index: 50, term: 2 }));
    // `State` installs the snapshot immediately, while the log writer still waits for the disk.
    node.step(RaftNodeInput::Applied { index: 50 });
    assert_eq!(node.status().applied, 1);
    let outputs = node.step(RaftNodeInput::Persisted { group: group.number });
    assert!(outputs.iter().any(|one| matches!(one, RaftNodeOutput::Send(_))), "{outputs:?}");
    assert_eq!(node.status().applied, 50);
}
