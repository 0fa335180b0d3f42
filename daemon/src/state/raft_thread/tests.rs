//! Tests of the raft thread's outputs and their order. The loop is stepped by hand, without a
//! thread.

use super::*;
use parking_lot::Mutex;
use std::sync::mpsc::{Receiver, channel, sync_channel};
use tiebeam_core::raft_proposal::{Body, Proposal, RaftProposalHeader, RaiseFeatureLevelProposal};
use tiebeam_proto::time::Time;
use tiebeam_replica::membership::RaftMemberChange;
use tiebeam_replica::raft_node::RaftNodeSettings;
use tiebeam_replica::recovery::RaftNodeStartState;
use tiebeam_replica::snapshot::SnapshotMeta;
use tiebeam_replica::{HardState, RaftLogWriteBatch};

/// Records the messages that the thread sent and the snapshot that it requested.
#[derive(Default)]
struct RecordingOutbox {
    sent: Mutex<Vec<Vec<u8>>>,
    wanted: Mutex<Option<RaftLogPosition>>,
}

impl RaftPeerSender for RecordingOutbox {
    fn announce_upcoming_message(&self, _to: u64) {}

    fn send(&self, _to: u64, message: Vec<u8>) -> bool {
        self.sent.lock().push(message);
        true
    }

    fn fetch_snapshot(&self, mark: RaftLogPosition) {
        *self.wanted.lock() = Some(mark);
    }

    fn is_serving_snapshot(&self, index: u64) -> bool {
        index == SNAPSHOT.index
    }

    fn has_caller_awaiting_commit(&self) -> bool {
        false
    }
}

/// A leader and an empty learner. The raft thread drives the learner.
struct LeaderLearnerPair {
    leader: RaftNode,
    thread: RaftThread,
    outbox: Arc<RecordingOutbox>,
    for_log: Receiver<RaftLogWriterMessage>,
    for_apply: Receiver<ApplyThreadMessage>,
}

const LEADER: u64 = 11 << 16 | 1;
const LEARNER: u64 = 12 << 16 | 1;
/// Position of the leader's snapshot, where its log begins.
const SNAPSHOT: RaftLogPosition = RaftLogPosition { index: 50, term: 2 };

fn node(own: u64, mark: RaftLogPosition) -> RaftNode {
    let membership = RaftMembership { voters: [LEADER].into(), learners: [LEARNER].into() };
    let start = RaftNodeStartState {
        snapshot: SnapshotMeta { position: mark, membership },
        floor: mark,
        entries: Vec::new(),
        hard_state: HardState { term: mark.term, vote: 0, commit: mark.index },
    };
    RaftNode::new(RaftNodeSettings::new(own, 7), start).unwrap()
}

impl LeaderLearnerPair {
    fn new() -> LeaderLearnerPair {
        let ((to_log, for_log), (to_apply, for_apply)) = (channel(), sync_channel(64));
        let (role, _) = watch::channel(RaftLeadershipView::default());
        let outbox = Arc::new(RecordingOutbox::default());
        let first = RaftLogPosition { index: 1, term: 1 };
        let knobs = RaftThreadStartupState {
            tick: Duration::from_millis(100),
            floor: first.index,
            snapshot: SnapshotCompactionPoint { index: first.index, record: 0 },
            alone: false,
            metrics: Arc::default(),
            proposals: Arc::default(),
            applied: Arc::default(),
        };
        let learner = node(LEARNER, first);
        let thread = RaftThread::new(learner, to_log, to_apply, role, outbox.clone(), knobs);
        LeaderLearnerPair { leader: node(LEADER, SNAPSHOT), thread, outbox, for_log, for_apply }
    }

    /// Runs one iteration of the thread's loop.
    fn step_thread(&mut self, work: RaftThreadMessage) {
        self.thread.handle_message(work);
        while self.thread.dispatch_outputs() {}
    }

