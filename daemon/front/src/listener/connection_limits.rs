//! Limits on connections, on total and per-source handshakes, and on the bytes of request bodies.
//!
//! This module has only counters and semaphores. The listeners check them before they serve a
//! connection, and `request::body` checks them before it buffers bytes. A connection over the limit
//! is closed at once. A handshake over its limit waits within its own timeout of ten seconds, so
//! that a burst of legitimate clients gets in and a flood from one source delays only that source.

use nix::sys::resource::{Resource, getrlimit};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tiebeam_proto::limits::{
    BODIES_BYTES_MAX, CONNECTIONS_MAX, HANDSHAKES_MAX, HANDSHAKES_PER_SOURCE_MAX,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The number of extra connections that are accepted after the connection limit is reached, so that
/// other cluster nodes can still connect. The reserve is large enough for all nodes at once, plus
/// some clients that occupy a slot until they are rejected.
const PEER_RESERVE_MAX: usize = 128;

/// The limit on client connections. Clients may use at most five eighths of the process's file
/// descriptors. The rest is reserved, because the raft log must always be able to open its next
/// segment file.
fn connections_max() -> usize {
    let (files, _) = getrlimit(Resource::RLIMIT_NOFILE).unwrap_or((u64::MAX, u64::MAX));
    usize::try_from(files / 8 * 5).map_or(CONNECTIONS_MAX, |most| most.min(CONNECTIONS_MAX))
}

/// The connection, handshake and request body limits that all listeners of the API server share.
#[derive(Debug)]
pub struct Limiter {
    connections_max: usize,
    connections: Arc<Semaphore>,
    peer_reserve: Arc<Semaphore>,
    handshakes: Arc<Semaphore>,
    sources: Mutex<HashMap<IpAddr, SourceSemaphore>>,
    bodies_bytes: AtomicUsize,
    /// The memory that large calls and responses use, by user.
    pub open_calls: Arc<crate::call_memory_limit::RpcMemoryQuotaTracker>,
}

#[derive(Debug)]
struct SourceSemaphore {
    permits: Arc<Semaphore>,
    users: usize,
}

/// A permit for one handshake, released on drop.
#[derive(Debug)]
pub struct HandshakeSlot {
    _all: OwnedSemaphorePermit,
    _own: OwnedSemaphorePermit,
    _entry: SourceGuard,
}

#[derive(Debug)]
struct SourceGuard {
    admission: Arc<Limiter>,
    source: IpAddr,
}

impl Drop for SourceGuard {
    fn drop(&mut self) {
        let mut sources = self.admission.sources.lock();
        if let Some(entry) = sources.get_mut(&self.source) {
            entry.users = entry.users.saturating_sub(1);
            if entry.users == 0 {
                sources.remove(&self.source);
            }
        }
    }
}

/// The key under which a client address's handshakes are limited. IPv6 addresses are reduced to
/// their /64 prefix, because one host controls at least a /64.
fn handshake_limit_key(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(v6) => IpAddr::V6(Ipv6Addr::from_bits(v6.to_bits() >> 64 << 64)),
        v4 => v4,
    }
}

impl Limiter {
    /// Creates the limits from `proto::limits`. The connection limit is lowered if file descriptors
    /// are scarce.
    pub fn new() -> Arc<Limiter> {
        let connections_max = connections_max();
        Arc::new(Limiter {
            connections_max,
            connections: Arc::new(Semaphore::new(connections_max)),
            peer_reserve: Arc::new(Semaphore::new(PEER_RESERVE_MAX)),
            handshakes: Arc::new(Semaphore::new(HANDSHAKES_MAX)),
            sources: Mutex::new(HashMap::new()),
            bodies_bytes: AtomicUsize::new(0),
            open_calls: Arc::default(),
        })
    }

