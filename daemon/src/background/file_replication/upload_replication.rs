//! The two steps of an upload that need the other members: a majority stores the bytes before the
//! file is listed, and every online member makes its copy before the client gets its answer.

use super::fetch::FileReplicationError;
use super::{bucket_sync, with_file_store};
use crate::background::output_replication::replicate::is_job_archived;
use crate::cluster::peer_rpc::{self, PeerRpcError};
use crate::engine::Engine;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::bucket_files::FileDigestAndSize;
use tiebeam_core::membership::RaftId;
use tiebeam_proto::report;
use tiebeamd_store::file_store::FileStoreCommitReceipt;

/// The time for a member to fetch a file. It is long, because pings detect a member that is lost.
const FETCH_WAIT: Duration = Duration::from_secs(3600);
const COPY_WAIT: Duration = Duration::from_secs(60);
const PING_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, thiserror::Error)]
#[error("too few nodes could store the file: {}", .reasons.join("; "))]
pub struct UploadQuorumError {
    reasons: Vec<String>,
    pub has_full_disk: bool,
}

/// Asks a member to answer when its disk reflects a job on a path.
#[derive(Debug, Serialize, Deserialize)]
pub struct BucketFileSyncRequest {
    pub path: String,
    pub job: String,
}

async fn ask_member_to_store(
    engine: Arc<Engine>,
    member: u64,
    content: FileDigestAndSize,
) -> Result<(), PeerRpcError> {
    let request =
        peer_rpc::build_post_request("/file-store".to_owned(), json!(content).to_string());
    engine.cluster.request_peer(member, request, FETCH_WAIT).await.map(drop)
}

/// Returns when a majority of the voters has a file that this node has stored. The other voters go
/// on fetching it. Without a majority, this node discards the file.
pub async fn store_on_majority(
    engine: &Arc<Engine>,
    content: FileDigestAndSize,
    receipt: FileStoreCommitReceipt,
) -> Result<(), UploadQuorumError> {
    let state = engine.applied.state();
    let own = engine.identity.raft_id();
    let voters = Vec::from_iter(state.voters().map(|(_, voter)| voter.raft_id));
    let mut lacking = voters.len() / 2 + 1 - usize::from(voters.contains(&own));
    let ask = |member: u64| {
        let task = tokio::spawn(ask_member_to_store(engine.clone(), member, content));
        async move { (member, task.await.unwrap_or(Err(PeerRpcError::Timeout))) }
    };
    let mut asked = FuturesUnordered::from_iter(voters.into_iter().filter(|v| *v != own).map(ask));
    let mut refusal = UploadQuorumError { reasons: Vec::new(), has_full_disk: false };
    while lacking > 0 {
        let Some((member, answer)) = asked.next().await else {
            // The sweep removes a file that cannot be removed now.
            let _ = with_file_store(engine, move |store| store.undo_commit(&receipt)).await;
            return Err(refusal);
        };
        let name = state.node_name(RaftId(member).node());
        match answer {
            Ok(()) => lacking -= 1,
            Err(PeerRpcError::Status { status, .. })
                if status == StatusCode::INSUFFICIENT_STORAGE =>
            {
                refusal.has_full_disk = true;
                refusal.reasons.push(format!("on {name}, {}", FileReplicationError::DiskFull));
            }
            Err(error) => {
                tracing::warn!(name, why = report::chain(&error), "a node did not store a file");
                refusal.reasons.push(format!("{name} did not take it"));
            }
        }
    }
    Ok(())
}

/// Returns when this node has applied the job and tried to bring the path up to date. A node that
/// is still catching up does so later.
pub async fn sync_path_after_job(engine: &Arc<Engine>, request: &BucketFileSyncRequest) {
    if !engine.cluster.is_caught_up() {
        return;
    }
    let mut applied = engine.applied.watch_applied_index();
    let is_applied = |_: &u64| is_job_archived(&engine.applied.state(), &request.job);
    let has_job =
        matches!(tokio::time::timeout(COPY_WAIT, applied.wait_for(is_applied)).await, Ok(Ok(_)));
    if has_job {
        // A task of its own finishes the copy even if the caller stops waiting.
        let path = request.path.as_str().into();
        let _ = tokio::spawn(bucket_sync::sync_path(engine.clone(), path)).await;
    }
}

/// Returns when a member does not answer. A follower must ask, because followers seldom hear from
/// each other.
async fn wait_until_member_unresponsive(engine: &Engine, member: u64) {
    let timeout = engine.cluster.election_timeout();
    while !engine.is_master() || engine.cluster.is_online(member) {
        tokio::time::sleep(PING_INTERVAL).await;
        let ping = peer_rpc::build_get_request("/ping".to_owned());
        if engine.cluster.request_peer(member, ping, timeout).await.is_err() {
            return;
        }
    }
}

/// Waits until every member that answers has made its copy. The others make theirs later.
pub async fn sync_on_online_members(engine: &Arc<Engine>, request: &BucketFileSyncRequest) {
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
    let all = futures_util::future::join(sync_path_after_job(engine, request), others);
    let _ = tokio::time::timeout(COPY_WAIT, all).await;
}
