//! The raft node: one owner of tikv's `RawNode`, driven by [`RaftNode::step`], with no I/O at all.
//!
//! The daemon's raft thread owns a [`RaftNode`]. It drains its queue into
//! [`RaftNode::receive_input`] and then calls [`RaftNode::ready`] once, so that all queued inputs
//! share one batch (group commit). The simulation does the same with its event queue. Code in this
//! module must not block, read a clock or touch a file, and no other code may access the `RawNode`.
//!
//! **Order of work.** [`RaftNode::ready`] follows the asynchronous flow in the `raft` crate's
//! documentation. Entries go to the in-memory tail and to the log writer. The leader's messages are
//! sent immediately, and all other messages wait for the log write. Committed entries are released
//! only once they are in this node's log.
//!
//! **Panics.** `raft` panics in about 25 places when its invariants break, and this module asserts
//! its own. Either is fatal: the process exits, and recovery runs at the next start. No input from
//! a peer or a client can trigger these panics, because [`RaftNode::receive_input`] filters
//! messages.

mod campaign;
#[cfg(test)]
mod chaos_test;
mod conf_change;
mod conf_change_barrier;
mod disk_stall;
mod input_output;
mod memory_storage;
mod message_batching;
mod message_validation;
mod read_index;
mod ready;
mod settings;
#[cfg(test)]
mod test_network;
#[cfg(test)]
mod tests;
mod vote_priority;

use crate::log_types::{HardState, RaftLogEntry, RaftLogPosition, RaftLogWriteBatch};
use crate::membership::RaftMembership;
use crate::recovery::RaftNodeStartState;
use crate::slog_bridge::new_raft_logger;
use bytes::Bytes;
pub use input_output::{
    OutgoingRaftMessage, RaftHaltReason, RaftLeadershipState, RaftNodeInput, RaftNodeOutput,
    RaftNodeStatus, RaftPeerProgress, RaftRequestRefusalReason, RaftRole,
};
use memory_storage::InMemoryRaftStorage;
use protobuf::Message as _;
use raft::eraftpb::{self, ConfChangeV2, MessageType};
use raft::{ProgressState, RawNode, SnapshotStatus, StateRole};
use read_index::PendingLinearizableReads;
pub use settings::{RaftNodeError, RaftNodeSettings};
use std::collections::{BTreeMap, VecDeque};

/// A batch that the log writer has not confirmed yet, and the messages that wait for it.
#[derive(Debug)]
struct UnpersistedRaftBatch {
    group: u64,
    /// The tick at which the batch was passed to the log writer.
    since: u64,
    /// Number of the newest raft `Ready` that this batch completes.
    ready: u64,
    messages: Vec<OutgoingRaftMessage>,
}

/// A node of the raft group.
pub struct RaftNode {
    settings: RaftNodeSettings,
    raw: RawNode<InMemoryRaftStorage>,
    membership: RaftMembership,
    unpersisted: VecDeque<UnpersistedRaftBatch>,
    /// The batch that persists this node's newest term. `None` once that term is durable.
    new_term_batch: Option<u64>,
    /// The last index that the state machine has applied. The applied index reported to raft may be
    /// lower, because raft does not allow it to exceed the persisted index. The two differ if a
    /// snapshot from the leader is applied before the log write that records this snapshot is on
    /// disk.
    applied: u64,
    /// Index of the last snapshot received from a leader.
    installed_index: u64,
    batch_count: u64,
    ready_number: u64,
    /// A hard state whose new commit index has not been passed to the log writer yet. The write is
    /// deferred, because only a conf change needs its commit index on disk before it is applied.
    /// The hard state is written with the next batch, or on its own at the next tick.
    commit_unwritten: Option<HardState>,
    /// Committed entries that must not be applied yet, because they contain or follow a conf change
    /// whose commit index is not on disk. Each group has the number of the write batch that it
    /// waits for.
    held_entries: VecDeque<(u64, Vec<RaftLogEntry>)>,
    conf_waiting: BTreeMap<u64, ConfChangeV2>,
    reads: PendingLinearizableReads,
    ticks: u64,
    /// Number of elections that this node has started.
    elections: u64,
    early: campaign::EarlyElection,
    role: RaftLeadershipState,
    electable: bool,
    priority: u32,
    /// Index of the newest entry that was proposed here.
    last_proposed: u64,
    /// The last commit index sent to each member.
    sent_commits: BTreeMap<u64, u64>,
    /// Whether the log's disk is stalled.
    is_stalled: bool,
    /// Number of leadership transfers attempted because of a disk stall.
    stall_transfers: usize,
    halted: Option<RaftHaltReason>,
    outputs: Vec<RaftNodeOutput>,
}

