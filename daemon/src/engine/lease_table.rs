//! What the master knows of leases beside State: their deadlines, and who waits for a lock.

use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tiebeam_core::leases::{LeaseProposal, LeaseResult};
use tiebeam_executor::lease_timers::LeaseTimers;
use tokio::sync::{Notify, oneshot};

/// A ticket, a session's id, and the number of the call, because a caller may repeat one.
type Rank = (u64, String, u64);

#[derive(Default)]
pub struct LeaseTable {
    /// State is read while this is locked, so that the timers never get an older one.
    pub timers: Mutex<LeaseTimers>,
    queues: Mutex<HashMap<String, BTreeMap<Rank, Arc<Waiting>>>>,
    calls: AtomicU64,
}

/// A waiter's step, which a release proposes right behind its own, so that both share one commit.
pub struct Offer {
    pub proposal: LeaseProposal,
    pub result: oneshot::Sender<LeaseResult>,
}

pub enum Offered {
    NotTaken,
    Applied(LeaseResult),
    /// The step may still be in the log.
    Unknown,
}

#[derive(Default)]
struct Waiting {
    moved_up: Notify,
    offer: Mutex<Option<Offer>>,
}

/// Leaves the queue when it is dropped.
pub struct Place<'a> {
    table: &'a LeaseTable,
    key: &'a str,
    rank: Rank,
    waiting: Arc<Waiting>,
}

impl LeaseTable {
    pub fn enqueue<'a>(&'a self, key: &'a str, ticket: u64, id: &str) -> Place<'a> {
        let (rank, waiting) =
            ((ticket, id.to_owned(), self.calls.fetch_add(1, Relaxed)), Arc::default());
        self.queues
            .lock()
            .entry(key.to_owned())
            .or_default()
            .insert(rank.clone(), Arc::clone(&waiting));
        Place { table: self, key, rank, waiting }
    }

    pub fn ahead_of(&self, key: &str, ticket: u64, id: &str) -> usize {
        let queues = self.queues.lock();
        queues.get(key).map_or(0, |queue| queue.range(..(ticket, id.to_owned(), 0)).count())
    }

    /// The offer of the first in the queue. Whoever takes it must propose it, or drop it.
    pub fn take_offer(&self, key: &str) -> Option<Offer> {
        self.queues.lock().get(key)?.first_key_value()?.1.offer.lock().take()
    }

    pub fn waiter_count(&self) -> usize {
        self.queues.lock().values().map(BTreeMap::len).sum()
    }
}

impl Place<'_> {
    /// Resolves when it may have become the first.
    pub async fn moved_up(&self) {
        self.waiting.moved_up.notified().await;
    }

    /// Offers the step while `sleep` lasts. Also returns what has become of it.
    pub async fn offer_during<T>(
        &self,
        proposal: LeaseProposal,
        sleep: impl Future<Output = T>,
    ) -> (T, Offered) {
        let (result, proposed) = oneshot::channel();
        *self.waiting.offer.lock() = Some(Offer { proposal, result });
        let woken = sleep.await;
        if self.waiting.offer.lock().take().is_some() {
            return (woken, Offered::NotTaken);
        }
        (woken, proposed.await.map_or(Offered::Unknown, Offered::Applied))
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut queues = self.table.queues.lock();
        let Some(queue) = queues.get_mut(self.key) else { return };
        queue.remove(&self.rank);
        match queue.first_key_value() {
            Some((_, first)) => first.moved_up.notify_one(),
            None => drop(queues.remove(self.key)),
        }
    }
}
