//! Decides when this node campaigns: after the election timeout, at once if it is the only voter,
//! within a few ticks if the leader's port refuses, and never during a snapshot install.
//!
//! An early campaign is an ordinary pre-vote. A voter that still knows the leader ignores it, so a
//! false alarm on a minority deposes nobody. Reads use no lease, so safety needs no timing.

use super::RaftNode;
use raft::StateRole;

/// A first pre-vote may come before the other voters have noticed the refusal.
const EARLY_PRE_VOTES: u32 = 3;

#[derive(Default)]
pub(super) struct EarlyElection {
    term: u64,
    due_tick: Option<u64>,
    pre_votes: u32,
}

impl RaftNode {
    /// Makes this node grant votes at once. The leader's next message undoes that.
    pub(super) fn forget_leader(&mut self, peer: u64, rank: u32) {
        let raft = &mut self.raw.raft;
        let has_tried = self.early.term == raft.term && self.early.pre_votes > 0;
        if raft.state == StateRole::Follower && raft.leader_id == peer && !has_tried {
            raft.leader_id = raft::INVALID_ID;
            let due_tick = Some(self.ticks + 1 + u64::from(rank));
            self.early = EarlyElection { term: raft.term, due_tick, pre_votes: 0 };
        }
    }

    pub(super) fn campaign_early_if_due(&mut self) {
        let Some(due_tick) = self.early.due_tick else { return };
        let raft = &self.raw.raft;
        if self.leader().is_some()
            || raft.term != self.early.term
            || self.early.pre_votes == EARLY_PRE_VOTES
        {
            self.early.due_tick = None;
        } else if self.ticks >= due_tick
            && raft.promotable()
            && self.can_lead()
            && !self.is_installing_snapshot()
        {
            self.early.pre_votes += 1;
            self.early.due_tick = Some(self.ticks + self.membership.voters.len() as u64);
            self.raw.campaign().expect("raft takes its own call");
        }
    }

    /// Ticks raft with an election timeout derived from this node's seed. Raft would draw the
    /// timeout from a thread-local RNG, which a simulation cannot reproduce. Each election gets a
    /// new timeout, because two nodes with the same fixed timeout would split the vote forever.
    pub(super) fn tick_with_seeded_timeout(&mut self) {
        let ticks = self.settings.election_timeout_ticks(self.elections);
        self.raw.raft.set_randomized_election_timeout(ticks);
        if self.is_installing_snapshot() {
            self.raw.raft.election_elapsed = 0;
        }
        self.raw.tick();
        let raft = &self.raw.raft;
        let campaigns = matches!(raft.state, StateRole::Candidate | StateRole::PreCandidate);
        self.elections += u64::from(campaigns && raft.election_elapsed == 0);
    }

    /// Whether a leader's snapshot has replaced the log and is not applied yet. The node must not
    /// campaign during that time. Before a campaign, raft searches the unapplied entries for conf
    /// changes, and it would panic because the snapshot has removed those entries from the log.
    pub(super) fn is_installing_snapshot(&self) -> bool {
        self.raw.raft.raft_log.applied < self.installed_index
    }

