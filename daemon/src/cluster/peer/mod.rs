//! The node-to-node channel for raft frames and requests. It shares the clients' port (ALPN
//! `tiebeam-peer/1`).
//!
//! Both sides authenticate as members in the TLS handshake (`cert_verifier`, `tls`). The dialer's
//! first byte then selects the connection's purpose (`wire_format`). `R` is a one-way stream of
//! frames, which raft uses (`frame_stream`, `outbox`). `H` is HTTP/2 for requests and responses
//! (`request_transport`). Every node dials both kinds to every other member (`dial`), so each pair
//! has two streams, ordered independently. `accept` serves incoming connections, `connection_state`
//! holds the state of one peer, and `log_throttle` keeps repeated refusals from flooding the log.
//! Streams and incoming connections run on dedicated threads (`io_thread`), and all else on the
//! daemon's runtime.
//!
//! This module learns the membership only from its `PeerMembershipSource`, and treats payloads as
//! opaque bytes. It reads neither State nor files, and never panics on a peer's input. The daemon
//! starts it once.

mod accept;
mod cert_verifier;
mod connection_state;
mod dial;
mod dns_resolver;
mod frame_stream;
mod io_thread;
mod link_status;
mod log_throttle;
mod outbox;
mod read_timeout;
mod request_transport;
mod tls;
mod wire_format;

#[cfg(test)]
pub(crate) mod tests;

pub use accept::PeerConnectionAcceptor;
pub use connection_state::is_same_key_hash;
pub use dial::PeerDialError;
pub use frame_stream::take_complete_frames;
pub use link_status::{Direction, LinkStatus};
pub use request_transport::PeerTransportError;
pub use tls::{PeerTlsError, ReloadablePeerTlsConfig};
pub use wire_format::{FORMAT, FRAME_BYTES_MAX, KEEPALIVE};

use arc_swap::ArcSwap;
use bytes::Bytes;
use connection_state::PeerLink;
use futures_util::future::BoxFuture;
use http_body_util::Full;
use http_body_util::combinators::BoxBody;
use hyper::body::Incoming;
use log_throttle::LogThrottle;
use outbox::{PeerEnqueueResult, PeerFrameOutbox};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tiebeam_core::membership::RaftId;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

/// The minimum interval between two log messages about refused connections from the same source.
const REFUSAL_EVERY: Duration = Duration::from_secs(10);
/// The minimum interval between two log messages about a member's certificate that has expired or
/// is not valid yet.
const DATES_EVERY: Duration = Duration::from_secs(3600);

/// The identity and address needed to dial and authenticate another member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerDialTarget {
    /// Node id × 2^16 + incarnation.
    pub raft_id: u64,
    /// The SHA-256 of the peer's public key in hex, with an optional `sha256:` prefix.
    pub key_hash: String,
    /// The peer's `host:port`.
    pub address: String,
}

/// The member at the other end of an authenticated connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerId {
    /// Node id × 2^16 + incarnation.
    pub raft_id: u64,
    pub node: u32,
}

impl PeerId {
    /// The member with this raft id.
    pub fn from_raft_id(raft_id: u64) -> PeerId {
        PeerId { raft_id, node: RaftId(raft_id).node() }
    }
}

/// Provides the current members, as this node knows them. Handshakes and
/// [`PeerConnectionManager::refresh`] call these methods, so they must not block. A peer that is
/// not listed is refused.
pub trait PeerMembershipSource: Send + Sync + 'static {
    /// The cluster's id.
    fn cluster_id(&self) -> String;
    /// All members but this node.
    fn other_members(&self) -> Vec<PeerDialTarget>;
}

/// The daemon's handler for peers' frames and requests.
pub trait PeerMessageHandler: Send + Sync + 'static {
    /// Handles a frame from a member. Frames on one connection arrive in the order sent. Must
    /// return quickly, because it runs on the thread that reads all members' sockets.
    fn on_frame(&self, from: u64, kind: u8, frame: Bytes);
    /// Reports that frames to this member are being dropped, because its stream is down or its
    /// outbox is full. Called once per outage, possibly inside [`PeerConnectionManager::send`], so
    /// it must neither block nor send.
    fn on_unreachable(&self, peer: u64);
    /// Reports that a member's stream has just closed, and that its port refuses a new one.
    fn on_refused(&self, _peer: u64) {}
    /// Handles a request from a member.
    fn on_request(
        &self,
        from: PeerId,
        request: http::Request<Incoming>,
    ) -> BoxFuture<'static, http::Response<BoxBody<Bytes, io::Error>>>;
}

