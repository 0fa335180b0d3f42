//! One request to one address: over TLS, or over a unix socket.
//!
//! Owns connections and the limits of an answer. It must not retry, follow a redirect or look
//! into a body: that is `call`'s. What it does tell is whether a failed request may have arrived.

use crate::address::Address;
use crate::connect::Connector;
use crate::error::Source;
use http::HeaderMap;
use http::header::{AUTHORIZATION, CONTENT_TYPE, DATE, HOST, HeaderValue, LOCATION, RETRY_AFTER};
use http::uri::Authority;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Largest answer in bytes: a whole configuration is 4 MiB, a page of records a few times that.
const ANSWER_BYTES_MAX: usize = 64 << 20;
/// What the daemon records as user agent.
const USER_AGENT: &str = concat!("tiebeam/", env!("CARGO_PKG_VERSION"));

/// What came back.
#[derive(Debug, Default)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) location: Option<String>,
    pub(crate) retry_after: Option<Duration>,
    pub(crate) date: Option<String>,
    pub(crate) body: Vec<u8>,
}

/// Why nothing came back.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The request did not leave: sending it elsewhere is safe.
    NotSent(Source),
    /// It may have arrived.
    Unanswered(Source),
}

/// What is sent.
pub(crate) struct Request<'a> {
    /// The path; `/` for RPC.
    pub(crate) path: &'a str,
    /// `None` sends a GET.
    pub(crate) body: Option<Vec<u8>>,
    pub(crate) authorization: Option<HeaderValue>,
    /// The timeout for connecting and for the response together.
    pub(crate) within: Duration,
}

/// The connections of a client.
#[derive(Debug)]
pub(crate) struct Transport {
    https: Option<Pool>,
}

type Pool = hyper_util::client::legacy::Client<Connector, Full<Bytes>>;

impl Transport {
    /// `tls` is absent for a client that only knows a unix socket.
    pub(crate) fn new(tls: Option<rustls::ClientConfig>) -> Transport {
        let mut pool = hyper_util::client::legacy::Client::builder(TokioExecutor::new());
        pool.pool_timer(TokioTimer::new()).timer(TokioTimer::new());
        Transport {
            https: tls
                .map(|tls| pool.build(Connector { tls: Arc::new(tls), names: Arc::default() })),
        }
    }

    /// Sends one request to one address.
    pub(crate) async fn send(
        &self,
        address: &Address,
        request: Request<'_>,
    ) -> Result<Answer, Failure> {
        let within = request.within;
        let sent = async {
            match address {
                Address::Https(member) => self.send_https(member, request).await,
                Address::Unix(path) => send_unix(path, request).await,
            }
        };
        match tokio::time::timeout(within, sent).await {
            Ok(answer) => answer,
            Err(late) => Err(Failure::Unanswered(late.into())),
        }
    }

    async fn send_https(
        &self,
        member: &Authority,
        request: Request<'_>,
    ) -> Result<Answer, Failure> {
        let pool = self.https.as_ref().ok_or_else(|| {
            Failure::NotSent("this client has no CA file, so it cannot use TLS".into())
        })?;
        let call = request.call(&format!("https://{member}{}", request.path))?;
        let answer = pool.request(call).await.map_err(|error| match error.is_connect() {
            true => Failure::NotSent(error.into()),
            false => Failure::Unanswered(error.into()),
        })?;
        read(answer).await
    }
}

impl Request<'_> {
    /// The request as hyper takes it.
    fn call(&self, uri: &str) -> Result<http::Request<Full<Bytes>>, Failure> {
        let method = if self.body.is_some() { http::Method::POST } else { http::Method::GET };
        let mut call = http::Request::builder()
            .method(method)
            .uri(uri)
            .header(http::header::USER_AGENT, USER_AGENT)
            .header(CONTENT_TYPE, "application/json");
        if let Some(value) = &self.authorization {
            call = call.header(AUTHORIZATION, value);
        }
        let body = Bytes::from(self.body.clone().unwrap_or_default());
        call.body(Full::new(body)).map_err(|error| Failure::NotSent(error.into()))
    }
}

async fn send_unix(path: &Path, request: Request<'_>) -> Result<Answer, Failure> {
    let stream = tokio::net::UnixStream::connect(path)
        .await
        .map_err(|error| Failure::NotSent(error.into()))?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .map_err(|error| Failure::NotSent(error.into()))?;
    let driver = tokio::spawn(connection);
    let mut call = request.call(request.path)?;
    call.headers_mut().insert(HOST, HeaderValue::from_static("localhost"));
    let answer =
        sender.send_request(call).await.map_err(|error| Failure::Unanswered(error.into()))?;
    let answer = read(answer).await;
    driver.abort();
    answer
}

async fn read(answer: http::Response<Incoming>) -> Result<Answer, Failure> {
    let head = head(answer.status().as_u16(), answer.headers());
    let body = Limited::new(answer.into_body(), ANSWER_BYTES_MAX);
    let body = body.collect().await.map_err(Failure::Unanswered)?;
    Ok(Answer { body: body.to_bytes().into(), ..head })
}

fn head(status: u16, headers: &HeaderMap) -> Answer {
    let text = |name| headers.get(name).and_then(|v: &HeaderValue| v.to_str().ok());
    Answer {
        status,
        location: text(LOCATION).map(str::to_owned),
        retry_after: text(RETRY_AFTER).and_then(|s| s.parse().ok()).map(Duration::from_secs),
        date: text(DATE).map(str::to_owned),
        body: Vec::new(),
    }
}
