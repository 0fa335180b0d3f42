//! Uploads and downloads the files of buckets. Every node can serve a transfer, so the client tries
//! the next node if one fails.

use crate::Client;
use crate::error::{Error, Source};
use crate::http_transport::{HttpSendFailure, RequestBody, USER_AGENT, read_response};
use crate::node_address::NodeAddress;
use crate::rpc_caller::body_excerpt;
use http::header::{AUTHORIZATION, ETAG};
use http::{Method, Response};
use http_body_util::BodyExt;
use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use sha2::{Digest, Sha256};
use std::io::{self, Write};
use std::path::Path;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tiebeam_proto::RpcError;
use tiebeam_proto::canonical::hex;
use tiebeam_proto::limits::REASON_BYTES_MAX;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::Instant;

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'.').remove(b'-').remove(b'_');
const CHUNK_BYTES: usize = 256 << 10;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The slowest expected rate at which the cluster replicates an upload to its nodes, in bytes per
/// second.
const REPLICATION_RATE_MIN: u64 = 5 << 20;
/// The time that the node receiving an upload waits for the other nodes to replicate the file.
const COPY_WAIT: Duration = Duration::from_secs(60);
/// The timeout for the response headers of a download. It is long because the node may first have
/// to verify the file or fetch it from another node, and a file can have 16 GiB.
const DOWNLOAD_HEAD_WAIT: Duration = Duration::from_secs(600);

/// Where an upload goes, and why. A `&str` converts to one without a reason.
#[derive(Clone, Copy, Debug)]
pub struct Destination<'a> {
    /// `BUCKET/PATH`.
    pub path: &'a str,
    /// The reason, which is kept in the job's record.
    pub reason: Option<&'a str>,
}

impl<'a, T: AsRef<str> + ?Sized> From<&'a T> for Destination<'a> {
    fn from(path: &'a T) -> Destination<'a> {
        Destination { path: path.as_ref(), reason: None }
    }
}

/// A request body that reads a file, and counts its bytes.
struct FileUploadBody {
    file: tokio::fs::File,
    /// The file's size, or `None` if it is unknown, as for a pipe.
    bytes: Option<u64>,
    sent: Arc<AtomicU64>,
}

impl Body for FileUploadBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let mut chunk = vec![0; CHUNK_BYTES];
        let mut buffer = ReadBuf::new(&mut chunk);
        ready!(Pin::new(&mut self.file).poll_read(cx, &mut buffer))?;
        let read = buffer.filled().len();
        chunk.truncate(read);
        let sent = self.sent.fetch_add(read as u64, Ordering::Relaxed) + read as u64;
        if self.bytes.is_some_and(|bytes| sent > bytes || read == 0 && sent < bytes) {
            return Poll::Ready(Some(Err(io::Error::other("the file changed while it was sent"))));
        }
        Poll::Ready((read > 0).then(|| Ok(Frame::data(chunk.into()))))
    }

    fn size_hint(&self) -> SizeHint {
        self.bytes.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}

fn unreachable_error(node: &NodeAddress, source: impl Into<Source>) -> Error {
    Error::Unreachable { address: node.to_string(), source: source.into() }
}

