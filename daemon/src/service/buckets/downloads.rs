//! Streams listings and files to clients.

use super::{TRANSFERS_MAX, acquire_transfer_permit};
use crate::engine::Engine;
use crate::features::files::fetch::{self, FILE_ROUTE, FetchError};
use crate::features::files::with_file_store;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::StatusCode;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_core::bucket_files::{self, ReplicatedBucketFileMetadata};
use tiebeamd_front::bucket_request_types::{
    BucketEndpointErrorResponse, BucketHttpReply, SILENCE_MAX,
};
use tiebeamd_front::http_response::ByteStream;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};
use tokio_util::sync::CancellationToken;

/// Concurrency limits for bucket downloads. Anonymous and authenticated downloads each have their
/// own limits.
pub(super) struct BucketDownloadConcurrencyLimits {
    transfers: Semaphore,
    /// Limits the number of file chunks in memory, including chunks that wait for a slow client.
    chunks: Semaphore,
}

impl BucketDownloadConcurrencyLimits {
    const fn new() -> BucketDownloadConcurrencyLimits {
        BucketDownloadConcurrencyLimits {
            transfers: Semaphore::const_new(TRANSFERS_MAX),
            chunks: Semaphore::const_new(4 * TRANSFERS_MAX),
        }
    }
}

pub(super) static PUBLIC_DOWNLOADS: BucketDownloadConcurrencyLimits =
    BucketDownloadConcurrencyLimits::new();
pub(super) static PRIVATE_DOWNLOADS: BucketDownloadConcurrencyLimits =
    BucketDownloadConcurrencyLimits::new();

struct DownloadChunkWithPermit {
    bytes: Vec<u8>,
    _permit: SemaphorePermit<'static>,
}

impl AsRef<[u8]> for DownloadChunkWithPermit {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

const CHUNK_BYTES: u64 = 256 << 10;
const PATHS_PER_CHUNK: usize = 256;

pub(super) fn list_buckets(state: &State) -> BucketHttpReply {
    let buckets = bucket_files::configured_buckets(&state.config);
    let text = String::from_iter(buckets.iter().flat_map(|(name, _)| [&**name, "\n"]));
    BucketHttpReply::Lines(stream::iter([Ok(Bytes::from(text))]).boxed())
}

pub(super) fn list_files(state: &State, bucket: &str) -> BucketHttpReply {
    let files = state.files.clone();
    let prefix = format!("{bucket}/");
    let mut last: Option<Arc<str>> = None;
    let chunks = std::iter::from_fn(move || {
        let mut text = String::new();
        let page = bucket_files::files_with_prefix(&files, &prefix, last.as_deref());
        for (path, _) in page.take(PATHS_PER_CHUNK) {
            text.extend([&path[prefix.len()..], "\n"]);
            last = Some(path.clone());
        }
        (!text.is_empty()).then(|| Ok(Bytes::from(text)))
    });
    BucketHttpReply::Lines(stream::iter(chunks).boxed())
}

/// Opens a bucket file for download. If this node has no verified copy of the file, fetches one
/// from another node first.
pub(super) async fn open_file(
    engine: &Engine,
    state: &State,
    path: &str,
    limits: &'static BucketDownloadConcurrencyLimits,
    stop: CancellationToken,
) -> Result<BucketHttpReply, BucketEndpointErrorResponse> {
    let not_found = || {
        BucketEndpointErrorResponse::new(StatusCode::NOT_FOUND, format!("there is no file {path}"))
    };
    let content =
        state.files.get(path).map(ReplicatedBucketFileMetadata::content).ok_or_else(not_found)?;
    let permit = acquire_transfer_permit(&limits.transfers).await?;
    let sha256 = content.sha256.to_string();
    let digest = sha256.clone();
    let open = async {
        fetch::fetch_file_if_missing(engine, content, FILE_ROUTE, None).await?;
        Ok(with_file_store(engine, move |store| store.open(&digest)).await?)
    };
    let opened = stop.run_until_cancelled(open).await.ok_or_else(super::stopping_error)?;
    let file = opened.map_err(|error| match error {
        FetchError::Missing => BucketEndpointErrorResponse::unavailable(format!(
            "{path} is listed, but no node that answers has it; start them all, or upload it again"
        )),
        other => BucketEndpointErrorResponse::unavailable(format!(
            "this node cannot get {path}: {other}"
        )),
    })?;
    let read = Box::new(move |range| stream_range(file, range, limits, permit, stop));
    Ok(BucketHttpReply::File { sha256, bytes: content.bytes, read })
}

async fn read_chunk(
    file: Arc<File>,
    range: Range<u64>,
    limits: &'static BucketDownloadConcurrencyLimits,
) -> io::Result<Bytes> {
    let permit = acquire_transfer_permit(&limits.chunks).await.or(Err(io::ErrorKind::TimedOut))?;
    let read = move || {
        let mut chunk = vec![0; (range.end - range.start) as usize];
        file.read_exact_at(&mut chunk, range.start)?;
        Ok(Bytes::from_owner(DownloadChunkWithPermit { bytes: chunk, _permit: permit }))
    };
    tokio::task::spawn_blocking(read).await?
}

/// Streams a byte range of a file. A background task reads the chunks and holds the transfer
/// permit. The task exits if the client reads nothing for `SILENCE_MAX`, so a stalled client cannot
/// keep the permit.
fn stream_range(
    file: File,
    range: Range<u64>,
    limits: &'static BucketDownloadConcurrencyLimits,
    permit: SemaphorePermit<'static>,
    stop: CancellationToken,
) -> ByteStream {
    let (sender, receiver) = mpsc::channel(1);
    let file = Arc::new(file);
    let Range { start, end } = range;
    tokio::spawn(stop.run_until_cancelled_owned(async move {
        let _permit = permit;
        for at in (start..end).step_by(CHUNK_BYTES as usize) {
            let chunk = read_chunk(file.clone(), at..end.min(at + CHUNK_BYTES), limits).await;
            if sender.send_timeout(chunk, SILENCE_MAX).await.is_err() {
                return;
            }
        }
    }));
    let chunks = stream::try_unfold((receiver, start), move |(mut receiver, at)| async move {
        if at == end {
            return Ok(None);
        }
        let chunk: Bytes = receiver.recv().await.ok_or(io::ErrorKind::TimedOut)??;
        let next = at + chunk.len() as u64;
        Ok(Some((chunk, (receiver, next))))
    });
    chunks.boxed()
}
