//! Copies a command's output (a blob) to two more nodes, before the command counts as ended.
//!
//! The node that has the output asks a member to store the blob, and that member then fetches and
//! verifies the blob. A node therefore never accepts bytes that it did not request. An unreachable
//! member does not delay the end of the command. The job record lists the nodes that have a copy,
//! and `blob_repair` creates the missing copies later.

use crate::cluster::ClusterHandle;
use crate::cluster::peer_download::{PeerDownloadError, PeerDownloadRequest};
use crate::cluster::peer_rpc::{self, PeerRpcError};
use crate::engine::Engine;
use crate::engine::record_lookup::is_job_archived;
use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};
use sha2::{Digest, Sha256};
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::State;
use tiebeam_core::job::live::parse_job_id;
use tiebeam_core::membership::RaftId;
use tiebeam_proto::record::CommandRecord;
use tiebeam_proto::{canonical, report};
use tiebeamd_store::blobs::job_references::{JobsReferencingBlob, NAMED_MAX};
use tiebeamd_store::blobs::{BYTES_MAX, BlobError, PIECE_BYTES, is_digest};
use tokio::time::Instant;

/// Number of members that hold a blob, including the one that ran the command.
pub(super) const HOLDERS: usize = 3;
/// Maximum time by which replication delays the end of a command.
const REPLICATION_WAIT: Duration = Duration::from_secs(8);
/// The shorter replication timeout for a job that is being stopped. This timeout plus the time that
/// the command takes to stop must stay below the job's grace period.
const REPLICATION_WAIT_STOPPING: Duration = Duration::from_millis(500);
/// Time after which additional members are asked, alongside those that have not responded.
const SLOW_AFTER: Duration = Duration::from_secs(4);
/// Timeout for fetching a blob. The fetch continues even if the requester has stopped waiting.
const FETCH_WAIT: Duration = Duration::from_secs(600);
/// Maximum size of an output that is returned in one response.
const RESPONSE_BYTES_MAX: u64 = 16 << 20;

