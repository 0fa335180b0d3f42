//! Drives the raft node, and does no I/O. This module feeds messages into the node, and dispatches
//! the node's outputs to the log writer, the apply thread and the peers. `super::raft_inbox`
//! decides on which thread that happens.
//!
//! A follower downloads a leader's snapshot first, and only then passes the snapshot message to its
//! raft node. The simulation tests use the same order. A raft node that has accepted a snapshot
//! message is unresponsive until the snapshot is durable. If that time included the download, the
//! follower could not vote meanwhile, and two running voters out of three could be unable to elect
//! a master.

mod event_loop;
mod snapshot_offers;
#[cfg(test)]
mod tests;

use super::entry_cache_budget::{RaftEntryCacheBudget, is_sole_member};
use super::log_writer::RaftLogWriterMessage;
use super::proposal_batch_size::ProposalBatchSizer;
use super::proposal_queue::ProposalQueue;
use super::{ApplyThreadMessage, CommittedEntryBatch, ProposalWaiter, exit_fatally};
use crate::state::metrics::NodeMetrics;
use crate::state::proposer::{LocalRaftRequest, PendingProposal, ProposalResult, ProposeError};
use crate::state::raft_role::RaftLeadershipView;
use bytes::Bytes;
use event_loop::RaftTimers;
use protobuf::Message as _;
use raft::eraftpb::{self, MessageType};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Sender, SyncSender};
use std::time::{Duration, Instant};
use tiebeam_core::State;
use tiebeam_core::apply_effects::ApplyResult;
use tiebeam_replica::RaftLogPosition;
use tiebeam_replica::compaction::{
    DurableJobHistoryRange, RaftLogCompactionPlanner, SnapshotCompactionPoint,
};
use tiebeam_replica::membership::RaftMembership;
use tiebeam_replica::raft_node::{
    self as replica, OutgoingRaftMessage, RaftNode, RaftNodeInput, RaftNodeOutput,
};
use tokio::sync::{oneshot, watch};

/// Delay before a new commit index is sent in a separate message, unless an append of new entries
/// carries the index first.
const COMMIT_SEND_DELAY: Duration = Duration::from_millis(3);
/// Timeout for a member to fetch an offered snapshot. The offer is repeated afterwards.
const OFFER_TIMEOUT: Duration = Duration::from_secs(60);

/// A message to the raft thread.
pub enum RaftThreadMessage {
    /// A request from this node itself, such as a proposal or a request for the read index.
    Request(LocalRaftRequest),
    /// The write batch with this number is durable.
    Persisted(u64),
    /// A write to the log failed, and the log writer has stopped.
    PersistFailed,
    /// State has applied the entries up to this index.
    Applied(u64),
    /// The state machine accepted or rejected a membership change. This message precedes the
    /// `Applied` message for the same index.
    ConfApplied {
        /// The log index of the change.
        index: u64,
        /// Whether State accepted the change.
        accepted: bool,
    },
    /// A local snapshot is durable.
    Snapshotted {
        /// The snapshot's log position.
        position: RaftLogPosition,
        /// The membership at that position.
        membership: RaftMembership,
        /// The index of the newest history record that the snapshot covers.
        record: u64,
    },
    /// The range of history records that each member has on disk, by raft id.
    DurableRanges(BTreeMap<u64, DurableJobHistoryRange>),
    /// A raft message from a peer.
    Message {
        /// The sender's raft id.
        from: u64,
        bytes: Bytes,
    },
    /// A member cannot be reached.
    Unreachable(u64),
    /// See [`RaftNodeInput::Refused`].
    Refused { peer: u64, rank: u32 },
    /// The snapshot that the leader offered is downloaded and durable.
    Fetched {
        /// The snapshot's log position.
        position: RaftLogPosition,
        /// The State in the snapshot.
        state: Box<State>,
    },
    /// The offered snapshot is not available from any member. The leader may offer another one.
    SnapshotMissing(RaftLogPosition),
    /// Whether this node may become leader. A node that lacks acknowledged history records must not
    /// become leader.
    Electable(bool),
    /// This node's election priority, added to the base priority of all nodes.
    Priority(u32),
    /// Requests the raft node's status.
    Status(oneshot::Sender<replica::RaftNodeStatus>),
    /// There are proposals in [`ProposalQueue`].
    ProposalsQueued,
    /// Wakes the raft thread, because another thread that handled a raft message has left outputs
    /// to dispatch, or has set an earlier deadline.
    Wake,
}