    /// Campaigns immediately if this node is the only voter and its entire log is persisted. Raft
    /// ignores the campaign while a committed conf change is not applied, so this is called again
    /// after apply.
    pub(super) fn campaign_if_only_voter(&mut self) {
        let log = &self.raw.raft.raft_log;
        if self.membership.is_only_voter(self.settings.raft_id)
            && self.raw.raft.state == StateRole::Follower
            && self.electable
            && !self.is_installing_snapshot()
            && log.persisted == log.last_index()
        {
            self.raw.campaign().expect("raft takes its own call");
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::log_types::{RaftLogEntry, RaftLogEntryKind};
    use crate::membership::{RaftMemberChange, RaftMembership};
    use crate::raft_node::test_network::{RaftTestNetwork, initial_state, test_node_settings};
    use crate::raft_node::{
        OutgoingRaftMessage, RaftNode, RaftNodeInput, RaftNodeOutput, RaftRole,
    };
    use bytes::Bytes;
    use raft::eraftpb::{self, MessageType};

    #[test]
    fn a_node_does_not_campaign_during_a_snapshot_install() {
        let members = RaftMembership::from_voters([1, 2, 3]);
        let mut node =
            RaftNode::new(test_node_settings(3), initial_state(members.clone())).unwrap();
        let message = |kind| {
            let mut message = eraftpb::Message::default();
            message.set_msg_type(kind);
            (message.from, message.to, message.term) = (1, 3, 2);
            message
        };
        let mut offer = message(MessageType::MsgSnapshot);
        let meta = offer.mut_snapshot().mut_metadata();
        (meta.index, meta.term) = (100, 1);
        meta.set_conf_state(members.to_conf_state());
        offer.mut_snapshot().data = Bytes::from_static(b"chunks");
        let deliver = |node: &mut RaftNode, message| {
            let bytes = OutgoingRaftMessage { message }.encode().into();
            node.step(RaftNodeInput::Message { from: 1, bytes })
        };
        let outputs = deliver(&mut node, offer);
        assert!(outputs.iter().any(|one| matches!(one, RaftNodeOutput::InstallSnapshot { .. })));
        let campaigns = |node: &mut RaftNode| {
            let mut outputs: Vec<RaftNodeOutput> =
                (0..100).flat_map(|_| node.step(RaftNodeInput::Tick)).collect();
            outputs.extend(deliver(node, message(MessageType::MsgTimeoutNow)));
            outputs.iter().any(
                |one| matches!(one, RaftNodeOutput::Role(role) if role.role == RaftRole::Candidate),
            )
        };
        assert!(!campaigns(&mut node), "it is not written");
        let written = node.step(RaftNodeInput::Persisted { group: 1 });
        assert!(
            written.iter().any(|one| matches!(one, RaftNodeOutput::Send(_))),
            "it is acknowledged"
        );
        assert!(!campaigns(&mut node), "it is not applied");
        node.step(RaftNodeInput::Applied { index: 100 });
        assert!(campaigns(&mut node));
    }

    #[test]
    fn a_sole_voter_sends_nothing_before_its_term_is_durable() {
        let members =
            RaftMembership::from_voters([1]).with_change(RaftMemberChange::AddLearner(2)).unwrap();
        let mut node = RaftNode::new(test_node_settings(1), initial_state(members)).unwrap();
        let sends = |outputs: &[RaftNodeOutput]| {
            outputs.iter().any(|one| matches!(one, RaftNodeOutput::Send(_)))
        };
        let ticks = |node: &mut RaftNode| {
            (0..10).flat_map(|_| node.step(RaftNodeInput::Tick)).collect::<Vec<_>>()
        };
        let outputs = ticks(&mut node);
        let leads = |one: &RaftNodeOutput| match one {
            RaftNodeOutput::Role(role) => role.role == RaftRole::Leader,
            _ => false,
        };
        assert!(outputs.iter().any(leads) && !sends(&outputs), "{outputs:?}");
        assert!(sends(&node.step(RaftNodeInput::Persisted { group: 1 })));
        // Once the term is durable, the leader sends without waiting for its writes.
        assert!(sends(&ticks(&mut node)));
    }

    /// After the removal, no peer can inform the remaining voter that it is alone. If it restarted
    /// without the commit index, it would request the removed peer's vote forever.
    #[test]
    fn removing_the_only_peer_is_synced_before_it_is_applied() {
        let mut bus = RaftTestNetwork::new(&[1, 2]);
        let leader = bus.tick_until_elected();
        bus.outputs.clear();
        let change = RaftMemberChange::Remove(3 - leader);
        let context = Bytes::from_static(b"why");
        bus.send_input(leader, RaftNodeInput::ProposeConf { ticket: 9, change, context });
        let outputs = bus.outputs_of(leader);
        let is_change = |one: &RaftLogEntry| one.kind == RaftLogEntryKind::Conf;
        let committed = outputs.iter().enumerate().find_map(|(at, output)| match output {
            RaftNodeOutput::Committed(entries) => {
                Some((at, entries.iter().find(|one| is_change(one))?.index))
            }
            _ => None,
        });
        let (at, index) = committed.expect("the change is committed");
        let syncs_commit = |output: &RaftNodeOutput| match output {
            RaftNodeOutput::Persist(group) => {
                group.must_sync && group.hard_state.is_some_and(|state| state.commit >= index)
            }
            _ => false,
        };
        assert!(outputs[..at].iter().any(syncs_commit), "{outputs:?}");
    }
}