/// Counters of the peer channel since the start.
#[derive(Debug, Default)]
pub struct PeerChannelCounters {
    /// The number of refused connections, for example from an unknown node, another cluster or
    /// another protocol version.
    pub refused: AtomicU64,
    /// Handshakes with a certificate that has expired or is not yet valid.
    pub dates_wrong: AtomicU64,
    /// Outgoing streams that connected successfully.
    pub streams_dialled: AtomicU64,
    /// Frames written to streams.
    pub frames_sent: AtomicU64,
    /// Bytes of frames written to streams, before TLS.
    pub bytes_sent: AtomicU64,
    /// Frames dropped because the stream was down or the outbox full.
    pub frames_dropped: AtomicU64,
    /// Frames received.
    pub frames_received: AtomicU64,
    /// Bytes of frames received.
    pub bytes_received: AtomicU64,
}

struct PeerConnectionManagerState {
    tls: Arc<ReloadablePeerTlsConfig>,
    directory: Arc<dyn PeerMembershipSource>,
    service: Arc<dyn PeerMessageHandler>,
    stop: CancellationToken,
    /// The daemon's runtime, for handshakes and requests.
    runtime: Handle,
    /// The runtime of the dedicated stream thread.
    streams: Handle,
    /// The runtime of the thread that reads members' requests, and answers their pings.
    requests: Handle,
    links: ArcSwap<HashMap<u64, Arc<PeerLink>>>,
    /// Held while `links` is replaced.
    refreshing: Mutex<()>,
    refusals: LogThrottle<IpAddr>,
    dates: LogThrottle<u64>,
    counters: PeerChannelCounters,
}

/// The connections to all other members.
pub struct PeerConnectionManager(Arc<PeerConnectionManagerState>);

impl std::fmt::Debug for PeerConnectionManager {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("PeerConnectionManager")
            .field("counters", &self.0.counters)
            .finish_non_exhaustive()
    }
}

impl PeerConnectionManager {
    /// Starts dialling the members that `directory` lists, and runs until `stop` is cancelled. Must
    /// be called inside a tokio runtime, which then runs the requests. Frames use a dedicated
    /// thread. Incoming connections arrive through [`PeerConnectionManager::acceptor`].
    pub fn start(
        tls: Arc<ReloadablePeerTlsConfig>,
        directory: Arc<dyn PeerMembershipSource>,
        service: Arc<dyn PeerMessageHandler>,
        stop: CancellationToken,
    ) -> Arc<PeerConnectionManager> {
        let runtime = Handle::current();
        let [streams, requests] = ["peers", "peer-requests"].map(|name| {
            io_thread::spawn_thread(name, stop.clone()).unwrap_or_else(|error| {
                tracing::warn!(%error, name, "no thread for peers: they share the workers");
                runtime.clone()
            })
        });
        let peers = Arc::new(PeerConnectionManager(Arc::new(PeerConnectionManagerState {
            tls,
            directory,
            service,
            stop,
            runtime,
            streams,
            requests,
            links: ArcSwap::from_pointee(HashMap::new()),
            refreshing: Mutex::new(()),
            refusals: LogThrottle::new(REFUSAL_EVERY),
            dates: LogThrottle::new(DATES_EVERY),
            counters: PeerChannelCounters::default(),
        })));
        peers.refresh();
        peers
    }

    /// Sends a frame of kind 1 to 255 to a member. Never blocks; any thread may call it.
    ///
    /// Returns false if the frame was dropped: the member is unknown, its stream is down, its
    /// outbox is full, or the frame exceeds [`FRAME_BYTES_MAX`]. True means only that the frame was
    /// queued.
    pub fn send(&self, to: u64, kind: u8, frame: Vec<u8>) -> bool {
        self.enqueue(to, kind, frame, PeerFrameOutbox::put)
    }