    /// Steps the leader and exchanges its messages with the learner. The leader's writes complete
    /// immediately.
    fn step_leader(&mut self, input: RaftNodeInput) {
        let mut inputs = vec![input];
        while let Some(input) = inputs.pop() {
            for output in self.leader.step(input) {
                match output {
                    RaftNodeOutput::Persist(group) => {
                        inputs.push(RaftNodeInput::Persisted { group: group.number })
                    }
                    RaftNodeOutput::Committed(entries) => {
                        let index = entries.last().map_or(0, |entry| entry.index);
                        inputs.push(RaftNodeInput::Applied { index });
                    }
                    RaftNodeOutput::Send(messages) => {
                        for message in messages {
                            let bytes = Bytes::from(message.encode());
                            self.step_thread(RaftThreadMessage::Message { from: LEADER, bytes });
                        }
                    }
                    _ => {}
                }
            }
        }
        let answers = std::mem::take(&mut *self.outbox.sent.lock());
        for bytes in answers {
            self.step_leader(RaftNodeInput::Message { from: LEARNER, bytes: bytes.into() });
        }
    }

    /// Acknowledges all batches queued for the log writer, and returns them.
    fn flush_log(&mut self) -> Vec<RaftLogWriteBatch> {
        let mut groups = Vec::new();
        while let Ok(work) = self.for_log.try_recv() {
            if let RaftLogWriterMessage::Append(group) = work {
                self.step_thread(RaftThreadMessage::Persisted(group.number));
                groups.push(group);
            }
        }
        groups
    }

    /// Swaps the nodes, so that the thread drives the leader.
    fn drive_leader(&mut self) {
        std::mem::swap(&mut self.leader, &mut self.thread.node);
        self.persist_and_apply();
    }

    /// Persists the pending writes of the thread's node and applies its committed entries.
    fn persist_and_apply(&mut self) {
        self.step_thread(RaftThreadMessage::Electable(true));
        while !self.flush_log().is_empty() {}
        let applied = self.thread.node.status().commit;
        self.step_thread(RaftThreadMessage::Applied(applied));
    }

    /// Delivers a message from the learner to the thread's node, which must be the leader.
    fn receive_from_learner(&mut self, kind: MessageType, index: u64, reject: bool) {
        let mut message = eraftpb::Message::default();
        message.set_msg_type(kind);
        (message.from, message.to) = (LEARNER, LEADER);
        message.term = self.thread.node.status().role.term;
        (message.index, message.reject) = (index, reject);
        let bytes = protobuf::Message::write_to_bytes(&message).unwrap();
        self.step_thread(RaftThreadMessage::Message { from: LEARNER, bytes: bytes.into() });
    }

    /// Returns whether the thread's node is waiting for the learner to install a snapshot.
    fn is_awaiting_snapshot(&self) -> bool {
        self.thread.node.status().peers.iter().any(|peer| peer.in_snapshot)
    }

    /// Exchanges messages until the learner requests the leader's snapshot.
    fn run_until_offer(&mut self) -> RaftLogPosition {
        for _ in 0..50 {
            self.step_leader(RaftNodeInput::Tick);
            if let Some(mark) = *self.outbox.wanted.lock() {
                return mark;
            }
            assert!(self.flush_log().iter().all(|group| group.reset.is_none()));
        }
        panic!("the leader offers no snapshot");
    }
}

