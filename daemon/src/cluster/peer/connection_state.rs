//! The state of one peer: its address, outbox, last contact and open connections.
//!
//! A `PeerLink` lives as long as the member is in the list of known peers. Cancelling its token
//! `gone` stops all of its tasks and connections. A `PeerLink` does no I/O itself, and is used by
//! `frame_stream`, `request_transport` and `accept`.

use super::dns_resolver::PeerDnsResolver;
use super::link_status::{Direction, LinkStatus};
use super::outbox::PeerFrameOutbox;
use super::request_transport::PeerRequestConnection;
use super::wire_format::PeerConnectionPurpose;
use super::{PeerDialTarget, PeerId};
use arc_swap::ArcSwap;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// The maximum number of former addresses to try after the peer's current address.
const FORMER_MAX: usize = 3;
/// The limit of incoming request connections per member. The member's frame stream does not count.
const REQUESTS_MAX: usize = 3;

/// The connection state for one peer.
#[derive(Debug)]
pub struct PeerLink {
    pub id: PeerId,
    /// Frames queued for the peer.
    pub outbox: PeerFrameOutbox,
    /// Cancelled when the peer is removed or all links shut down.
    pub gone: CancellationToken,
    /// Triggers a dial at once, because the peer has just connected to this node.
    pub redial: Notify,
    /// The HTTP/2 connection for requests to the peer.
    pub client: tokio::sync::Mutex<PeerRequestConnection>,
    /// Locked by the task that reads the peer's frame stream, so that a new stream is read only
    /// after the previous stream has ended.
    pub reading: tokio::sync::Mutex<()>,
    pub resolver: PeerDnsResolver,
    /// Whether the peer's port has refused a connection since the last contact.
    pub refuses: AtomicBool,
    pub status: Mutex<LinkStatus>,
    key_hash: String,
    address: ArcSwap<String>,
    good_addresses: Mutex<Vec<String>>,
    created: Instant,
    /// Microseconds from `created` to the last contact, plus one. 0 means no contact yet.
    last_contact_us: AtomicU64,
    /// The peer's wire format number plus one; 0 if it is not known.
    format: AtomicU32,
    outage_reported: AtomicBool,
    /// Whether the peer announced its shutdown.
    left: AtomicBool,
    /// Whether the peer denied that this node is a member.
    denies: AtomicBool,
    slots: Mutex<Vec<IncomingPeerConnectionRegistration>>,
}

/// The registration of one incoming connection from a peer, with the token that closes the
/// connection.
#[derive(Clone, Debug)]
pub struct IncomingPeerConnectionRegistration {
    purpose: PeerConnectionPurpose,
    /// Cancelled when a newer connection from the same member replaces this one, or when the member
    /// is removed.
    pub close: CancellationToken,
}

/// Counts a stream as up until it is dropped, which also happens when its task is cancelled.
pub struct OpenStream<'a>(&'a PeerLink, Direction);

impl Drop for OpenStream<'_> {
    fn drop(&mut self) {
        self.0.status.lock().set_stream(self.1, false, Instant::now());
    }
}

/// Whether two hex hashes of a public key are equal, ignoring case and an optional `sha256:`
/// prefix.
pub fn is_same_key_hash(one: &str, other: &str) -> bool {
    let bare = |text: &str| text.strip_prefix("sha256:").unwrap_or(text).to_ascii_lowercase();
    bare(one) == bare(other)
}

impl PeerLink {
    /// Creates a link that is not connected yet.
    pub fn new(member: &PeerDialTarget, stop: &CancellationToken) -> PeerLink {
        PeerLink {
            id: PeerId::from_raft_id(member.raft_id),
            outbox: PeerFrameOutbox::default(),
            gone: stop.child_token(),
            redial: Notify::new(),
            client: tokio::sync::Mutex::default(),
            reading: tokio::sync::Mutex::default(),
            resolver: PeerDnsResolver::default(),
            refuses: AtomicBool::new(false),
            status: Mutex::new(LinkStatus::new(Instant::now())),
            key_hash: member.key_hash.clone(),
            address: ArcSwap::from_pointee(member.address.clone()),
            good_addresses: Mutex::default(),
            created: Instant::now(),
            last_contact_us: AtomicU64::new(0),
            format: AtomicU32::new(0),
            outage_reported: AtomicBool::new(false),
            left: AtomicBool::new(false),
            denies: AtomicBool::new(false),
            slots: Mutex::default(),
        }
    }

