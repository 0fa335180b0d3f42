//! Requests between members: HTTP/2, one connection per direction that all requests share.
//!
//! The client connects on demand and replaces a connection that is silent for five seconds.
//! A request that was certainly not sent is retried once on a new connection. Any other failure is
//! returned, because the member may have acted on the request. The server side passes requests to
//! the service uninterpreted.

use super::connection_state::PeerLink;
use super::dial::{self, PeerDialError};
use super::read_timeout::TimeoutReader;
use super::wire_format::PeerConnectionPurpose;
use super::{PeerConnectionManagerState, PeerId, PeerMessageHandler};
use bytes::Bytes;
use http::Uri;
use http::uri::{Authority, Scheme};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::client::conn::http2::SendRequest;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tiebeam_proto::limits::WAITING_PER_NODE_MAX;
use tokio::io::{AsyncRead, AsyncWrite};

/// Pings make an idle member send bytes, so that silence means that the member is lost.
const PING_EVERY: Duration = Duration::from_secs(2);
/// On a slow link, a ping or its answer waits behind the file that is being sent.
const PING_WAIT: Duration = Duration::from_secs(60);
/// The limit of concurrent requests from one member. Each client call that the member forwards
/// occupies one request for as long as the call waits for its job. The limit is twice the number of
/// calls that may wait on a node, which leaves room for other requests. Without that room, the
/// member's reports of command results would queue behind the waiting calls.
const REQUESTS_MAX: u32 = 2 * WAITING_PER_NODE_MAX as u32;
/// HTTP/2 flow-control windows. A stream's window holds one snapshot chunk, and the connection's
/// holds several.
const STREAM_WINDOW: u32 = 1 << 20;
const CONNECTION_WINDOW: u32 = 8 << 20;
/// Bytes of one HTTP/2 frame.
const FRAME_BYTES: u32 = 64 << 10;
/// A placeholder host for all request URIs, because HTTP/2 requires one. The connection, not the
/// host, determines which peer gets the request.
const HOST: Authority = Authority::from_static("peer.tiebeam.invalid");

#[derive(Debug, thiserror::Error)]
pub enum PeerTransportError {
    /// There is no such member.
    #[error("{} is no member", PeerId::from_raft_id(*.0).node)]
    NoMember(u64),
    /// The member cannot be reached.
    #[error("node {node} cannot be reached")]
    Dial {
        node: u32,
        /// The cause. One failed attempt may be shared by several requests.
        #[source]
        source: Arc<PeerDialError>,
    },
    /// The HTTP/2 handshake failed.
    #[error("node {node} does not speak HTTP/2")]
    Handshake {
        node: u32,
        #[source]
        source: hyper::Error,
    },
    /// The request could not be put on a connection.
    #[error("a request to node {node} could not be sent")]
    Unsent {
        node: u32,
        #[source]
        source: hyper::Error,
    },
    /// The connection was lost before the response: the member may have acted.
    #[error("node {node} was lost before it answered")]
    Lost {
        node: u32,
        #[source]
        source: hyper::Error,
    },
}

impl PeerTransportError {
    /// Whether the member certainly did not see the request.
    pub fn is_request_definitely_unsent(&self) -> bool {
        !matches!(self, PeerTransportError::Lost { .. })
    }
}

/// The connection for requests to one member.
#[derive(Debug, Default)]
pub struct PeerRequestConnection {
    sender: Option<SendRequest<Full<Bytes>>>,
    /// The time and error of the last failed dial.
    failed: Option<(Instant, Arc<PeerDialError>)>,
}

/// Sends a request and awaits the head of its response.
pub async fn send(
    shared: &Arc<PeerConnectionManagerState>,
    link: &Arc<PeerLink>,
    mut request: http::Request<Full<Bytes>>,
) -> Result<http::Response<Incoming>, PeerTransportError> {
    let node = link.id.node;
    add_scheme_and_host(request.uri_mut());
    let mut can_retry = true;
    loop {
        let mut sender = get_or_open_connection(shared, link).await?;
        let mut failed = match sender.try_send_request(request).await {
            Ok(response) => {
                link.record_contact();
                return Ok(response);
            }
            Err(failed) => failed,
        };
        let unsent = failed.take_message();
        let source = failed.into_error();
        match unsent {
            Some(returned) if std::mem::take(&mut can_retry) => {
                // The connection was closing, so hyper handed the request back without sending it.
                // Retry it once on a new connection.
                request = returned;
                discard_connection_if_broken(link, &sender).await;
            }
            Some(_) => return Err(PeerTransportError::Unsent { node, source }),
            None => return Err(PeerTransportError::Lost { node, source }),
        }
    }
}

