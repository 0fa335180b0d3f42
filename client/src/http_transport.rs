//! Sends one HTTP request to one address, over TLS or a unix socket.
//!
//! Manages connections and limits the size of responses. Retries, redirects and the parsing of
//! bodies belong to `RetryingRpcSender`. A failure reports whether the request may have arrived.

use crate::error::Source;
use crate::node_address::NodeAddress;
use crate::tls_connector::ClientTlsConnector;
use http::HeaderMap;
use http::header::{AUTHORIZATION, CONTENT_TYPE, DATE, HOST, HeaderValue, LOCATION, RETRY_AFTER};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Size limit of a response. A full configuration is up to 4 MiB, and a page of records a few times
/// that.
pub(crate) const RESPONSE_BYTES_MAX: usize = 64 << 20;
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

/// The reason why a request got no response.
#[derive(Debug)]
pub(crate) enum HttpSendFailure {
    /// The request was not sent, so it is safe to send it elsewhere.
    NotSent(Source),
    /// The request may have arrived.
    Unanswered(Source),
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
}

/// The connections of a client.
#[derive(Debug)]
pub(crate) struct ClientHttpTransport {
    https: Option<PooledHttpsClient>,
}

type PooledHttpsClient = hyper_util::client::legacy::Client<ClientTlsConnector, RequestBody>;
pub(crate) type RequestBody = BoxBody<Bytes, std::io::Error>;

impl ClientHttpTransport {
    /// Creates the transport. `tls` is `None` for a client that uses only a unix socket.
    pub(crate) fn new(tls: Option<rustls::ClientConfig>) -> ClientHttpTransport {
        let mut pool = hyper_util::client::legacy::Client::builder(TokioExecutor::new());
        pool.pool_timer(TokioTimer::new()).timer(TokioTimer::new());
        ClientHttpTransport {
            https: tls.map(|tls| {
                pool.build(ClientTlsConnector { tls: Arc::new(tls), dns: Arc::default() })
            }),
        }
    }

    /// Sends one request to one address.
    pub(crate) async fn send(
        &self,
        address: &NodeAddress,
        request: ClientHttpRequest<'_>,
    ) -> Result<BufferedHttpResponse, HttpSendFailure> {
        let timeout = request.timeout;
        let sent = async { read_response(self.open(address, request.to_http()?).await?).await };
        match tokio::time::timeout(timeout, sent).await {
            Ok(answer) => answer,
            Err(elapsed) => Err(HttpSendFailure::Unanswered(elapsed.into())),
        }
    }

    /// Sends a request, and returns as soon as the response headers have arrived. The request's URI
    /// is only a path, because `address` supplies the host.
    pub(crate) async fn open(
        &self,
        address: &NodeAddress,
        mut call: http::Request<RequestBody>,
    ) -> Result<http::Response<Incoming>, HttpSendFailure> {
        let member = match address {
            NodeAddress::Https(member) => member,
            NodeAddress::Unix(path) => return send_over_unix_socket(path, call).await,
        };
        let pool = self.https.as_ref().ok_or_else(|| {
            HttpSendFailure::NotSent("this client has no CA file, so it cannot use TLS".into())
        })?;
        let uri = format!("https://{member}{}", call.uri()).parse::<http::Uri>();
        *call.uri_mut() = uri.map_err(|error| HttpSendFailure::NotSent(error.into()))?;
        pool.request(call).await.map_err(|error| match error.is_connect() {
            true => HttpSendFailure::NotSent(error.into()),
            false => HttpSendFailure::Unanswered(error.into()),
        })
    }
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
