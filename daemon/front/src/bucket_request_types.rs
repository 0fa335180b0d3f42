//! The request and reply types that the HTTP endpoint of the file buckets exchanges with the
//! daemon.

use super::http_response::ByteStream;
use super::request::body;
use super::service_trait::{RequestCredentials, RpcCallContext};
use bytes::Bytes;
use http::StatusCode;
use hyper::body::{Body, Incoming};
use std::ops::Range;
use std::time::Duration;

/// The protocol name that the history shows for bucket uploads and deletions. The server sets it,
/// so a client cannot forge it.
pub const FILES_PROTOCOL: &str = "files";
/// A transfer is given up when no byte has moved for this long.
pub const SILENCE_MAX: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileBucketHttpOperation {
    Read,
    Upload,
    Delete,
}

pub struct IncomingFileBucketHttpRequest {
    pub operation: FileBucketHttpOperation,
    /// The requested path, which is empty, `BUCKET` or `BUCKET/PATH`. It is percent-decoded, but
    /// not validated.
    pub path: String,
    /// The headers `If-Match` and `If-None-Match`.
    pub if_match: Option<String>,
    pub if_none_match: Option<String>,
    /// The reason for an upload or a deletion. It is not validated.
    pub reason: Option<String>,
    pub credentials: Option<RequestCredentials>,
    /// The scheme of the `Authorization` header, for the job's history record.
    pub scheme: Option<&'static str>,
    /// Whether the request arrived on the separate port that serves only the file buckets (the
    /// setting `files.listen`).
    pub is_bucketfs_port: bool,
    /// The call context for the job that the request starts. Its `caller` is unset, because the
    /// credentials have not been verified yet.
    pub call: RpcCallContext,
}

pub enum BucketHttpReply {
    Done,
    Lines(ByteStream),
    File { sha256: String, bytes: u64, read: Box<dyn FnOnce(Range<u64>) -> ByteStream + Send> },
}

#[derive(Debug)]
pub struct BucketEndpointErrorResponse {
    pub status: StatusCode,
    /// One sentence with the cause and the remedy.
    pub text: String,
}

impl BucketEndpointErrorResponse {
    pub fn new(status: StatusCode, text: impl ToString) -> BucketEndpointErrorResponse {
        BucketEndpointErrorResponse { status, text: text.to_string() }
    }

    pub fn unavailable(text: impl ToString) -> BucketEndpointErrorResponse {
        BucketEndpointErrorResponse::new(StatusCode::SERVICE_UNAVAILABLE, text)
    }
}

#[derive(Debug)]
pub struct IncomingBucketUploadBody {
    pub(crate) incoming: Incoming,
    /// Whether the client is still sending the body, so that any unread rest must be drained. False
    /// while the client waits for `100 Continue`, and after a read has timed out.
    pub(crate) is_arriving: bool,
}

impl IncomingBucketUploadBody {
    /// The `Content-Length`. A chunked body has none.
    pub fn content_length(&self) -> Option<u64> {
        self.incoming.size_hint().exact()
    }

    /// Returns `None` at the end of a complete body.
    ///
    /// # Errors
    /// The body broke off, or the client fell silent.
    pub async fn next_chunk(&mut self) -> Result<Option<Bytes>, BucketEndpointErrorResponse> {
        let next = tokio::time::timeout(SILENCE_MAX, body::next_chunk(&mut self.incoming));
        let next = next.await;
        self.is_arriving = next.is_ok();
        match next {
            Ok(Ok(chunk)) => Ok(chunk),
            Ok(Err(_)) => Err(BucketEndpointErrorResponse::new(
                StatusCode::BAD_REQUEST,
                "the upload broke off",
            )),
            Err(_) => {
                let text = format!("no byte of the upload came for {} s", SILENCE_MAX.as_secs());
                Err(BucketEndpointErrorResponse::new(StatusCode::REQUEST_TIMEOUT, text))
            }
        }
    }
}
