//! The raft thread: owns the replica's node and does no I/O. It drains its queue, asks the node
//! once what is to be done, and hands that to the log writer, to apply and to the other members.
//!
//! A leader's snapshot is fetched before raft sees the offer, as in the simulation. A node that has
//! accepted one is silent until it is durable, which could leave two of three voters without a
//! master.

#[cfg(test)]
mod tests;

use super::entry_cache::{EntryCache, is_alone};
use super::log_writer::ToLog;
use super::proposal_queue::ProposalQueue;
use super::{ApplyBatch, ProposalWaiter, ToApply, exit_fatally};
use crate::state::metrics::Metrics;
use crate::state::proposer::{PendingProposal, ProposalResult, ProposeError, RaftRequest};
use crate::state::role::RaftRole;
use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::{self, MessageType};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender};
use std::time::{Duration, Instant};
use tiebeam_core::State;
use tiebeam_core::effect::ApplyResult;
use tiebeam_replica::LogPosition;
use tiebeam_replica::compaction::{Compaction, DurableRange, SnapshotPosition};
use tiebeam_replica::membership::Membership;
use tiebeam_replica::node::{self as replica, Envelope, Input, Node, Output};
use tokio::sync::{oneshot, watch};

/// Requests that are drained into one group.
const DRAINED_MAX: usize = 4_096;
/// How long a commit waits for entries that tell of it.
const COMMIT_SEND_DELAY: Duration = Duration::from_millis(3);
/// A member that has not fetched its snapshot by then is offered it again.
const OFFER_TIMEOUT: Duration = Duration::from_secs(60);

/// Something for the raft thread.
pub enum ToRaft {
    /// A proposal or read of this node.
    Request(RaftRequest),
    /// The log has this group.
    Persisted(u64),
    /// The log takes nothing any more.
    PersistFailed,
    /// State has applied up to here.
    Applied(u64),
    /// State decided on the change of membership at this index; before the `Applied` of it.
    ConfApplied {
        /// Its index.
        index: u64,
        /// Whether State took it.
        accepted: bool,
    },
    /// There is a snapshot.
    Snapshotted {
        /// Its position.
        position: LogPosition,
        /// The members there.
        membership: Membership,
        /// The newest record of the history there.
        record: u64,
    },
    /// What the members have durably in their histories, by raft id.
    DurableRanges(BTreeMap<u64, DurableRange>),
    /// A message of a member.
    Message {
        /// Its raft id.
        from: u64,
        /// The message.
        bytes: Bytes,
    },
    /// A member cannot be reached.
    Unreachable(u64),
    /// The snapshot that the leader offered is here and durable.
    Fetched {
        /// Its position.
        position: LogPosition,
        /// What it holds.
        state: Box<State>,
    },
    /// No member has that snapshot any more: its leader may offer another one.
    SnapshotMissing(LogPosition),
    /// Whether this node may lead: one that lacks acknowledged history must not.
    Electable(bool),
    /// How much this node is wanted as leader, above what every node is.
    Priority(u32),
    /// Asks for the replica's view of itself.
    Status(oneshot::Sender<replica::Status>),
    /// There are proposals in [`ProposalQueue`].
    ProposalsQueued,
}

/// The way to the other members, as the raft thread uses it.
pub trait Outbox: Send + Sync {
    /// Hands a message over; never blocks. False if it is lost.
    fn send(&self, to: u64, message: Vec<u8>) -> bool;
    /// Announces a message to this member, which other news may leave with.
    fn announce(&self, to: u64);
    /// Asks for the snapshot at `mark` to be fetched; [`ToRaft::Fetched`] or [`ToRaft::SnapshotMissing`]
    /// follows, unless another one is asked for.
    fn fetch_snapshot(&self, mark: LogPosition);
    /// Whether a member fetches this node's snapshot at `index` now: it needs no other offer.
    fn is_serving_snapshot(&self, index: u64) -> bool;
    /// Whether a caller waits until the members have applied something: then they are told at once
    /// what is committed.
    fn is_commit_awaited(&self) -> bool;
}