/// The raft thread's interface to the peers.
pub trait RaftPeerSender: Send + Sync {
    /// Queues a message without blocking. Returns false if the message was dropped.
    fn send(&self, to: u64, message: Vec<u8>) -> bool;
    /// Announces that a raft message to this member will follow soon, so that other frames for the
    /// member can be sent together with that message.
    fn announce_upcoming_message(&self, to: u64);
    /// Starts fetching the snapshot at this position. [`RaftThreadMessage::Fetched`] or
    /// `RaftThreadMessage::SnapshotMissing` follows, unless another snapshot is requested first.
    fn fetch_snapshot(&self, mark: RaftLogPosition);
    /// Whether a member is downloading this node's snapshot at `index`, and so needs no new offer.
    fn is_serving_snapshot(&self, index: u64) -> bool;
    /// Whether a client call is waiting for the members to apply an entry. If so, the commit index
    /// is sent to the members without delay.
    fn has_caller_awaiting_commit(&self) -> bool;
}

/// A leader's snapshot message, withheld from the raft node until the snapshot is downloaded.
struct PendingSnapshotOffer {
    from: u64,
    message: Bytes,
    term: u64,
    position: RaftLogPosition,
}

/// The encoded prefix of a snapshot message: protobuf field 1, the message type.
const OFFER_PREFIX: [u8; 2] = [1 << 3, MessageType::MsgSnapshot as u8];

impl PendingSnapshotOffer {
    /// Parses a peer's message as a snapshot offer. Returns `None` for any other message.
    fn parse(from: u64, message: &Bytes) -> Option<PendingSnapshotOffer> {
        if !message.starts_with(&OFFER_PREFIX) {
            return None;
        }
        // A malformed message is passed on to the raft node, which rejects it.
        let read = eraftpb::Message::parse_from_bytes(message).ok()?;
        let meta = read.get_snapshot().get_metadata();
        let position = RaftLogPosition { index: meta.index, term: meta.term };
        Some(PendingSnapshotOffer { from, message: message.clone(), term: read.term, position })
    }
}

/// The raft thread's initial values and shared state.
pub struct RaftThreadStartupState {
    /// The interval between raft ticks.
    pub tick: Duration,
    /// Index before the first entry of the log.
    pub floor: u64,
    /// The newest snapshot at startup.
    pub snapshot: SnapshotCompactionPoint,
    /// Whether this node is the only member.
    pub alone: bool,
    pub metrics: Arc<NodeMetrics>,
    /// The queue of pending proposals.
    pub proposals: Arc<ProposalQueue>,
    /// The applied index. The apply thread updates this value without waking the raft thread.
    pub applied: Arc<AtomicU64>,
}

/// The state of the raft thread, which owns the raft node.
pub struct RaftThread {
    node: RaftNode,
    to_log: Sender<RaftLogWriterMessage>,
    to_apply: SyncSender<ApplyThreadMessage>,
    role: watch::Sender<RaftLeadershipView>,
    outbox: Arc<dyn RaftPeerSender>,
    tickets: u64,
    proposed: HashMap<u64, PendingProposal>,
    reads: HashMap<u64, oneshot::Sender<Result<u64, ProposeError>>>,
    /// The proposers that wait for their entries, keyed by log index and proposal ticket. The index
    /// alone is not unique, because a re-elected node may still have waiters from an earlier term
    /// at the same or a later index.
    waiters: BTreeMap<(u64, u64), ProposalWaiter>,
    proposals: Arc<ProposalQueue>,
    /// A buffer for drained proposals, reused to avoid allocations.
    taken: Vec<PendingProposal>,
    /// The state machine's applied index. `reported_applied` is the last index passed to the raft
    /// node.
    applied: Arc<AtomicU64>,
    reported_applied: u64,
    /// The newest entry that was handed to the apply thread.
    handed_to_apply: u64,
    rounds: ProposalBatchSizer,
    timers: RaftTimers,
    /// The deadline for sending the commit index to the members, unless an append of new entries
    /// carries the index first.
    commit_send_at: Option<Instant>,
    entry_cache: RaftEntryCacheBudget,
    compaction: RaftLogCompactionPlanner,
    metrics: Arc<NodeMetrics>,
    /// The leader's snapshot message, withheld while its snapshot is being downloaded.
    offer: Option<PendingSnapshotOffer>,
    /// The term for which a leader last transferred leadership to this node.
    transfer_term: Option<u64>,
    /// The State from the downloaded snapshot, held while the raft node processes the snapshot
    /// message.
    fetched: Option<Box<State>>,
    /// The time and index of the last snapshot offered to each member, by raft id. An index of 0
    /// means that the member needs a snapshot that has not been offered yet.
    offered: BTreeMap<u64, (Instant, u64)>,
}