    /// Like [`PeerConnectionManager::send`], but if
    /// [`PeerConnectionManager::announce_upcoming_frame`] has promised another frame for this
    /// member, this frame waits for it. Both frames then go out in one write.
    pub fn send_batched(&self, to: u64, kind: u8, frame: Vec<u8>) -> bool {
        self.enqueue(to, kind, frame, PeerFrameOutbox::put_batched)
    }

    /// Tells the outbox for member `to` that another frame will follow soon, so that batched frames
    /// can wait and be written together with it.
    pub fn announce_upcoming_frame(&self, to: u64) {
        if let Some(link) = self.0.links.load().get(&to) {
            link.outbox.announce_upcoming_frame();
        }
    }

    fn enqueue(
        &self,
        to: u64,
        kind: u8,
        frame: Vec<u8>,
        put: fn(&PeerFrameOutbox, u8, Vec<u8>) -> PeerEnqueueResult,
    ) -> bool {
        if frame.len() > FRAME_BYTES_MAX {
            tracing::error!(bytes = frame.len(), kind, "a frame is too large for any peer");
        }
        let links = self.0.links.load();
        let put = match links.get(&to) {
            Some(_) if kind == KEEPALIVE => PeerEnqueueResult::Refused,
            Some(link) => put(&link.outbox, kind, frame),
            None => PeerEnqueueResult::Refused,
        };
        if put == PeerEnqueueResult::Queued {
            return true;
        }
        self.0.counters.frames_dropped.fetch_add(1, Ordering::Relaxed);
        match (put, links.get(&to)) {
            (PeerEnqueueResult::Down, Some(link)) => self.0.report_outage(link),
            (PeerEnqueueResult::BecameFull, _) => self.0.service.on_unreachable(to),
            _ => {}
        }
        false
    }

    /// Sends a request to a member and awaits the response headers. All requests to that member
    /// share one connection, which is opened on demand. There is no timeout, so the caller must set
    /// one. Dropping the future cancels the request.
    ///
    /// # Errors
    /// [`PeerTransportError`]. [`PeerTransportError::is_request_definitely_unsent`] is true if the
    /// member cannot have received the request.
    pub async fn request(
        &self,
        to: u64,
        request: http::Request<Full<Bytes>>,
    ) -> Result<http::Response<Incoming>, PeerTransportError> {
        let link = self.0.links.load().get(&to).cloned().ok_or(PeerTransportError::NoMember(to))?;
        request_transport::send(&self.0, &link, request).await
    }

    /// Reads the member list from the `PeerMembershipSource` again, dials new members, and closes
    /// all connections to and from removed ones. The call is cheap if nothing changed.
    pub fn refresh(&self) {
        self.0.refresh_links();
    }

    /// The time at which data last arrived from a member.
    pub fn last_contact(&self, peer: u64) -> Option<Instant> {
        self.0.links.load().get(&peer)?.last_contact()
    }

    /// Records that a member announced its shutdown. The member then counts as offline until it
    /// reconnects.
    pub fn record_shutdown_notice(&self, peer: u64) {
        if let Some(link) = self.0.links.load().get(&peer) {
            link.set_shutdown_announced(true);
        }
    }

    /// Whether a member announced its shutdown and has not reconnected.
    pub fn has_announced_shutdown(&self, peer: u64) -> bool {
        self.0.links.load().get(&peer).is_some_and(|link| link.has_announced_shutdown())
    }

    /// Whether a member was heard within `timeout`, and has neither stopped nor crashed since.
    pub fn is_alive(&self, peer: u64, timeout: std::time::Duration) -> bool {
        self.0.links.load().get(&peer).is_some_and(|link| {
            let is_heard = link.last_contact().is_some_and(|at| at.elapsed() <= timeout);
            is_heard && !link.has_announced_shutdown() && !link.refuses.load(Ordering::Relaxed)
        })
    }

    /// Whether frames pass to and from a member. See [`LinkStatus::works`].
    pub fn has_working_link(&self, peer: u64) -> bool {
        self.0.links.load().get(&peer).is_some_and(|link| link.status.lock().works(Instant::now()))
    }

