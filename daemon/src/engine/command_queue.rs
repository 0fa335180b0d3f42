//! The commands that wait on the master for a free slot of their node.
//!
//! Each user has a queue of their own, and only its first command polls. So a long queue costs
//! little, and another user does not wait for its end.

use super::Engine;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_executor::command_slots::{SlotClass, has_free_slot};
use tokio::sync::Notify;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

type QueueKey = (u32, SlotClass, Arc<str>);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Awaited {
    /// The node's report of the command's end.
    End,
    Slot,
}

#[derive(Default)]
struct Queues {
    /// For each ticket, what tells its command that it is the first of the queue.
    waiting: BTreeMap<QueueKey, BTreeMap<u64, Arc<Notify>>>,
    /// The node that a command needs, by its job, by what it waits for, and by its ticket.
    awaited: BTreeMap<(u64, Awaited, u64), u32>,
    /// For each node, the number of commands that have a slot but are not yet in State.
    proposed: BTreeMap<u32, usize>,
    last_ticket: u64,
}

#[derive(Default)]
pub struct CommandQueue(Mutex<Queues>);

impl CommandQueue {
    pub fn awaited_nodes(&self, job: u64, what: Awaited) -> Vec<u32> {
        let queues = self.0.lock();
        queues.awaited.range((job, what, 0)..=(job, what, u64::MAX)).map(|(_, it)| *it).collect()
    }

    /// Lists `node` among the job's `awaited_nodes` until the result is dropped.
    pub fn note_wait(&self, job: u64, what: Awaited, node: u32) -> WaitNote<'_> {
        let mut queues = self.0.lock();
        queues.last_ticket += 1;
        let key = (job, what, queues.last_ticket);
        queues.awaited.insert(key, node);
        WaitNote { queue: self, key }
    }

    pub fn count(&self) -> usize {
        self.0.lock().waiting.values().map(BTreeMap::len).sum()
    }
}

pub struct WaitNote<'a> {
    queue: &'a CommandQueue,
    key: (u64, Awaited, u64),
}

impl Drop for WaitNote<'_> {
    fn drop(&mut self) {
        self.queue.0.lock().awaited.remove(&self.key);
    }
}

/// Reserves a slot until it is dropped. By then State must have the command.
pub struct Slot<'a> {
    queue: &'a CommandQueue,
    node: u32,
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        self.queue.0.lock().proposed.entry(self.node).and_modify(|count| *count -= 1);
    }
}

struct Ticket<'a> {
    queue: &'a CommandQueue,
    key: QueueKey,
    number: u64,
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let mut queues = self.queue.0.lock();
        let Some(queue) = queues.waiting.get_mut(&self.key) else { return };
        queue.remove(&self.number);
        match queue.values().next() {
            Some(next) => next.notify_one(),
            None => drop(queues.waiting.remove(&self.key)),
        }
    }
}

impl Engine {
    pub async fn acquire_command_slot(&self, job: u64, node: u32, class: SlotClass) -> Slot<'_> {
        let user = self.applied.state().jobs.get(&job).map(|it| it.record.user.clone());
        let key = (node, class, user.unwrap_or_default());
        let is_first = Arc::new(Notify::new());
        let _note = self.command_queue.note_wait(job, Awaited::Slot, node);
        let _ticket = {
            let mut queues = self.command_queue.0.lock();
            queues.last_ticket += 1;
            let number = queues.last_ticket;
            let queue = queues.waiting.entry(key.clone()).or_default();
            if queue.is_empty() {
                is_first.notify_one();
            }
            queue.insert(number, is_first.clone());
            Ticket { queue: &self.command_queue, key, number }
        };
        is_first.notified().await;
        loop {
            if let Some(slot) = self.try_command_slot(node, class) {
                return slot;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn try_command_slot(&self, node: u32, class: SlotClass) -> Option<Slot<'_>> {
        let mut queues = self.command_queue.0.lock();
        let proposed = queues.proposed.entry(node).or_default();
        // State is read under the lock, so that a command is always in one of the two counts.
        has_free_slot(&self.applied.state(), node, class, *proposed).then(|| {
            *proposed += 1;
            Slot { queue: &self.command_queue, node }
        })
    }
}
