//! Caches the results of device checks, so that many clients asking at once cause only one poll of
//! a device.

use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::time::Instant;

/// Maximum number of entries in one cache. A full cache is cleared, which only causes extra polls.
const ENTRIES_MAX: usize = 100_000;

#[derive(Clone, Copy, Debug)]
pub struct ProbeCacheAgeLimit {
    /// The time at which the probe request started.
    pub began: Instant,
    /// The maximum age of a cached result. Zero forces a new check, even if another request is
    /// running the same check right now.
    pub max_age: Duration,
}

struct ProbeResultCacheSlot<T> {
    began: Instant,
    result: OnceCell<(Instant, T)>,
}

/// Caches results by the hash of their key.
pub struct ProbeResultCache<T>(Mutex<BTreeMap<[u8; 32], Arc<ProbeResultCacheSlot<T>>>>);

impl<T: Clone> ProbeResultCache<T> {
    /// Creates an empty cache.
    pub const fn new() -> ProbeResultCache<T> {
        ProbeResultCache(Mutex::new(BTreeMap::new()))
    }

    /// Returns a fresh cached result for `key`, or otherwise runs `compute`. If the probe request
    /// that is computing the result times out, the next waiting request takes over.
    pub async fn get_or_compute(
        &self,
        key: &str,
        fresh: ProbeCacheAgeLimit,
        compute: impl Future<Output = T>,
    ) -> T {
        let slot = self.reuse_or_create_slot(Sha256::digest(key).into(), fresh);
        let stamped = async || {
            let result = compute.await;
            (Instant::now(), result)
        };
        slot.result.get_or_init(stamped).await.1.clone()
    }

    fn reuse_or_create_slot(
        &self,
        key: [u8; 32],
        ProbeCacheAgeLimit { began, max_age }: ProbeCacheAgeLimit,
    ) -> Arc<ProbeResultCacheSlot<T>> {
        let mut slots = self.0.lock();
        let is_fresh = |slot: &&Arc<ProbeResultCacheSlot<T>>| match max_age.is_zero() {
            true => slot.began >= began,
            false => slot.result.get().is_none_or(|(ended, _)| *ended + max_age >= began),
        };
        if let Some(slot) = slots.get(&key).filter(is_fresh) {
            return slot.clone();
        }
        if slots.len() >= ENTRIES_MAX {
            slots.clear();
        }
        let slot =
            Arc::new(ProbeResultCacheSlot { began: Instant::now(), result: OnceCell::new() });
        slots.insert(key, slot.clone());
        slot
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_result_is_reused_while_it_is_fresh() {
        let memo = ProbeResultCache::new();
        let hour = Duration::from_secs(3600);
        let later = |max_age| ProbeCacheAgeLimit { began: Instant::now() + hour, max_age };
        assert_eq!(memo.get_or_compute("a", later(2 * hour), async { 1 }).await, 1);
        assert_eq!(memo.get_or_compute("a", later(2 * hour), async { 2 }).await, 1);
        assert_eq!(memo.get_or_compute("b", later(2 * hour), async { 3 }).await, 3);
        assert_eq!(memo.get_or_compute("a", later(hour / 2), async { 4 }).await, 4);
        assert_eq!(memo.get_or_compute("a", later(Duration::ZERO), async { 5 }).await, 5);
    }
}
