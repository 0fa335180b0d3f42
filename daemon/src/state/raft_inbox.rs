//! Delivers messages to the raft node, with a fast path for the three kinds that determine a job's
//! latency: a new proposal, a peer's message and a completed log write.
//!
//! Waking the raft thread takes longer than handling such a message. The sending thread therefore
//! handles the message itself if the raft node's lock is free, and queues the message for the raft
//! thread otherwise. Handling a message does no I/O. The sender also queues the message if handling
//! it could block on the apply thread's queue. The raft thread handles the timers and all other
//! messages.

use super::exit_on_panic;
use super::proposer::LocalRaftRequest;
use super::raft_thread::{RaftThread, RaftThreadMessage};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::time::Instant;

pub struct RaftInbox {
    queue: Sender<RaftThreadMessage>,
    /// `None` before the raft thread starts and after it ends.
    raft: Mutex<Option<RaftThread>>,
    /// The number of queued messages of the kinds that [`RaftInbox::step_or_send`] handles. While
    /// this number is above zero, new messages are queued too, so that they stay in order.
    queued: AtomicUsize,
}

impl RaftInbox {
    pub fn new(queue: Sender<RaftThreadMessage>) -> RaftInbox {
        RaftInbox { queue, raft: Mutex::new(None), queued: AtomicUsize::new(0) }
    }

    /// Queues a message for the raft thread. Returns false if that thread has ended.
    pub fn send(&self, message: RaftThreadMessage) -> bool {
        if is_on_a_jobs_path(&message) {
            self.queued.fetch_add(1, Ordering::AcqRel);
        }
        self.queue.send(message).is_ok()
    }

    /// Handles a message on this thread if possible. Returns false if the raft thread has ended.
    pub fn step_or_send(&self, message: RaftThreadMessage) -> bool {
        let Some(mut guard) = self.raft.try_lock() else { return self.send(message) };
        let is_next = self.queued.load(Ordering::Acquire) == 0;
        let Some(raft) = guard.as_mut().filter(|raft| is_next && raft.can_step_without_blocking())
        else {
            drop(guard);
            return self.send(message);
        };
        let mut needs_thread = false;
        exit_on_panic(|| "a step of raft failed".to_owned(), || needs_thread = raft.step(message));
        drop(guard);
        !needs_thread || self.send(RaftThreadMessage::Wake)
    }

    /// Runs the raft thread until a stop request arrives.
    pub(super) fn run_event_loop(&self, raft: RaftThread, queue: &Receiver<RaftThreadMessage>) {
        *self.raft.lock() = Some(raft);
        let mut first = None;
        loop {
            let mut guard = self.raft.lock();
            let messages = first.into_iter().chain(queue.try_iter()).inspect(|message| {
                if is_on_a_jobs_path(message) {
                    self.queued.fetch_sub(1, Ordering::AcqRel);
                }
            });
            let Some(wake_at) = guard.as_mut().and_then(|raft| raft.run_turn(messages)) else {
                // Dropping the `RaftThread` closes the queues of the log writer and the apply
                // thread.
                *guard = None;
                return;
            };
            drop(guard);
            first = match queue.recv_timeout(wake_at.saturating_duration_since(Instant::now())) {
                Ok(message) => Some(message),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => {
                    Some(RaftThreadMessage::Request(LocalRaftRequest::Stop))
                }
            };
        }
    }
}

fn is_on_a_jobs_path(message: &RaftThreadMessage) -> bool {
    matches!(
        message,
        RaftThreadMessage::ProposalsQueued
            | RaftThreadMessage::Message { .. }
            | RaftThreadMessage::Persisted(_)
    )
}
