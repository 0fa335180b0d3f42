//! Connects to a member: TCP, mutual TLS, then the exchange of a four-byte preamble (greeting) with
//! the connection's purpose and the protocol version.
//!
//! Each step has a timeout. The member's configured address is tried first, then the addresses that
//! worked most recently. Raft's frame streams and HTTP/2 requests each dial and own their
//! connections.

use super::PeerConnectionManagerState;
use super::cert_verifier::PeerCertVerifier;
use super::connection_state::PeerLink;
use super::wire_format::{self, PeerConnectionPreamble, PeerConnectionPurpose, PeerPreambleError};
use rustls::AlertDescription;
use rustls::pki_types::ServerName;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// Timeout for the TCP connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for TLS and the greeting.
const GREETING_TIMEOUT: Duration = Duration::from_secs(3);
/// A placeholder, because rustls requires a server name. It is neither sent nor verified.
const SERVER_NAME: &str = "peer.tiebeam.invalid";

#[derive(Debug, thiserror::Error)]
pub enum PeerDialError {
    /// No TCP connection.
    #[error("cannot connect to {address}")]
    Connect {
        address: String,
        #[source]
        source: io::Error,
    },
    /// Connecting or the handshake timed out.
    #[error("{address} takes too long")]
    Timeout { address: String },
    /// The TLS handshake failed, or the peer is not the expected member.
    #[error("no TLS with {address}")]
    Tls {
        address: String,
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The member rejected this node or its version, and closed the connection instead of answering
    /// the greeting.
    #[error("{address} refused this node")]
    Refused {
        address: String,
        /// The read error, or a TLS alert.
        #[source]
        source: io::Error,
    },
    /// The member answered with a greeting of another version.
    #[error("{address} speaks another version")]
    Greeting {
        address: String,
        #[source]
        source: PeerPreambleError,
    },
    #[error("the node has no address")]
    NoAddress,
}

impl PeerDialError {
    pub fn is_port_closed(&self) -> bool {
        let PeerDialError::Connect { source, .. } = self else { return false };
        source.kind() == io::ErrorKind::ConnectionRefused
    }

    /// Whether the peer sent the TLS alert which means that this node is not a member.
    fn is_membership_denial(&self) -> bool {
        let PeerDialError::Refused { source, .. } = self else { return false };
        let tls = source.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
        matches!(tls, Some(rustls::Error::AlertReceived(AlertDescription::AccessDenied)))
    }
}

/// Connects to the link's peer. If all addresses fail, returns the error of the first one.
pub async fn connect(
    shared: &PeerConnectionManagerState,
    link: &PeerLink,
    purpose: PeerConnectionPurpose,
) -> Result<TlsStream<TcpStream>, PeerDialError> {
    let mut first = None;
    let mut denied = false;
    for address in link.dial_addresses() {
        match connect_to_address(shared, link, purpose, &address).await {
            Ok(stream) => {
                link.set_membership_denied(false);
                link.record_good_address(&address);
                link.record_contact();
                return Ok(stream);
            }
            Err(error) => {
                denied |= error.is_membership_denial();
                first.get_or_insert(error);
            }
        }
    }
    // If the peer denied this node's membership at any of its addresses, record the denial,
    // regardless of the errors at the other addresses.
    link.set_membership_denied(denied);
    Err(first.unwrap_or(PeerDialError::NoAddress))
}

async fn connect_to_address(
    shared: &PeerConnectionManagerState,
    link: &PeerLink,
    purpose: PeerConnectionPurpose,
    address: &str,
) -> Result<TlsStream<TcpStream>, PeerDialError> {
    let owned = || address.to_owned();
    let slow = || PeerDialError::Timeout { address: owned() };
    let failed = |source| PeerDialError::Connect { address: owned(), source };
    let found = link.resolver.resolve(address).await.map_err(failed)?;
    let tcp = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(found.as_slice()));
    let tcp = tcp.await.map_err(|_late| slow())?.map_err(failed)?;
    let socket_addr = tcp.peer_addr().map_err(failed)?;
    set_socket_options(&tcp);
    let greeted = tokio::time::timeout(GREETING_TIMEOUT, async {
        let mut stream = tls_handshake(shared, link, tcp, address).await?;
        exchange_preambles(link, &mut stream, purpose, address).await?;
        link.resolver.record_success(address, socket_addr);
        Ok(stream)
    });
    greeted.await.map_err(|_late| slow())?
}

async fn tls_handshake(
    shared: &PeerConnectionManagerState,
    link: &PeerLink,
    tcp: TcpStream,
    address: &str,
) -> Result<TlsStream<TcpStream>, PeerDialError> {
    let material = shared.tls.current_material();
    let verifier = PeerCertVerifier::new(shared, material.clone(), Some(link.id.raft_id));
    let failed = |source| PeerDialError::Tls { address: address.to_owned(), source };
    let config = material.client_config(verifier.clone()).map_err(|error| failed(error.into()))?;
    let name = ServerName::try_from(SERVER_NAME).map_err(|error| failed(error.into()))?;
    let connected = TlsConnector::from(config).connect(name, tcp).await;
    match (connected, verifier.verdict()) {
        (Ok(stream), Some(Ok(verified))) => {
            if let Some(found) = &verified.validity_problem {
                shared.warn_cert_dates_invalid(link, found);
            }
            Ok(stream)
        }
        // The verifier's refusal is more informative than the resulting TLS error.
        (_, Some(Err(refusal))) => Err(failed(refusal.into())),
        (Err(error), _) => Err(failed(error.into())),
        (Ok(_), None) => Err(failed("the node presented no certificate".into())),
    }
}

async fn exchange_preambles(
    link: &PeerLink,
    stream: &mut TlsStream<TcpStream>,
    purpose: PeerConnectionPurpose,
    address: &str,
) -> Result<(), PeerDialError> {
    let refused = |source| PeerDialError::Refused { address: address.to_owned(), source };
    let mine = PeerConnectionPreamble { purpose, format: wire_format::FORMAT };
    stream.write_all(&mine.to_bytes()).await.map_err(refused)?;
    stream.flush().await.map_err(refused)?;
    let mut answer = [0; PeerConnectionPreamble::BYTES];
    stream.read_exact(&mut answer).await.map_err(refused)?;
    let theirs = PeerConnectionPreamble::from_bytes(answer)
        .map_err(|source| PeerDialError::Greeting { address: address.to_owned(), source })?;
    link.set_wire_format(theirs.format);
    Ok(())
}

/// Disables Nagle's algorithm, because frames are small and urgent. Also sets a TCP user timeout,
/// so that unacknowledged data ends the connection.
pub fn set_socket_options(stream: &TcpStream) {
    let stalled = u32::try_from(wire_format::WRITE_TIMEOUT.as_millis()).unwrap_or(u32::MAX);
    let set = stream
        .set_nodelay(true)
        .and_then(|()| Ok(rustix::net::sockopt::set_tcp_user_timeout(stream, stalled)?));
    if let Err(error) = set {
        tracing::debug!(%error, "socket options cannot be set");
    }
}