/// A leader's offer of its snapshot, which the node is told of when that is here.
struct PendingSnapshotOffer {
    from: u64,
    message: Bytes,
    term: u64,
    position: LogPosition,
}

/// What the message of an offer begins with: field 1, the kind.
const OFFER_PREFIX: [u8; 2] = [1 << 3, MessageType::MsgSnapshot as u8];

impl PendingSnapshotOffer {
    /// The offer that a member's message is; `None` for any other message.
    fn parse(from: u64, message: &Bytes) -> Option<PendingSnapshotOffer> {
        if !message.starts_with(&OFFER_PREFIX) {
            return None;
        }
        // One that cannot be read is the node's to refuse.
        let read = eraftpb::Message::parse_from_bytes(message).ok()?;
        let meta = read.get_snapshot().get_metadata();
        let position = LogPosition { index: meta.index, term: meta.term };
        Some(PendingSnapshotOffer { from, message: message.clone(), term: read.term, position })
    }
}

/// What became of the queue.
enum DrainResult {
    /// It is empty.
    Emptied,
    /// There was more than is taken at once.
    LimitReached,
    /// The thread is to stop.
    Stop,
}

/// What the raft thread is made with beside its queues.
pub struct RaftThreadOptions {
    /// The tick.
    pub tick: Duration,
    /// Index before the first entry of the log.
    pub floor: u64,
    /// The snapshot that was there at the start.
    pub snapshot: SnapshotPosition,
    /// Whether this node is the only member.
    pub alone: bool,
    /// Counters.
    pub metrics: Arc<Metrics>,
    /// Where proposals wait.
    pub proposals: Arc<ProposalQueue>,
    /// What State has applied, if nothing of it is to be told apart.
    pub applied: Arc<AtomicU64>,
}

/// Owns the node.
pub struct RaftThread {
    node: Node,
    to_log: Sender<ToLog>,
    to_apply: SyncSender<ToApply>,
    role: watch::Sender<RaftRole>,
    outbox: Arc<dyn Outbox>,
    tickets: u64,
    proposed: HashMap<u64, PendingProposal>,
    reads: HashMap<u64, oneshot::Sender<Result<u64, ProposeError>>>,
    /// By index and ticket: a node that led before may have had a later index then.
    waiters: BTreeMap<(u64, u64), ProposalWaiter>,
    proposals: Arc<ProposalQueue>,
    /// Proposals that were taken; kept for its room.
    taken: Vec<PendingProposal>,
    /// What State has applied, and how much of that the node knows.
    applied: Arc<AtomicU64>,
    reported_applied: u64,
    /// When the members are told of a commit, if no entries have told them by then.
    commit_send_at: Option<Instant>,
    entry_cache: EntryCache,
    compaction: Compaction,
    metrics: Arc<Metrics>,
    /// The offer whose snapshot is being fetched.
    offer: Option<PendingSnapshotOffer>,
    /// The term in which a leader last asked this node to take over.
    transfer_term: Option<u64>,
    /// What was fetched, while the node is told of the offer.
    fetched: Option<Box<State>>,
    /// Members that were offered a snapshot, when, and its index; 0 if there is to be another one.
    offered: BTreeMap<u64, (Instant, u64)>,
}

