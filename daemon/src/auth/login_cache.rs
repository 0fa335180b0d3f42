//! Caches successful logins for some minutes, so that a request needs no password hash.
//!
//! Concurrent calls with the same credentials share one verification (single flight). The cache key
//! is an HMAC of the user, the password and the user's credential revision, under a random
//! per-process key. No password is stored, and a change of password or rights invalidates all older
//! entries. The caller supplies the time.

use crate::local::keys::KeyManagementError;
use crate::local::keys::cluster_key::random_bytes;
use parking_lot::Mutex;
use ring::hmac;
use std::{
    collections::{BTreeMap, HashMap},
    future::Future,
    sync::Arc,
};
use tokio::sync::OnceCell;

/// Maximum number of cached logins, at 100 bytes each. No cluster has that many users.
pub const ENTRIES_MAX: usize = 4096;
/// A successful login is cached for 10 minutes, in milliseconds.
pub const TTL_MS: u64 = 600_000;

/// A digest of the credentials.
pub type LoginCacheKey = [u8; 32];

/// The result of a verification that concurrent calls shared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CredentialCacheOutcome {
    /// The credentials were verified earlier and are still cached.
    Cached,
    /// The credentials were just verified, by this call or by a concurrent one.
    Verified(LoginVerificationResult),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoginVerificationResult {
    /// The credentials are correct.
    Right,
    /// The credentials are wrong.
    Wrong,
    /// The verification was refused for lack of capacity.
    Busy,
    /// The server that verifies the credentials has failed.
    Unavailable,
}

/// A cache of successfully verified credentials.
pub struct VerifiedCredentialCache {
    secret: hmac::Key,
    entries_max: usize,
    inner: Mutex<VerifiedCredentialCacheState>,
}

#[derive(Default)]
struct VerifiedCredentialCacheState {
    /// The expiry time of each entry, in milliseconds.
    expires: HashMap<LoginCacheKey, u64>,
    /// The keys, oldest first. A sequence number orders those that expire in the same millisecond.
    order: BTreeMap<(u64, u64), LoginCacheKey>,
    sequence: u64,
    in_flight: HashMap<LoginCacheKey, Arc<OnceCell<LoginVerificationResult>>>,
}

impl VerifiedCredentialCache {
    /// Creates an empty cache with a new random HMAC key.
    ///
    /// # Errors
    /// The system's random source failed.
    pub fn new(entries_max: usize) -> Result<VerifiedCredentialCache, KeyManagementError> {
        let secret = hmac::Key::new(hmac::HMAC_SHA256, &random_bytes::<32>()?);
        Ok(VerifiedCredentialCache { secret, entries_max, inner: Mutex::default() })
    }

    /// Derives the cache key for a set of credentials.
    pub fn derive_cache_key(
        &self,
        user: &str,
        password: &str,
        credential_revision: u64,
    ) -> LoginCacheKey {
        // Separate the fields with zero bytes. Different credentials cannot produce the same HMAC
        // input, because a user name contains no zero byte and the revision at the end has a fixed
        // length.
        let mut mac = hmac::Context::with_key(&self.secret);
        mac.update(user.as_bytes());
        mac.update(&[0]);
        mac.update(password.as_bytes());
        mac.update(&[0]);
        mac.update(&credential_revision.to_be_bytes());
        let mut key = LoginCacheKey::default();
        key.copy_from_slice(mac.sign().as_ref());
        key
    }

    /// Whether `key` is cached and has not expired.
    pub fn contains(&self, key: &LoginCacheKey, now_ms: u64) -> bool {
        self.inner.lock().expires.get(key).is_some_and(|expires| now_ms < *expires)
    }

    /// Caches `key` for [`TTL_MS`], and evicts the oldest entries if the cache is full.
    pub fn insert(&self, key: LoginCacheKey, now_ms: u64) {
        self.insert_for(key, now_ms, TTL_MS);
    }

    pub fn insert_for(&self, key: LoginCacheKey, now_ms: u64, ttl_ms: u64) {
        self.inner.lock().insert(key, now_ms, ttl_ms, self.entries_max);
    }

    /// Returns the cached result, or runs `verify` by [`Self::verify_once`].
    pub async fn get_or_verify<F>(
        &self,
        key: LoginCacheKey,
        now_ms: u64,
        verify: impl FnOnce() -> F,
    ) -> CredentialCacheOutcome
    where
        F: Future<Output = LoginVerificationResult>,
    {
        if self.contains(&key, now_ms) {
            return CredentialCacheOutcome::Cached;
        }
        let verify_and_insert = || async {
            let result = verify().await;
            if result == LoginVerificationResult::Right {
                self.insert(key, now_ms);
            }
            result
        };
        CredentialCacheOutcome::Verified(self.verify_once(key, verify_and_insert).await)
    }

    /// Concurrent calls with the same key share one verification. If the verifying call is
    /// dropped, the next waiting call takes over.
    pub async fn verify_once<F>(
        &self,
        key: LoginCacheKey,
        verify: impl FnOnce() -> F,
    ) -> LoginVerificationResult
    where
        F: Future<Output = LoginVerificationResult>,
    {
        let cell = Arc::clone(self.inner.lock().in_flight.entry(key).or_default());
        let guard = InFlightLoginVerificationGuard { cache: self, key, cell };
        *guard.cell.get_or_init(verify).await
    }
}

