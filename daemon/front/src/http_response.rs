//! Builds every HTTP response of the API server, so that statuses, headers and authentication
//! challenges are uniform.

use super::call_memory_limit::RpcMemoryQuotaGuard;
use crate::service_trait::LoginError;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use http::header::{
    ALLOW, CACHE_CONTROL, CONTENT_LENGTH, CONTENT_TYPE, HeaderName, HeaderValue, LOCATION,
    RETRY_AFTER, WWW_AUTHENTICATE,
};
use http::{Response, StatusCode};
use hyper::body::{Body, Frame, SizeHint};
use serde_json::Value;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

pub type ByteStream = BoxStream<'static, io::Result<Bytes>>;

#[derive(Default)]
pub struct HttpResponseBody {
    buffered: Option<Bytes>,
    /// The bytes of a body that is too large for memory. An error aborts the response.
    stream: Option<ByteStream>,
}

impl std::fmt::Debug for HttpResponseBody {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("HttpResponseBody")
            .field("buffered", &self.buffered)
            .finish_non_exhaustive()
    }
}

impl HttpResponseBody {
    /// Drops the bytes, for a response to `HEAD`.
    pub fn clear(&mut self) {
        *self = HttpResponseBody::default();
    }

    /// The number of buffered bytes.
    pub(crate) fn len(&self) -> usize {
        self.buffered.as_ref().map_or(0, Bytes::len)
    }

    /// Ties the memory guard to the body, so that the body counts against the user's memory limit
    /// until it is freed.
    pub(crate) fn attach_memory_guard(&mut self, charge: RpcMemoryQuotaGuard) {
        self.buffered = self
            .buffered
            .take()
            .map(|bytes| Bytes::from_owner(QuotaTrackedResponseBytes { bytes, _charge: charge }));
    }
}

struct QuotaTrackedResponseBytes {
    bytes: Bytes,
    _charge: RpcMemoryQuotaGuard,
}

impl AsRef<[u8]> for QuotaTrackedResponseBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Body for HttpResponseBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        match &mut self.stream {
            Some(stream) => stream.as_mut().poll_next(cx).map_ok(Frame::data),
            None => Poll::Ready(self.buffered.take().map(|bytes| Ok(Frame::data(bytes)))),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.buffered.is_none() && self.stream.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        match self.stream {
            Some(_) => SizeHint::default(),
            None => SizeHint::with_exact(self.len() as u64),
        }
    }
}

pub type HttpResponse = Response<HttpResponseBody>;

/// The header that carries this node's applied index.
pub const TIEBEAM_APPLIED: HeaderName = HeaderName::from_static("tiebeam-applied");

/// JSON's content type.
pub const JSON: &str = "application/json";
/// XML-RPC's content type.
pub const XML: &str = "text/xml";
pub(crate) const TEXT: &str = "text/plain; charset=utf-8";
const METRICS: &str = "text/plain; version=0.0.4; charset=utf-8";
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Builds a response with the given body and `Cache-Control: no-store`.
pub fn with_body(status: StatusCode, content_type: &'static str, bytes: Vec<u8>) -> HttpResponse {
    with_shared_body(status, content_type, bytes.into())
}

/// As [`with_body`], for bytes that other responses have too.
pub fn with_shared_body(
    status: StatusCode,
    content_type: &'static str,
    bytes: Bytes,
) -> HttpResponse {
    let length = bytes.len();
    let body = HttpResponseBody { buffered: (length > 0).then_some(bytes), stream: None };
    let mut answer = Response::new(body);
    *answer.status_mut() = status;
    let headers = answer.headers_mut();
    if length > 0 {
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    }
    headers.insert(CONTENT_LENGTH, HeaderValue::from(length));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    answer
}

/// Builds a 200 response without a `Content-Length`.
pub fn with_stream(content_type: &'static str, stream: ByteStream) -> HttpResponse {
    let mut answer = Response::new(HttpResponseBody { buffered: None, stream: Some(stream) });
    let headers = answer.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    answer
}

/// A 204 response, for example to a request that holds only notifications.
pub fn no_content() -> HttpResponse {
    let mut answer = with_body(StatusCode::NO_CONTENT, JSON, Vec::new());
    answer.headers_mut().remove(CONTENT_LENGTH);
    answer
}

