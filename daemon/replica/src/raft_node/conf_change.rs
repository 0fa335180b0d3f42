//! Membership changes. They are proposed one at a time, and take effect once the state machine has
//! accepted them.

use super::{RaftNode, RaftNodeOutput, RaftRequestRefusalReason};
use crate::membership::{RaftMemberChange, RaftMembership};
use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb;

impl RaftNode {
    pub(super) fn propose_conf_change(
        &mut self,
        ticket: u64,
        change: RaftMemberChange,
        context: Bytes,
    ) {
        // Raft silently turns a second pending conf change into an empty entry, so refuse the
        // change here. A new leader must also commit an entry in its own term first.
        if self.is_leader()
            && (self.raw.raft.has_pending_conf() || !self.raw.raft.commit_to_current_term())
        {
            return self.refuse_request(ticket, RaftRequestRefusalReason::TooBusy);
        }
        let adds = matches!(change, RaftMemberChange::AddVoter(_));
        if !adds && change.member_id() == self.settings.raft_id && self.is_leader() {
            return self.refuse_request(ticket, RaftRequestRefusalReason::IsLeader);
        }
        if let Err(error) = self.membership.with_change(change) {
            return self.refuse_request(ticket, RaftRequestRefusalReason::InvalidChange(error));
        }
        let raw = change.to_conf_change(context);
        let mut entry = eraftpb::Entry::default();
        entry.set_entry_type(eraftpb::EntryType::EntryConfChangeV2);
        entry.data = raw.write_to_bytes().expect("a change of known size").into();
        self.propose_entry(ticket, entry);
    }

    pub(super) fn on_conf_applied(&mut self, index: u64, accepted: bool) {
        if index <= self.installed_index {
            // A snapshot was installed in the meantime, and its membership already covers this
            // change.
            return;
        }
        let change = self.conf_waiting.remove(&index).expect("a change is applied once, in order");
        if !accepted {
            return;
        }
        let state = self.raw.apply_conf_change(&change).expect("checked before it was proposed");
        self.membership = RaftMembership::from_conf_state(&state);
        let membership = self.membership.clone();
        self.outputs.push(RaftNodeOutput::MembersChanged { index, membership });
        if self.is_leader() && !self.membership.voters.contains(&self.settings.raft_id) {
            // Step down, because this node has just applied its own removal, which was already in
            // its log when it was elected. Otherwise raft would keep it as leader, and panic after
            // the next write.
            self.raw.raft.become_follower(self.raw.raft.term, raft::INVALID_ID);
        }
    }
}