/// The log must not be reset to a snapshot that is not yet durable. After a crash, the log would
/// start at a snapshot that does not exist.
#[test]
fn the_log_waits_for_a_leaders_snapshot_to_be_durable() {
    let mut pair = LeaderLearnerPair::new();
    let mark = pair.run_until_offer();
    assert_eq!(mark, SNAPSHOT);
    // Entries that arrive in the meantime also wait for the snapshot.
    for payload in ["one", "two"] {
        pair.step_leader(RaftNodeInput::Propose { ticket: 1, payload: payload.into() });
        pair.step_leader(RaftNodeInput::Tick);
    }
    assert!(pair.flush_log().is_empty(), "nothing reaches the log while the snapshot is fetched");
    assert!(pair.for_apply.try_recv().is_err(), "and nothing reaches State");

    let other = RaftLogPosition { index: SNAPSHOT.index - 1, ..SNAPSHOT };
    let state = || Box::new(State { applied: SNAPSHOT.index, ..State::default() });
    pair.step_thread(RaftThreadMessage::Fetched { position: other, state: state() });
    assert!(pair.flush_log().is_empty(), "another snapshot is not the one");

    pair.step_thread(RaftThreadMessage::Fetched { position: mark, state: state() });
    assert!(matches!(pair.for_apply.try_recv(), Ok(ApplyThreadMessage::Install(_))));
    let groups = pair.flush_log();
    assert_eq!(groups.first().and_then(|group| group.reset), Some(SNAPSHOT), "it begins anew");
    assert!(groups.windows(2).all(|pair| pair[0].number < pair[1].number), "in order");
    // After the install, replication continues normally.
    pair.step_thread(RaftThreadMessage::Applied(SNAPSHOT.index));
    pair.step_leader(RaftNodeInput::Tick);
    pair.step_leader(RaftNodeInput::Propose { ticket: 2, payload: "three".into() });
    for _ in 0..10 {
        pair.step_leader(RaftNodeInput::Tick);
    }
    let later = pair.flush_log();
    assert!(later.iter().any(|group| !group.entries.is_empty()), "entries follow");
}

/// Otherwise a three-voter cluster with one voter down would have no master until the snapshot
/// arrives.
#[test]
fn a_node_answers_its_leader_while_fetching_a_snapshot() {
    let mut pair = LeaderLearnerPair::new();
    let mark = pair.run_until_offer();
    pair.outbox.sent.lock().clear();
    for _ in 0..20 {
        for output in pair.leader.step(RaftNodeInput::Tick) {
            let RaftNodeOutput::Send(messages) = output else { continue };
            for message in messages {
                let bytes = Bytes::from(message.encode());
                pair.step_thread(RaftThreadMessage::Message { from: LEADER, bytes });
            }
        }
    }
    assert!(!pair.outbox.sent.lock().is_empty());
    // If no peer has the snapshot, the offer is dropped. The next offer is then accepted, even from
    // the same leader.
    pair.step_thread(RaftThreadMessage::SnapshotMissing(mark));
    assert!(pair.thread.offer.is_none());
}

/// The member keeps fetching the first snapshot that it was offered. Raft would otherwise wait for
/// it to install the latest one, which it never fetches.
#[test]
fn replication_resumes_after_a_member_installs_an_older_snapshot() {
    let mut pair = LeaderLearnerPair::new();
    pair.drive_leader();
    pair.receive_from_learner(MessageType::MsgAppendResponse, SNAPSHOT.index, true);
    assert!(pair.is_awaiting_snapshot(), "it lacks what the log begins behind");
    pair.step_thread(RaftThreadMessage::Unreachable(LEARNER));
    assert!(!pair.thread.offered.is_empty(), "entries stay for it");
    let replica::RaftNodeStatus { last: mark, membership, .. } = pair.thread.node.status();
    pair.step_thread(RaftThreadMessage::Snapshotted { position: mark, membership, record: 0 });
    pair.receive_from_learner(MessageType::MsgHeartbeatResponse, 0, false);
    assert!(pair.is_awaiting_snapshot(), "it is offered the newer one");
    pair.receive_from_learner(MessageType::MsgAppendResponse, SNAPSHOT.index, false);
    pair.thread.retry_snapshot_offers(Instant::now());
    assert!(!pair.is_awaiting_snapshot());
}

#[test]
fn a_slow_snapshot_fetch_does_not_block_offers_to_other_members() {
    let mut pair = LeaderLearnerPair::new();
    let now = Instant::now();
    pair.thread.offered = [(1, (now, SNAPSHOT.index)), (2, (now, 7))].into();
    pair.thread.retry_snapshot_offers(now + 2 * OFFER_TIMEOUT);
    let offered: Vec<u64> = pair.thread.offered.values().map(|(_, index)| *index).collect();
    assert_eq!(offered, [SNAPSHOT.index, 0]);
}

