//! What the raft thread hands on, in which order: turn by turn, without a thread.

use super::*;
use std::sync::Mutex;
use std::sync::mpsc::{Receiver, channel, sync_channel};
use tiebeam_core::proposal::{Body, Header, Proposal, RaiseLevel};
use tiebeam_proto::time::Time;
use tiebeam_replica::membership::Change;
use tiebeam_replica::node::NodeSettings;
use tiebeam_replica::recovery::Start;
use tiebeam_replica::snapshot::SnapshotMeta;
use tiebeam_replica::{HardState, WriteBatch};

/// What the thread sent, and the snapshot that it asked for.
#[derive(Default)]
struct Caught {
    sent: Mutex<Vec<Vec<u8>>>,
    wanted: Mutex<Option<LogPosition>>,
}

impl Outbox for Caught {
    fn announce(&self, _to: u64) {}

    fn send(&self, _to: u64, message: Vec<u8>) -> bool {
        self.sent.lock().unwrap().push(message);
        true
    }

    fn fetch_snapshot(&self, mark: LogPosition) {
        *self.wanted.lock().unwrap() = Some(mark);
    }

    fn gives_snapshot(&self, index: u64) -> bool {
        index == SNAPSHOT.index
    }

    fn is_commit_awaited(&self) -> bool {
        false
    }
}

/// A leader and a learner that lacks everything; the learner is the thread's.
struct Pair {
    leader: Node,
    thread: RaftThread,
    outbox: Arc<Caught>,
    for_log: Receiver<ToLog>,
    for_apply: Receiver<ToApply>,
}

const LEADER: u64 = 11 << 16 | 1;
const LEARNER: u64 = 12 << 16 | 1;
/// Where the leader's snapshot stands; its log begins there.
const SNAPSHOT: LogPosition = LogPosition { index: 50, term: 2 };

fn node(own: u64, mark: LogPosition) -> Node {
    let membership = Membership { voters: [LEADER].into(), learners: [LEARNER].into() };
    let start = Start {
        snapshot: SnapshotMeta { mark, membership },
        floor: mark,
        entries: Vec::new(),
        hard_state: HardState { term: mark.term, vote: 0, commit: mark.index },
    };
    Node::new(NodeSettings::new(own, 7), start).unwrap()
}

impl Pair {
    fn new() -> Pair {
        let ((to_log, for_log), (to_apply, for_apply)) = (channel(), sync_channel(64));
        let (role, _) = watch::channel(Role::default());
        let outbox = Arc::new(Caught::default());
        let first = LogPosition { index: 1, term: 1 };
        let knobs = RaftThreadOptions {
            tick: Duration::from_millis(100),
            floor: first.index,
            snapshot: SnapshotPosition { index: first.index, record: 0 },
            alone: false,
            metrics: Arc::default(),
            gathered: Arc::default(),
            applied: Arc::default(),
        };
        let learner = node(LEARNER, first);
        let thread = RaftThread::new(learner, to_log, to_apply, role, outbox.clone(), knobs);
        Pair { leader: node(LEADER, SNAPSHOT), thread, outbox, for_log, for_apply }
    }

    /// One turn of the thread's loop.
    fn turn(&mut self, work: ToRaft) {
        self.thread.take(work);
        self.thread.work();
    }

    /// The leader's turn: what it says reaches the learner, and its own disk is quick.
    fn lead(&mut self, input: Input) {
        let mut inputs = vec![input];
        while let Some(input) = inputs.pop() {
            for output in self.leader.step(input) {
                match output {
                    Output::Persist(group) => inputs.push(Input::Persisted { group: group.number }),
                    Output::Committed(entries) => {
                        let index = entries.last().map_or(0, |entry| entry.index);
                        inputs.push(Input::Applied { index });
                    }
                    Output::Send(messages) => {
                        for message in messages {
                            let bytes = Bytes::from(message.encode());
                            self.turn(ToRaft::Message { from: LEADER, bytes });
                        }
                    }
                    _ => {}
                }
            }
        }
        let answers = std::mem::take(&mut *self.outbox.sent.lock().unwrap());
        for bytes in answers {
            self.lead(Input::Message { from: LEARNER, bytes: bytes.into() });
        }
    }

    /// The groups that the log writer was given, all of which are written now.
    fn written(&mut self) -> Vec<WriteBatch> {
        let mut groups = Vec::new();
        while let Ok(work) = self.for_log.try_recv() {
            if let ToLog::Append(group) = work {
                self.turn(ToRaft::Persisted(group.number));
                groups.push(group);
            }
        }
        groups
    }

    /// Makes the leader the thread's node.
    fn take_over(&mut self) {
        std::mem::swap(&mut self.leader, &mut self.thread.node);
        self.settle();
    }