impl RaftThread {
    /// Creates the thread's state for `node`.
    pub fn new(
        node: RaftNode,
        to_log: Sender<RaftLogWriterMessage>,
        to_apply: SyncSender<ApplyThreadMessage>,
        role: watch::Sender<RaftLeadershipView>,
        outbox: Arc<dyn RaftPeerSender>,
        options: RaftThreadStartupState,
    ) -> RaftThread {
        let own = node.status().id;
        RaftThread {
            node,
            to_log,
            to_apply,
            role,
            outbox,
            tickets: 0,
            proposed: HashMap::new(),
            reads: HashMap::new(),
            waiters: BTreeMap::new(),
            proposals: options.proposals,
            taken: Vec::new(),
            applied: options.applied,
            reported_applied: 0,
            handed_to_apply: 0,
            rounds: ProposalBatchSizer::default(),
            timers: RaftTimers::new(options.tick),
            commit_send_at: None,
            entry_cache: RaftEntryCacheBudget::new(options.snapshot.index, options.alone),
            compaction: RaftLogCompactionPlanner::new(own, options.floor, options.snapshot),
            metrics: options.metrics,
            offer: None,
            transfer_term: None,
            fetched: None,
            offered: BTreeMap::new(),
        }
    }

    fn propose_queued(&mut self) {
        let mut taken = std::mem::take(&mut self.taken);
        let wanted = self.node.is_ready_for_proposal_batch().then(|| {
            let open = self.metrics.jobs_waiting.load(Ordering::Relaxed);
            self.rounds.proposals_wanted(open as usize, Instant::now())
        });
        self.proposals.drain_into(wanted, &mut taken);
        if !taken.is_empty() {
            self.rounds.on_round_started();
        }
        for proposed in taken.drain(..) {
            let input = self.register_proposal(proposed);
            self.node.receive_input(input);
        }
        self.taken = taken;
    }

    /// Sends the commit index to the members that lack it, once `COMMIT_SEND_DELAY` has passed or a
    /// caller is waiting. Returns whether the index was sent.
    fn send_commit_index(&mut self, now: Instant) -> bool {
        if self.node.peers_needing_commit_index().next().is_none() {
            self.commit_send_at = None;
            return false;
        }
        let at = *self.commit_send_at.get_or_insert(now + COMMIT_SEND_DELAY);
        if now < at && !self.outbox.has_caller_awaiting_commit() {
            return false;
        }
        self.commit_send_at = None;
        for to in self.node.peers_needing_commit_index().collect::<Vec<_>>() {
            self.node.receive_input(RaftNodeInput::SendCommit { to });
        }
        true
    }

