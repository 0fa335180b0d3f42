//! Accepts peer connections from the listener that clients and peers share (`front`), and serves
//! each as a stream of raft frames or as HTTP/2 requests.
//!
//! Peers have their own limits on concurrent handshakes and connections, so that a flood of clients
//! cannot lock a member out. A refused peer sees only a TLS alert or a close. The reason is logged.

use super::cert_verifier::{PeerCertRejection, PeerCertVerifier};
use super::connection_state::PeerLink;
use super::io_thread::RuntimeMovableTcpStream;
use super::wire_format::{self, PeerConnectionPreamble, PeerConnectionPurpose, PeerPreambleError};
use super::{PeerConnectionManagerState, dial, frame_stream, request_transport};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_proto::report;
use tiebeamd_front::listener::connection_limits::{HandshakeSlot, Limiter};
use tiebeamd_front::listener::tls_handshake::PeerConnectionHandler;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::StartHandshake;
use tokio_rustls::server::TlsStream;

/// Timeout for a peer's TLS handshake and the exchange of the four-byte preamble (greeting) that
/// follows it.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
enum PeerAcceptError {
    #[error("there are too many at the door")]
    Full,
    #[error("it took too long")]
    Slow,
    #[error("TLS cannot be configured")]
    Config(#[source] rustls::Error),
    #[error("the TLS handshake failed")]
    Tls(#[source] std::io::Error),
    #[error("it may not come in")]
    Refused(#[source] Arc<PeerCertRejection>),
    #[error("node {0} is no longer a member")]
    Gone(u32),
    #[error("the connection broke at the greeting")]
    Greet(#[source] std::io::Error),
    #[error("node {node} is refused")]
    Greeting {
        node: u32,
        #[source]
        source: PeerPreambleError,
    },
}

/// Accepts this node's incoming peer connections.
pub struct PeerConnectionAcceptor {
    shared: Arc<PeerConnectionManagerState>,
    admission: Arc<Limiter>,
}

impl std::fmt::Debug for PeerConnectionAcceptor {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Acceptor").field("admission", &self.admission).finish_non_exhaustive()
    }
}

/// An incoming connection that has completed the handshake and the greeting.
struct AcceptedPeerConnection {
    stream: TlsStream<RuntimeMovableTcpStream>,
    link: Arc<PeerLink>,
    purpose: PeerConnectionPurpose,
}

impl PeerConnectionHandler for PeerConnectionAcceptor {
    fn accept(&self, hello: StartHandshake<TcpStream>, address: SocketAddr) {
        // Refuse the connection if too many handshakes are running, because a queue of waiting
        // sockets would be unbounded. A refused member soon dials again.
        let Some(permit) = self.admission.try_acquire_handshake_permit(address.ip()) else {
            return log_refusal(&self.shared, address, &PeerAcceptError::Full);
        };
        let shared = Arc::clone(&self.shared);
        let stop = self.shared.stop.clone();
        self.shared.runtime.spawn(async move {
            tokio::select! {
                () = stop.cancelled() => {}
                () = handle_connection(shared, permit, hello, address) => {}
            }
        });
    }
}

impl PeerConnectionAcceptor {
    pub(super) fn new(shared: Arc<PeerConnectionManagerState>) -> PeerConnectionAcceptor {
        PeerConnectionAcceptor { shared, admission: Limiter::new() }
    }
}

async fn handle_connection(
    shared: Arc<PeerConnectionManagerState>,
    permit: HandshakeSlot,
    hello: StartHandshake<TcpStream>,
    address: SocketAddr,
) {
    dial::set_socket_options(&hello.io);
    let entered = tokio::time::timeout(HANDSHAKE_TIMEOUT, accept_handshake(&shared, hello)).await;
    drop(permit);
    match entered.unwrap_or(Err(PeerAcceptError::Slow)) {
        Ok(entered) => serve_peer_connection(shared, entered).await,
        Err(error) => log_refusal(&shared, address, &error),
    }
}

fn log_refusal(shared: &PeerConnectionManagerState, address: SocketAddr, error: &PeerAcceptError) {
    shared.log_refused_connection(address.ip(), &report::chain(error));
}

async fn accept_handshake(
    shared: &Arc<PeerConnectionManagerState>,
    hello: StartHandshake<TcpStream>,
) -> Result<AcceptedPeerConnection, PeerAcceptError> {
    let material = shared.tls.current_material();
    let verifier = PeerCertVerifier::new(shared, material.clone(), None);
    let config = material.server_config(verifier.clone()).map_err(PeerAcceptError::Config)?;
    let StartHandshake { accepted, io, .. } = hello;
    let hello = StartHandshake::from_parts(accepted, RuntimeMovableTcpStream::Bound(io));
    let accepted = hello.into_stream(config).await;
    let (mut stream, verified) = match (accepted, verifier.verdict()) {
        (Ok(stream), Some(Ok(verified))) => (stream, verified),
        (_, Some(Err(refusal))) => return Err(PeerAcceptError::Refused(refusal)),
        (Err(error), _) => return Err(PeerAcceptError::Tls(error)),
        (Ok(_), None) => {
            return Err(PeerAcceptError::Tls(std::io::ErrorKind::PermissionDenied.into()));
        }
    };
    let node = super::PeerId::from_raft_id(verified.raft_id).node;
    let link = shared
        .get_link_refreshing_if_missing(verified.raft_id)
        .ok_or(PeerAcceptError::Gone(node))?;
    if let Some(found) = &verified.validity_problem {
        shared.warn_cert_dates_invalid(&link, found);
    }
    let mut greeting = [0; PeerConnectionPreamble::BYTES];
    stream.read_exact(&mut greeting).await.map_err(PeerAcceptError::Greet)?;
    let theirs = PeerConnectionPreamble::from_bytes(greeting)
        .map_err(|source| PeerAcceptError::Greeting { node, source })?;
    let mine = PeerConnectionPreamble { format: wire_format::FORMAT, ..theirs };
    stream.write_all(&mine.to_bytes()).await.map_err(PeerAcceptError::Greet)?;
    stream.flush().await.map_err(PeerAcceptError::Greet)?;
    link.set_wire_format(theirs.format);
    link.record_contact();
    Ok(AcceptedPeerConnection { stream, link, purpose: theirs.purpose })
}

/// Serves an accepted connection until it ends, a newer connection from the same member replaces
/// it, or the member is removed.
async fn serve_peer_connection(
    shared: Arc<PeerConnectionManagerState>,
    entered: AcceptedPeerConnection,
) {
    let AcceptedPeerConnection { mut stream, link, purpose } = entered;
    let slot = link.acquire_connection_slot(purpose);
    if let Err(error) = stream.get_mut().0.detach_from_runtime() {
        tracing::warn!(%error, "a peer's connection cannot be moved to its thread");
        return slot.close.cancel();
    }
    match purpose {
        PeerConnectionPurpose::Stream => {
            if !link.outbox.is_open() {
                link.redial.notify_one();
            }
            let streams = shared.streams.clone();
            streams.spawn(async move {
                let ended = tokio::select! {
                    () = slot.close.cancelled() => None,
                    ended = receive_frames(&shared, &link, stream) => Some(ended),
                };
                slot.close.cancel();
                ended.iter().for_each(|error| link.status.lock().record_stream_error(error));
                let why = ended.map(|error| error.to_string());
                tracing::info!(node = link.id.node, why, "a peer's stream ended");
            });
        }
        PeerConnectionPurpose::Requests => {
            let requests = shared.requests.clone();
            requests.spawn(async move {
                let served = async {
                    stream.get_mut().0.attach_to_runtime()?;
                    let served = request_transport::serve_peer_requests(&shared, &link, stream);
                    served.await.map_err(std::io::Error::other)
                };
                let ended = slot.close.run_until_cancelled(served).await;
                slot.close.cancel();
                tracing::debug!(node = link.id.node, ?ended, "a peer's requests ended");
            });
        }
    }
}

async fn receive_frames(
    shared: &PeerConnectionManagerState,
    link: &PeerLink,
    mut stream: TlsStream<RuntimeMovableTcpStream>,
) -> std::io::Error {
    match stream.get_mut().0.attach_to_runtime() {
        Ok(()) => frame_stream::frame_read_loop(shared, link, stream).await,
        Err(error) => error,
    }
}
