//! Replicates an uploaded bucket file in two steps. First, a majority of the voters stores the
//! content before the file is added to the replicated state. Then every online member updates its
//! copy in `files.folder` before the client gets its response.

use super::fetch::FetchError;
use super::{bucket_sync, with_file_store};
use crate::cluster::peer_rpc::{self, PeerRpcError};
use crate::engine::Engine;
use crate::engine::record_lookup::is_job_archived;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::bucket_files::FileDigestAndSize;
use tiebeam_core::feature_level::SITE_SAFETY;
use tiebeam_core::file_digest::FileDigest;
use tiebeam_core::membership::RaftId;
use tiebeam_proto::report;
use tiebeamd_store::crash_point::crash_point;
use tiebeamd_store::file_store::FileStoreCommitReceipt;

/// Timeout for a member to fetch an uploaded file. The timeout can be long, because HTTP/2 pings
/// detect a dead member much sooner.
const FETCH_WAIT: Duration = Duration::from_secs(3600);
/// A file up to this size travels in the request, while this node stores it too.
pub const INLINE_BYTES_MAX: usize = 64 << 10;
const COPY_WAIT: Duration = Duration::from_secs(60);
const PING_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, thiserror::Error)]
#[error("too few nodes could store the file: {}", .reasons.join("; "))]
pub struct UploadQuorumError {
    reasons: Vec<String>,
    pub has_full_disk: bool,
}

/// Asks a member to update its copy of the bucket file `path`. The member first waits until it has
/// applied the change that `job` made to the replicated state, and answers once its copy is up to
/// date.
#[derive(Debug, Serialize, Deserialize)]
pub struct SyncRequest {
    pub path: String,
    pub job: String,
}

pub fn content_of(bytes: &[u8]) -> FileDigestAndSize {
    FileDigestAndSize { sha256: FileDigest::of(bytes), bytes: bytes.len() as u64 }
}

/// Stores a file on this node. A fetch of the same content waits for it.
pub async fn store_here(
    engine: &Engine,
    bytes: Bytes,
) -> Result<FileStoreCommitReceipt, FetchError> {
    let _permit = engine.pending_files.digests.acquire(&FileDigest::of(&bytes).to_string()).await;
    if !super::fetch::has_room_for(engine, bytes.len() as u64) {
        return Err(FetchError::DiskFull);
    }
    Ok(with_file_store(engine, move |store| store.put(&bytes)).await?)
}

/// Stores a file here and on a majority. The outer error is this node's own.
pub async fn store_bytes(
    engine: &Arc<Engine>,
    bytes: Bytes,
) -> Result<Result<(), UploadQuorumError>, FetchError> {
    let here = async {
        store_here(engine, bytes.clone()).await.inspect(|_| crash_point("upload.store.after"))
    };
    if bytes.len() > INLINE_BYTES_MAX
        || !super::fetch::has_room_for(engine, 0)
        || engine.applied.state().feature_level < SITE_SAFETY
    {
        return Ok(store_on_majority(engine, content_of(&bytes), here.await?).await);
    }
    let (receipt, asked) = tokio::join!(here, ask_voters(engine, "/file-bytes", bytes.clone()));
    Ok(discard_unless(engine, asked, receipt?).await)
}

async fn discard_unless(
    engine: &Engine,
    asked: Result<(), UploadQuorumError>,
    receipt: FileStoreCommitReceipt,
) -> Result<(), UploadQuorumError> {
    if asked.is_err() {
        // The periodic garbage collection makes up for a failed removal.
        let _ = with_file_store(engine, move |store| store.undo_commit(&receipt)).await;
    }
    asked
}

/// Asks the other voters to fetch a file that this node has just stored, and returns once a
/// majority has it. The remaining voters keep fetching. If no majority stores the file, this node
/// discards its own copy.
pub async fn store_on_majority(
    engine: &Arc<Engine>,
    content: FileDigestAndSize,
    receipt: FileStoreCommitReceipt,
) -> Result<(), UploadQuorumError> {
    let asked = ask_voters(engine, "/file-store", json!(content).to_string().into()).await;
    discard_unless(engine, asked, receipt).await
}

