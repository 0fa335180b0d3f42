//! Accept loops for the TLS port and for the plain loopback metrics port.
//!
//! A loop accepts a stream, gets a permit from `connection_limits`, and spawns a task for it. The
//! loop never waits for a client. It exits and drops its listener when its close token is
//! cancelled.

use super::tls_config::TlsConfig;
use super::tls_handshake::{
    HandshakeError, HandshakeOutcome, TlsConnection, accept_tls_connection,
};
use crate::ApiServerSharedState;
use crate::http_connection::{
    AcceptedHttpConnection, HttpClientTransportIdentity, HttpConnectionEndpointScope, HttpVersion,
    serve_connection,
};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::sync::CancellationToken;

/// Delay after a failed accept. When file descriptors run out, an immediate retry would fail again.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone, Debug)]
pub(crate) enum ListenerKind {
    /// The full API over TLS.
    Tls(Arc<TlsConfig>),
    /// Serves only the file buckets, over TLS.
    BucketFs(Arc<TlsConfig>),
    /// Metrics in plain HTTP.
    Metrics,
}

/// Accepts TCP connections until `close` is cancelled.
pub(crate) async fn accept_loop(
    listener: TcpListener,
    kind: ListenerKind,
    shared: Arc<ApiServerSharedState>,
    close: CancellationToken,
) {
    loop {
        let accepted = tokio::select! {
            biased;
            () = close.cancelled() => return,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, address)) => admit_tcp_connection(stream, address, &kind, &shared),
            Err(error) if is_aborted_by_client(&error) => {}
            Err(error) => {
                tracing::warn!(%error, "accepting connections fails");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Whether `accept` failed only because the client aborted or reset the connection.
fn is_aborted_by_client(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset)
}

/// The connection-limit permit that an accepted stream holds.
enum ConnectionSlot {
    Client(OwnedSemaphorePermit),
    /// All client permits are taken, so the connection is accepted only if it comes from a peer.
    PeerOnly {
        _held: OwnedSemaphorePermit,
    },
}

fn try_acquire_connection_permit(
    kind: &ListenerKind,
    shared: &ApiServerSharedState,
) -> Option<ConnectionSlot> {
    if let Some(permit) = shared.admission.try_acquire_connection() {
        return Some(ConnectionSlot::Client(permit));
    }
    let takes_peers = matches!(kind, ListenerKind::Tls(_)) && shared.peers.get().is_some();
    let peer_only = takes_peers.then(|| shared.admission.try_acquire_peer_only_slot()).flatten();
    peer_only.map(|held| ConnectionSlot::PeerOnly { _held: held })
}

fn admit_tcp_connection(
    stream: TcpStream,
    address: SocketAddr,
    kind: &ListenerKind,
    shared: &Arc<ApiServerSharedState>,
) {
    let Some(slot) = try_acquire_connection_permit(kind, shared) else {
        tracing::warn!(%address, "too many connections: closed");
        return;
    };
    set_socket_options(&stream);
    let kind = kind.clone();
    let shared = Arc::clone(shared);
    let drain = shared.drain.clone();
    drain.spawn_connection(async move {
        match (kind, slot) {
            (ListenerKind::Tls(tls), slot) => {
                serve_tls(stream, address, (&tls, HttpConnectionEndpointScope::Rpc), shared, slot)
                    .await;
            }
            (ListenerKind::BucketFs(tls), slot) => {
                serve_tls(
                    stream,
                    address,
                    (&tls, HttpConnectionEndpointScope::BucketFs),
                    shared,
                    slot,
                )
                .await;
            }
            (ListenerKind::Metrics, ConnectionSlot::Client(permit)) => {
                let peer =
                    HttpClientTransportIdentity::Tcp { address, tls: None, certificate: None };
                let connection = AcceptedHttpConnection {
                    shared,
                    peer,
                    role: HttpConnectionEndpointScope::Metrics,
                    permit,
                    issuer_change: CancellationToken::new(),
                };
                serve_connection(stream, HttpVersion::Http1, Arc::new(connection)).await;
            }
            (ListenerKind::Metrics, ConnectionSlot::PeerOnly { .. }) => {}
        }
    });
}

/// Sets `TCP_NODELAY`, because responses are small and latency matters. Also enables TCP keepalive.
/// No timeout closes a connection while a request is open, so only keepalive detects a client that
/// vanishes during one.
fn set_socket_options(stream: &TcpStream) {
    let set = stream
        .set_nodelay(true)
        .and_then(|()| Ok(rustix::net::sockopt::set_socket_keepalive(stream, true)?))
        .and_then(|()| {
            let idle = Duration::from_secs(60);
            Ok(rustix::net::sockopt::set_tcp_keepidle(stream, idle)?)
        });
    if let Err(error) = set {
        tracing::debug!(%error, "socket options cannot be set");
    }
}

async fn serve_tls(
    stream: TcpStream,
    address: SocketAddr,
    (tls, scope): (&TlsConfig, HttpConnectionEndpointScope),
    shared: Arc<ApiServerSharedState>,
    slot: ConnectionSlot,
) {
    let has_permit = matches!(slot, ConnectionSlot::Client(_));
    let port = (tls, scope);
    let outcome = tokio::select! {
        () = shared.drain.stop_token().cancelled() => return,
        arrival = accept_tls_connection(stream, address, port, &shared, has_permit) => arrival,
    };
    match (outcome, slot) {
        (Ok(HandshakeOutcome::Client(secured)), ConnectionSlot::Client(permit)) => {
            let TlsConnection { stream, version, role, peer, issuer_change } = *secured;
            let connection = AcceptedHttpConnection { shared, peer, role, permit, issuer_change };
            serve_connection(stream, version, Arc::new(connection)).await;
        }
        (Ok(_) | Err(HandshakeError::Disconnected | HandshakeError::Plain), _) => {}
        (Err(HandshakeError::Full), _) => {
            tracing::warn!(%address, "too many connections: closed");
        }
        (Err(error), _) => {
            let source = std::error::Error::source(&error).map(ToString::to_string);
            match error.is_refused_certificate() {
                true => tracing::info!(%address, source, "a client's certificate is refused"),
                false => tracing::debug!(%address, %error, source, "no connection"),
            }
        }
    }
}