/// Builds a response whose body is `value` as JSON.
pub fn json(status: StatusCode, value: &Value) -> HttpResponse {
    with_body(status, JSON, value.to_string().into_bytes())
}

/// A human-readable plain-text response, ending in a newline.
pub fn text(status: StatusCode, line: impl AsRef<str>) -> HttpResponse {
    let mut line = line.as_ref().to_owned();
    line.push('\n');
    with_body(status, TEXT, line.into_bytes())
}

/// A plain-text response without a trailing newline, for programs to read.
pub fn text_without_newline(status: StatusCode, word: &str) -> HttpResponse {
    with_body(status, TEXT, word.as_bytes().to_vec())
}

/// Metrics, as OpenMetrics or in Prometheus' older text format.
pub fn from_metrics_text(text: String, open: bool) -> HttpResponse {
    let content_type = if open { OPEN_METRICS } else { METRICS };
    with_body(StatusCode::OK, content_type, text.into_bytes())
}

/// Builds a 401 response for wrong or missing credentials. `basic` is the Basic challenge, and is
/// `None` if a web page's script sent the request. A Basic challenge makes the browser show its
/// password dialog, and no page should be able to trigger that.
pub fn unauthorized(basic: Option<&'static str>) -> HttpResponse {
    unauthorized_because("login required", basic)
}

/// The response to a failed login, without a Basic challenge.
pub fn login_failure(error: &LoginError) -> HttpResponse {
    match error {
        LoginError::Wrong => unauthorized(None),
        LoginError::Refused(_) | LoginError::CodeRequired => {
            unauthorized_because(&error.to_string(), None)
        }
        LoginError::NoMaster | LoginError::Unavailable(_) => unavailable(&error.to_string()),
    }
}

fn unauthorized_because(line: &str, basic: Option<&'static str>) -> HttpResponse {
    let mut answer = text(StatusCode::UNAUTHORIZED, line);
    let headers = answer.headers_mut();
    if let Some(basic) = basic {
        headers.append(WWW_AUTHENTICATE, HeaderValue::from_static(basic));
    }
    headers.append(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    answer
}

/// 415 for a body that is compressed.
pub fn unsupported_encoding(encoding: &str) -> HttpResponse {
    let line = format!("the body is sent as {encoding}: send it without Content-Encoding");
    text(StatusCode::UNSUPPORTED_MEDIA_TYPE, line)
}

/// 417 for a client that waits for `100 Continue` over HTTP/2, where this server cannot send it.
pub fn expectation_failed() -> HttpResponse {
    let line = "100-continue is not known here over HTTP/2: send the body at once";
    text(StatusCode::EXPECTATION_FAILED, line)
}

/// 403 with the reason.
pub fn forbidden(line: &str) -> HttpResponse {
    text(StatusCode::FORBIDDEN, line)
}

/// 302 with an empty body. A location that is not a valid header value is a configuration error,
/// and gets the "no master" response.
pub fn redirect(location: &str) -> HttpResponse {
    let Ok(location) = HeaderValue::try_from(location) else {
        return no_master();
    };
    let mut answer = with_body(StatusCode::FOUND, TEXT, Vec::new());
    answer.headers_mut().insert(LOCATION, location);
    answer
}

/// 503 while there is no master.
pub fn no_master() -> HttpResponse {
    unavailable("there is no master now")
}

/// Builds a 503 response with the reason and `Retry-After: 1`.
pub fn unavailable(line: &str) -> HttpResponse {
    let mut answer = text(StatusCode::SERVICE_UNAVAILABLE, line);
    answer.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
    answer
}

/// Builds a 405 response that lists the allowed methods. For a POST-only endpoint, the message also
/// explains a common cause: a client that follows the redirect to the master may turn its POST into
/// a GET.
pub fn method_not_allowed(allowed: &'static str) -> HttpResponse {
    let line = match allowed {
        "POST" => {
            "use POST here. If this call was redirected, its client made a GET of it: send it to \
             the master (GET /master names it), or set rpc.on_follower: forward"
        }
        _ => &format!("use {allowed} here"),
    };
    let mut answer = text(StatusCode::METHOD_NOT_ALLOWED, line);
    answer.headers_mut().insert(ALLOW, HeaderValue::from_static(allowed));
    answer
}
