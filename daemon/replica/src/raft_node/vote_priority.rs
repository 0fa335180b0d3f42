//! Leader priority, and its effect on this node's votes.
//!
//! Raft denies a vote to a candidate that has a lower priority and no more entries than the voter.
//! This module turns that rule off in three cases.
//!
//! First, on a node that may not lead, because otherwise there might be no leader at all. Second,
//! for the target of a leadership transfer. Third, for a candidate whose log ends in a later term.
//! Raft compares only the last indexes here, so a voter with stale entries that no other node has
//! would reject the only candidate that can win.

use super::RaftNode;
use raft::eraftpb::{Message, MessageType};

impl RaftNode {
    pub(super) fn set_electable(&mut self, electable: bool) {
        self.electable = electable;
        self.update_raft_priority();
    }

    pub(super) fn set_priority(&mut self, priority: u32) {
        self.priority = priority;
        self.update_raft_priority();
    }

    pub(super) fn update_raft_priority(&mut self) {
        let priority = if self.can_lead() { self.priority } else { 0 };
        self.raw.raft.set_priority(i64::from(priority));
    }

    /// Passes a message to raft. This node's leader priority is ignored for a vote request in two
    /// cases: the request belongs to a leadership transfer, or the candidate's log ends in a later
    /// term than this node's log.
    pub(super) fn step_with_priority_exemptions(&mut self, message: Message) -> raft::Result<()> {
        let kind = message.get_msg_type();
        let is_vote_request =
            matches!(kind, MessageType::MsgRequestVote | MessageType::MsgRequestPreVote);
        let is_transfer = *message.context == *raft::CAMPAIGN_TRANSFER;
        if is_vote_request && (is_transfer || message.log_term > self.raw.raft.raft_log.last_term())
        {
            self.raw.raft.set_priority(0);
        }
        let stepped = self.raw.step(message);
        self.update_raft_priority();
        stepped
    }
}