    /// Acquires a connection permit; `None` if the limit is reached.
    pub fn try_acquire_connection(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.connections).try_acquire_owned().ok()
    }

    /// Acquires one of the extra connection permits that are kept for other cluster nodes once the
    /// connection limit is reached. The connection is rejected unless its TLS handshake identifies
    /// it as coming from a node.
    pub fn try_acquire_peer_only_slot(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.peer_reserve).try_acquire_owned().ok()
    }

    /// The number of open connections.
    pub fn connections_open(&self) -> usize {
        self.connections_max.saturating_sub(self.connections.available_permits())
    }

    /// Waits for a handshake permit. The caller must apply a timeout. Returns `None` only if a
    /// semaphore is closed, which never happens while the API server runs.
    pub async fn acquire_handshake_permit(
        self: &Arc<Self>,
        address: IpAddr,
    ) -> Option<HandshakeSlot> {
        let (turns, entry) = self.per_ip_handshake_semaphore(address);
        let own = turns.acquire_owned().await.ok()?;
        let all = Arc::clone(&self.handshakes).acquire_owned().await.ok()?;
        Some(HandshakeSlot { _all: all, _own: own, _entry: entry })
    }

    /// Acquires a handshake permit without waiting.
    pub fn try_acquire_handshake_permit(
        self: &Arc<Self>,
        address: IpAddr,
    ) -> Option<HandshakeSlot> {
        let (turns, entry) = self.per_ip_handshake_semaphore(address);
        let own = turns.try_acquire_owned().ok()?;
        let all = Arc::clone(&self.handshakes).try_acquire_owned().ok()?;
        Some(HandshakeSlot { _all: all, _own: own, _entry: entry })
    }

    fn per_ip_handshake_semaphore(
        self: &Arc<Self>,
        address: IpAddr,
    ) -> (Arc<Semaphore>, SourceGuard) {
        let source = handshake_limit_key(address);
        let turns = {
            let mut sources = self.sources.lock();
            let entry = sources.entry(source).or_insert_with(|| SourceSemaphore {
                permits: Arc::new(Semaphore::new(HANDSHAKES_PER_SOURCE_MAX)),
                users: 0,
            });
            entry.users += 1;
            Arc::clone(&entry.permits)
        };
        (turns, SourceGuard { admission: Arc::clone(self), source })
    }

    /// Creates the guard that counts a request body's bytes against the memory limit. The count
    /// starts at zero.
    pub fn new_body_memory_permit(self: &Arc<Self>) -> BodyPermit {
        BodyPermit { admission: Arc::clone(self), bytes: 0 }
    }
}

/// Counts the bytes of one body in memory, and releases them on drop. Only received bytes count, so
/// a client that announces a large body and sends nothing cannot block others.
#[derive(Debug)]
pub struct BodyPermit {
    admission: Arc<Limiter>,
    bytes: usize,
}

impl BodyPermit {
    /// Adds `more` bytes. Returns false and adds nothing if that would exceed the limit for all
    /// bodies.
    pub fn try_add(&mut self, more: usize) -> bool {
        let all = &self.admission.bodies_bytes;
        if all.fetch_add(more, Ordering::Relaxed) + more > BODIES_BYTES_MAX {
            all.fetch_sub(more, Ordering::Relaxed);
            return false;
        }
        self.bytes += more;
        true
    }
}

impl Drop for BodyPermit {
    fn drop(&mut self) {
        self.admission.bodies_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn source_is_limited_to_16_handshakes_and_then_removed() {
        let admission = Limiter::new();
        let address: IpAddr = [127, 0, 0, 1].into();
        let mut turns = Vec::new();
        for _ in 0..HANDSHAKES_PER_SOURCE_MAX {
            turns.push(admission.acquire_handshake_permit(address).await);
        }
        let mut next = Box::pin(admission.acquire_handshake_permit(address));
        assert!(futures_util::poll!(&mut next).is_pending());
        assert!(admission.try_acquire_handshake_permit(address).is_none());
        let other = admission.acquire_handshake_permit([127, 0, 0, 2].into()).await;
        assert!(other.is_some());
        turns.pop();
        assert!(futures_util::poll!(&mut next).is_ready());
        drop((turns, other));
        assert!(admission.sources.lock().is_empty());
    }

    #[test]
    fn addresses_of_one_ipv6_network_are_one_source() {
        let of = |text: &str| text.parse().map(handshake_limit_key).ok();
        assert_eq!(of("2001:db8::1"), of("2001:db8::ffff:1"));
        assert_ne!(of("2001:db8::1"), of("2001:db8:0:1::1"));
        assert_eq!(of("::ffff:10.0.0.1"), of("10.0.0.1"));
    }

    #[test]
    fn bodies_together_are_bounded() {
        let admission = Limiter::new();
        let mut one = admission.new_body_memory_permit();
        let mut two = admission.new_body_memory_permit();
        assert!(one.try_add(BODIES_BYTES_MAX - 10));
        assert!(!two.try_add(11));
        assert!(two.try_add(10));
        drop(one);
        assert!(two.try_add(11));
    }
}