    pub fn link_status(&self, peer: u64) -> Option<LinkStatus> {
        Some(self.0.links.load().get(&peer)?.status.lock().clone())
    }

    /// Whether the outgoing stream to a member is up.
    pub fn is_connected(&self, peer: u64) -> bool {
        self.0.links.load().get(&peer).is_some_and(|link| link.outbox.is_open())
    }

    /// The ids of the nodes whose last response was that this node is not a member.
    pub fn nodes_denying_membership(&self) -> Vec<u32> {
        let links = self.0.links.load();
        let mut deniers: Vec<u32> = links
            .values()
            .filter(|link| link.denies_membership())
            .map(|link| link.id.node)
            .collect();
        deniers.sort_unstable();
        deniers
    }

    /// The version number of the message format that a member stated when it last connected. See
    /// [`FORMAT`].
    pub fn wire_format(&self, peer: u64) -> Option<u16> {
        self.0.links.load().get(&peer)?.wire_format()
    }

    /// Returns the acceptor to which the shared listener passes connections with the ALPN
    /// `tiebeam-peer/1`.
    pub fn acceptor(&self) -> Arc<PeerConnectionAcceptor> {
        Arc::new(PeerConnectionAcceptor::new(Arc::clone(&self.0)))
    }

    pub fn counters(&self) -> &PeerChannelCounters {
        &self.0.counters
    }
}

impl PeerConnectionManagerState {
    fn refresh_links(self: &Arc<Self>) {
        let _guard = self.refreshing.lock();
        let before = self.links.load_full();
        let mut links = HashMap::new();
        let mut new = Vec::new();
        for member in self.directory.other_members() {
            let id = member.raft_id;
            let link = match before.get(&id).filter(|link| link.matches_member(&member)) {
                Some(link) => {
                    link.set_address(member.address);
                    Arc::clone(link)
                }
                None => {
                    let link = Arc::new(PeerLink::new(&member, &self.stop));
                    new.push(Arc::clone(&link));
                    link
                }
            };
            links.insert(id, link);
        }
        let links = Arc::new(links);
        self.links.store(Arc::clone(&links));
        for (id, link) in before.iter() {
            if !links.get(id).is_some_and(|current| Arc::ptr_eq(current, link)) {
                tracing::info!(node = link.id.node, raft_id = id, "no longer a peer");
                link.gone.cancel();
            }
        }
        for link in new {
            let task = frame_stream::maintain_outgoing_stream(Arc::clone(self), link);
            self.streams
                .spawn(crate::state::task_supervisor::exit_on_task_panic("peer-stream", task));
        }
    }

    /// Returns the link to an authenticated member. If there is none, the links are refreshed
    /// first, because the member may have just joined.
    fn get_link_refreshing_if_missing(self: &Arc<Self>, raft_id: u64) -> Option<Arc<PeerLink>> {
        if let Some(link) = self.links.load().get(&raft_id) {
            return Some(Arc::clone(link));
        }
        self.refresh_links();
        self.links.load().get(&raft_id).cloned()
    }

    /// Reports a member as unreachable, once per outage.
    fn report_outage(&self, link: &PeerLink) {
        if link.mark_unreachable() {
            self.service.on_unreachable(link.id.raft_id);
        }
    }

    /// Counts and logs a member's certificate that has expired or is not yet valid.
    fn warn_cert_dates_invalid(&self, link: &PeerLink, found: &str) {
        self.counters.dates_wrong.fetch_add(1, Ordering::Relaxed);
        if self.dates.allow(link.id.raft_id) {
            let node = link.id.node;
            tracing::warn!(node, found, "a peer's certificate is accepted beyond its dates");
        }
    }

    /// Counts a refused connection and logs it, unless its source was logged a moment ago.
    fn log_refused_connection(&self, source: IpAddr, reason: &str) {
        self.counters.refused.fetch_add(1, Ordering::Relaxed);
        if self.refusals.allow(source.to_canonical()) {
            let reason = tiebeam_proto::report::one_line(reason);
            tracing::warn!(%source, reason, "a peer connection is refused");
        }
    }
}
