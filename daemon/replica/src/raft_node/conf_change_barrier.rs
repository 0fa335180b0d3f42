//! Decides when committed entries may be applied. A conf change is applied only once the commit
//! index that covers it is on disk. Otherwise a voter could apply the removal of its only peer,
//! crash, and restart without knowing that the removal was committed. It would then need a vote
//! from the removed peer, and could never elect a leader again.

use super::{RaftNode, RaftNodeOutput, memory_storage};
use crate::log_types::{RaftLogEntry, RaftLogEntryKind};
use crate::membership::decode_conf_change_proto;
use raft::eraftpb;

/// Returns the highest index that the entries themselves prove to be committed. A conf change is
/// proposed only after the previous conf change is applied, so the second to last conf change is
/// committed.
///
/// A torn write may persist both changes but lose the commit index. Without this inference, the
/// node could campaign with the old membership and be elected alongside the current leader.
pub(super) fn commit_index_from_conf_changes(entries: &[RaftLogEntry]) -> u64 {
    let mut changes = entries.iter().rev().filter(|entry| entry.kind == RaftLogEntryKind::Conf);
    changes.nth(1).map_or(0, |entry| entry.index)
}

impl RaftNode {
    /// Emits committed entries for apply. A conf change, and all entries after it, wait until the
    /// batch with its commit index is durable.
    pub(super) fn emit_or_defer_committed(&mut self, committed: &[eraftpb::Entry]) {
        if committed.is_empty() {
            return;
        }
        let entries: Vec<_> = committed.iter().map(memory_storage::entry_from_eraftpb).collect();
        let awaited_batch = match committed.iter().any(memory_storage::is_conf_change) {
            true => self.unpersisted.back().map(|newest| newest.group),
            false => self.held_entries.back().map(|(group, _)| *group),
        };
        match awaited_batch {
            Some(group) => self.held_entries.push_back((group, entries)),
            None => self.emit_committed_entries(entries),
        }
    }

    /// Emits the committed entries that were held back until a log write batch numbered `group` or
    /// lower was persisted.
    pub(super) fn emit_deferred_committed_entries(&mut self, group: u64) {
        while self.held_entries.front().is_some_and(|(waits, _)| *waits <= group) {
            if let Some((_, entries)) = self.held_entries.pop_front() {
                self.emit_committed_entries(entries);
            }
        }
    }

    fn emit_committed_entries(&mut self, entries: Vec<RaftLogEntry>) {
        for entry in entries.iter().filter(|entry| entry.kind == RaftLogEntryKind::Conf) {
            let change = decode_conf_change_proto(&entry.payload)
                .expect("raft parsed it when it was proposed");
            self.conf_waiting.insert(entry.index, change);
        }
        self.outputs.push(RaftNodeOutput::Committed(entries));
    }
}

#[cfg(test)]
mod tests {
    use crate::log_types::{RaftLogEntry, RaftLogEntryKind};
    use crate::membership::{RaftMemberChange, RaftMembership};
    use crate::raft_node::test_network::{initial_state, test_node_settings};
    use crate::raft_node::tests::{committed_payloads, propose, run_until_idle, single_node};
    use crate::raft_node::{RaftNode, RaftNodeInput, RaftNodeOutput};
    use crate::recovery::RaftNodeStartState;
    use bytes::Bytes;
    use protobuf::Message as _;

    #[test]
    fn a_change_of_members_proves_that_the_one_before_is_committed() {
        let add = |index, member| {
            let raw = RaftMemberChange::AddVoter(member).to_conf_change(Bytes::new());
            let payload = raw.write_to_bytes().unwrap().into();
            RaftLogEntry { index, term: 1, kind: RaftLogEntryKind::Conf, payload }
        };
        for (entries, commit) in [(vec![add(2, 4)], 1), (vec![add(2, 4), add(3, 5)], 2)] {
            let recovered = RaftNodeStartState {
                entries,
                ..initial_state(RaftMembership::from_voters([1, 2, 3]))
            };
            assert_eq!(
                RaftNode::new(test_node_settings(1), recovered).unwrap().status().commit,
                commit
            );
        }
    }

    #[test]
    fn entries_after_a_conf_change_wait_only_for_its_commit_index() {
        let mut node = single_node();
        run_until_idle(&mut node);
        let group = |outputs: &[RaftNodeOutput]| {
            let group = outputs.iter().find_map(|one| match one {
                RaftNodeOutput::Persist(group) => Some(group.number),
                _ => None,
            });
            group.unwrap_or_else(|| panic!("nothing is written: {outputs:?}"))
        };
        let add = RaftMemberChange::AddLearner(2);
        let change =
            node.step(RaftNodeInput::ProposeConf { ticket: 1, change: add, context: Bytes::new() });
        let first = node.step(propose(2, "a"));
        // The change is committed, and this batch persists that commit index.
        let commit_batch = group(&node.step(RaftNodeInput::Persisted { group: group(&change) }));
        // Keep a later batch pending, as under constant load.
        let more = node.step(propose(3, "b"));
        assert!(
            committed_payloads(&node.step(RaftNodeInput::Persisted { group: group(&first) }))
                .is_empty()
        );
        assert!(group(&more) > commit_batch);
        assert_eq!(
            committed_payloads(&node.step(RaftNodeInput::Persisted { group: commit_batch })),
            ["a"]
        );
    }
}