    fn handle_message(&mut self, work: RaftThreadMessage) {
        let input = match work {
            RaftThreadMessage::ProposalsQueued | RaftThreadMessage::Wake => return,
            RaftThreadMessage::Request(LocalRaftRequest::Propose(proposed)) => {
                self.proposals.push(*proposed);
                return;
            }
            RaftThreadMessage::Request(LocalRaftRequest::Read(reply)) => {
                self.tickets += 1;
                self.reads.insert(self.tickets, reply);
                RaftNodeInput::Read { ticket: self.tickets }
            }
            RaftThreadMessage::Request(LocalRaftRequest::Transfer(to)) => {
                RaftNodeInput::Transfer { to }
            }
            RaftThreadMessage::Request(LocalRaftRequest::Snapshot) => {
                let _ = self.to_apply.send(ApplyThreadMessage::Snapshot);
                return;
            }
            RaftThreadMessage::Request(LocalRaftRequest::Stop) => return,
            RaftThreadMessage::Persisted(group) => RaftNodeInput::Persisted { group },
            RaftThreadMessage::PersistFailed => RaftNodeInput::PersistFailed,
            RaftThreadMessage::Applied(index) => return self.on_applied(index),
            RaftThreadMessage::ConfApplied { index, accepted } => {
                RaftNodeInput::ConfApplied { index, accepted }
            }
            RaftThreadMessage::Snapshotted { position: mark, membership, record } => {
                let manifest = Bytes::new();
                self.node.receive_input(RaftNodeInput::SnapshotTaken {
                    position: mark,
                    membership,
                    manifest,
                });
                self.compaction
                    .on_snapshot_taken(SnapshotCompactionPoint { index: mark.index, record });
                return self.compact_log();
            }
            RaftThreadMessage::DurableRanges(held) => {
                self.compaction.set_durable_history_ranges(held);
                return self.compact_log();
            }
            RaftThreadMessage::Message { from, bytes } => return self.on_peer_message(from, bytes),
            RaftThreadMessage::Unreachable(peer) => {
                if self.offered.contains_key(&peer) {
                    self.allow_snapshot_reoffer(peer, Instant::now());
                }
                RaftNodeInput::Unreachable { peer }
            }
            RaftThreadMessage::Fetched { position: mark, state } => {
                return self.on_snapshot_fetched(mark, state);
            }
            RaftThreadMessage::SnapshotMissing(mark) => {
                drop(self.offer.take_if(|offer| offer.position == mark));
                return;
            }
            RaftThreadMessage::Refused { peer, rank } => RaftNodeInput::Refused { peer, rank },
            RaftThreadMessage::Electable(electable) => RaftNodeInput::Electable(electable),
            RaftThreadMessage::Priority(priority) => RaftNodeInput::Priority(priority),
            RaftThreadMessage::Status(reply) => {
                // The requester may have stopped waiting.
                let _ = reply.send(self.node.status());
                return;
            }
        };
        self.node.receive_input(input);
    }

    fn register_proposal(&mut self, mut proposed: PendingProposal) -> RaftNodeInput {
        self.tickets += 1;
        let ticket = self.tickets;
        let payload: Bytes = std::mem::take(&mut proposed.payload).into();
        let change = proposed.change;
        self.proposed.insert(ticket, proposed);
        match change {
            Some(change) => RaftNodeInput::ProposeConf { ticket, change, context: payload },
            None => RaftNodeInput::Propose { ticket, payload },
        }
    }

    fn on_applied(&mut self, index: u64) {
        self.reported_applied = self.reported_applied.max(index);
        self.node.receive_input(RaftNodeInput::Applied { index });
        if let Some(index) =
            self.entry_cache.advance_eviction_floor(index, !self.offered.is_empty())
        {
            self.node.receive_input(RaftNodeInput::Compact { index });
        }
    }

    /// Compacts the raft log. Entries are dropped only once a snapshot covers them and a majority
    /// has their history records on disk.
    fn compact_log(&mut self) {
        let voters = self.node.status().membership.voters;
        if let Some(SnapshotCompactionPoint { index, .. }) =
            self.compaction.take_compaction_target(&voters)
        {
            self.node.receive_input(RaftNodeInput::Compact {
                index: self.entry_cache.clamp_to_eviction_floor(index),
            });
            // The send fails only when the node is stopping.
            let _ = self.to_log.send(RaftLogWriterMessage::Compact(index));
        }
        self.metrics
            .log_held_back
            .set_blocked_entries(self.compaction.entries_awaiting_history_quorum());
    }