/// Under load, the leader takes several snapshots while a member fetches one.
#[test]
fn new_snapshots_do_not_compact_entries_that_a_lagging_member_needs() {
    let mut pair = LeaderLearnerPair::new();
    pair.drive_leader();
    let held = DurableJobHistoryRange { from: 0, to: u64::MAX };
    pair.step_thread(RaftThreadMessage::DurableRanges([(LEADER, held), (LEARNER, held)].into()));
    for ticket in 1..=2 {
        pair.thread.node.receive_input(RaftNodeInput::Propose { ticket, payload: "one".into() });
        pair.persist_and_apply();
        let replica::RaftNodeStatus { last: mark, membership, .. } = pair.thread.node.status();
        pair.step_thread(RaftThreadMessage::Snapshotted { position: mark, membership, record: 0 });
    }
    assert_eq!(pair.thread.node.status().floor, SNAPSHOT);
}

#[test]
fn more_entries_are_retained_while_a_member_waits_for_a_snapshot() {
    let mut pair = LeaderLearnerPair::new();
    pair.drive_leader();
    let index = pair.thread.node.status().last.index;
    pair.thread.node.receive_input(RaftNodeInput::Compact { index });
    pair.receive_from_learner(MessageType::MsgAppendResponse, SNAPSHOT.index, true);
    assert!(!pair.is_awaiting_snapshot(), "the one that is there is too old");
    assert!(!pair.thread.offered.is_empty());
    pair.thread.offered = [(LEARNER, (Instant::now(), SNAPSHOT.index))].into();
    pair.receive_from_learner(MessageType::MsgHeartbeatResponse, 0, false);
    let offered = pair.thread.offered.get(&LEARNER).map(|(_, index)| *index);
    assert_eq!(offered, Some(0), "its wait counts from what it said last");
}

/// Retrying on every heartbeat would fill the disk completely.
#[test]
fn a_failed_snapshot_is_not_retried_on_every_heartbeat() {
    let mut pair = LeaderLearnerPair::new();
    pair.drive_leader();
    let index = pair.thread.node.status().last.index;
    pair.thread.node.receive_input(RaftNodeInput::Compact { index });
    pair.receive_from_learner(MessageType::MsgAppendResponse, SNAPSHOT.index, true);
    let asked = |pair: &mut LeaderLearnerPair| {
        pair.receive_from_learner(MessageType::MsgHeartbeatResponse, 0, false);
        pair.for_apply
            .try_iter()
            .filter(|work| matches!(work, ApplyThreadMessage::Snapshot))
            .count()
    };
    assert_ne!(asked(&mut pair), 0);
    pair.thread.metrics.snapshot_missing.record_attempt(true);
    assert_eq!(asked(&mut pair), 0);
    pair.thread.metrics.snapshot_missing.record_attempt(false);
    assert_ne!(asked(&mut pair), 0);
}

/// The proposer of an impossible conf change must plan again. With a retryable error it would retry
/// forever and never release its locks.
#[test]
fn an_impossible_conf_change_is_reported_as_stale() {
    let mut pair = LeaderLearnerPair::new();
    pair.drive_leader();
    let propose = |pair: &mut LeaderLearnerPair, change, payload: Vec<u8>| {
        let (reply, mut answer) = oneshot::channel();
        let header = RaftProposalHeader { wall: Time(0), elapsed_us: 0, proposer: 11 };
        let body = Body::Raise(RaiseFeatureLevelProposal { level: 1 });
        let proposal = Arc::new(Proposal { header, body });
        let proposed = PendingProposal { payload, proposal, reply, change };
        pair.step_thread(RaftThreadMessage::Request(LocalRaftRequest::Propose(Box::new(proposed))));
        answer.try_recv().unwrap()
    };
    let there = RaftMemberChange::AddLearner(LEARNER);
    assert_eq!(propose(&mut pair, Some(there), vec![1]), Ok(ApplyResult::Stale));
    let own = RaftMemberChange::Remove(LEADER);
    assert_eq!(propose(&mut pair, Some(own), vec![1]), Ok(ApplyResult::Stale));
    assert_eq!(propose(&mut pair, None, Vec::new()), Err(ProposeError::TooLong));
}
