//! Limits concurrent work: one task for each key, and a maximum in total.

use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::Notify;

#[derive(Debug)]
pub struct OneTaskPerKeyLimiter {
    concurrent_max: usize,
    in_flight: Mutex<BTreeSet<String>>,
    freed: Notify,
}

/// The right to work on one key. Dropping the permit lets another task acquire that key.
#[derive(Debug)]
pub struct KeyedLimiterGuard {
    limiter: Arc<OneTaskPerKeyLimiter>,
    key: String,
}

impl OneTaskPerKeyLimiter {
    pub fn new(concurrent_max: usize) -> Arc<OneTaskPerKeyLimiter> {
        Arc::new(OneTaskPerKeyLimiter {
            concurrent_max,
            in_flight: Mutex::default(),
            freed: Notify::new(),
        })
    }

    fn try_reserve(&self, key: &str) -> bool {
        let mut in_flight = self.in_flight.lock();
        in_flight.len() < self.concurrent_max && in_flight.insert(key.to_owned())
    }

    /// Waits until no other task holds a permit for `key` and fewer than `concurrent_max` permits
    /// are held in total.
    pub async fn acquire(self: &Arc<Self>, key: &str) -> KeyedLimiterGuard {
        loop {
            let mut freed = std::pin::pin!(self.freed.notified());
            // Register for notifications before the check, so that none is missed.
            freed.as_mut().enable();
            if self.try_reserve(key) {
                return KeyedLimiterGuard { limiter: self.clone(), key: key.to_owned() };
            }
            freed.await;
        }
    }
}

impl Drop for KeyedLimiterGuard {
    fn drop(&mut self) {
        self.limiter.in_flight.lock().remove(&self.key);
        self.limiter.freed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn work_is_limited_per_key_and_in_total() {
        let limiter = OneTaskPerKeyLimiter::new(2);
        let spawn_acquire = |key| {
            let limiter = limiter.clone();
            tokio::spawn(async move { limiter.acquire(key).await })
        };
        let first = limiter.acquire("a").await;
        let again = spawn_acquire("a");
        let second = limiter.acquire("b").await;
        let third = spawn_acquire("c");
        tokio::task::yield_now().await;
        assert!(!again.is_finished() && !third.is_finished());
        drop(second);
        let third = third.await.unwrap();
        assert!(!again.is_finished(), "a is under way");
        drop(first);
        again.await.unwrap();
        drop(third);
        assert_eq!(limiter.in_flight.lock().len(), 0);
    }
}