impl VerifiedCredentialCacheState {
    fn insert(&mut self, key: LoginCacheKey, now_ms: u64, ttl_ms: u64, entries_max: usize) {
        if self.expires.get(&key).is_some_and(|expires| now_ms < *expires) {
            return;
        }
        let expires = now_ms.saturating_add(ttl_ms);
        self.sequence = self.sequence.wrapping_add(1);
        self.expires.insert(key, expires);
        self.order.insert((expires, self.sequence), key);
        while self.expires.len() > entries_max
            || self.order.first_key_value().is_some_and(|((expires, _), _)| *expires <= now_ms)
        {
            let Some(((expires, _), oldest)) = self.order.pop_first() else { break };
            // The key may have been reinserted with a later expiry. In that case, keep it.
            if self.expires.get(&oldest) == Some(&expires) {
                self.expires.remove(&oldest);
            }
        }
    }
}

/// Cleans up the entry of an in-flight verification when a call finishes or is cancelled.
struct InFlightLoginVerificationGuard<'a> {
    cache: &'a VerifiedCredentialCache,
    key: LoginCacheKey,
    cell: Arc<OnceCell<LoginVerificationResult>>,
}

impl Drop for InFlightLoginVerificationGuard<'_> {
    fn drop(&mut self) {
        let mut inner = self.cache.inner.lock();
        let ours = inner.in_flight.get(&self.key).is_some_and(|cell| Arc::ptr_eq(cell, &self.cell));
        // Remove the `in_flight` entry if the verification has finished or this is its last caller,
        // so that no later call joins a finished verification. A reference count of 2 means that
        // only `in_flight` and this guard hold the cell.
        if ours && (self.cell.initialized() || Arc::strong_count(&self.cell) == 2) {
            inner.in_flight.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU32, Ordering};

    fn cache(entries: usize) -> VerifiedCredentialCache {
        VerifiedCredentialCache::new(entries).unwrap_or_else(|e| panic!("{e}"))
    }

    #[tokio::test]
    async fn a_burst_with_the_same_credentials_verifies_once() {
        let cache = Arc::new(cache(10));
        let verified = Arc::new(AtomicU32::new(0));
        let gate = Arc::new(tokio::sync::Semaphore::new(0));
        let key = cache.derive_cache_key("a", "b", 1);
        let calls: Vec<_> = (0..50)
            .map(|_| {
                let cache = cache.clone();
                let verified = verified.clone();
                let gate = gate.clone();
                tokio::spawn(async move {
                    let verify = || async {
                        verified.fetch_add(1, Ordering::Relaxed);
                        gate.acquire().await.expect("gate").forget();
                        LoginVerificationResult::Right
                    };
                    cache.get_or_verify(key, 0, verify).await
                })
            })
            .collect();
        tokio::task::yield_now().await;
        gate.add_permits(1);
        for call in calls {
            call.await.expect("a call");
        }
        assert_eq!(verified.load(Ordering::Relaxed), 1);
        assert!(cache.contains(&key, TTL_MS - 1) && !cache.contains(&key, TTL_MS));
        assert!(cache.inner.lock().in_flight.is_empty());
    }

    #[tokio::test]
    async fn a_failure_is_not_cached_and_a_dropped_call_is_taken_over() {
        let cache = cache(10);
        let key = cache.derive_cache_key("a", "b", 1);
        let wrong = cache.get_or_verify(key, 0, || async { LoginVerificationResult::Wrong }).await;
        assert_eq!(wrong, CredentialCacheOutcome::Verified(LoginVerificationResult::Wrong));
        let mut leader =
            Box::pin(cache.get_or_verify(key, 0, std::future::pending::<LoginVerificationResult>));
        let mut follower =
            Box::pin(cache.get_or_verify(key, 0, || async { LoginVerificationResult::Right }));
        tokio::select! {
            biased;
            _ = &mut leader => unreachable!("it never ends"),
            _ = &mut follower => unreachable!("it waits for the leader"),
            () = tokio::task::yield_now() => {}
        }
        drop(leader);
        assert_eq!(
            follower.await,
            CredentialCacheOutcome::Verified(LoginVerificationResult::Right)
        );
        assert!(cache.inner.lock().in_flight.is_empty());
        let again = cache.get_or_verify(key, 1, || async { LoginVerificationResult::Wrong }).await;
        assert_eq!(again, CredentialCacheOutcome::Cached);
    }

    #[test]
    fn credentials_have_one_key_each_and_a_new_revision_another() {
        let cache = cache(10);
        let key = cache.derive_cache_key("user", "password", 7);
        assert_eq!(key, cache.derive_cache_key("user", "password", 7));
        for other in [
            cache.derive_cache_key("user", "password", 8),
            cache.derive_cache_key("user", "passwor", 7),
            cache.derive_cache_key("userp", "assword", 7),
            cache.derive_cache_key("user", "password\0", 7),
            super::tests::cache(10).derive_cache_key("user", "password", 7),
        ] {
            assert_ne!(key, other);
        }
    }

    #[test]
    fn the_oldest_and_the_expired_entries_are_evicted() {
        let cache = cache(3);
        let keys: Vec<_> = (0..5).map(|n| cache.derive_cache_key("u", "p", n)).collect();
        for (now, key) in (0..).zip(&keys) {
            cache.insert(*key, now);
        }
        let remembered: Vec<_> = keys.iter().map(|key| cache.contains(key, 5)).collect();
        assert_eq!(remembered, [false, false, true, true, true]);
        cache.insert(keys[0], TTL_MS + 10);
        let inner = cache.inner.lock();
        assert_eq!((inner.expires.len(), inner.order.len()), (1, 1));
    }
}
