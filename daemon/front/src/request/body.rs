//! Reading request bodies under their limits, and draining those that are not wanted.
//!
//! A body is read completely, up to its route's limit and within [`BODY_READ`]. The total size of
//! all bodies in memory is limited too. If the response does not need the body, the body is still
//! drained within limits, because some HTTP/2 clients fail if the response arrives first.

use crate::listener::connection_limits::{BodyPermit, Limiter};
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH, EXPECT};
use http::request::Parts;
use http::{HeaderMap, Version};
use http_body_util::BodyExt;
use hyper::body::{Body, Bytes, Incoming};
use std::sync::Arc;
use std::time::Duration;
use tiebeam_proto::limits::{BODY_READ, CALL_BYTES_MAX};

/// The maximum number of bytes that are drained from an unwanted body.
const DRAIN_BYTES_MAX: usize = 2 * CALL_BYTES_MAX;
/// Timeout for a client that expects `100 Continue` over HTTP/2. curl and Go send the body after a
/// second anyway, and other clients never do.
const CONTINUE_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for draining an unwanted body.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(10);

/// A request body, with the permit that counts it against the memory limit for all bodies.
#[derive(Debug)]
pub struct BufferedBody {
    pub bytes: Vec<u8>,
    permit: BodyPermit,
}

#[derive(Debug, thiserror::Error)]
pub enum BodyError {
    /// The body exceeds its size limit.
    #[error("the body is over its limit")]
    TooLarge,
    /// The body did not arrive in time.
    #[error("the body did not arrive in time")]
    TimedOut,
    /// The client waits for `100 Continue`.
    #[error("the client waits for 100-continue")]
    AwaitsContinue,
    /// The memory limit for all bodies is exhausted.
    #[error("too many bodies are being read now")]
    OverBudget,
    /// The connection failed while the body was being read.
    #[error("the body broke off")]
    Broken(#[source] hyper::Error),
}

/// The request's `Content-Length`, if it has one.
pub fn content_length(headers: &HeaderMap) -> Option<usize> {
    headers.get(CONTENT_LENGTH)?.to_str().ok()?.trim().parse().ok()
}

/// The body's content encoding, if it has one.
pub fn content_encoding(headers: &HeaderMap) -> Option<&str> {
    let encoding = headers.get(CONTENT_ENCODING)?.to_str().unwrap_or("something unknown");
    Some(encoding).filter(|encoding| !encoding.trim().eq_ignore_ascii_case("identity"))
}

/// Reads a complete body of at most `max` bytes. If the body is too large, the caller can still
/// drain the rest.
///
/// # Errors
///
/// [`BodyError`]. Nothing is read from a body whose `Content-Length` exceeds `max`.
pub async fn read_body(
    body: &mut Incoming,
    parts: &mut Parts,
    max: usize,
    admission: &Arc<Limiter>,
) -> Result<BufferedBody, BodyError> {
    let mut buffered = BufferedBody::new(admission);
    buffered.fill(body, parts, max).await.map(|()| buffered)
}

impl BufferedBody {
    pub fn new(admission: &Arc<Limiter>) -> BufferedBody {
        BufferedBody { bytes: Vec::new(), permit: admission.new_body_memory_permit() }
    }

    /// As [`read_body`]. After [`BodyError::TooLarge`], a call with a higher `max` reads on.
    ///
    /// # Errors
    ///
    /// [`BodyError`].
    pub async fn fill(
        &mut self,
        body: &mut Incoming,
        parts: &mut Parts,
        max: usize,
    ) -> Result<(), BodyError> {
        if content_length(&parts.headers).unwrap_or(self.bytes.len()) > max {
            return Err(BodyError::TooLarge);
        }
        // A client that sent `Expect: 100-continue` sends the body once the server starts reading
        // it. Remove the header, so that `discard_remaining_body` does not treat the body as
        // unsent.
        let expects = parts.headers.remove(EXPECT).is_some();
        let reading = async {
            // Over HTTP/1.1, hyper sends `100 Continue` when the body is read. Over HTTP/2, hyper
            // never sends it.
            let mut next = match expects && parts.version == Version::HTTP_2 {
                true => tokio::time::timeout(CONTINUE_TIMEOUT, next_chunk(body))
                    .await
                    .map_err(|_silent| BodyError::AwaitsContinue)??,
                false => next_chunk(body).await?,
            };
            while let Some(chunk) = next {
                if !self.permit.try_add(chunk.len()) {
                    return Err(BodyError::OverBudget);
                }
                self.bytes.extend_from_slice(&chunk);
                if self.bytes.len() > max {
                    return Err(BodyError::TooLarge);
                }
                next = next_chunk(body).await?;
            }
            Ok(())
        };
        tokio::time::timeout(BODY_READ, reading).await.map_err(|_late| BodyError::TimedOut)?
    }
}

pub(crate) async fn next_chunk(body: &mut Incoming) -> Result<Option<Bytes>, BodyError> {
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(BodyError::Broken)?;
        if let Ok(chunk) = frame.into_data() {
            return Ok(Some(chunk));
        }
    }
    Ok(None)
}

/// Reads and discards the rest of a body, within limits. A client that waits for `100 Continue` has
/// sent no body and is not asked for it.
pub async fn discard_remaining_body(body: &mut Incoming, headers: &HeaderMap) {
    if !headers.contains_key(EXPECT) {
        discard_up_to(body, DRAIN_BYTES_MAX).await;
    }
}

pub(crate) async fn discard_up_to(body: &mut Incoming, bytes_max: usize) {
    if body.is_end_stream() {
        return;
    }
    let draining = async {
        let mut drained = 0;
        while let Ok(Some(chunk)) = next_chunk(body).await {
            drained += chunk.len();
            if drained > bytes_max {
                return;
            }
        }
    };
    // Ignore a timeout. The caller sends its response even if the request body was not fully
    // drained.
    let _ended = tokio::time::timeout(DRAIN_TIME_MAX, draining).await;
}
