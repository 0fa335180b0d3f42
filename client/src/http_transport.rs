//! Sends one HTTP request to one address, over TLS or a unix socket.
//!
//! Manages connections and limits the size of responses. Retries, redirects and the parsing of
//! bodies belong to `RetryingRpcSender`. A failure reports whether the request may have arrived.

use crate::connection_pools::ConnectionPools;
use crate::dns_resolver::CacheFallbackDnsResolver;
use crate::error::Source;
use crate::master_probe::NodeReplaced;
use crate::node_address::NodeAddress;
use crate::tcp_keepalive::Traffic;
use crate::tls_connector::{ClientTlsConnector, Route};
use http::header::{AUTHORIZATION, CONTENT_TYPE, DATE, HOST, HeaderValue, LOCATION, RETRY_AFTER};
use http::{HeaderMap, StatusCode};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper_util::client::legacy::connect::{CaptureConnection, Connected, capture_connection};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_proto::sign_on;

/// Size limit of a response. The largest is the record of a change with the largest diff.
pub(crate) const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// A body up to this size fits into the receive window of a node that does not read.
const SMALL_BYTES_MAX: usize = 16 << 10;
/// A connection with an open call gets an HTTP/2 ping after this much silence.
const PING_INTERVAL: Duration = Duration::from_secs(4);
/// After two seconds without packets, TCP needs up to 3.4 s to deliver a ping.
const PING_TIMEOUT: Duration = Duration::from_millis(3750);
/// The `User-Agent` header, which the daemon records.
pub(crate) const USER_AGENT: &str = concat!("tiebeam/", env!("CARGO_PKG_VERSION"));

/// An HTTP response, reduced to the fields that the client uses.
#[derive(Debug, Default)]
pub(crate) struct BufferedHttpResponse {
    pub(crate) status: u16,
    pub(crate) location: Option<String>,
    pub(crate) retry_after: Option<Duration>,
    pub(crate) date: Option<String>,
    pub(crate) body: Vec<u8>,
}

impl BufferedHttpResponse {
    /// Whether another node may serve the request. All nodes ask the same servers for a sign-on.
    pub(crate) fn has_no_master(&self) -> bool {
        self.status == 503 && !self.body.starts_with(sign_on::UNAVAILABLE.as_bytes())
    }
}

#[derive(Debug, thiserror::Error)]
#[error("a proxy answers {0}")]
pub(crate) struct GatewayError(StatusCode);

/// The reason why a request got no response.
#[derive(Debug)]
pub(crate) enum HttpSendFailure {
    /// The request was not sent, so it is safe to send it elsewhere.
    NotSent(Source),
    /// The request may have arrived.
    Unanswered(Source),
}

/// Whether a node was left before the call's timeout, for a missed ping or for another master.
pub(crate) fn was_left_early(error: &(dyn std::error::Error + 'static)) -> bool {
    let mut chain = std::iter::successors(Some(error), |it| it.source());
    chain.any(|it| {
        it.is::<NodeReplaced>()
            || it.downcast_ref::<hyper::Error>().is_some_and(hyper::Error::is_timeout)
    })
}

/// An HTTP request to one node.
pub(crate) struct ClientHttpRequest<'a> {
    /// The path; `/` for RPC.
    pub(crate) path: &'a str,
    /// The body of a POST request. `None` sends a GET.
    pub(crate) body: Option<Vec<u8>>,
    pub(crate) authorization: Option<HeaderValue>,
    /// The timeout for connecting and for the response together.
    pub(crate) timeout: Duration,
    /// Whether another node gets the request if this one stops answering.
    pub(crate) may_leave: bool,
}

/// The connections of a client.
#[derive(Debug)]
pub(crate) struct ClientHttpTransport {
    https: Option<HttpsPools>,
    dns: Arc<CacheFallbackDnsResolver>,
}

/// Separate pools for each kind of [`Traffic`], because their sockets have different options.
#[derive(Debug)]
struct HttpsPools {
    calls: ConnectionPools,
    repeatable: ConnectionPools,
    bulk: ConnectionPools,
}

pub(crate) type RequestBody = BoxBody<Bytes, std::io::Error>;