#[derive(Debug, thiserror::Error)]
pub enum BlobFetchError {
    #[error("there is too little room on the disk")]
    DiskFull,
    #[error(transparent)]
    Download(PeerDownloadError),
    /// The blob cannot be stored.
    #[error("it cannot be stored")]
    Blob(#[source] BlobError),
    /// The fetch timed out, or this node is stopping.
    #[error("it was given up")]
    Aborted,
}

#[derive(Debug, thiserror::Error)]
pub enum CommandOutputReadError {
    /// No reachable member has the output.
    #[error("the whole output is missing: no node that answers has it ({0})")]
    Missing(String),
    /// The output is too long for one response.
    #[error("the whole output is longer than the {RESPONSE_BYTES_MAX} bytes of an answer")]
    TooLong,
}

/// Sorts members by their preference as holders of this blob (rendezvous hashing). The order
/// differs per blob, and is the same on every node.
pub(super) fn rank_replica_candidates(digest: &str, mut members: Vec<u64>) -> Vec<u64> {
    let rank = |raft_id: &u64| {
        let mut hash = Sha256::new();
        hash.update(digest);
        hash.update(raft_id.to_le_bytes());
        hash.finalize()
    };
    members.sort_by_cached_key(rank);
    members
}

/// The other members that are online.
pub(super) fn online_peers(engine: &Engine) -> Vec<u64> {
    let mut others = engine.cluster.other_members();
    others.retain(|member| engine.cluster.is_reachable(*member));
    others
}

/// Maximum time by which replication delays the end of a command. It is shorter if the job is being
/// stopped.
pub const fn replication_timeout(is_stopping: bool) -> Duration {
    if is_stopping { REPLICATION_WAIT_STOPPING } else { REPLICATION_WAIT }
}

/// Copies the output of a local command to two more members, and returns the sorted ids of the
/// nodes that have a copy. The `blob_repair` loop later creates any copies that are not made within
/// `timeout`.
pub async fn replicate_output(
    engine: &Engine,
    job: &str,
    digest: &str,
    timeout: Duration,
) -> Vec<u32> {
    let refs = JobsReferencingBlob::for_job(job);
    let added = engine.host.blobs().add_refs(digest, &refs);
    if let Err(error) = added.and_then(|all| compact_blob_refs(engine, digest, &all)) {
        tracing::warn!(digest, why = report::chain(&error), "a blob has no job's mark");
    }
    let others = rank_replica_candidates(digest, online_peers(engine));
    let now = Instant::now();
    let timeouts = BlobReplicationDeadlines { slow: now + SLOW_AFTER, until: now + timeout };
    let request = |member| request_replica(engine, member, digest, &refs, timeouts.until);
    let mut holders = place_replicas(&others, HOLDERS - 1, timeouts, request).await;
    holders.push(engine.identity.raft_id());
    if holders.len() < HOLDERS.min(engine.applied.state().members.len()) {
        tracing::warn!(job, digest, ?holders, "an output has fewer copies than it should");
        engine.host.blobs().mark_under_replicated(digest);
    }
    let mut nodes: Vec<u32> = holders.into_iter().map(|member| RaftId(member).node()).collect();
    nodes.sort_unstable();
    nodes
}

#[derive(Clone, Copy, Debug)]
pub(super) struct BlobReplicationDeadlines {
    /// The time at which additional members are asked, alongside those that have not responded.
    pub slow: Instant,
    /// The deadline for all requests.
    pub until: Instant,
}

/// Requests copies from `wanted` members concurrently, and tries the next member for each one that
/// refuses. Returns the members that stored a copy.
pub(super) async fn place_replicas<F: Future<Output = bool>>(
    members: &[u64],
    wanted: usize,
    timeouts: BlobReplicationDeadlines,
    ask: impl Fn(u64) -> F,
) -> Vec<u64> {
    let ask = &ask;
    let mut next = members.iter().map(|member| async move { (*member, ask(*member).await) });
    let mut pending: FuturesUnordered<_> = next.by_ref().take(wanted).collect();
    let mut holders = Vec::new();
    let mut in_time = true;
    while holders.len() < wanted && !pending.is_empty() {
        tokio::select! {
            biased;
            Some((member, stored)) = pending.next() => match stored {
                true => holders.push(member),
                false => pending.extend(next.next()),
            },
            () = tokio::time::sleep_until(timeouts.until) => break,
            () = tokio::time::sleep_until(timeouts.slow), if in_time => {
                in_time = false;
                pending.extend(next.by_ref().take(wanted - holders.len()));
            }
        }
    }
    holders
}

/// Asks one member to store a copy, and returns whether it did.
pub(super) async fn request_replica(
    engine: &Engine,
    member: u64,
    digest: &str,
    refs: &JobsReferencingBlob,
    until: Instant,
) -> bool {
    let limit = until.saturating_duration_since(Instant::now());
    let result = ask_member_to_store_blob(&engine.cluster, member, digest, refs, limit).await;
    if let Err(error) = &result {
        let node = RaftId(member).node();
        let why = report::chain(error);
        tracing::warn!(digest, node, why, "a node did not store a copy");
    }
    result.is_ok()
}

/// Shortens the list of jobs that reference a stored command output (blob), once the list exceeds
/// `NAMED_MAX`. The ids of jobs that have moved to the history are replaced by one number, an upper
/// bound on the indexes of their history records.
fn compact_blob_refs(
    engine: &Engine,
    digest: &str,
    all: &JobsReferencingBlob,
) -> Result<(), BlobError> {
    if all.job_ids().len() <= NAMED_MAX {
        return Ok(());
    }
    // Take the upper bound on the record indexes from the replicated state, not from this node's
    // history files. The files may not contain the records of the newest finished jobs yet.
    let state = engine.applied.state();
    engine.host.blobs().compact_refs(digest, |job| is_job_archived(&state, job), state.chain.index)
}

/// Fetches a blob from the member that asked this node to store a copy. The fetch continues even if
/// that member stops waiting, so that the copy is already here when the member asks again.
///
/// # Errors
/// The blob could not be fetched or stored.
pub async fn fetch_and_store_blob(
    engine: &Arc<Engine>,
    from: u64,
    digest: &str,
    refs: JobsReferencingBlob,
) -> Result<(), BlobFetchError> {
    let blobs = engine.host.blobs();
    if let Some(all) = blobs.add_refs_if_present(digest, &refs).map_err(BlobFetchError::Blob)? {
        return compact_blob_refs(engine, digest, &all).map_err(BlobFetchError::Blob);
    }
    let permit = blobs.acquire_fetch_permit(digest).await;
    // Check again, because another task may have fetched the blob while this task waited for its
    // turn to fetch.
    if blobs.add_refs_if_present(digest, &refs).map_err(BlobFetchError::Blob)?.is_some() {
        return Ok(());
    }
    let engine = engine.clone();
    let digest = digest.to_owned();
    let fetching = tokio::spawn(async move {
        let _permit = permit;
        tokio::select! {
            fetched = download_blob(&engine, from, &digest, &refs) => fetched,
            () = tokio::time::sleep(FETCH_WAIT) => Err(BlobFetchError::Aborted),
            () = engine.stop.cancelled() => Err(BlobFetchError::Aborted),
        }
    });
    fetching.await.unwrap_or(Err(BlobFetchError::Aborted))
}

async fn download_blob(
    engine: &Engine,
    from: u64,
    digest: &str,
    refs: &JobsReferencingBlob,
) -> Result<(), BlobFetchError> {
    let blobs = engine.host.blobs().clone();
    let incoming = blobs.begin_receive().map_err(BlobFetchError::Blob)?;
    let wanted = PeerDownloadRequest {
        member: Some(from),
        path: format!("/blob/{digest}"),
        chunk_bytes: PIECE_BYTES,
        bytes_max: BYTES_MAX,
        sha256: Some(digest),
        pause: Duration::ZERO,
    };
    // The free space is checked before each chunk, because other writers may use it up meanwhile.
    let downloaded = engine.cluster.download(&wanted, incoming, || engine.space.has_enough_space());
    let incoming = downloaded.await.map_err(|error| match error {
        PeerDownloadError::Stopped => BlobFetchError::DiskFull,
        other => BlobFetchError::Download(other),
    })?;
    let refs = refs.clone();
    let digest = digest.to_owned();
    let finished =
        tokio::task::spawn_blocking(move || blobs.verify_and_commit(incoming, &digest, &refs))
            .await;
    finished.unwrap_or(Err(BlobError::InvalidDigest)).map_err(BlobFetchError::Blob)
}

/// Returns a command's complete output. The output comes from the job record unless it is truncated
/// there, and otherwise from any member whose copy matches the digest.
///
/// # Errors
/// No reachable member has the output, or it is too long for one response.
pub async fn read_full_output(
    engine: &Arc<Engine>,
    command: &CommandRecord,
) -> Result<String, CommandOutputReadError> {
    let digest = command.output_sha256.as_deref().filter(|digest| is_digest(digest));
    let Some(digest) = digest.filter(|_| command.truncated) else {
        return Ok(command.output.clone());
    };
    for member in members_to_ask_for_output(engine, command) {
        if let Some(bytes) = read_verified_blob(engine, member, digest).await? {
            return Ok(String::from_utf8_lossy(&bytes).into_owned());
        }
    }
    Err(missing_output_error(command))
}

/// Returns up to [`PIECE_BYTES`] of a command's output, starting at byte `from`, and whether that
/// is the last piece. If the job record contains the complete, unaltered output, the piece is read
/// from the record instead of from a separate file.
///
/// # Errors
/// No reachable member has the output.
pub async fn read_output_chunk(
    engine: &Arc<Engine>,
    command: &CommandRecord,
    from: u64,
) -> Result<(Vec<u8>, bool), CommandOutputReadError> {
    let is_exact = !command.truncated && command.holders.is_empty();
    let digest = command.output_sha256.as_deref().filter(|digest| is_digest(digest));
    let Some(digest) = digest.filter(|_| !is_exact) else {
        // No separate file holds this output. If the record has all of it, read it from there. If
        // the record has only a part, the full output was never stored, so return no bytes.
        let inline = if is_exact { command.output.as_bytes() } else { &[] };
        let from = usize::try_from(from).unwrap_or(usize::MAX).min(inline.len());
        let rest = inline.get(from..).unwrap_or_default();
        let piece = rest.get(..PIECE_BYTES).unwrap_or(rest);
        return Ok((piece.to_vec(), piece.len() == rest.len()));
    };
    if from == 0 {
        // Before serving the first piece, verify this node's copy of the output, and delete it if
        // it is corrupt. The digest covers only the whole output, so corruption cannot be detected
        // piece by piece.
        delete_blob_if_corrupt(engine, digest).await;
    }
    for member in members_to_ask_for_output(engine, command) {
        if let Some(piece) = read_blob_chunk(engine, member, digest, from).await {
            let is_last = piece.len() < PIECE_BYTES;
            return Ok((piece, is_last));
        }
    }
    Err(missing_output_error(command))
}

/// The members to try for a command's output: this node, then the holders listed in the record,
/// then the others.
fn members_to_ask_for_output(engine: &Engine, command: &CommandRecord) -> Vec<u64> {
    let mut others = engine.cluster.other_members();
    others.sort_by_key(|member| !command.holders.contains(&RaftId(*member).node()));
    std::iter::once(engine.identity.raft_id()).chain(others).collect()
}

fn missing_output_error(command: &CommandRecord) -> CommandOutputReadError {
    CommandOutputReadError::Missing(match command.holders.as_slice() {
        [] => "no copies were made".to_owned(),
        nodes => format!("it was on nodes {nodes:?}"),
    })
}

/// Reads a piece of a blob from `member`, which may be this node.
async fn read_blob_chunk(
    engine: &Arc<Engine>,
    member: u64,
    digest: &str,
    at: u64,
) -> Option<Vec<u8>> {
    if member == engine.identity.raft_id() {
        return engine.host.blobs().read_chunk(digest, at).ok();
    }
    let piece = request_blob_chunk(&engine.cluster, member, digest, at).await;
    piece.ok().map(|piece| piece.to_vec())
}

/// Reads a complete blob from `member`. Returns `None` if a piece is missing or the digest does not
/// match.
async fn read_verified_blob(
    engine: &Arc<Engine>,
    member: u64,
    digest: &str,
) -> Result<Option<Vec<u8>>, CommandOutputReadError> {
    let mut content = Vec::new();
    loop {
        let piece = read_blob_chunk(engine, member, digest, content.len() as u64).await;
        let Some(piece) = piece else { return Ok(None) };
        content.extend_from_slice(&piece);
        if content.len() as u64 > RESPONSE_BYTES_MAX {
            return Err(CommandOutputReadError::TooLong);
        }
        if piece.len() < PIECE_BYTES {
            break;
        }
    }
    let is_intact = canonical::hex(&Sha256::digest(&content)) == digest;
    if !is_intact && member == engine.identity.raft_id() {
        delete_blob_if_corrupt(engine, digest).await;
    }
    Ok(is_intact.then_some(content))
}

/// Deletes this node's copy of a blob if the copy is corrupt. A node with an intact copy later
/// restores the deleted copy.
pub(super) async fn delete_blob_if_corrupt(engine: &Engine, digest: &str) {
    let blobs = engine.host.blobs().clone();
    let digest = digest.to_owned();
    let removed = tokio::task::spawn_blocking(move || blobs.remove_if_corrupt(&digest)).await;
    if let Ok(Err(error)) = removed {
        tracing::warn!(why = report::chain(&error), "an output cannot be read here");
    }
}

/// Whether `refs`, the references to a stored command output, names only job ids and history record
/// indexes that the cluster has already assigned according to `state`.
pub fn are_blob_refs_already_issued(state: &State, refs: &JobsReferencingBlob) -> bool {
    let is_assigned =
        |job: &String| parse_job_id(job).is_none_or(|(_, sequence)| sequence <= state.last_job);
    refs.collapsed_up_to_record() <= state.chain.index && refs.job_ids().iter().all(is_assigned)
}

/// Requests a piece of a blob from `member`, starting at byte `at`. The last piece is shorter than
/// `PIECE_BYTES`.
async fn request_blob_chunk(
    cluster: &ClusterHandle,
    member: u64,
    digest: &str,
    at: u64,
) -> Result<Bytes, PeerRpcError> {
    cluster.get_from_peer(member, format!("/blob/{digest}/{at}"), PIECE_BYTES).await
}

/// Asks a member to fetch, verify and store one of this node's blobs, with the references `refs`.
async fn ask_member_to_store_blob(
    cluster: &ClusterHandle,
    member: u64,
    digest: &str,
    refs: &JobsReferencingBlob,
    limit: Duration,
) -> Result<(), PeerRpcError> {
    let request = peer_rpc::build_post_request(format!("/blob/{digest}"), refs.to_text());
    cluster.request_peer(member, request, limit).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[tokio::test]
    async fn other_members_replace_a_slow_one() {
        // 1 never answers, 2 refuses, the others keep a copy.
        let ask = |member: u64| async move {
            match member {
                1 => std::future::pending().await,
                2 => false,
                _ => true,
            }
        };
        let far = Instant::now() + Duration::from_secs(3_600);
        let far_off = BlobReplicationDeadlines { slow: far, until: far };
        let soon = BlobReplicationDeadlines { slow: Instant::now(), until: far };
        let replicate = |members: &'static [u64], pace| place_replicas(members, 2, pace, ask);
        assert_eq!(replicate(&[3, 4, 5], far_off).await, [3, 4]);
        assert_eq!(replicate(&[2, 3, 4], far_off).await, [3, 4], "the next one does");
        assert_eq!(replicate(&[1, 3, 4], soon).await, [3, 4], "the slow one holds nobody up");
        assert_eq!(replicate(&[2, 5], far_off).await, [5], "nobody is left");
        let over = BlobReplicationDeadlines { slow: far, until: Instant::now() };
        assert_eq!(replicate(&[1, 1, 3], over).await, Vec::<u64>::new(), "the time is over");
    }

    #[test]
    fn replication_ends_within_the_grace_period_of_a_stopping_job() {
        let stops = Duration::from_micros(tiebeamd_host::STOP_GRACE_US) + replication_timeout(true);
        let given = Duration::from_micros(tiebeam_executor::job_function_driver::STOP_GRACE_US);
        assert!(stops < given, "{stops:?} of {given:?}");
    }

    #[test]
    fn the_ranking_spreads_blobs_and_is_deterministic() {
        let members: Vec<u64> = (1..=7).collect();
        let firsts: BTreeSet<u64> = (0..100)
            .map(|n| rank_replica_candidates(&format!("{n}"), members.clone())[0])
            .collect();
        assert_eq!(firsts.len(), 7);
        let reversed = members.iter().rev().copied().collect();
        assert_eq!(rank_replica_candidates("a", members), rank_replica_candidates("a", reversed));
    }

    #[test]
    fn a_future_job_has_not_left_state() {
        let state = State { last_job: 9, ..State::default() };
        assert!(is_job_archived(&state, "11.9") && !is_job_archived(&state, "11.10"));
        assert!(is_job_archived(&state, "no job"));
        let known = |text| are_blob_refs_already_issued(&state, &JobsReferencingBlob::parse(text));
        assert!(known("11.9\n") && known("") && !known("11.9\n11.10\n") && !known("records 1"));
    }
}