async fn ask_voters(
    engine: &Arc<Engine>,
    route: &str,
    body: Bytes,
) -> Result<(), UploadQuorumError> {
    let state = engine.applied.state();
    let own = engine.identity.raft_id();
    let voters = Vec::from_iter(state.voters().map(|(_, voter)| voter.raft_id));
    let mut lacking = voters.len() / 2 + 1 - usize::from(voters.contains(&own));
    let ask = |member: u64| {
        let cluster = engine.cluster.clone();
        let request = peer_rpc::build_post_request(route.to_owned(), body.clone());
        let task =
            tokio::spawn(async move { cluster.request_peer(member, request, FETCH_WAIT).await });
        async move { (member, task.await.unwrap_or(Err(PeerRpcError::Timeout))) }
    };
    let mut asked = FuturesUnordered::from_iter(voters.into_iter().filter(|v| *v != own).map(ask));
    let mut refusal = UploadQuorumError { reasons: Vec::new(), has_full_disk: false };
    while lacking > 0 {
        let Some((member, answer)) = asked.next().await else {
            return Err(refusal);
        };
        let name = state.node_name(RaftId(member).node());
        match answer {
            Ok(_) => lacking -= 1,
            Err(PeerRpcError::Status { status, .. })
                if status == StatusCode::INSUFFICIENT_STORAGE =>
            {
                refusal.has_full_disk = true;
                refusal.reasons.push(format!("on {name}, {}", FetchError::DiskFull));
            }
            Err(error) => {
                let why = report::chain(&error);
                tracing::warn!(name, why, "a node did not store a file");
                refusal.reasons.push(format!("{name} did not take it: {why}"));
            }
        }
    }
    Ok(())
}

/// Waits until this node has applied the job that changed a bucket file, and then updates the local
/// copy of that file. A node that is still catching up with the raft log returns at once, and
/// updates the copy later.
pub async fn sync_path_once_job_applied(engine: &Arc<Engine>, request: &SyncRequest) {
    if !engine.cluster.is_caught_up() {
        return;
    }
    let mut applied = engine.applied.watch_applied_index();
    let is_applied = |_: &u64| is_job_archived(&engine.applied.state(), &request.job);
    let has_job =
        matches!(tokio::time::timeout(COPY_WAIT, applied.wait_for(is_applied)).await, Ok(Ok(_)));
    if has_job {
        // Sync in a separate task, so that the copy is finished even if the caller stops waiting.
        let path = request.path.as_str().into();
        let _ = tokio::spawn(bucket_sync::sync_path(engine.clone(), path)).await;
    }
}

/// Resolves when `member` stops responding. The member is pinged, because followers rarely hear
/// from each other otherwise.
async fn wait_until_member_unresponsive(engine: &Engine, member: u64) {
    let timeout = engine.cluster.election_timeout();
    while !engine.is_master() || engine.cluster.is_reachable(member) {
        tokio::time::sleep(PING_INTERVAL).await;
        let ping = peer_rpc::build_get_request("/ping".to_owned());
        if engine.cluster.request_peer(member, ping, timeout).await.is_err() {
            return;
        }
    }
}

/// Waits until every responding member has synced the changed bucket file to its disk. The other
/// members sync it when they are back.
pub async fn sync_file_on_online_members(engine: &Arc<Engine>, request: &SyncRequest) {
    let body = json!(request).to_string();
    let ask = async |member: u64| {
        let request = peer_rpc::build_post_request("/file-copy".to_owned(), body.clone());
        tokio::select! {
            _ = engine.cluster.request_peer(member, request, COPY_WAIT) => {}
            () = wait_until_member_unresponsive(engine, member) => {}
        }
    };
    let others =
        futures_util::future::join_all(engine.cluster.other_members().into_iter().map(ask));
    let all = futures_util::future::join(sync_path_once_job_applied(engine, request), others);
    let _ = tokio::time::timeout(COPY_WAIT, all).await;
}