    /// Passes a peer's message to the raft node. If the message offers a snapshot that this node
    /// needs, the message is held back until that snapshot is downloaded.
    fn on_peer_message(&mut self, from: u64, bytes: Bytes) {
        if bytes.starts_with(&[OFFER_PREFIX[0], MessageType::MsgTimeoutNow as u8]) {
            self.transfer_term = Some(self.node.status().role.term + 1);
        }
        let Some(offer) = PendingSnapshotOffer::parse(from, &bytes)
            .filter(|offer| self.needs_offered_snapshot(offer))
        else {
            return self.node.receive_input(RaftNodeInput::Message { from, bytes });
        };
        // Ignore further snapshot offers of the same term. The leader repeats the offer because it
        // does not know that a download is in progress.
        if self.offer.as_ref().is_none_or(|other| other.term < offer.term) {
            tracing::info!(index = offer.position.index, "a snapshot is offered: it is fetched");
            self.outbox.fetch_snapshot(offer.position);
            self.offer = Some(offer);
        }
    }

    fn publish_role(
        &mut self,
        replica::RaftLeadershipState { role, term, leader, .. }: replica::RaftLeadershipState,
    ) {
        let leads = role == replica::RaftRole::Leader;
        let was_handed = self.transfer_term == Some(term);
        self.role.send_replace(RaftLeadershipView {
            leads,
            term,
            leader,
            was_transferred: was_handed,
        });
        self.fail_proposals_if_log_stalled();
    }

    fn needs_offered_snapshot(&self, offer: &PendingSnapshotOffer) -> bool {
        let status = self.node.status();
        offer.term >= status.role.term && offer.position.index > status.commit
    }

    fn handle_output(&mut self, output: RaftNodeOutput) {
        match output {
            RaftNodeOutput::Persist(group) => {
                // This follower will acknowledge the entries to the leader as soon as they are
                // durable. Tell the connection to the leader now, so that it can send its other
                // frames together with that acknowledgement.
                if let Some(leader) = self.remote_leader().filter(|_| !group.entries.is_empty()) {
                    self.outbox.announce_upcoming_message(leader);
                }
                let _ = self.to_log.send(RaftLogWriterMessage::Append(group));
            }
            RaftNodeOutput::Send(messages) => self.send_to_peers(&messages),
            RaftNodeOutput::Proposed { ticket, position: mark } => {
                if let Some(PendingProposal { proposal, reply, .. }) = self.proposed.remove(&ticket)
                {
                    let waiter =
                        ProposalWaiter { index: mark.index, term: mark.term, proposal, reply };
                    self.waiters.insert((mark.index, ticket), waiter);
                }
            }
            RaftNodeOutput::Refused { ticket, reason } => self.reject_request(ticket, reason),
            RaftNodeOutput::Committed(entries) => {
                let last = entries.last().map_or(0, |entry| entry.index);
                self.handed_to_apply = self.handed_to_apply.max(last);
                self.entry_cache.track_committed_entries(&entries);
                let later = self.waiters.split_off(&(last + 1, 0));
                let waiters = std::mem::replace(&mut self.waiters, later);
                let waiters = waiters.into_values().collect();
                let _ = self
                    .to_apply
                    .send(ApplyThreadMessage::Batch(CommittedEntryBatch { entries, waiters }));
            }
            RaftNodeOutput::ReadReady { ticket, index } => {
                if let Some(reply) = self.reads.remove(&ticket) {
                    let _ = reply.send(Ok(index));
                }
            }
            RaftNodeOutput::ReadFailed { ticket } => {
                if let Some(reply) = self.reads.remove(&ticket) {
                    let _ = reply.send(Err(ProposeError::NotMaster));
                }
            }
            RaftNodeOutput::Role(report) => self.publish_role(report),
            RaftNodeOutput::LogStalled(stalls) => {
                tracing::warn!(stalls, "whether the disk under the log does not answer");
                self.metrics.log_stalls.set_active(stalls);
                self.fail_proposals_if_log_stalled();
            }
            RaftNodeOutput::Halted(halt) => {
                let why = std::io::Error::other(super::halt_reason::halt_message(halt));
                exit_fatally("the replica halted", &why);
            }
            RaftNodeOutput::MembersChanged { membership, .. } => {
                self.entry_cache
                    .set_sole_member(is_sole_member(&membership, self.node.status().id));
            }
            RaftNodeOutput::InstallSnapshot { position: mark, .. } => {
                tracing::info!(index = mark.index, "this node is far behind: it gets a snapshot");
                self.install_snapshot(mark);
            }
            RaftNodeOutput::SnapshotWanted { peer, .. } => self.request_snapshot_for_peer(peer),
        }
    }