impl std::fmt::Debug for RaftNode {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Node").field("status", &self.status()).finish_non_exhaustive()
    }
}

impl RaftNode {
    /// Creates a node from the recovered state. A sole voter becomes leader as soon as its first
    /// batch is persisted, without waiting for an election timeout.
    pub fn new(
        settings: RaftNodeSettings,
        start: RaftNodeStartState,
    ) -> Result<RaftNode, RaftNodeError> {
        let RaftNodeStartState { snapshot, floor, entries, mut hard_state } = start;
        let last = entries.last().map_or(floor, |entry| entry.position());
        let snapshot_index = snapshot.position.index;
        if floor.index > snapshot_index || last.index < snapshot_index {
            let floor = floor.index;
            let last = last.index;
            return Err(RaftNodeError::LogDoesNotFit { floor, last, snapshot: snapshot_index });
        }
        // The stored commit index may be outdated, because it is not always synced to disk. Raise
        // it to the index that the log's conf changes prove to be committed, and at least to the
        // snapshot's index. Raft panics if it is below the snapshot's index.
        let proven = conf_change_barrier::commit_index_from_conf_changes(&entries);
        hard_state.commit = hard_state.commit.max(proven).clamp(snapshot_index, last.index);
        let membership = snapshot.membership;
        let mut tail = InMemoryRaftStorage::new(floor, &entries, hard_state, membership.clone());
        tail.set_snapshot(snapshot.position, &membership, Bytes::new());
        let raw = RawNode::new(&settings.to_raft_config(snapshot_index), tail, &new_raft_logger())
            .map_err(RaftNodeError::Raft)?;
        let election = settings.election_ticks_max() as u64;
        let mut node = RaftNode {
            reads: PendingLinearizableReads::new(
                settings.run_nonce,
                2 * settings.heartbeat_tick as u64,
                5 * election,
            ),
            role: RaftLeadershipState {
                role: RaftRole::Follower,
                term: raw.raft.term,
                leader: None,
            },
            settings,
            raw,
            membership,
            unpersisted: VecDeque::new(),
            new_term_batch: None,
            applied: 0,
            installed_index: 0,
            batch_count: 0,
            ready_number: 0,
            commit_unwritten: None,
            held_entries: VecDeque::new(),
            conf_waiting: BTreeMap::new(),
            ticks: 0,
            elections: 0,
            early: campaign::EarlyElection::default(),
            electable: true,
            priority: 0,
            last_proposed: 0,
            sent_commits: BTreeMap::new(),
            is_stalled: false,
            stall_transfers: 0,
            halted: None,
            outputs: Vec::new(),
        };
        node.campaign_if_only_voter();
        Ok(node)
    }

    /// Processes one input and returns the resulting outputs.
    pub fn step(&mut self, input: RaftNodeInput) -> Vec<RaftNodeOutput> {
        self.receive_input(input);
        self.ready()
    }

