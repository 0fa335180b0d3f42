//! Tracks the calls that wait until the members have applied a change. Waiters are ordered by log
//! index, so a wakeup visits only the waiters that are due.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use tokio::sync::oneshot;

#[derive(Default)]
pub struct ClusterWideApplyWaiters(Mutex<ApplyWaiterQueue>);

#[derive(Default)]
struct ApplyWaiterQueue {
    last_id: u64,
    by_index: BTreeMap<(u64, u64), oneshot::Sender<()>>,
}

impl ClusterWideApplyWaiters {
    /// Returns a receiver that resolves once `wake_waiters_up_to` is called with `index` or a
    /// higher log index.
    pub fn wait(&self, index: u64) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        let mut waiting = self.0.lock();
        // Drop the waiters whose callers have timed out, which would otherwise accumulate while a
        // member is stalled. Checking the front of the map is enough. The waiters with the lowest
        // log indexes are the oldest, and all have the same timeout, so they expire first.
        while waiting.by_index.first_entry().is_some_and(|first| first.get().is_closed()) {
            waiting.by_index.pop_first();
        }
        waiting.last_id += 1;
        let number = waiting.last_id;
        waiting.by_index.insert((index, number), sender);
        receiver
    }

    /// Wakes every waiter whose log index is at or below the result of the closure `reached`. The
    /// closure is called only if there are waiters.
    pub fn wake_waiters_up_to(&self, reached: impl FnOnce() -> u64) {
        let mut waiting = self.0.lock();
        if waiting.by_index.is_empty() {
            return;
        }
        let later = match reached().checked_add(1) {
            Some(next) => waiting.by_index.split_off(&(next, 0)),
            None => BTreeMap::new(),
        };
        for (_, sender) in std::mem::replace(&mut waiting.by_index, later) {
            // Ignore a failed send. It means that the waiter has timed out and dropped its
            // receiver.
            let _ = sender.send(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiter_is_woken_at_its_index_and_not_before() {
        let commits = ClusterWideApplyWaiters::default();
        commits.wake_waiters_up_to(|| panic!("nobody waits"));
        let mut low = commits.wait(5);
        let mut high = commits.wait(9);
        commits.wake_waiters_up_to(|| 4);
        assert!(low.try_recv().is_err());
        commits.wake_waiters_up_to(|| 8);
        assert!(low.try_recv().is_ok() && high.try_recv().is_err());
        commits.wake_waiters_up_to(|| u64::MAX);
        assert!(high.try_recv().is_ok());
    }

    #[test]
    fn abandoned_waiters_are_dropped() {
        let commits = ClusterWideApplyWaiters::default();
        for index in 0..100 {
            drop(commits.wait(index));
        }
        let remaining = commits.0.lock().by_index.len();
        assert_eq!(remaining, 1);
    }
}
