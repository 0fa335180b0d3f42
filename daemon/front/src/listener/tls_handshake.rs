//! Turns an accepted TCP stream into a TLS connection, for a client or for another cluster node.
//!
//! The handshake runs in the connection's task, within the [`HANDSHAKE`] timeout, and needs a
//! handshake permit. A plain-HTTP client gets a one-line error. A connection from another node is
//! handed to the peer acceptor before it takes a permit and before any cryptography. Called by
//! `listener::tcp`.

use super::tls_config::{self, ALPN_H2, ALPN_JOIN, ALPN_PEER, ClientCertMode, Served, TlsConfig};
use crate::ApiServerSharedState;
use crate::http_connection::{
    HttpClientTransportIdentity, HttpConnectionEndpointScope, HttpVersion,
};
use rustls::ProtocolVersion;
use rustls::server::Acceptor;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_proto::limits::{BODY_BYTES_MAX, HANDSHAKE};
use tiebeam_proto::record::TlsFacts;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;
use tokio_rustls::{LazyConfigAcceptor, StartHandshake};
use tokio_util::sync::CancellationToken;

/// A TLS record of type "handshake": the first byte of every TLS connection.
const HANDSHAKE_RECORD: u8 = 0x16;
/// A refused client may keep sending for this long.
const LINGER: Duration = Duration::from_secs(1);
/// The largest call, with room for its head.
const LINGER_BYTES_MAX: u64 = 2 * BODY_BYTES_MAX as u64;
/// The time that a connection accepted over the connection limit has to identify as a cluster peer
/// in its ClientHello.
const PEER_HELLO_TIMEOUT: Duration = Duration::from_secs(2);
const PLAIN_HTTP_RESPONSE: &[u8] = b"HTTP/1.1 400 Bad Request\r\n\
    Content-Type: text/plain; charset=utf-8\r\nContent-Length: 48\r\nConnection: close\r\n\r\n\
    This port speaks TLS only: use https:// instead\n";

#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    /// The handshake timed out, waiting either for the client or for a handshake permit.
    #[error("the handshake took too long")]
    TimedOut,
    /// The client went away before its first byte.
    #[error("the client left before the handshake")]
    Disconnected,
    /// The client spoke plain HTTP and was sent a 400 response.
    #[error("the client did not speak TLS")]
    Plain,
    /// The stream broke.
    #[error("the stream broke in the handshake")]
    Stream(#[source] std::io::Error),
    /// The limit of client connections is reached.
    #[error("there are too many connections")]
    Full,
    /// TLS failed, for example because of a bad client certificate or no common protocol.
    #[error("the TLS handshake failed")]
    Tls(#[source] std::io::Error),
}

impl HandshakeError {
    /// Whether the handshake failed because the client's certificate is invalid. The listener logs
    /// the cause of such a failure, because the client receives only a TLS alert without details.
    pub fn is_refused_certificate(&self) -> bool {
        let HandshakeError::Tls(error) = self else { return false };
        let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
        matches!(inner, Some(rustls::Error::InvalidCertificate(_)))
    }
}

/// An established TLS stream and the details of its remote end.
#[derive(Debug)]
pub struct TlsConnection {
    pub stream: TlsStream<TcpStream>,
    /// The version of HTTP to speak.
    pub version: HttpVersion,
    pub role: HttpConnectionEndpointScope,
    /// The client at the other end of the connection.
    pub peer: HttpClientTransportIdentity,
    /// Cancelled once the node serves a certificate of another issuer than this client has seen.
    pub issuer_change: CancellationToken,
}

#[derive(Debug)]
pub enum HandshakeOutcome {
    /// A client connection that has completed its TLS handshake.
    Client(Box<TlsConnection>),
    /// A connection from another cluster node, which was handed to the peer acceptor.
    Peer,
}

/// Accepts connections from other nodes (ALPN [`ALPN_PEER`]). The daemon's peer channel implements
/// it.
pub trait PeerConnectionHandler: Send + Sync + 'static {
    /// Takes ownership of the connection and returns immediately. The acceptor is then responsible
    /// for verifying certificates, enforcing limits and closing the connection.
    fn accept(&self, hello: StartHandshake<TcpStream>, address: SocketAddr);
}

