//! Limits blob fetches from peers: one at a time per blob, and only a few in total.
//!
//! Free space is checked between chunks, so the number of concurrent fetches bounds how far they
//! can overshoot the check. Each fetch holds a permit, which is released on drop.

use super::BlobStore;
use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::sync::Notify;

/// The maximum number of concurrent fetches.
const CONCURRENT_MAX: usize = 2;

#[derive(Debug, Default)]
pub(super) struct BlobFetchLimiter {
    in_flight: Mutex<BTreeSet<String>>,
    freed: Notify,
}

impl BlobFetchLimiter {
    fn in_flight(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.in_flight.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn try_reserve_slot(&self, digest: &str) -> bool {
        let mut in_flight = self.in_flight();
        in_flight.len() < CONCURRENT_MAX && in_flight.insert(digest.to_owned())
    }
}

/// A semaphore-like permit to fetch one blob from a peer. The permit is released on drop.
#[derive(Debug)]
pub struct BlobFetchPermit {
    blobs: BlobStore,
    digest: String,
}

impl Drop for BlobFetchPermit {
    fn drop(&mut self) {
        let limit = &self.blobs.shared.fetch_limit;
        limit.in_flight().remove(&self.digest);
        limit.freed.notify_waiters();
    }
}

impl BlobStore {
    /// Waits until this blob is not being fetched and a fetch slot is free.
    pub async fn acquire_fetch_permit(&self, digest: &str) -> BlobFetchPermit {
        let limit = &self.shared.fetch_limit;
        loop {
            let mut freed = std::pin::pin!(limit.freed.notified());
            // Register for notifications before the check, so that none is missed.
            freed.as_mut().enable();
            if limit.try_reserve_slot(digest) {
                return BlobFetchPermit { blobs: self.clone(), digest: digest.to_owned() };
            }
            freed.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[tokio::test]
    async fn fetches_are_limited_per_blob_and_in_total() {
        let blobs = BlobStore::new(Path::new("nowhere"));
        let first = blobs.acquire_fetch_permit("a").await;
        let other = blobs.clone();
        let again = blobs.clone();
        let again = tokio::spawn(async move { again.acquire_fetch_permit("a").await });
        let second = blobs.acquire_fetch_permit("b").await;
        let third = tokio::spawn(async move { other.acquire_fetch_permit("c").await });
        tokio::task::yield_now().await;
        assert!(!again.is_finished() && !third.is_finished());
        drop(second);
        let third = third.await.unwrap();
        assert!(!again.is_finished(), "a is under way");
        drop(first);
        again.await.unwrap();
        drop(third);
        assert_eq!(blobs.shared.fetch_limit.in_flight().len(), 0);
    }
}
