//! Batches the leader's messages, because each message wakes every follower.
//!
//! **Proposals are sent in rounds.** While one round is being replicated to a majority, the code
//! that drives the raft node (the caller) queues new proposals. The caller submits them together as
//! the next round, which costs one message, one write and one sync.
//!
//! **The commit index is sent with the next entries.** If no entries follow soon, the caller asks
//! for a separate message. The last commit index sent is tracked per member, so that it can be
//! resent to a member that missed it.

use super::RaftNode;
use raft::eraftpb::{Message, MessageType};
use raft::{ProgressState, StateRole};

impl RaftNode {
    /// Whether the caller should submit proposals. Returns false on a leader whose previous
    /// proposals are not committed yet.
    pub fn is_ready_for_proposal_batch(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        !self.is_leader() || log.committed >= self.last_proposed.min(log.last_index())
    }

    /// The followers that have stored entries which are now committed, but have not yet been sent a
    /// commit index that covers them.
    pub fn peers_needing_commit_index(&self) -> impl Iterator<Item = u64> {
        let raft = &self.raw.raft;
        let leads = raft.state == StateRole::Leader;
        let members = raft.prs().iter().filter(move |(id, _)| leads && **id != raft.id);
        let lagging = members.filter(|(id, progress)| {
            let sent_commit = self.sent_commits.get(*id).copied().unwrap_or(0);
            let commit = progress.matched.min(raft.raft_log.committed);
            progress.state == ProgressState::Replicate && commit > sent_commit
        });
        lagging.map(|(id, _)| *id)
    }

    /// Sends the commit index to a member. If replication to that member is paused, it gets the
    /// index with the next heartbeat.
    pub(super) fn send_commit_index(&mut self, to: u64) {
        let raft = &mut self.raw.raft;
        if raft.state == StateRole::Leader && raft.prs().get(to).is_some() {
            self.sent_commits.insert(to, raft.raft_log.committed);
            raft.send_append(to);
        }
    }

    /// Records the commit indexes that outgoing messages carry.
    pub(super) fn record_sent_commit_indexes<'a>(
        &mut self,
        messages: impl Iterator<Item = &'a Message>,
    ) {
        for message in messages {
            let kind = message.get_msg_type();
            if matches!(kind, MessageType::MsgAppend | MessageType::MsgHeartbeat) {
                let sent_commit = self.sent_commits.entry(message.to).or_default();
                *sent_commit = message.commit.max(*sent_commit);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::raft_node::test_network::RaftTestNetwork;
    use crate::raft_node::tests::propose;
    use crate::raft_node::{RaftNodeInput, RaftNodeOutput, RaftRole};
    use std::collections::VecDeque;

    #[test]
    fn a_round_ends_when_a_majority_has_it() {
        let mut bus = RaftTestNetwork::new(&[1, 2, 3]);
        let leader = bus.tick_until_elected();
        let follower = leader % 3 + 1;
        assert!(bus.nodes[&leader].is_ready_for_proposal_batch());
        assert!(bus.nodes[&follower].is_ready_for_proposal_batch(), "it refuses them at once");
        let outputs = bus.nodes.get_mut(&leader).unwrap().step(propose(1, "a"));
        assert!(!bus.nodes[&leader].is_ready_for_proposal_batch());
        let mut queue = VecDeque::new();
        outputs.iter().for_each(|output| bus.handle_output(leader, output, &mut queue));
        bus.process_queue(queue);
        assert!(bus.nodes[&leader].is_ready_for_proposal_batch());
    }

    #[test]
    fn the_commit_index_is_sent_on_request_or_with_the_next_entries() {
        let mut bus = RaftTestNetwork::new(&[1, 2, 3]);
        let leader = bus.tick_until_elected();
        let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
        let lagging = |bus: &RaftTestNetwork| {
            let mut ids: Vec<u64> = bus.nodes[&leader].peers_needing_commit_index().collect();
            ids.sort_unstable();
            ids
        };
        assert!(lagging(&bus).is_empty(), "heartbeats told it");
        bus.send_input(leader, propose(1, "a"));
        let has_applied = |bus: &RaftTestNetwork, id: u64| {
            bus.applied.get(&id).is_some_and(|list| !list.is_empty())
        };
        assert!(
            has_applied(&bus, leader) && !has_applied(&bus, others[0]),
            "nothing was said for that alone"
        );
        assert_eq!(lagging(&bus), others);
        bus.send_input(leader, RaftNodeInput::SendCommit { to: others[0] });
        assert!(has_applied(&bus, others[0]) && !has_applied(&bus, others[1]));
        assert_eq!(lagging(&bus), [others[1]]);
        bus.send_input(leader, propose(2, "b"));
        assert_eq!(bus.applied[&others[1]], ["a"], "with the next entries");
        let leads = |one: &RaftNodeOutput| match one {
            RaftNodeOutput::Role(role) => role.role == RaftRole::Leader,
            _ => false,
        };
        assert!(!bus.outputs_of(others[0]).iter().any(leads));
    }

    #[test]
    fn the_commit_index_is_sent_again_after_a_late_rejection() {
        use protobuf::Message as _;
        let mut bus = RaftTestNetwork::new(&[1, 2, 3]);
        let leader = bus.tick_until_elected();
        let follower = leader % 3 + 1;
        bus.send_input(leader, propose(1, "a"));
        bus.send_input(leader, RaftNodeInput::SendCommit { to: follower });
        let is_lagging = |bus: &RaftTestNetwork| {
            bus.nodes[&leader].peers_needing_commit_index().any(|id| id == follower)
        };
        assert!(!is_lagging(&bus));
        let raft = &bus.nodes[&leader].raw.raft;
        let rejection = super::Message {
            msg_type: super::MessageType::MsgAppendResponse,
            from: follower,
            to: leader,
            term: raft.term,
            index: raft.raft_log.committed,
            reject: true,
            ..Default::default()
        };
        let bytes = rejection.write_to_bytes().unwrap().into();
        bus.send_input(leader, RaftNodeInput::Message { from: follower, bytes });
        assert!(is_lagging(&bus));
    }
}
