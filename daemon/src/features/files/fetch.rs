//! Downloads a file into this node's file store, from any member that has an intact copy.

use super::with_file_store;
use crate::cluster::peer_download::{PeerDownloadError, PeerDownloadRequest};
use crate::cluster::peer_rpc::PeerRpcError;
use crate::engine::Engine;
use crate::engine::peer_request::{PeerRequest, Refusal, Route};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::bucket_files::FileDigestAndSize;
use tiebeam_proto::report;
use tiebeamd_store::keyed_concurrency_limiter::KeyedLimiterGuard;
use tokio::sync::Semaphore;

const LARGE_FILE_BYTES: u64 = 4 << 20;
/// Limits the hashing of large files to two at a time, because logins and commands need threads
/// from the blocking pool too.
static LONG_HASHES: Semaphore = Semaphore::const_new(2);

/// A peer endpoint that serves a stored file in chunks: its name in the URL path, and its chunk
/// size.
#[derive(Clone, Copy, Debug)]
pub struct ChunkRoute {
    pub name: &'static str,
    pub chunk_bytes: usize,
}

/// The endpoint for firmware images. Older daemon versions have no other endpoint, and expect
/// chunks of this size.
pub const IMAGE_ROUTE: ChunkRoute = ChunkRoute { name: "image", chunk_bytes: 4 << 20 };
/// The endpoint for bucket files and plug-ins. Its chunks are smaller than those of images, because
/// many transfers may run at once.
pub const FILE_ROUTE: ChunkRoute = ChunkRoute { name: "file", chunk_bytes: 512 << 10 };

#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    #[error("the disk is nearly full")]
    DiskFull,
    #[error("no node that answers has the file")]
    Missing,
    #[error("the transfer broke off: {}", report::chain(.0))]
    Interrupted(PeerRpcError),
    #[error("{0}")]
    Write(io::Error),
}

impl From<io::Error> for FetchError {
    fn from(error: io::Error) -> FetchError {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => FetchError::DiskFull,
            _ => FetchError::Write(error),
        }
    }
}

/// Whether the data directory's disk would still have its minimum of free space after `bytes` are
/// written.
pub fn has_room_for(engine: &Engine, bytes: u64) -> bool {
    engine.space.has_room_for(&engine.data, bytes, &engine.settings.load().disk)
}

/// Whether this node stores every bucket file that the latest replicated state lists. Only sizes
/// and the results of earlier hash checks are used, so nothing is hashed.
pub async fn has_all_files(engine: &Engine) -> bool {
    let Ok(state) = engine.linearizable_state().await else { return false };
    let check = with_file_store(engine, move |store| {
        Ok(state.files.values().all(|file| {
            let digest = file.sha256.to_string();
            store.file_size(&digest) == Some(file.bytes) && !store.is_known_to_be_damaged(&digest)
        }))
    });
    check.await.unwrap_or(false)
}

/// Returns whether this node's copy of a file is intact, together with the caller's concurrency
/// permit `permit`. The check runs on a blocking thread, which continues even if the caller is
/// cancelled. That thread therefore holds `permit`, and any `LONG_HASHES` permit, until it is done.
async fn verify_local_file(
    engine: &Engine,
    content: FileDigestAndSize,
    permit: KeyedLimiterGuard,
) -> io::Result<(bool, KeyedLimiterGuard)> {
    let digest = content.sha256.to_string();
    let name = digest.clone();
    let is_large = content.bytes > LARGE_FILE_BYTES;
    let needs_long_hash =
        is_large && with_file_store(engine, move |store| Ok(store.needs_hashing(&name))).await?;
    let hashing = match needs_long_hash {
        true => LONG_HASHES.acquire().await.ok(),
        false => None,
    };
    let verified = with_file_store(engine, move |store| {
        let _hashing = hashing;
        store.postpone_garbage_collection(&digest);
        Ok((store.has_intact_file(&digest), permit))
    });
    verified.await
}

/// Ensures that this node's file store has an intact copy of a file, and downloads one if
/// necessary. `first` is the member to ask first.
pub async fn fetch_file_if_missing(
    engine: &Engine,
    content: FileDigestAndSize,
    route: ChunkRoute,
    first: Option<u64>,
) -> Result<(), FetchError> {
    let digest = content.sha256.to_string();
    let permit = engine.pending_files.digests.acquire(&digest).await;
    let (is_stored, _permit) = verify_local_file(engine, content, permit).await?;
    if is_stored {
        return Ok(());
    }
    if !has_room_for(engine, content.bytes) {
        return Err(FetchError::DiskFull);
    }
    let mut members = engine.cluster.other_members();
    // Skip offline members, but only on the master. Followers rarely hear from each other, so a
    // follower cannot tell which members are down.
    members.retain(|member| !engine.is_master() || engine.cluster.is_online(*member));
    members.sort_by_key(|member| Some(*member) != first);
    let mut failure = FetchError::Missing;
    for member in members {
        let wanted = PeerDownloadRequest {
            member: Some(member),
            path: format!("/{}/{digest}", route.name),
            chunk_bytes: route.chunk_bytes,
            bytes_max: content.bytes,
            sha256: Some(&digest),
            pause: Duration::ZERO,
        };
        let file = with_file_store(engine, |store| store.begin_receive()).await?;
        match engine.cluster.download(&wanted, file, || has_room_for(engine, 0)).await {
            Ok(file) => {
                with_file_store(engine, |store| store.commit(file)).await?;
                return Ok(());
            }
            Err(PeerDownloadError::Stopped) => return Err(FetchError::DiskFull),
            Err(PeerDownloadError::Write(error)) => return Err(error.into()),
            Err(PeerDownloadError::Remote { source, .. })
                if source.is_cut_off() || matches!(source, PeerRpcError::Stalled) =>
            {
                failure = FetchError::Interrupted(source);
            }
            Err(error) => tracing::debug!(digest, member, why = report::chain(&error), "no file"),
        }
    }
    Err(failure)
}

#[derive(serde::Serialize, serde::Deserialize)]
pub struct HasAllFilesRequest;

impl PeerRequest for HasAllFilesRequest {
    const ROUTE: Route = Route::get("has-all-files");
    type Response = bool;

    async fn serve(self, engine: &Arc<Engine>) -> Result<Self::Response, Refusal> {
        Ok(has_all_files(engine).await)
    }
}