/// Adds the scheme and host that HTTP/2 requires.
fn add_scheme_and_host(uri: &mut Uri) {
    let mut parts = std::mem::take(uri).into_parts();
    parts.scheme = Some(Scheme::HTTPS);
    parts.authority = Some(HOST);
    parts.path_and_query.get_or_insert(http::uri::PathAndQuery::from_static("/"));
    // All URI parts are set, so this cannot fail. The fallback `/` would get a 404.
    *uri = Uri::from_parts(parts).unwrap_or_default();
}

/// Discards the cached connection if `used` is closed or not ready. If another request has
/// reconnected meanwhile, the new connection is discarded too, which only costs one more dial.
async fn discard_connection_if_broken(link: &PeerLink, used: &SendRequest<Full<Bytes>>) {
    let mut client = link.client.lock().await;
    if used.is_closed() || !used.is_ready() {
        client.sender = None;
    }
}

/// Returns the open connection, or dials a new one. Concurrent callers share one attempt.
async fn get_or_open_connection(
    shared: &Arc<PeerConnectionManagerState>,
    link: &Arc<PeerLink>,
) -> Result<SendRequest<Full<Bytes>>, PeerTransportError> {
    let node = link.id.node;
    let requested_at = Instant::now();
    let mut client = link.client.lock().await;
    if let Some(sender) = client.sender.as_ref().filter(|sender| !sender.is_closed()) {
        return Ok(sender.clone());
    }
    if let Some((_, source)) = client.failed.as_ref().filter(|(at, _)| *at >= requested_at) {
        return Err(PeerTransportError::Dial { node, source: Arc::clone(source) });
    }
    client.sender = None;
    let stream = match dial::connect(shared, link, PeerConnectionPurpose::Requests).await {
        Ok(stream) => stream,
        Err(error) => {
            let source = Arc::new(error);
            client.failed = Some((Instant::now(), Arc::clone(&source)));
            return Err(PeerTransportError::Dial { node, source });
        }
    };
    let (reader, writer) = tokio::io::split(stream);
    let stream = tokio::io::join(TimeoutReader::new(reader), writer);
    let (sender, connection) = hyper::client::conn::http2::Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .keep_alive_interval(PING_EVERY)
        .keep_alive_timeout(PING_WAIT)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(FRAME_BYTES)
        .handshake(TokioIo::new(stream))
        .await
        .map_err(|source| PeerTransportError::Handshake { node, source })?;
    let gone = link.gone.clone();
    shared.runtime.spawn(async move {
        tokio::select! {
            () = gone.cancelled() => {}
            ended = connection => {
                tracing::debug!(node, ?ended, "the connection for requests to a peer ended");
            }
        }
    });
    client.sender = Some(sender.clone());
    Ok(sender)
}

/// Runs each request on the daemon's workers, however long that keeps one busy.
#[derive(Clone)]
struct Workers(tokio::runtime::Handle);

impl<F: Future<Output: Send> + Send + 'static> hyper::rt::Executor<F> for Workers {
    fn execute(&self, request: F) {
        self.0.spawn(request);
    }
}

/// Serves the requests of a member until the connection ends.
pub async fn serve_peer_requests<S>(
    shared: &PeerConnectionManagerState,
    link: &Arc<PeerLink>,
    stream: S,
) -> Result<(), hyper::Error>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (service, from): (Arc<dyn PeerMessageHandler>, PeerId) =
        (Arc::clone(&shared.service), link.id);
    let peer_link = Arc::clone(link);
    let answer = service_fn(move |request| {
        peer_link.record_contact();
        let answer = service.on_request(from, request);
        async move { Ok::<_, Infallible>(answer.await) }
    });
    hyper::server::conn::http2::Builder::new(Workers(shared.runtime.clone()))
        .timer(TokioTimer::new())
        .keep_alive_interval(PING_EVERY)
        .keep_alive_timeout(PING_WAIT)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(FRAME_BYTES)
        .max_concurrent_streams(REQUESTS_MAX)
        .serve_connection(TokioIo::new(stream), answer)
        .await
}