impl Client {
    /// Sends a request for the file at `path`, and returns the response if its status is 200.
    async fn send_bucket_file_request(
        &self,
        node: &NodeAddress,
        method: Method,
        Destination { path, reason }: Destination<'_>,
        body: RequestBody,
    ) -> Result<Response<Incoming>, Error> {
        // The node checks this too, but a far longer one would not fit into a URL.
        if reason.is_some_and(|text| text.len() > REASON_BYTES_MAX) {
            let why = format!("it is limited to {REASON_BYTES_MAX} bytes");
            return Err(Error::Rpc(RpcError::invalid("reason", why)));
        }
        let escape = |text| utf8_percent_encode(text, ESCAPED);
        let query = reason.map(|text| format!("?reason={}", escape(text))).unwrap_or_default();
        let mut call = http::Request::builder()
            .method(method)
            .uri(format!("/files/{}{query}", escape(path)))
            .header(http::header::USER_AGENT, USER_AGENT);
        if let Some(login) = self.caller.authorization_header()? {
            call = call.header(AUTHORIZATION, login);
        }
        let call = call.body(body).map_err(|error| unreachable_error(node, error))?;
        let failed = |(HttpSendFailure::NotSent(source) | HttpSendFailure::Unanswered(source))| {
            unreachable_error(node, source)
        };
        let response = self.caller.transport.transfer(node, call).await.map_err(failed)?;
        if response.status() == 200 {
            return Ok(response);
        }
        let refusal = read_response(response).await.map_err(failed)?;
        let text = body_excerpt(&refusal.body);
        Err(match refusal.status {
            401 => Error::Login { address: node.to_string() },
            403 => Error::Refused { address: node.to_string(), reason: text },
            status => Error::Transfer { status, text },
        })
    }