/// Performs the TLS handshake under a timeout. `has_permit` is true if the connection is within the
/// limit on client connections. Otherwise the timeout is shorter and only cluster peers are
/// accepted, because peers have their own limit.
///
/// # Errors
///
/// [`HandshakeError`]; the stream is closed then.
pub async fn accept_tls_connection(
    stream: TcpStream,
    address: SocketAddr,
    (tls, scope): (&TlsConfig, HttpConnectionEndpointScope),
    shared: &Arc<ApiServerSharedState>,
    has_permit: bool,
) -> Result<HandshakeOutcome, HandshakeError> {
    let negotiation = async {
        // Wait for the client's first byte before taking one of the permits that limit concurrent
        // handshakes. Otherwise connections that send nothing could hold all of those permits.
        let mut first = [0];
        match stream.peek(&mut first).await.map_err(HandshakeError::Stream)? {
            0 => return Err(HandshakeError::Disconnected),
            _ if !has_permit && first != [HANDSHAKE_RECORD] => {
                return Err(HandshakeError::Full);
            }
            _ if first != [HANDSHAKE_RECORD] => return reject_plain_http(stream).await,
            _ => {}
        }
        let hello = LazyConfigAcceptor::new(Acceptor::default(), stream);
        let hello = hello.await.map_err(HandshakeError::Tls)?;
        // Hand a connection from another cluster node to the handler for such connections. If this
        // listener has no handler, continue with the TLS configuration for clients, which does not
        // offer the node-to-node ALPN protocol. The other node then gets the alert
        // `no_application_protocol`, and learns that this port does not accept nodes.
        match shared.peers.get().filter(|_| scope == HttpConnectionEndpointScope::Rpc) {
            Some(acceptor) if offers_alpn(&hello, ALPN_PEER) => {
                acceptor.accept(hello, address);
                return Ok(HandshakeOutcome::Peer);
            }
            _ if !has_permit => return Err(HandshakeError::Full),
            _ => {}
        }
        let joins = scope == HttpConnectionEndpointScope::Rpc && offers_alpn(&hello, ALPN_JOIN);
        let permit = shared.admission.acquire_handshake_permit(address.ip()).await;
        let served = tls.for_handshake(joins);
        let secured = hello.into_stream(Arc::clone(&served.config)).into_fallible().await;
        drop(permit);
        match secured {
            Ok(stream) => {
                Ok(HandshakeOutcome::Client(Box::new(describe(stream, address, served, scope))))
            }
            // In TLS 1.3, a client with a bad certificate has sent its request by now.
            Err((error, stream)) => {
                linger(stream).await;
                Err(HandshakeError::Tls(error))
            }
        }
    };
    let limit = if has_permit { HANDSHAKE } else { PEER_HELLO_TIMEOUT };
    tokio::time::timeout(limit, negotiation).await.map_err(|_late| HandshakeError::TimedOut)?
}

fn offers_alpn(hello: &StartHandshake<TcpStream>, protocol: &[u8]) -> bool {
    hello.client_hello().alpn().is_some_and(|mut offered| offered.any(|one| one == protocol))
}

fn describe(
    stream: TlsStream<TcpStream>,
    address: SocketAddr,
    served: Served,
    scope: HttpConnectionEndpointScope,
) -> TlsConnection {
    let (_tcp, session) = stream.get_ref();
    let version = match session.alpn_protocol() {
        Some(protocol) if protocol == ALPN_H2 => HttpVersion::Http2,
        _ => HttpVersion::Http1,
    };
    // A handshake with the ALPN protocol for joining nodes asks for no client certificate. If
    // clients must present one, restrict such a connection to joining. Otherwise any client could
    // avoid the certificate check by offering that protocol.
    let role = match session.alpn_protocol() {
        Some(protocol) if protocol == ALPN_JOIN && served.mode == ClientCertMode::Required => {
            HttpConnectionEndpointScope::Join
        }
        _ => scope,
    };
    let certificate =
        session.peer_certificates().and_then(tls_config::parse_client_certificate).map(Arc::new);
    let facts = TlsFacts {
        version: tls_version_name(session.protocol_version()),
        cipher: session
            .negotiated_cipher_suite()
            .map(|suite| iana_suite_name(&format!("{:?}", suite.suite())))
            .unwrap_or_default(),
        client_certificate: certificate.as_ref().map(|read| read.subject.clone()),
    };
    let peer = HttpClientTransportIdentity::Tcp { address, tls: Some(facts), certificate };
    TlsConnection { stream, version, role, peer, issuer_change: served.issuer_change }
}

fn tls_version_name(version: Option<ProtocolVersion>) -> String {
    match version {
        Some(ProtocolVersion::TLSv1_3) => "TLSv1.3".to_owned(),
        Some(ProtocolVersion::TLSv1_2) => "TLSv1.2".to_owned(),
        other => format!("{other:?}"),
    }
}

/// rustls writes `TLS13_AES_256_GCM_SHA384` for the suite that IANA calls `TLS_AES_…`.
fn iana_suite_name(suite: &str) -> String {
    suite.strip_prefix("TLS13_").map_or_else(|| suite.to_owned(), |rest| format!("TLS_{rest}"))
}

/// Briefly discards a refused client's input. Closing with unread bytes would reset the connection,
/// and the client would not learn the reason.
async fn linger(mut stream: TcpStream) {
    let discard = async {
        stream.shutdown().await?;
        let mut input = (&mut stream).take(LINGER_BYTES_MAX);
        tokio::io::copy(&mut input, &mut tokio::io::sink()).await
    };
    let _ended = tokio::time::timeout(LINGER, discard).await;
}

async fn reject_plain_http<T>(mut stream: TcpStream) -> Result<T, HandshakeError> {
    stream.write_all(PLAIN_HTTP_RESPONSE).await.map_err(HandshakeError::Stream)?;
    linger(stream).await;
    Err(HandshakeError::Plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_http_response_has_correct_content_length() {
        let text = std::str::from_utf8(PLAIN_HTTP_RESPONSE).expect("text");
        let (head, body) = text.split_once("\r\n\r\n").expect("a head and a body");
        assert!(head.contains(&format!("Content-Length: {}\r\n", body.len())), "{}", body.len());
    }

    #[test]
    fn suites_have_their_standard_names() {
        assert_eq!(iana_suite_name("TLS13_AES_256_GCM_SHA384"), "TLS_AES_256_GCM_SHA384");
        let old = "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256";
        assert_eq!(iana_suite_name(old), old);
    }
}