impl RaftThread {
    /// A thread around `node`.
    pub fn new(
        node: Node,
        to_log: Sender<ToLog>,
        to_apply: SyncSender<ToApply>,
        role: watch::Sender<RaftRole>,
        outbox: Arc<dyn Outbox>,
        options: RaftThreadOptions,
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
            commit_send_at: None,
            entry_cache: EntryCache::new(options.snapshot.index, options.alone),
            compaction: Compaction::new(own, options.floor, options.snapshot),
            metrics: options.metrics,
            offer: None,
            transfer_term: None,
            fetched: None,
            offered: BTreeMap::new(),
        }
    }

    /// Works until it is told to stop.
    pub fn run(mut self, inbox: &Receiver<ToRaft>, tick: Duration) {
        let mut next_tick = Instant::now();
        loop {
            let now = Instant::now();
            let next = self.commit_send_at.map_or(next_tick, |at| at.min(next_tick));
            let mut wait = next.saturating_duration_since(now);
            if now >= next_tick {
                self.node.receive(Input::Tick);
                self.expire_offers(now);
                next_tick = now + tick;
                // What a tick asks for, heartbeats and votes, goes out now and not with whatever
                // comes next.
                wait = Duration::ZERO;
            }
            // Before the queue: changes of membership that were applied by then are in there.
            let applied = self.applied.load(Ordering::Acquire);
            let drained = match inbox.recv_timeout(wait) {
                Ok(first) => self.drain(first, inbox),
                Err(RecvTimeoutError::Timeout) => DrainResult::Emptied,
                Err(RecvTimeoutError::Disconnected) => DrainResult::Stop,
            };
            match drained {
                DrainResult::Stop => return self.proposals.close(),
                DrainResult::Emptied if applied > self.reported_applied => self.on_applied(applied),
                DrainResult::Emptied | DrainResult::LimitReached => {}
            }
            self.process_ready();
        }
    }

    /// Takes everything that waits, so that it shares one group.
    fn drain(&mut self, first: ToRaft, inbox: &Receiver<ToRaft>) -> DrainResult {
        let mut next = first;
        for _ in 0..DRAINED_MAX {
            if matches!(next, ToRaft::Request(RaftRequest::Stop)) {
                return DrainResult::Stop;
            }
            self.handle_message(next);
            match inbox.try_recv() {
                Ok(work) => next = work,
                Err(_) => return DrainResult::Emptied,
            }
        }
        self.handle_message(next);
        DrainResult::LimitReached
    }

    /// Hands on what is to be done, until nothing follows from it.
    fn process_ready(&mut self) {
        loop {
            self.propose_queued();
            let outputs = self.node.ready();
            let is_idle = outputs.is_empty();
            for output in outputs {
                self.handle_output(output);
            }
            if is_idle && !self.send_commit_index(Instant::now()) {
                return;
            }
        }
    }

    fn propose_queued(&mut self) {
        let mut taken = std::mem::take(&mut self.taken);
        self.proposals.drain_into(self.node.accepts_proposals(), &mut taken);
        for proposed in taken.drain(..) {
            let input = self.propose(proposed);
            self.node.receive(input);
        }
        self.taken = taken;
    }

    /// Tells the members what is committed, if it is time; whether something was said.
    fn send_commit_index(&mut self, now: Instant) -> bool {
        if self.node.peers_lacking_commit().next().is_none() {
            self.commit_send_at = None;
            return false;
        }
        let at = *self.commit_send_at.get_or_insert(now + COMMIT_SEND_DELAY);
        if now < at && !self.outbox.is_commit_awaited() {
            return false;
        }
        self.commit_send_at = None;
        for to in self.node.peers_lacking_commit().collect::<Vec<_>>() {
            self.node.receive(Input::SendCommit { to });
        }
        true
    }

    fn handle_message(&mut self, work: ToRaft) {
        let input = match work {
            ToRaft::ProposalsQueued => return,
            ToRaft::Request(RaftRequest::Propose(proposed)) => {
                self.proposals.push(*proposed);
                return;
            }
            ToRaft::Request(RaftRequest::Read(reply)) => {
                self.tickets += 1;
                self.reads.insert(self.tickets, reply);
                Input::Read { ticket: self.tickets }
            }
            ToRaft::Request(RaftRequest::Transfer(to)) => Input::Transfer { to },
            ToRaft::Request(RaftRequest::Snapshot) => {
                let _ = self.to_apply.send(ToApply::Snapshot);
                return;
            }
            ToRaft::Request(RaftRequest::Stop) => return,
            ToRaft::Persisted(group) => Input::Persisted { group },
            ToRaft::PersistFailed => Input::PersistFailed,
            ToRaft::Applied(index) => return self.on_applied(index),
            ToRaft::ConfApplied { index, accepted } => Input::ConfApplied { index, accepted },
            ToRaft::Snapshotted { position: mark, membership, record } => {
                let manifest = Bytes::new();
                self.node.receive(Input::SnapshotTaken { position: mark, membership, manifest });
                self.compaction.on_snapshot_taken(SnapshotPosition { index: mark.index, record });
                return self.compact();
            }
            ToRaft::DurableRanges(held) => {
                self.compaction.on_durable_ranges(held);
                return self.compact();
            }
            ToRaft::Message { from, bytes } => return self.on_peer_message(from, bytes),
            ToRaft::Unreachable(peer) => {
                if self.offered.contains_key(&peer) {
                    self.offer_again(peer, Instant::now());
                }
                Input::Unreachable { peer }
            }
            ToRaft::Fetched { position: mark, state } => {
                return self.on_snapshot_fetched(mark, state);
            }
            ToRaft::SnapshotMissing(mark) => {
                drop(self.offer.take_if(|offer| offer.position == mark));
                return;
            }
            ToRaft::Electable(electable) => Input::Electable(electable),
            ToRaft::Priority(priority) => Input::Priority(priority),
            ToRaft::Status(reply) => {
                // Who asked may have gone.
                let _ = reply.send(self.node.status());
                return;
            }
        };
        self.node.receive(input);
    }

    fn propose(&mut self, mut proposed: PendingProposal) -> Input {
        self.tickets += 1;
        let ticket = self.tickets;
        let payload: Bytes = std::mem::take(&mut proposed.payload).into();
        let change = proposed.change;
        self.proposed.insert(ticket, proposed);
        match change {
            Some(change) => Input::ProposeConf { ticket, change, context: payload },
            None => Input::Propose { ticket, payload },
        }
    }

    fn on_applied(&mut self, index: u64) {
        self.reported_applied = self.reported_applied.max(index);
        self.node.receive(Input::Applied { index });
        if let Some(index) = self.entry_cache.evict_applied(index, !self.offered.is_empty()) {
            self.node.receive(Input::Compact { index });
        }
    }

    /// Drops what no snapshot and no history needs any more.
    fn compact(&mut self) {
        let voters = self.node.status().membership.voters;
        if let Some(SnapshotPosition { index, .. }) = self.compaction.next_target(&voters) {
            self.node
                .receive(Input::Compact { index: self.entry_cache.evictable_by_snapshot(index) });
            // The log writer has gone only if the node stops.
            let _ = self.to_log.send(ToLog::Compact(index));
        }
        self.metrics.log_held_back.set(self.compaction.blocked_entries());
    }

    /// Hands a member's message to the node. Of an offer that it needs, the snapshot comes first.
    fn on_peer_message(&mut self, from: u64, bytes: Bytes) {
        if bytes.starts_with(&[OFFER_PREFIX[0], MessageType::MsgTimeoutNow as u8]) {
            self.transfer_term = Some(self.node.status().role.term + 1);
        }
        let Some(offer) =
            PendingSnapshotOffer::parse(from, &bytes).filter(|offer| self.needs_snapshot(offer))
        else {
            return self.node.receive(Input::Message { from, bytes });
        };
        // A leader that offers another one has not heard yet that this one is on its way.
        if self.offer.as_ref().is_none_or(|other| other.term < offer.term) {
            tracing::info!(index = offer.position.index, "a snapshot is offered: it is fetched");
            self.outbox.fetch_snapshot(offer.position);
            self.offer = Some(offer);
        }
    }

    fn publish_role(
        &mut self,
        replica::RoleReport { role, term, leader, .. }: replica::RoleReport,
    ) {
        let (leads, was_handed) = (role == replica::Role::Leader, self.transfer_term == Some(term));
        self.role.send_replace(RaftRole { leads, term, leader, was_transferred: was_handed });
        self.fail_stalled_waiters();
    }

    fn needs_snapshot(&self, offer: &PendingSnapshotOffer) -> bool {
        let status = self.node.status();
        offer.term >= status.role.term && offer.position.index > status.commit
    }

    /// A snapshot that nobody fetched in time is offered again. Who has gone on from an earlier one
    /// than it was offered last gets the log: raft would wait until it has the other one.
    fn expire_offers(&mut self, now: Instant) {
        if self.offered.is_empty() {
            return;
        }
        let status = self.node.status();
        for peer in &status.peers {
            if peer.in_snapshot && peer.matched >= status.floor.index {
                self.node.receive(Input::SnapshotSent { peer: peer.id, delivered: false });
            }
        }
        let is_late = |(_, (at, index)): &(&u64, &(Instant, u64))| {
            now - *at > OFFER_TIMEOUT && !self.outbox.is_serving_snapshot(*index)
        };
        let late = self.offered.iter().filter(is_late).map(|(peer, offer)| (*peer, offer.1));
        for (peer, index) in late.collect::<Vec<_>>() {
            self.offer_again(peer, now);
            if index == 0 {
                self.offered.remove(&peer);
            }
        }
    }

    /// Lets raft offer a member another snapshot, if it still needs one. What follows behind the
    /// one that it may be fetching stays meanwhile.
    fn offer_again(&mut self, peer: u64, now: Instant) {
        self.offered.insert(peer, (now, 0));
        self.node.receive(Input::SnapshotSent { peer, delivered: false });
    }

    fn handle_output(&mut self, output: Output) {
        match output {
            Output::Persist(group) => {
                // Its leader gets an answer once the log has the entries.
                if let Some(leader) = self.remote_leader().filter(|_| !group.entries.is_empty()) {
                    self.outbox.announce(leader);
                }
                let _ = self.to_log.send(ToLog::Append(group));
            }
            Output::Send(messages) => self.send(&messages),
            Output::Proposed { ticket, position: mark } => {
                if let Some(PendingProposal { proposal, reply, .. }) = self.proposed.remove(&ticket)
                {
                    let waiter =
                        ProposalWaiter { index: mark.index, term: mark.term, proposal, reply };
                    self.waiters.insert((mark.index, ticket), waiter);
                }
            }
            Output::Refused { ticket, reason } => self.refuse(ticket, reason),
            Output::Committed(entries) => {
                let last = entries.last().map_or(0, |entry| entry.index);
                self.entry_cache.add_committed(&entries);
                let later = self.waiters.split_off(&(last + 1, 0));
                let waiters = std::mem::replace(&mut self.waiters, later);
                let waiters = waiters.into_values().collect();
                let _ = self.to_apply.send(ToApply::Batch(ApplyBatch { entries, waiters }));
            }
            Output::ReadReady { ticket, index } => {
                if let Some(reply) = self.reads.remove(&ticket) {
                    let _ = reply.send(Ok(index));
                }
            }
            Output::ReadFailed { ticket } => {
                if let Some(reply) = self.reads.remove(&ticket) {
                    let _ = reply.send(Err(ProposeError::NotMaster));
                }
            }
            Output::Role(report) => self.publish_role(report),
            Output::LogStalled(stalls) => {
                tracing::warn!(stalls, "whether the disk under the log does not answer");
                self.metrics.log_stalls.set_active(stalls);
                self.fail_stalled_waiters();
            }
            Output::Halted(halt) => {
                let why = std::io::Error::other(super::halt_reason::halt_message(halt));
                exit_fatally("the replica halted", &why);
            }
            Output::MembersChanged { membership, .. } => {
                self.entry_cache.set_alone(is_alone(&membership, self.node.status().id));
            }
            Output::InstallSnapshot { position: mark, .. } => {
                tracing::info!(index = mark.index, "this node is far behind: it gets a snapshot");
                self.install_snapshot(mark);
            }
            Output::SnapshotWanted { peer, .. } => {
                // What follows behind it is to stay, however long the member waits and says so:
                // under load it would be too old at once.
                self.offered.insert(peer, (Instant::now(), 0));
                // One that cannot be written is tried again now and then. With every heartbeat it
                // would fill the disk to its last byte.
                if self.metrics.snapshot_missing.since_failure().is_none() {
                    let _ = self.to_apply.send(ToApply::Snapshot);
                }
            }
        }
    }

    /// The leader, if that is another member.
    fn remote_leader(&self) -> Option<u64> {
        let role = self.role.borrow();
        role.leader.filter(|_| !role.leads)
    }

    /// Tells the node of the offer whose snapshot is here. It may need it no more: it has caught up
    /// by the log, or follows another leader.
    fn on_snapshot_fetched(&mut self, position: LogPosition, state: Box<State>) {
        let Some(offer) = self.offer.take_if(|offer| offer.position == position) else { return };
        self.fetched = Some(state);
        let message = Input::Message { from: offer.from, bytes: offer.message };
        for output in self.node.step(message) {
            self.handle_output(output);
        }
        self.fetched = None;
    }

    /// Goes on from the snapshot that was fetched; the log begins anew behind it with what the node
    /// wants written next.
    fn install_snapshot(&mut self, position: LogPosition) {
        let Some(state) = self.fetched.take() else {
            let why = std::io::Error::other(format!("{position:?}"));
            exit_fatally("raft took a snapshot that is not here", &why);
        };
        // Whether these took effect is in the log that this node will never see.
        let later = self.waiters.split_off(&(position.index + 1, 0));
        let gone = std::mem::replace(&mut self.waiters, later);
        fail_waiters(gone);
        self.compaction.on_snapshot_installed(SnapshotPosition {
            index: position.index,
            record: state.chain.index,
        });
        let _ = self.to_apply.send(ToApply::Install(state));
        self.entry_cache.reset(position.index);
    }

    /// Nothing is applied here while the disk under the log hangs. Who waits for a proposal of this
    /// node, which leads no more, is told that its end is not known here.
    fn fail_stalled_waiters(&mut self) {
        if self.role.borrow().leads || self.metrics.log_stalls.active_for().is_none() {
            return;
        }
        fail_waiters(std::mem::take(&mut self.waiters));
    }

    fn send(&mut self, messages: &[Envelope]) {
        for message in messages {
            let to = message.to();
            let sent = self.outbox.send(to, message.encode());
            // A message that is lost is sent again, but for the offer of a snapshot: raft waits
            // for what became of it.
            if let Some(index) = message.snapshot_index() {
                match sent {
                    true => drop(self.offered.insert(to, (Instant::now(), index))),
                    false => {
                        self.node.receive(Input::SnapshotSent { peer: to, delivered: false });
                    }
                }
            }
        }
    }

    fn refuse(&mut self, ticket: u64, reason: replica::Refusal) {
        if let Some(proposed) = self.proposed.remove(&ticket) {
            let _ = proposed.reply.send(refusal_result(reason));
        }
        if let Some(reply) = self.reads.remove(&ticket) {
            let error = match reason {
                replica::Refusal::TooBusy => ProposeError::TooBusy,
                _ => ProposeError::NotMaster,
            };
            let _ = reply.send(Err(error));
        }
    }
}

/// Tells who waits that the end of a proposal is not known here.
fn fail_waiters(waiters: BTreeMap<(u64, u64), ProposalWaiter>) {
    for waiter in waiters.into_values() {
        let _ = waiter.reply.send(Err(ProposeError::Unknown));
    }
}

/// What the replica's refusal means to who proposed. What does not pass by itself must not look as
/// if it did: it would be proposed again for ever.
fn refusal_result(reason: replica::Refusal) -> ProposalResult {
    use replica::Refusal as R;
    match reason {
        R::TooBusy => Err(ProposeError::TooBusy),
        R::NotLeader { .. } | R::Transferring | R::Halted => Err(ProposeError::NotMaster),
        // As apply says of it: it was decided for other members, or another leader.
        R::InvalidChange(_) | R::IsLeader => Ok(ApplyResult::Stale),
        R::InvalidPayload => Err(ProposeError::TooLong),
    }
}