impl ClientHttpTransport {
    /// Creates the transport. `tls` is `None` for a client that uses only a unix socket.
    pub(crate) fn new(tls: Option<crate::tls_config::ReloadingConfig>) -> ClientHttpTransport {
        let mut builder = hyper_util::client::legacy::Client::builder(TokioExecutor::new());
        builder.pool_timer(TokioTimer::new()).timer(TokioTimer::new());
        let dns = Arc::<CacheFallbackDnsResolver>::default();
        let https = tls.map(Arc::new).map(|tls| {
            let mut pool = |traffic| {
                builder
                    .http2_keep_alive_interval(
                        (traffic == Traffic::Repeatable).then_some(PING_INTERVAL),
                    )
                    .http2_keep_alive_timeout(PING_TIMEOUT);
                let connector = ClientTlsConnector { tls: tls.clone(), dns: dns.clone(), traffic };
                ConnectionPools::new(builder.clone(), connector)
            };
            HttpsPools {
                calls: pool(Traffic::Calls),
                repeatable: pool(Traffic::Repeatable),
                bulk: pool(Traffic::Bulk),
            }
        });
        ClientHttpTransport { https, dns }
    }

    /// Sends a request to one address. If that is a name and its node has no master, the name's
    /// other IP addresses are tried too.
    pub(crate) async fn send(
        &self,
        address: &NodeAddress,
        request: ClientHttpRequest<'_>,
    ) -> Result<BufferedHttpResponse, HttpSendFailure> {
        let is_small = request.body.as_ref().is_none_or(|body| body.len() <= SMALL_BYTES_MAX);
        let traffic = match (is_small, request.may_leave) {
            (true, true) => Traffic::Repeatable,
            (true, false) => Traffic::Calls,
            (false, _) => Traffic::Bulk,
        };
        let mut tried = 0;
        loop {
            let mut call = request.to_http()?;
            let connection = capture_connection(&mut call);
            let opened = self.open(address, call, traffic, &connection);
            let sent = async { read_response(opened.await?).await };
            let answer = tokio::time::timeout(request.timeout, sent).await;
            let answer =
                answer.unwrap_or_else(|late| Err(HttpSendFailure::Unanswered(late.into())));
            if answer.as_ref().is_ok_and(|answer| !answer.has_no_master()) {
                return answer;
            }
            tried += 1;
            if self.leave_address(&connection) <= tried || answer.is_err() {
                return answer;
            }
        }
    }

    /// Sends a request for a file, and returns as soon as the response headers have arrived.
    pub(crate) async fn transfer(
        &self,
        address: &NodeAddress,
        call: http::Request<RequestBody>,
    ) -> Result<http::Response<Incoming>, HttpSendFailure> {
        self.transfer_as(address, call, Traffic::Bulk).await
    }

    /// Sends somebody else's request. Pings notice a silent node, unless the body is large.
    #[cfg(feature = "cli")]
    pub(crate) async fn forward(
        &self,
        address: &NodeAddress,
        call: http::Request<Bytes>,
    ) -> Result<http::Response<Bytes>, HttpSendFailure> {
        let traffic =
            if call.body().len() <= SMALL_BYTES_MAX { Traffic::Repeatable } else { Traffic::Bulk };
        let call = call.map(|body| Full::new(body).map_err(|never| match never {}).boxed());
        let (head, body) = self.transfer_as(address, call, traffic).await?.into_parts();
        let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await;
        Ok(http::Response::from_parts(head, body.map_err(HttpSendFailure::Unanswered)?.to_bytes()))
    }

    async fn transfer_as(
        &self,
        address: &NodeAddress,
        mut call: http::Request<RequestBody>,
        traffic: Traffic,
    ) -> Result<http::Response<Incoming>, HttpSendFailure> {
        let connection = capture_connection(&mut call);
        let answer = self.open(address, call, traffic, &connection).await;
        if !answer.as_ref().is_ok_and(|answer| answer.status() != 503) {
            self.leave_address(&connection);
        }
        answer
    }

    /// Makes the next request for the connection's host go to another of its IP addresses, if it
    /// has several. Returns their number.
    fn leave_address(&self, connection: &CaptureConnection) -> usize {
        let Some(connected) = &*connection.connection_metadata() else { return 0 };
        let Some(route) = route_of(connected) else { return 0 };
        if route.address_count > 1 {
            self.dns.record_failure(route.address);
            connected.poison();
        }
        route.address_count
    }