    /// What the thread's node has to write is written, and what is committed is applied.
    fn settle(&mut self) {
        self.turn(ToRaft::Electable(true));
        while !self.written().is_empty() {}
        let applied = self.thread.node.status().commit;
        self.turn(ToRaft::Applied(applied));
    }

    /// The learner says this to the thread's node, which leads.
    fn hear_learner(&mut self, kind: MessageType, index: u64, reject: bool) {
        let mut message = eraftpb::Message::default();
        message.set_msg_type(kind);
        (message.from, message.to) = (LEARNER, LEADER);
        message.term = self.thread.node.status().role.term;
        (message.index, message.reject) = (index, reject);
        let bytes = protobuf::Message::write_to_bytes(&message).unwrap();
        self.turn(ToRaft::Message { from: LEARNER, bytes: bytes.into() });
    }

    /// Whether the thread's node waits until the learner has a snapshot.
    fn awaits_snapshot(&self) -> bool {
        self.thread.node.status().peers.iter().any(|peer| peer.in_snapshot)
    }

    /// Lets the two talk until the learner asks for the leader's snapshot.
    fn until_a_snapshot_is_offered(&mut self) -> LogPosition {
        for _ in 0..50 {
            self.lead(Input::Tick);
            if let Some(mark) = *self.outbox.wanted.lock().unwrap() {
                return mark;
            }
            assert!(self.written().iter().all(|group| group.reset.is_none()));
        }
        panic!("the leader offers no snapshot");
    }
}

/// A log that begins behind a snapshot which is not durable would have no beginning if the node
/// stopped now: the simulation found that.
#[test]
fn the_log_waits_for_a_leaders_snapshot_to_be_durable() {
    let mut pair = Pair::new();
    let mark = pair.until_a_snapshot_is_offered();
    assert_eq!(mark, SNAPSHOT);
    // Whatever comes meanwhile waits behind it, too.
    for payload in ["one", "two"] {
        pair.lead(Input::Propose { ticket: 1, payload: payload.into() });
        pair.lead(Input::Tick);
    }
    assert!(pair.written().is_empty(), "nothing reaches the log while the snapshot is fetched");
    assert!(pair.for_apply.try_recv().is_err(), "and nothing reaches State");

    let other = LogPosition { index: SNAPSHOT.index - 1, ..SNAPSHOT };
    let state = || Box::new(State { applied: SNAPSHOT.index, ..State::default() });
    pair.turn(ToRaft::Fetched { mark: other, state: state() });
    assert!(pair.written().is_empty(), "another snapshot is not the one");

    pair.turn(ToRaft::Fetched { mark, state: state() });
    assert!(matches!(pair.for_apply.try_recv(), Ok(ToApply::Install(_))));
    let groups = pair.written();
    assert_eq!(groups.first().and_then(|group| group.reset), Some(SNAPSHOT), "it begins anew");
    assert!(groups.windows(2).all(|pair| pair[0].number < pair[1].number), "in order");
    // From here on it is a log like any other.
    pair.turn(ToRaft::Applied(SNAPSHOT.index));
    pair.lead(Input::Tick);
    pair.lead(Input::Propose { ticket: 2, payload: "three".into() });
    for _ in 0..10 {
        pair.lead(Input::Tick);
    }
    let later = pair.written();
    assert!(later.iter().any(|group| !group.entries.is_empty()), "entries follow");
}

/// With one of three voters away there would be no master until the snapshot is here.
#[test]
fn who_fetches_a_snapshot_answers_its_leader_meanwhile() {
    let mut pair = Pair::new();
    let mark = pair.until_a_snapshot_is_offered();
    pair.outbox.sent.lock().unwrap().clear();
    for _ in 0..20 {
        for output in pair.leader.step(Input::Tick) {
            let Output::Send(messages) = output else { continue };
            for message in messages {
                let bytes = Bytes::from(message.encode());
                pair.turn(ToRaft::Message { from: LEADER, bytes });
            }
        }
    }
    assert!(!pair.outbox.sent.lock().unwrap().is_empty());
    // Nobody has it any more: the next offer counts, of the same leader too.
    pair.turn(ToRaft::Missing(mark));
    assert!(pair.thread.offer.is_none());
}

/// The member goes on with the first one that it was offered, and raft would wait until it has the
/// last one, which nobody fetches.
#[test]
fn who_has_an_earlier_snapshot_than_the_last_one_it_was_offered_gets_the_log() {
    let mut pair = Pair::new();
    pair.take_over();
    pair.hear_learner(MessageType::MsgAppendResponse, SNAPSHOT.index, true);
    assert!(pair.awaits_snapshot(), "it lacks what the log begins behind");
    pair.turn(ToRaft::Unreachable(LEARNER));
    assert!(!pair.thread.offered.is_empty(), "entries stay for it");
    let replica::Status { last: mark, membership, .. } = pair.thread.node.status();
    pair.turn(ToRaft::Snapshotted { mark, membership, record: 0 });
    pair.hear_learner(MessageType::MsgHeartbeatResponse, 0, false);
    assert!(pair.awaits_snapshot(), "it is offered the newer one");
    pair.hear_learner(MessageType::MsgAppendResponse, SNAPSHOT.index, false);
    pair.thread.forget_offers(Instant::now());
    assert!(!pair.awaits_snapshot());
}