    /// Processes one input. The next [`RaftNode::ready`] returns the resulting outputs.
    pub fn receive_input(&mut self, input: RaftNodeInput) {
        if self.halted.is_some() {
            return self.refuse_input_as_halted(&input);
        }
        match input {
            RaftNodeInput::Tick => self.tick(),
            RaftNodeInput::Message { from, bytes } => self.on_message(from, &bytes),
            RaftNodeInput::Propose { ticket, payload } => self.propose(ticket, payload),
            RaftNodeInput::ProposeConf { ticket, change, context } => {
                self.propose_conf_change(ticket, change, context);
            }
            RaftNodeInput::Read { ticket } if self.reads.count() >= self.settings.reads_max => {
                self.refuse_request(ticket, RaftRequestRefusalReason::TooBusy);
            }
            RaftNodeInput::Read { ticket } => self.reads.add(ticket, self.ticks),
            RaftNodeInput::Persisted { group } => self.on_persisted(group),
            RaftNodeInput::PersistFailed => self.halt(RaftHaltReason::PersistFailed),
            RaftNodeInput::Applied { index } => self.on_applied(index),
            RaftNodeInput::ConfApplied { index, accepted } => self.on_conf_applied(index, accepted),
            RaftNodeInput::SnapshotTaken { position: mark, membership, manifest } => {
                self.raw.mut_store().set_snapshot(mark, &membership, manifest);
            }
            RaftNodeInput::Compact { index } => {
                let index = index.min(self.raw.raft.raft_log.applied);
                self.raw.mut_store().compact(index);
            }
            RaftNodeInput::Transfer { to } => self.transfer_leadership(to),
            RaftNodeInput::SendCommit { to } => self.send_commit_index(to),
            RaftNodeInput::Unreachable { peer } => {
                self.sent_commits.remove(&peer);
                self.raw.report_unreachable(peer);
            }
            RaftNodeInput::SnapshotSent { peer, delivered } => {
                let status =
                    if delivered { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
                self.raw.report_snapshot(peer, status);
            }
            RaftNodeInput::Refused { peer, rank } => self.forget_leader(peer, rank),
            RaftNodeInput::Electable(electable) => self.set_electable(electable),
            RaftNodeInput::Priority(priority) => self.set_priority(priority),
        }
    }

    /// Returns all pending outputs, which the caller must carry out in order.
    pub fn ready(&mut self) -> Vec<RaftNodeOutput> {
        if self.halted.is_none() {
            self.request_read_index();
            while self.raw.has_ready() {
                self.process_ready();
                self.request_read_index();
            }
            if let Some((peer, index)) = self.raw.store().take_snapshot_request() {
                self.outputs.push(RaftNodeOutput::SnapshotWanted { peer, index });
            }
        }
        std::mem::take(&mut self.outputs)
    }

    /// Returns this node's raft status: role, membership, log positions and replication progress.
    pub fn status(&self) -> RaftNodeStatus {
        let raft = &self.raw.raft;
        let leads = raft.state == StateRole::Leader;
        let peers = raft.prs().iter().filter(|(id, _)| leads && **id != raft.id);
        let mut peers: Vec<RaftPeerProgress> = peers
            .map(|(id, progress)| RaftPeerProgress {
                id: *id,
                matched: progress.matched,
                recently_active: progress.recent_active,
                in_snapshot: progress.state == ProgressState::Snapshot,
            })
            .collect();
        peers.sort_unstable_by_key(|peer| peer.id);
        RaftNodeStatus {
            id: raft.id,
            role: self.role,
            membership: self.membership.clone(),
            commit: raft.raft_log.committed,
            applied: raft.raft_log.applied,
            persisted: raft.raft_log.persisted,
            floor: self.raw.store().compacted_position(),
            last: self.last_position(),
            peers,
            halted: self.halted,
        }
    }

    fn last_position(&self) -> RaftLogPosition {
        let log = &self.raw.raft.raft_log;
        RaftLogPosition { index: log.last_index(), term: log.last_term() }
    }

    fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    fn leader(&self) -> Option<u64> {
        Some(self.raw.raft.leader_id).filter(|id| *id != raft::INVALID_ID)
    }

    /// The number of ticks, at least 1, until this node's next timer is due if no message arrives.
    /// The caller may sleep for that long and then deliver the elapsed ticks together. It must
    /// deliver them before any other input.
    pub fn ticks_until_next_timer(&self) -> usize {
        let raft = &self.raw.raft;
        let heartbeat = self.settings.heartbeat_tick;
        if self.commit_unwritten.is_some() || raft.leader_id == raft::INVALID_ID {
            return 1;
        }
        if self.is_leader() {
            return heartbeat.saturating_sub(raft.heartbeat_elapsed()).max(1);
        }
        // Limit a follower's sleep to one tick more than the heartbeat interval. With that extra
        // tick, the leader's next heartbeat normally arrives first, which saves a separate wakeup
        // for the timer.
        let until_election = self.settings.election_tick.saturating_sub(raft.election_elapsed);
        until_election.clamp(1, heartbeat + 1)
    }

    fn tick(&mut self) {
        self.ticks += 1;
        self.update_disk_stall_state();
        if self.membership.is_only_voter(self.settings.raft_id) && !self.is_leader() {
            // Do not tick raft on a sole voter that is not the leader yet. A tick could start an
            // election, in which raft panics unless the whole log is persisted.
            // `campaign_if_only_voter` checks that condition first.
            self.campaign_if_only_voter();
        } else {
            self.tick_with_seeded_timeout();
            self.campaign_early_if_due();
        }
        for ticket in self.reads.handle_timeouts(self.ticks) {
            self.outputs.push(RaftNodeOutput::ReadFailed { ticket });
        }
        if let Some(hard_state) = self.commit_unwritten.take() {
            let group =
                RaftLogWriteBatch { hard_state: Some(hard_state), ..RaftLogWriteBatch::default() };
            self.emit_write_batch(group, Vec::new());
        }
    }

    fn refuse_request(&mut self, ticket: u64, reason: RaftRequestRefusalReason) {
        self.outputs.push(RaftNodeOutput::Refused { ticket, reason });
    }

    fn refuse_input_as_halted(&mut self, input: &RaftNodeInput) {
        if let RaftNodeInput::Propose { ticket, .. }
        | RaftNodeInput::ProposeConf { ticket, .. }
        | RaftNodeInput::Read { ticket } = input
        {
            self.refuse_request(*ticket, RaftRequestRefusalReason::Halted);
        }
    }

    fn propose(&mut self, ticket: u64, payload: Bytes) {
        if payload.is_empty() || payload.len() > self.settings.entry_bytes_max {
            return self.refuse_request(ticket, RaftRequestRefusalReason::InvalidPayload);
        }
        let entry = eraftpb::Entry { data: payload, ..Default::default() };
        self.propose_entry(ticket, entry);
    }

    /// Proposes an entry if this node is the leader. On a follower, raft would forward the proposal
    /// and never report a result.
    fn propose_entry(&mut self, ticket: u64, entry: eraftpb::Entry) {
        if !self.is_leader() {
            let leader = self.leader();
            return self.refuse_request(ticket, RaftRequestRefusalReason::NotLeader { leader });
        }
        if self.raw.raft.lead_transferee.is_some() {
            return self.refuse_request(ticket, RaftRequestRefusalReason::Transferring);
        }
        let mut message = eraftpb::Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.from = self.settings.raft_id;
        message.set_entries(vec![entry].into());
        match self.raw.step(message) {
            Ok(()) => {
                let mark = self.last_position();
                self.last_proposed = mark.index;
                self.outputs.push(RaftNodeOutput::Proposed { ticket, position: mark });
            }
            Err(raft::Error::ProposalDropped) => {
                self.refuse_request(ticket, RaftRequestRefusalReason::TooBusy)
            }
            Err(other) => panic!("raft refused a proposal in a way it does not document: {other}"),
        }
    }

    /// Requests a read index, unless raft would silently drop the request.
    fn request_read_index(&mut self) {
        let raft = &self.raw.raft;
        let can_request = match raft.state {
            StateRole::Leader => raft.commit_to_current_term(),
            StateRole::Follower => raft.leader_id != raft::INVALID_ID,
            StateRole::Candidate | StateRole::PreCandidate => false,
        };
        if can_request && let Some(context) = self.reads.start_round(self.ticks) {
            self.raw.read_index(context);
        }
    }

    fn on_persisted(&mut self, group: u64) {
        let mut ready = None;
        let mut messages = Vec::new();
        while self.unpersisted.front().is_some_and(|first| first.group <= group) {
            if let Some(done) = self.unpersisted.pop_front() {
                ready = Some(done.ready);
                messages.extend(done.messages);
            }
        }
        assert!(group <= self.batch_count, "group {group} was never handed out");
        self.new_term_batch = self.new_term_batch.filter(|newest| *newest > group);
        if let Some(ready) = ready {
            self.raw.on_persist_ready(ready);
        }
        self.emit_messages(messages);
        self.emit_deferred_committed_entries(group);
        self.report_applied_to_raft();
        self.campaign_if_only_voter();
    }

    fn on_applied(&mut self, index: u64) {
        let first = self.conf_waiting.first_key_value().map(|(index, _)| *index);
        assert!(first.is_none_or(|first| first > index), "ConfApplied comes before Applied");
        self.applied = self.applied.max(index);
        self.report_applied_to_raft();
        self.campaign_if_only_voter();
    }

    /// Reports the applied index to raft, capped at the persisted index. Raft panics if the applied
    /// index exceeds the persisted index.
    fn report_applied_to_raft(&mut self) {
        let log = &self.raw.raft.raft_log;
        let index = self.applied.min(log.persisted);
        if index > log.applied {
            self.raw.advance_apply_to(index);
        }
    }

    fn transfer_leadership(&mut self, to: Option<u64>) {
        if !self.is_leader() {
            return;
        }
        let furthest = || {
            let peers = self.status().peers.into_iter();
            peers
                .filter(|peer| peer.recently_active && self.membership.voters.contains(&peer.id))
                .max_by_key(|peer| peer.matched)
                .map(|peer| peer.id)
        };
        if let Some(to) = to.or_else(furthest)
            && self.membership.voters.contains(&to)
        {
            self.raw.transfer_leader(to);
        }
    }

    /// Stops the node permanently. It first tries to transfer leadership with messages that need no
    /// disk write, and sends nothing afterwards.
    fn halt(&mut self, halt: RaftHaltReason) {
        self.transfer_leadership(None);
        let messages = std::mem::take(&mut self.raw.raft.msgs);
        if self.is_leader() && self.new_term_batch.is_none() {
            // Send the messages for the leadership transfer at once. Raft allows a leader to send
            // messages without waiting for its own log write.
            self.emit_messages(
                messages.into_iter().map(|message| OutgoingRaftMessage { message }).collect(),
            );
        }
        let term = self.raw.raft.term;
        self.raw.raft.become_follower(term, raft::INVALID_ID);
        self.raw.raft.msgs.clear();
        self.unpersisted.clear();
        for ticket in self.reads.abandon_all() {
            self.outputs.push(RaftNodeOutput::ReadFailed { ticket });
        }
        self.emit_role_change();
        self.halted = Some(halt);
        self.outputs.push(RaftNodeOutput::Halted(halt));
    }

    fn on_message(&mut self, from: u64, bytes: &Bytes) {
        let message = match eraftpb::Message::parse_from_carllerche_bytes(bytes) {
            Ok(message) => message,
            Err(error) => {
                tracing::warn!(from, %error, "a peer's message cannot be read");
                return;
            }
        };
        let learner = self.membership.learners.contains(&from);
        if let Err(why) =
            message_validation::validate_message(&message, from, self.settings.raft_id, learner)
        {
            let kind = message.get_msg_type();
            tracing::warn!(from, ?kind, why, "a peer's message is dropped");
            return;
        }
        let kind = message.get_msg_type();
        if kind == MessageType::MsgTimeoutNow && (!self.can_lead() || self.is_installing_snapshot())
        {
            return;
        }
        if kind == MessageType::MsgHeartbeat && message.term >= self.raw.raft.term {
            let last = self.last_position().index;
            if message.commit > last {
                let acknowledged = message.commit;
                return self.halt(RaftHaltReason::LogLost { acknowledged, last });
            }
        }
        if kind == MessageType::MsgAppend
            && message.term >= self.raw.raft.term
            && let Some(index) =
                message_validation::find_conflict_with_committed(&message, &self.raw.raft.raft_log)
        {
            return self.halt(RaftHaltReason::LogsDiffer { index });
        }
        // A follower that rejects an append also ignores the commit index in it. If that append had
        // only overtaken an earlier one, raft sends no other, so the index must be sent again.
        if kind == MessageType::MsgAppendResponse && message.reject {
            self.sent_commits.remove(&from);
        }
        if let Err(error) = self.step_with_priority_exemptions(message) {
            // Raft returns an error for a response from a removed member, and for a read request
            // that it drops.
            tracing::debug!(from, ?kind, %error, "raft did not take a message");
        }
    }
}
