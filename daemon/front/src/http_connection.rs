//! Serves one client connection: identifies the peer, and runs hyper with the server's timeouts.
//! `listener::tcp` and `listener::unix` accept connections, and `request::router` handles their
//! requests.

use super::ApiServerSharedState;
use super::graceful_shutdown::IDLE_WHILE_DRAINING;
use super::listener::idle_timeout::{IdleTracker, TrackedStream};
use super::request::router;
use super::service_trait::{ClientCertificate, LoginSourceAddress};
use http::header::{CONNECTION, HeaderValue};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_proto::limits::{HEAD_READ, IDLE};
use tiebeam_proto::record::TlsFacts;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::sync::CancellationToken;

/// The maximum number of concurrent requests on one HTTP/2 connection, which equals the limit of a
/// JSON-RPC batch.
const H2_STREAMS_MAX: u32 = 100;
/// The maximum size of a request's headers. A bearer token has about 300 bytes, and a trace header
/// 60.
const HEAD_BYTES_MAX: usize = 32 << 10;

#[derive(Debug)]
pub enum HttpClientTransportIdentity {
    /// A TCP client.
    Tcp {
        address: SocketAddr,
        /// The TLS session; absent on the plain loopback listener for metrics.
        tls: Option<TlsFacts>,
        /// The client's certificate, if it presented one. Its chain has been verified.
        certificate: Option<Arc<ClientCertificate>>,
    },
    /// A process on this machine.
    Unix {
        /// The process's user id, as the kernel reports it.
        uid: u32,
        /// The process id; 0 if the kernel did not report one.
        pid: i32,
    },
}

impl HttpClientTransportIdentity {
    /// The peer as it appears in records: `address:port`, or `unix:<node>:<uid>:<pid>`.
    pub fn address_for_audit_record(&self, node_id: u32) -> String {
        match self {
            HttpClientTransportIdentity::Tcp { address, .. } => address.to_string(),
            HttpClientTransportIdentity::Unix { uid, pid } => format!("unix:{node_id}:{uid}:{pid}"),
        }
    }

    /// The TLS session.
    pub fn tls(&self) -> Option<&TlsFacts> {
        match self {
            HttpClientTransportIdentity::Tcp { tls, .. } => tls.as_ref(),
            HttpClientTransportIdentity::Unix { .. } => None,
        }
    }

    /// The source under which this peer's failed logins are counted.
    pub fn login_throttling_source(&self) -> LoginSourceAddress {
        match self {
            HttpClientTransportIdentity::Tcp { address, .. } => {
                LoginSourceAddress::Address(address.ip().to_canonical())
            }
            HttpClientTransportIdentity::Unix { .. } => LoginSourceAddress::Unix,
        }
    }

    /// Whether this is the unix socket.
    pub fn is_unix(&self) -> bool {
        matches!(self, HttpClientTransportIdentity::Unix { .. })
    }
}

/// The HTTP version that the handshake negotiated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpVersion {
    /// HTTP/1.0 and HTTP/1.1.
    Http1,
    /// HTTP/2.
    Http2,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpConnectionEndpointScope {
    /// All endpoints.
    Rpc,
    /// `GET /metrics` without a login, on loopback (`metrics.listen`).
    Metrics,
    /// Only the buckets, without the prefix `/files` (`files.listen`).
    BucketFs,
    /// Only `POST /join`. A joining node has no certificate yet, so it may connect without one even
    /// if client certificates are required. Its connection is then restricted to this endpoint.
    Join,
}

/// The timeouts for a connection that has no complete request.
#[derive(Clone, Copy, Debug)]
pub struct HttpConnectionTimeouts {
    /// The time allowed from the first to the last byte of a request's head.
    pub head: Duration,
    /// The time allowed without any request.
    pub idle: Duration,
}

impl Default for HttpConnectionTimeouts {
    /// The default timeouts, as the wire protocol's limits define them.
    fn default() -> HttpConnectionTimeouts {
        HttpConnectionTimeouts { head: HEAD_READ, idle: IDLE }
    }
}