    /// The request's URI is only a path, because `address` supplies the host.
    async fn open(
        &self,
        address: &NodeAddress,
        mut call: http::Request<RequestBody>,
        traffic: Traffic,
        connection: &CaptureConnection,
    ) -> Result<http::Response<Incoming>, HttpSendFailure> {
        let member = match address {
            NodeAddress::Https(member) => member,
            NodeAddress::Unix(path) => return send_over_unix_socket(path, call).await,
        };
        let pools = self.https.as_ref().ok_or_else(|| {
            HttpSendFailure::NotSent("this client has no CA file, so it cannot use TLS".into())
        })?;
        let uri = format!("https://{member}{}", call.uri()).parse::<http::Uri>();
        *call.uri_mut() = uri.map_err(|error| HttpSendFailure::NotSent(error.into()))?;
        let pool = match traffic {
            Traffic::Calls => &pools.calls,
            Traffic::Repeatable => &pools.repeatable,
            Traffic::Bulk => &pools.bulk,
        };
        let pool = pool.lease();
        let answer = pool.request(call).await.map_err(|error| {
            let route = connection.connection_metadata().as_ref().and_then(route_of);
            match route.as_ref().and_then(|route| route.refusal.get()) {
                Some(refusal) => HttpSendFailure::NotSent(Box::new(*refusal)),
                None if error.is_connect() || route.is_none() => {
                    HttpSendFailure::NotSent(error.into())
                }
                None => HttpSendFailure::Unanswered(error.into()),
            }
        })?;
        match answer.status() {
            // Nodes never answer a call or a transfer so. The request may have reached a node
            // before the proxy lost it.
            status @ (StatusCode::BAD_GATEWAY | StatusCode::GATEWAY_TIMEOUT) => {
                Err(HttpSendFailure::Unanswered(GatewayError(status).into()))
            }
            _ => Ok(answer),
        }
    }
}

fn route_of(connected: &Connected) -> Option<Route> {
    let mut extras = http::Extensions::new();
    connected.get_extras(&mut extras);
    extras.remove()
}

impl ClientHttpRequest<'_> {
    /// Converts the request to hyper's type.
    fn to_http(&self) -> Result<http::Request<RequestBody>, HttpSendFailure> {
        let method = if self.body.is_some() { http::Method::POST } else { http::Method::GET };
        let mut call = http::Request::builder()
            .method(method)
            .uri(self.path)
            .header(http::header::USER_AGENT, USER_AGENT)
            .header(CONTENT_TYPE, "application/json");
        if let Some(value) = &self.authorization {
            call = call.header(AUTHORIZATION, value);
        }
        let body = Bytes::from(self.body.clone().unwrap_or_default());
        let body = Full::new(body).map_err(|never| match never {}).boxed();
        call.body(body).map_err(|error| HttpSendFailure::NotSent(error.into()))
    }
}

async fn send_over_unix_socket(
    path: &Path,
    mut call: http::Request<RequestBody>,
) -> Result<http::Response<Incoming>, HttpSendFailure> {
    let stream = tokio::net::UnixStream::connect(path)
        .await
        .map_err(|error| HttpSendFailure::NotSent(error.into()))?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .map_err(|error| HttpSendFailure::NotSent(error.into()))?;
    // Drive the connection in a background task, which ends when the response has been read or
    // dropped.
    tokio::spawn(connection);
    call.headers_mut().insert(HOST, HeaderValue::from_static("localhost"));
    sender.send_request(call).await.map_err(|error| HttpSendFailure::Unanswered(error.into()))
}

pub(crate) async fn read_response(
    answer: http::Response<Incoming>,
) -> Result<BufferedHttpResponse, HttpSendFailure> {
    let head = response_from_status_and_headers(answer.status().as_u16(), answer.headers());
    let body = Limited::new(answer.into_body(), RESPONSE_BYTES_MAX);
    let body = body.collect().await.map_err(HttpSendFailure::Unanswered)?;
    Ok(BufferedHttpResponse { body: body.to_bytes().into(), ..head })
}

fn response_from_status_and_headers(status: u16, headers: &HeaderMap) -> BufferedHttpResponse {
    let text = |name| headers.get(name).and_then(|v: &HeaderValue| v.to_str().ok());
    BufferedHttpResponse {
        status,
        location: text(LOCATION).map(str::to_owned),
        retry_after: text(RETRY_AFTER).and_then(|s| s.parse().ok()).map(Duration::from_secs),
        date: text(DATE).map(str::to_owned),
        body: Vec::new(),
    }
}