    /// Tries each node in turn, until one succeeds or the time for retries is over.
    async fn try_each_node<T, F: Future<Output = Result<T, Error>>>(
        &self,
        attempt: impl Fn(NodeAddress) -> F,
    ) -> Result<T, Error> {
        let until = Instant::now() + self.caller.timeouts.retry_for;
        loop {
            let mut last = Error::NoAddress;
            for node in self.caller.roster.failover_order() {
                let login = self.caller.authorization_header()?;
                let mut result = attempt(node.clone()).await;
                if matches!(result, Err(Error::Login { .. }))
                    && self.caller.has_new_login(login.as_ref())
                {
                    result = attempt(node.clone()).await;
                }
                if let Err(Error::Unreachable { .. }) = result {
                    self.caller.roster.record_failure(node);
                }
                match result {
                    Err(error) if !error.retryable() => return Err(error),
                    // Keep an earlier node's refusal as the error to report. It tells the user more
                    // than the fact that this node is unreachable.
                    Err(Error::Unreachable { .. }) if matches!(last, Error::Transfer { .. }) => {}
                    Err(error) => last = error,
                    Ok(value) => return Ok(value),
                }
            }
            if Instant::now() + RETRY_DELAY > until || last.is_certificate_rejected() {
                return Err(last);
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn upload_to_node(
        &self,
        node: &NodeAddress,
        body: FileUploadBody,
        to: Destination<'_>,
        progress: &impl Fn(u64, Option<u64>),
    ) -> Result<u64, Error> {
        let counter = body.sent.clone();
        let bytes = body.bytes;
        let mut response = pin!(self.send_bucket_file_request(node, Method::PUT, to, body.boxed()));
        let mut sent = 0;
        let mut moved_at = Instant::now();
        loop {
            let answer = tokio::time::timeout(PROGRESS_INTERVAL, response.as_mut()).await;
            let before = std::mem::replace(&mut sent, counter.load(Ordering::Relaxed));
            progress(sent, bytes);
            if let Ok(answer) = answer {
                return answer.map(|_| sent);
            }
            if sent > before {
                moved_at = Instant::now();
            }
            let replication = COPY_WAIT + Duration::from_secs(sent / REPLICATION_RATE_MIN);
            if moved_at.elapsed()
                > self.caller.timeouts.response_timeout.saturating_add(replication)
            {
                return Err(unreachable_error(node, "the upload got no answer in time"));
            }
        }
    }

    /// Uploads a local file to `to`, which is `BUCKET/PATH`, and returns its size. On success,
    /// every reachable node with enough disk space has the file. `progress` gets the bytes sent so
    /// far, and the size unless `from` is a pipe.
    ///
    /// # Errors
    /// [`Error::Transfer`] if the cluster refuses the file. After [`Error::Unreachable`] the file
    /// is stored either completely or not at all, and the upload can be repeated.
    pub async fn upload<'a>(
        &self,
        from: &Path,
        to: impl Into<Destination<'a>>,
        progress: impl Fn(u64, Option<u64>),
    ) -> Result<u64, Error> {
        let to = to.into();
        let unreadable = |source: io::Error| Error::File {
            what: "file",
            path: from.to_owned(),
            source: source.into(),
        };
        let metadata = tokio::fs::metadata(from).await.map_err(unreadable)?;
        if metadata.is_dir() {
            return Err(unreadable(io::ErrorKind::IsADirectory.into()));
        }
        let open = || async { tokio::fs::File::open(from).await.map_err(unreadable) };
        if !metadata.is_file() {
            return self.upload_stream(open().await?, to, progress).await;
        }
        // Treat a size of 0 as unknown, because files in `/proc` report that size although they
        // have content.
        let bytes = Some(metadata.len()).filter(|bytes| *bytes > 0);
        let progress = &progress;
        let attempt = |node: NodeAddress| async move {
            let body = FileUploadBody { file: open().await?, bytes, sent: Arc::default() };
            self.upload_to_node(&node, body, to, progress).await
        };
        self.try_each_node(attempt).await
    }

    /// Like [`Client::upload`], but reads an open file, pipe or socket from its current position.
    /// Such input cannot be read twice, so the client picks a reachable node first and makes only
    /// one attempt.
    ///
    /// # Errors
    /// As for [`Client::upload`].
    pub async fn upload_stream<'a>(
        &self,
        from: impl Into<tokio::fs::File>,
        to: impl Into<Destination<'a>>,
        progress: impl Fn(u64, Option<u64>),
    ) -> Result<u64, Error> {
        let ping = |node: NodeAddress| async move {
            self.caller.http_get(&node, "/health/live").await.map(|_| node)
        };
        let node = self.try_each_node(ping).await?;
        let body = FileUploadBody { file: from.into(), bytes: None, sent: Arc::default() };
        self.upload_to_node(&node, body, to.into(), &progress).await
    }

    /// Writes the file `from`, which is `BUCKET/PATH`, to `to`, and returns its size. `progress`
    /// gets the bytes received so far, and the size.
    ///
    /// # Errors
    /// [`Error::Transfer`] if there is no such file, and [`Error::Answer`] if the bytes do not
    /// match the file's SHA-256. Discard what was written before an error.
    pub async fn download(
        &self,
        from: &str,
        to: &mut impl Write,
        progress: impl Fn(u64, Option<u64>),
    ) -> Result<u64, Error> {
        let open = |node: NodeAddress| async move {
            self.caller.http_get(&node, "/health/live").await?;
            let request = self.send_bucket_file_request(
                &node,
                Method::GET,
                from.into(),
                RequestBody::default(),
            );
            let response = tokio::time::timeout(DOWNLOAD_HEAD_WAIT, request).await;
            Ok((response.map_err(|late| unreachable_error(&node, late))??, node))
        };
        let (response, node) = self.try_each_node(open).await?;
        let (head, mut body) = response.into_parts();
        let Some(etag) = head.headers.get(ETAG) else {
            return Err(Error::Transfer {
                status: 400,
                text: "a file's path is BUCKET/PATH".into(),
            });
        };
        let bytes = body.size_hint().exact();
        let mut hash = Sha256::new();
        let mut received = 0;
        let silence = self.caller.timeouts.response_timeout;
        while let Some(frame) = tokio::time::timeout(silence, body.frame())
            .await
            .map_err(|late| unreachable_error(&node, late))?
        {
            let frame = frame.map_err(|error| unreachable_error(&node, error))?;
            let chunk = frame.into_data().unwrap_or_default();
            to.write_all(&chunk).map_err(Error::Write)?;
            hash.update(&chunk);
            received += chunk.len() as u64;
            progress(received, bytes);
        }
        if *etag != format!("\"{}\"", hex(&hash.finalize())) {
            let reason = "the bytes do not match the file's SHA-256".to_owned();
            return Err(Error::Answer { address: node.to_string(), method: "GET".into(), reason });
        }
        to.flush().map_err(Error::Write).and(Ok(received))
    }
}