    fn request_snapshot_for_peer(&mut self, peer: u64) {
        // Register the member as waiting for a snapshot, so that the log entries after the snapshot
        // stay in memory. Under load, those entries would otherwise be evicted before the member
        // has installed the snapshot, and the member would need another one.
        self.offered.insert(peer, (Instant::now(), 0));
        // Ask for a new local snapshot, unless the last attempt to write one failed. A failed
        // snapshot is already retried periodically. Raft repeats its demand for a snapshot with
        // every heartbeat, and writing one that often would fill the disk.
        if self.metrics.snapshot_missing.time_since_failure().is_none() {
            let _ = self.to_apply.send(ApplyThreadMessage::Snapshot);
        }
    }

    /// The leader's raft id, or `None` if there is no known leader or this node leads.
    fn remote_leader(&self) -> Option<u64> {
        let role = self.role.borrow();
        role.leader.filter(|_| !role.leads)
    }

    /// Fails all pending proposals with `Unknown` if the log's disk hangs and this node has lost
    /// leadership. No entry is applied during the stall, so the proposals cannot complete.
    fn fail_proposals_if_log_stalled(&mut self) {
        if self.role.borrow().leads || self.metrics.log_stalls.active_for().is_none() {
            return;
        }
        fail_waiters(std::mem::take(&mut self.waiters));
    }

    fn send_to_peers(&mut self, messages: &[OutgoingRaftMessage]) {
        for message in messages {
            let to = message.recipient_id();
            let sent = self.outbox.send(to, message.encode());
            // Raft resends lost messages, but does not repeat a snapshot offer until it is told
            // that the offer failed. So track a sent offer for a timeout, and report a dropped
            // offer at once.
            if let Some(index) = message.offered_snapshot_index() {
                match sent {
                    true => drop(self.offered.insert(to, (Instant::now(), index))),
                    false => {
                        self.node.receive_input(RaftNodeInput::SnapshotSent {
                            peer: to,
                            delivered: false,
                        });
                    }
                }
            }
        }
    }

    fn reject_request(&mut self, ticket: u64, reason: replica::RaftRequestRefusalReason) {
        if let Some(proposed) = self.proposed.remove(&ticket) {
            let _ = proposed.reply.send(refusal_to_proposal_result(reason));
        }
        if let Some(reply) = self.reads.remove(&ticket) {
            let error = match reason {
                replica::RaftRequestRefusalReason::TooBusy => ProposeError::TooBusy,
                _ => ProposeError::NotMaster,
            };
            let _ = reply.send(Err(error));
        }
    }
}

/// Completes each waiter with `ProposeError::Unknown`.
fn fail_waiters(waiters: BTreeMap<(u64, u64), ProposalWaiter>) {
    for waiter in waiters.into_values() {
        let _ = waiter.reply.send(Err(ProposeError::Unknown));
    }
}

/// Maps raft's refusal to a result for the proposer. A permanent refusal must not map to a
/// transient error, or the proposer would retry forever.
fn refusal_to_proposal_result(reason: replica::RaftRequestRefusalReason) -> ProposalResult {
    use replica::RaftRequestRefusalReason as R;
    match reason {
        R::TooBusy => Err(ProposeError::TooBusy),
        R::NotLeader { .. } | R::Transferring | R::Halted => Err(ProposeError::NotMaster),
        // Raft refused a membership change that was based on an outdated view of the members or the
        // leader. Return `Stale`, which is also the result when the state machine rejects an
        // outdated change.
        R::InvalidChange(_) | R::IsLeader => Ok(ApplyResult::Stale),
        R::InvalidPayload => Err(ProposeError::TooLong),
    }
}
