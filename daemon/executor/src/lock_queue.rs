//! The locks of calls that take a single log entry, and the calls that wait for them in memory.
//!
//! Such a call holds its locks for milliseconds. To wait for it in State's queue would cost three
//! more entries.

use std::collections::BTreeMap;
use std::sync::Arc;
use tiebeam_core::job::path_lock::{LockTable, PathLock};

/// Grants locks in the order of arrival. A call overtakes only calls whose locks do not conflict.
/// `W` is what the driver needs to wake a call.
pub struct LockQueue<W> {
    held: LockTable,
    wanted: LockTable,
    waiting: BTreeMap<u64, (Arc<[PathLock]>, W)>,
    last_ticket: u64,
}

impl<W> Default for LockQueue<W> {
    fn default() -> LockQueue<W> {
        LockQueue {
            held: LockTable::new(),
            wanted: LockTable::new(),
            waiting: BTreeMap::new(),
            last_ticket: 0,
        }
    }
}

impl<W> LockQueue<W> {
    pub fn try_acquire(&mut self, locks: &[PathLock]) -> bool {
        let is_free =
            !self.held.conflicts_with_any(locks) && !self.wanted.conflicts_with_any(locks);
        if is_free {
            self.held.acquire(locks);
        }
        is_free
    }

    /// Adds a call for which [`LockQueue::try_acquire`] has failed, and returns its ticket.
    pub fn enqueue(&mut self, locks: Arc<[PathLock]>, waker: W) -> u64 {
        self.wanted.acquire(&locks);
        self.last_ticket += 1;
        self.waiting.insert(self.last_ticket, (locks, waker));
        self.last_ticket
    }

    /// Removes a call that waits or holds its locks. Returns the calls that get theirs now.
    pub fn leave(&mut self, locks: &[PathLock], ticket: Option<u64>) -> Vec<W> {
        match ticket.and_then(|ticket| self.waiting.remove(&ticket)) {
            Some(_) => self.wanted.release(locks),
            None => self.held.release(locks),
        }
        if !self.wanted.conflicts_with_any(locks) {
            return Vec::new();
        }
        let mut ahead = LockTable::new();
        let mut last_blocked: Option<Arc<[PathLock]>> = None;
        let granted = self.waiting.extract_if(.., |_, (locks, _)| {
            // A long queue is mostly for one path, and the answer for it stays the same.
            if last_blocked.as_ref() == Some(locks) {
                return false;
            }
            if self.held.conflicts_with_any(locks) || ahead.conflicts_with_any(locks) {
                ahead.acquire(locks);
                last_blocked = Some(locks.clone());
                return false;
            }
            self.wanted.release(locks);
            self.held.acquire(locks);
            true
        });
        granted.map(|(_, (_, waker))| waker).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inflight_locks_conflict_until_released() {
        let mut queue = LockQueue::<()>::default();
        let one = [PathLock::write("a")];
        let other = [PathLock::read("a"), PathLock::write("b")];
        assert!(queue.try_acquire(&one));
        assert!(!queue.try_acquire(&other));
        queue.leave(&one, None);
        assert!(queue.try_acquire(&other));
    }

    #[test]
    fn calls_get_their_locks_in_order_and_readers_together() {
        let (write, read) = ([PathLock::write("app/a")], [PathLock::read("app")]);
        let mut queue = LockQueue::default();
        assert!(queue.try_acquire(&write));
        let [one, two, three, four] =
            [(&read, 1), (&read, 2), (&write, 3), (&read, 4)].map(|(locks, name)| {
                assert!(!queue.try_acquire(locks));
                Some(queue.enqueue(locks.clone().into(), name))
            });
        assert!(queue.try_acquire(&[PathLock::write("users")]));
        assert!(!queue.try_acquire(&[PathLock::write("app/b")]), "it would starve the readers");
        assert_eq!(queue.leave(&write, None), [1, 2]);
        assert!(queue.leave(&read, one).is_empty());
        assert_eq!(queue.leave(&write, three), [4], "the writer has stopped waiting");
        assert!(queue.leave(&read, two).is_empty() && queue.leave(&read, four).is_empty());
        assert!(queue.try_acquire(&write));
    }
}
