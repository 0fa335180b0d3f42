//! The raft thread's event loop and timers. `run_turn` is one iteration of the loop, and `step`
//! handles a single message on the thread that sent it.
//!
//! An idle node does not wake for each raft tick. The raft thread sleeps until a raft timer can
//! expire, and delivers the elapsed ticks before it handles the next message.

use super::{RaftThread, RaftThreadMessage};
use crate::state::proposer::LocalRaftRequest;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tiebeam_replica::raft_node::RaftNodeInput;

/// The maximum number of messages that one iteration of the event loop handles.
const DRAINED_MAX: usize = 4_096;
/// A thread other than the raft thread may handle a raft message only while fewer than this many
/// entries wait to be applied. Handling a message can send a batch of entries to the apply thread's
/// queue, and that send must not block. The queue holds 64 batches of at least one entry each, so
/// it has room below this limit.
const UNAPPLIED_MAX: u64 = 32;

pub(super) struct RaftTimers {
    tick: Duration,
    next_tick: Instant,
    /// The number of ticks for which the raft thread planned to sleep. At most this many ticks are
    /// delivered at once. Otherwise a process that was suspended would count the suspension as time
    /// without a heartbeat, and start an election.
    planned_ticks: u32,
    /// The time at which the raft thread wakes if no message arrives.
    wake_at: Instant,
}

impl RaftTimers {
    pub(super) fn new(tick: Duration) -> RaftTimers {
        let now = Instant::now();
        RaftTimers { tick, next_tick: now, planned_ticks: 1, wake_at: now }
    }
}

impl RaftThread {
    /// Runs one iteration of the event loop. The queued messages are handled together, so that they
    /// share one write batch. Returns the time at which the next iteration is due, or `None` after
    /// a stop request.
    pub(in crate::state) fn run_turn(
        &mut self,
        messages: impl Iterator<Item = RaftThreadMessage>,
    ) -> Option<Instant> {
        self.deliver_due_ticks();
        // Read the applied index before draining the message queue. The apply thread sends
        // `ConfApplied` for a membership change before it publishes that change's index, so the
        // queue then already holds every such message up to the index that was read.
        let applied = self.applied.load(Ordering::Acquire);
        let mut handled = 0;
        for message in messages.take(DRAINED_MAX) {
            if matches!(message, RaftThreadMessage::Request(LocalRaftRequest::Stop)) {
                self.proposals.close();
                return None;
            }
            self.handle_message(message);
            handled += 1;
        }
        if handled < DRAINED_MAX && applied > self.reported_applied {
            self.on_applied(applied);
        }
        while self.dispatch_outputs() {}
        self.timers.planned_ticks = self.idle_ticks();
        self.timers.wake_at = self.next_deadline();
        Some(self.timers.wake_at)
    }

    pub(in crate::state) fn can_step_without_blocking(&self) -> bool {
        let applied = self.applied.load(Ordering::Acquire).max(self.reported_applied);
        self.handed_to_apply < applied + UNAPPLIED_MAX
    }

    /// Handles one message on its sender's thread. Returns whether the raft thread must be woken.
    pub(in crate::state) fn step(&mut self, message: RaftThreadMessage) -> bool {
        self.deliver_due_ticks();
        self.handle_message(message);
        while self.dispatch_outputs() {
            if !self.can_step_without_blocking() {
                return true;
            }
        }
        let deadline = self.next_deadline();
        let is_earlier = deadline < self.timers.wake_at;
        self.timers.wake_at = self.timers.wake_at.min(deadline);
        is_earlier
    }

    /// Dispatches the raft node's outputs once. Returns whether it may have more.
    pub(super) fn dispatch_outputs(&mut self) -> bool {
        self.propose_queued();
        let outputs = self.node.ready();
        let is_idle = outputs.is_empty();
        for output in outputs {
            self.handle_output(output);
        }
        !is_idle || self.send_commit_index(Instant::now())
    }

    fn deliver_due_ticks(&mut self) {
        let now = Instant::now();
        if now < self.timers.next_tick {
            return;
        }
        for _ in 0..self.timers.planned_ticks {
            self.node.receive_input(RaftNodeInput::Tick);
            self.timers.next_tick += self.timers.tick;
            if now < self.timers.next_tick {
                break;
            }
        }
        if now >= self.timers.next_tick {
            self.timers.next_tick = now + self.timers.tick;
        }
        self.retry_snapshot_offers(now);
    }

    fn idle_ticks(&self) -> u32 {
        u32::try_from(self.node.ticks_until_next_timer()).unwrap_or(1)
    }

    fn next_deadline(&self) -> Instant {
        let tick = self.timers.next_tick + self.timers.tick * (self.idle_ticks() - 1);
        [self.commit_send_at, self.rounds.deadline()].into_iter().flatten().fold(tick, Instant::min)
    }
}
