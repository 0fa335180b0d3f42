//! Serves one connection: it identifies the peer, and runs hyper with the front's timeouts.
//! `listen` and `unix` accept connections, and `http` handles their requests.

use super::FrontShared;
use super::drain::IDLE_WHILE_DRAINING;
use super::http;
use super::idle::{ConnectionActivity, TrackedStream};
use super::service::{ClientCertificate, RequestSource};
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

/// Requests that one HTTP/2 connection may have open at once; a JSON-RPC batch has as many.
const H2_STREAMS_MAX: u32 = 100;
/// Bytes of a request's headers: a bearer token has 300, a trace header 60.
const HEAD_BYTES_MAX: usize = 32 << 10;

#[derive(Debug)]
pub enum Peer {
    /// A TCP client.
    Tcp {
        /// Its address.
        address: SocketAddr,
        /// The TLS session; absent on the plain loopback listener for metrics.
        tls: Option<TlsFacts>,
        /// Its certificate, if it gave one; the chain is verified.
        certificate: Option<Arc<ClientCertificate>>,
    },
    /// A process on this machine.
    Unix {
        /// Its user id, from the kernel.
        uid: u32,
        /// Its process id; 0 if the kernel did not say.
        pid: i32,
    },
}

impl Peer {
    /// As the record names it: `address:port`, or `unix:<node>:<uid>:<pid>`.
    pub fn record_address(&self, node_id: u32) -> String {
        match self {
            Peer::Tcp { address, .. } => address.to_string(),
            Peer::Unix { uid, pid } => format!("unix:{node_id}:{uid}:{pid}"),
        }
    }

    /// The TLS session.
    pub fn tls(&self) -> Option<&TlsFacts> {
        match self {
            Peer::Tcp { tls, .. } => tls.as_ref(),
            Peer::Unix { .. } => None,
        }
    }

    /// The source under which this peer's failed logins are counted.
    pub fn login_source(&self) -> RequestSource {
        match self {
            Peer::Tcp { address, .. } => RequestSource::Address(address.ip().to_canonical()),
            Peer::Unix { .. } => RequestSource::Unix,
        }
    }

    /// Whether this is the unix socket.
    pub fn is_unix(&self) -> bool {
        matches!(self, Peer::Unix { .. })
    }
}

/// The version of HTTP that the handshake settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpVersion {
    /// HTTP/1.0 and HTTP/1.1.
    Http1,
    /// HTTP/2.
    Http2,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionRole {
    /// Everything.
    Rpc,
    /// `GET /metrics` without a login, on loopback (`metrics.listen`).
    Metrics,
    /// `POST /join` alone: clients must show a certificate, and a node that joins has none yet.
    Join,
}

/// The two limits on a connection without a whole request.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionTimeouts {
    /// From the first byte of a head to its last.
    pub head: Duration,
    /// Without any request.
    pub idle: Duration,
}

impl Default for ConnectionTimeouts {
    /// The wire's limits.
    fn default() -> ConnectionTimeouts {
        ConnectionTimeouts { head: HEAD_READ, idle: IDLE }
    }
}

#[derive(Debug)]
pub struct Connection {
    /// The front.
    pub shared: Arc<FrontShared>,
    /// The other end.
    pub peer: Peer,
    pub role: ConnectionRole,
    /// Its place among the connections; a `/ws` that outlives hyper's loop keeps it too.
    pub permit: OwnedSemaphorePermit,
}

/// Serves requests until either side closes.
///
/// hyper treats the end of the client's stream as its going away and drops the request: a client
/// that dies in a `job_wait` must not keep its place among the waiting calls for minutes.
pub async fn serve<S>(stream: S, version: HttpVersion, connection: Arc<Connection>)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let timers = connection.shared.timers;
    let head_limit = (version == HttpVersion::Http1).then_some(timers.head);
    let activity = ConnectionActivity::new(timers.idle, head_limit);
    let io = TokioIo::new(TrackedStream::new(stream, Arc::clone(&activity)));
    let stop = connection.shared.drain.stop_token().clone();
    let requests = Arc::clone(&activity);
    let service = service_fn(move |request| {
        let open = requests.begin_request();
        let connection = Arc::clone(&connection);
        async move {
            let answer = http::handle_request(&connection, request).await;
            drop(open);
            Ok::<_, Infallible>(answer)
        }
    });
    let builder = builder(version);
    let mut serving = std::pin::pin!(builder.serve_connection_with_upgrades(io, service));
    tokio::select! {
        biased;
        ended = serving.as_mut() => return log_connection_end(ended),
        () = stop.cancelled() => {}
        () = activity.expired() => {}
    }
    // Whatever is open is finished, however long it takes; only an idle rest is cut.
    serving.as_mut().graceful_shutdown();
    tokio::select! {
        biased;
        ended = serving => log_connection_end(ended),
        () = activity.idle_for(IDLE_WHILE_DRAINING) => {}
    }
}

fn builder(version: HttpVersion) -> Builder<TokioExecutor> {
    let mut builder = match version {
        HttpVersion::Http1 => Builder::new(TokioExecutor::new()).http1_only(),
        HttpVersion::Http2 => Builder::new(TokioExecutor::new()).http2_only(),
    };
    // The head's time limit is `ConnectionActivity`'s, which does not run between requests.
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