#[test]
fn a_member_that_fetches_for_long_keeps_no_other_from_its_next_offer() {
    let (mut pair, now) = (Pair::new(), Instant::now());
    pair.thread.offered = [(1, (now, SNAPSHOT.index)), (2, (now, 7))].into();
    pair.thread.forget_offers(now + 2 * SNAPSHOT_PATIENCE);
    let offered: Vec<u64> = pair.thread.offered.values().map(|(_, index)| *index).collect();
    assert_eq!(offered, [SNAPSHOT.index, 0]);
}

/// Under load there are several while a member fetches one.
#[test]
fn newer_snapshots_take_no_entries_from_a_member_that_is_behind() {
    let mut pair = Pair::new();
    pair.take_over();
    let held = DurableRange { from: 0, to: u64::MAX };
    pair.turn(ToRaft::Held([(LEADER, held), (LEARNER, held)].into()));
    for ticket in 1..=2 {
        pair.thread.node.receive(Input::Propose { ticket, payload: "one".into() });
        pair.settle();
        let replica::Status { last: mark, membership, .. } = pair.thread.node.status();
        pair.turn(ToRaft::Snapshotted { mark, membership, record: 0 });
    }
    assert_eq!(pair.thread.node.status().floor, SNAPSHOT);
}

#[test]
fn more_entries_stay_while_a_member_waits_for_a_snapshot_to_be_taken() {
    let mut pair = Pair::new();
    pair.take_over();
    let index = pair.thread.node.status().last.index;
    pair.thread.node.receive(Input::Compact { index });
    pair.hear_learner(MessageType::MsgAppendResponse, SNAPSHOT.index, true);
    assert!(!pair.awaits_snapshot(), "the one that is there is too old");
    assert!(!pair.thread.offered.is_empty());
    pair.thread.offered = [(LEARNER, (Instant::now(), SNAPSHOT.index))].into();
    pair.hear_learner(MessageType::MsgHeartbeatResponse, 0, false);
    let offered = pair.thread.offered.get(&LEARNER).map(|(_, index)| *index);
    assert_eq!(offered, Some(0), "its wait counts from what it said last");
}

/// With every heartbeat it would fill the disk to its last byte.
#[test]
fn a_snapshot_that_cannot_be_written_is_not_tried_whenever_a_member_wants_it() {
    let mut pair = Pair::new();
    pair.take_over();
    let index = pair.thread.node.status().last.index;
    pair.thread.node.receive(Input::Compact { index });
    pair.hear_learner(MessageType::MsgAppendResponse, SNAPSHOT.index, true);
    let asked = |pair: &mut Pair| {
        pair.hear_learner(MessageType::MsgHeartbeatResponse, 0, false);
        pair.for_apply.try_iter().filter(|work| matches!(work, ToApply::Snapshot)).count()
    };
    assert_ne!(asked(&mut pair), 0);
    pair.thread.metrics.snapshot_missing.note(true);
    assert_eq!(asked(&mut pair), 0);
    pair.thread.metrics.snapshot_missing.note(false);
    assert_ne!(asked(&mut pair), 0);
}

/// Who proposed a change that cannot be made decides anew. Told to try again it would do so for
/// ever, and keep its locks.
#[test]
fn a_change_that_cannot_be_made_is_decided_anew() {
    let mut pair = Pair::new();
    pair.take_over();
    let propose = |pair: &mut Pair, change, payload: Vec<u8>| {
        let (reply, mut answer) = oneshot::channel();
        let header = Header { wall: Time(0), elapsed_us: 0, proposer: 11 };
        let body = Body::Raise(RaiseLevel { level: 1 });
        let proposal = Arc::new(Proposal { header, body });
        let proposed = PendingProposal { payload, proposal, reply, change };
        pair.turn(ToRaft::Request(Request::Propose(Box::new(proposed))));
        answer.try_recv().unwrap()
    };
    let there = Change::AddLearner(LEARNER);
    assert_eq!(propose(&mut pair, Some(there), vec![1]), Ok(ApplyResult::Stale));
    let own = Change::Remove(LEADER);
    assert_eq!(propose(&mut pair, Some(own), vec![1]), Ok(ApplyResult::Stale));
    assert_eq!(propose(&mut pair, None, Vec::new()), Err(ProposeError::TooLong));
}