#[derive(Debug)]
pub struct AcceptedHttpConnection {
    /// The state that all connections share.
    pub shared: Arc<ApiServerSharedState>,
    /// The client at the other end of the connection.
    pub peer: HttpClientTransportIdentity,
    pub role: HttpConnectionEndpointScope,
    /// The permit that counts this connection against the limit. A WebSocket keeps it after hyper's
    /// loop has ended.
    pub permit: OwnedSemaphorePermit,
    /// Cancelled when another CA signs this node's certificate. The connection then ends, so that a
    /// client which lacks that CA fails while the rotation can still be reverted.
    pub issuer_change: CancellationToken,
}

/// Serves requests until either side closes the connection.
///
/// If the client closes its sending side, hyper treats the client as gone and drops its open
/// request. Otherwise the long `job_wait` call of a dead client would keep running for minutes, and
/// would count against the limit on concurrent waiting calls.
pub async fn serve_connection<S>(
    stream: S,
    version: HttpVersion,
    connection: Arc<AcceptedHttpConnection>,
) where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let timers = connection.shared.timers;
    let head_limit = (version == HttpVersion::Http1).then_some(timers.head);
    let activity = IdleTracker::new(timers.idle, head_limit);
    let io = TokioIo::new(TrackedStream::new(stream, Arc::clone(&activity)));
    let stop = connection.shared.drain.stop_token().clone();
    // A client presents its new certificate only on a new connection.
    let outdated = match connection.peer {
        HttpClientTransportIdentity::Tcp { certificate: Some(_), .. } => {
            connection.shared.service.wait_for_ca_change()
        }
        _ => Box::pin(std::future::pending()),
    };
    let issuer_change = connection.issuer_change.clone();
    let requests = Arc::clone(&activity);
    let service = service_fn(move |request| {
        let open = requests.begin_request();
        let connection = Arc::clone(&connection);
        async move {
            let mut answer = router::handle_request(&connection, request).await;
            // Closing an idle HTTP/1 connection would lose a request that is on its way.
            if version == HttpVersion::Http1 && connection.issuer_change.is_cancelled() {
                answer.headers_mut().entry(CONNECTION).or_insert(HeaderValue::from_static("close"));
            }
            drop(open);
            Ok::<_, Infallible>(answer)
        }
    });
    let builder = hyper_server_builder(version);
    let mut serving = std::pin::pin!(builder.serve_connection_with_upgrades(io, service));
    tokio::select! {
        biased;
        ended = serving.as_mut() => return log_connection_end(ended),
        () = stop.cancelled() => {}
        () = outdated => {}
        () = issuer_change.cancelled(), if version == HttpVersion::Http2 => {}
        () = activity.wait_for_timeout() => {}
    }
    // Let open requests finish, however long they take. Close the connection only once it is idle.
    serving.as_mut().graceful_shutdown();
    tokio::select! {
        biased;
        ended = serving => log_connection_end(ended),
        () = activity.wait_until_idle_for(IDLE_WHILE_DRAINING) => {}
    }
}

fn hyper_server_builder(version: HttpVersion) -> Builder<TokioExecutor> {
    let mut builder = match version {
        HttpVersion::Http1 => Builder::new(TokioExecutor::new()).http1_only(),
        HttpVersion::Http2 => Builder::new(TokioExecutor::new()).http2_only(),
    };
    // Disable hyper's header timeout, because it also runs between requests and would close idle
    // connections. `IdleTracker` enforces that timeout instead.
    builder.http1().header_read_timeout(None).max_buf_size(HEAD_BYTES_MAX);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(H2_STREAMS_MAX)
        .max_header_list_size(HEAD_BYTES_MAX as u32);
    builder
}

fn log_connection_end(ended: Result<(), Box<dyn std::error::Error + Send + Sync>>) {
    if let Err(error) = ended {
        tracing::debug!(%error, "connection ended");
    }
}