    pub fn open_stream(&self, direction: Direction) -> OpenStream<'_> {
        self.status.lock().set_stream(direction, true, Instant::now());
        OpenStream(self, direction)
    }

    /// Whether this link has the raft id and key hash of `member`.
    pub fn matches_member(&self, member: &PeerDialTarget) -> bool {
        self.id.raft_id == member.raft_id && is_same_key_hash(&self.key_hash, &member.key_hash)
    }

    /// Sets the peer's address to the one in the current member list. Open connections are not
    /// affected.
    pub fn set_address(&self, address: String) {
        if **self.address.load() != address {
            self.address.store(Arc::new(address));
            self.redial.notify_one();
        }
    }

    /// The addresses to dial: the configured address first, then the addresses that worked most
    /// recently.
    pub fn dial_addresses(&self) -> Vec<String> {
        let current = self.address.load_full();
        let worked = self.good_addresses.lock();
        let former = worked.iter().rev().filter(|address| **address != *current);
        std::iter::once((*current).clone()).chain(former.take(FORMER_MAX).cloned()).collect()
    }

    /// Records that a connection to this address succeeded.
    pub fn record_good_address(&self, address: &str) {
        let mut worked = self.good_addresses.lock();
        worked.retain(|former| former != address);
        worked.push(address.to_owned());
        // Keep one more than `FORMER_MAX`, because the newest entry is usually the peer's current
        // address, not a former one.
        let surplus = worked.len().saturating_sub(FORMER_MAX + 1);
        worked.drain(..surplus);
    }

    /// Records whether the peer, at any of its addresses, denied that this node is a member.
    pub fn set_membership_denied(&self, denied: bool) {
        self.denies.store(denied, Ordering::Relaxed);
    }

    /// Whether the peer's most recent response was that this node is not a member.
    pub fn denies_membership(&self) -> bool {
        self.denies.load(Ordering::Relaxed)
    }

    /// Records that data has just arrived from the peer.
    pub fn record_contact(&self) {
        let micros = u64::try_from(self.created.elapsed().as_micros()).unwrap_or(u64::MAX - 1);
        self.last_contact_us.store(micros + 1, Ordering::Relaxed);
        self.refuses.store(false, Ordering::Relaxed);
    }

    /// The time at which data last arrived from the peer.
    pub fn last_contact(&self) -> Option<Instant> {
        let micros = self.last_contact_us.load(Ordering::Relaxed).checked_sub(1)?;
        Some(self.created + Duration::from_micros(micros))
    }

    /// Records that the peer announced its shutdown (`true`) or has reconnected (`false`).
    pub fn set_shutdown_announced(&self, left: bool) {
        self.left.store(left, Ordering::Release);
    }

    /// Whether the peer announced its stop and has not come back.
    pub fn has_announced_shutdown(&self) -> bool {
        self.left.load(Ordering::Acquire)
    }

    /// Records the wire format from the peer's greeting.
    pub fn set_wire_format(&self, format: u16) {
        self.format.store(u32::from(format) + 1, Ordering::Relaxed);
    }

    /// The wire format from the peer's last greeting.
    pub fn wire_format(&self) -> Option<u16> {
        let format = self.format.load(Ordering::Relaxed).checked_sub(1)?;
        u16::try_from(format).ok()
    }

    /// Marks the peer as unreachable. Returns false if this outage was already reported.
    pub fn mark_unreachable(&self) -> bool {
        !self.outage_reported.swap(true, Ordering::AcqRel)
    }

    /// Marks the stream as up, so that the next outage is reported again.
    pub fn mark_reachable(&self) {
        self.outage_reported.store(false, Ordering::Release);
    }

    /// Allocates a slot for an incoming connection, and closes the oldest one if none is free. A
    /// member that reconnects has abandoned its older connection, even if this node has not
    /// noticed.
    pub fn acquire_connection_slot(
        &self,
        purpose: PeerConnectionPurpose,
    ) -> IncomingPeerConnectionRegistration {
        let mut slots = self.slots.lock();
        slots.retain(|slot| !slot.close.is_cancelled());
        let capacity = match purpose {
            PeerConnectionPurpose::Stream => 1,
            PeerConnectionPurpose::Requests => REQUESTS_MAX,
        };
        let same: Vec<usize> = (0..slots.len())
            .filter(|at| slots.get(*at).is_some_and(|slot| slot.purpose == purpose))
            .collect();
        let surplus = (same.len() + 1).saturating_sub(capacity);
        for at in same.into_iter().take(surplus).rev() {
            slots.remove(at).close.cancel();
        }
        let slot = IncomingPeerConnectionRegistration { purpose, close: self.gone.child_token() };
        slots.push(slot.clone());
        slot
    }

    /// Incoming connections that are open.
    #[cfg(test)]
    pub fn open_connection_count(&self) -> usize {
        let slots = self.slots.lock();
        slots.iter().filter(|slot| !slot.close.is_cancelled()).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link() -> PeerLink {
        let member = PeerDialTarget {
            raft_id: 12 << 16 | 3,
            key_hash: "sha256:AB".to_owned(),
            address: "a:1".to_owned(),
        };
        let link = PeerLink::new(&member, &CancellationToken::new());
        assert!(
            link.matches_member(&PeerDialTarget { key_hash: "ab".to_owned(), ..member.clone() })
        );
        assert!(
            !link.matches_member(&PeerDialTarget { key_hash: "ac".to_owned(), ..member.clone() })
        );
        assert!(!link.matches_member(&PeerDialTarget { raft_id: 12 << 16 | 4, ..member }));
        link
    }

    #[test]
    fn directory_address_precedes_the_last_three_good_ones() {
        let link = link();
        assert_eq!(link.id.node, 12);
        for worked in ["a:1", "b:1", "c:1", "d:1", "e:1", "d:1"] {
            link.record_good_address(worked);
        }
        assert_eq!(link.dial_addresses(), ["a:1", "d:1", "e:1", "c:1"]);
        link.set_address("d:1".to_owned());
        assert_eq!(link.dial_addresses(), ["d:1", "e:1", "c:1", "b:1"]);
    }

    #[test]
    fn new_connections_evict_the_oldest() {
        let link = link();
        let [old, new] =
            [PeerConnectionPurpose::Stream; 2].map(|purpose| link.acquire_connection_slot(purpose));
        assert!(old.close.is_cancelled() && !new.close.is_cancelled());
        let four = [PeerConnectionPurpose::Requests; 4]
            .map(|purpose| link.acquire_connection_slot(purpose));
        let closed: Vec<bool> = four.iter().map(|slot| slot.close.is_cancelled()).collect();
        assert_eq!(closed, [true, false, false, false]);
        assert_eq!((new.close.is_cancelled(), link.open_connection_count()), (false, 4));
        link.gone.cancel();
        assert!(four[3].close.is_cancelled());
    }

    #[test]
    fn last_contact_and_format_are_initially_unknown() {
        let link = link();
        assert_eq!((link.last_contact(), link.wire_format()), (None, None));
        let before = Instant::now();
        link.record_contact();
        link.set_wire_format(0);
        let heard = link.last_contact().expect("heard");
        assert!(heard <= Instant::now() && heard + Duration::from_micros(1) >= before);
        assert_eq!(link.wire_format(), Some(0));
    }
}
