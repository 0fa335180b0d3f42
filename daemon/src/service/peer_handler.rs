//! Handles peers' raft messages, reports and requests.
//!
//! A peer is a member whose certificate was verified. This node trusts a peer's statement of who
//! made a forwarded call, but grants the peer no other authority. A peer may submit only proposals
//! that report its own results and observations.

use super::peer_file_requests;
use crate::background::output_replication::replicate;
use crate::cluster::peer::{PeerId, PeerMessageHandler};
use crate::cluster::stop_notice::PeerShutdownNotice;
use crate::cluster::{
    ClusterHandle, DurableHistoryRangesReport, FRAME_HISTORIES, FRAME_RAFT, FRAME_REPORT,
    FRAME_STOP_REASON, MemberProgressReport, open_snapshot_files,
};
use crate::engine::Engine;
use crate::engine::checkpoint_signer::own_public_key;
use crate::local::keys::ca_files;
use crate::service::forward_to_master::{ForwardedCall, encode_response};
use crate::state::metrics::LastRetryFailureTime;
use crate::state::raft_inbox::RaftInbox;
use crate::state::raft_thread::RaftThreadMessage;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Method, Request, Response, StatusCode};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use serde_json::Value;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, OnceLock, Weak};
use tiebeam_core::raft_proposal::{Body, Proposal};
use tiebeam_proto::{ErrorCode, RpcError};
use tiebeam_replica::recovery::SNAPSHOT_FOLDER;
use tiebeam_replica::snapshot::{CHUNK_BYTES, snapshot_path};
use tiebeamd_front::service_trait::{
    AuthMethod, AuthenticatedCaller, LoginSourceAddress, RpcCallContext, WebSocketLoginValidity,
};
use tiebeamd_store::blobs::is_digest;
use tiebeamd_store::blobs::job_references::{JobsReferencingBlob, TEXT_BYTES_MAX};

/// The maximum size of a request body. It must hold a call with its metadata, or a proposal.
const BODY_MAX: usize = 2 * tiebeam_proto::limits::CALL_BYTES_MAX;

pub type PeerResponse = Response<BoxBody<Bytes, io::Error>>;

/// Handles the frames and HTTP requests that arrive on peer connections.
pub struct PeerRequestHandler {
    cluster: Arc<ClusterHandle>,
    raft: Arc<RaftInbox>,
    engine: OnceLock<Weak<Engine>>,
}

impl PeerRequestHandler {
    /// Creates a handler without an engine. Requests get a 503 until the engine is attached.
    pub fn new(cluster: Arc<ClusterHandle>, raft: Arc<RaftInbox>) -> PeerRequestHandler {
        PeerRequestHandler { cluster, raft, engine: OnceLock::new() }
    }

    /// Attaches the engine, so that requests are served.
    pub fn attach_engine(&self, engine: &Arc<Engine>) {
        // Ignore the result. `set` fails only on a second call, and startup attaches the engine
        // once.
        let _ = self.engine.set(Arc::downgrade(engine));
    }
}

impl PeerMessageHandler for PeerRequestHandler {
    fn on_frame(&self, from: u64, kind: u8, frame: Bytes) {
        match kind {
            FRAME_RAFT => {
                // The send fails only during shutdown.
                self.raft.step_or_send(RaftThreadMessage::Message { from, bytes: frame });
            }
            FRAME_REPORT => match MemberProgressReport::decode(&frame) {
                Some(report) => self.cluster.store_member_report(from, report),
                None => tracing::warn!(from, "a node's report cannot be read"),
            },
            FRAME_HISTORIES => match DurableHistoryRangesReport::decode(&frame) {
                // The frame lists the range of history records that each member has on disk. Accept
                // it only from the current leader, because a former leader's report may be stale.
                Some(_) if !self.cluster.is_following(from) => {}
                Some(DurableHistoryRangesReport(held)) => {
                    self.raft.send(RaftThreadMessage::DurableRanges(held));
                }
                None => {
                    tracing::warn!(from, "a leader's report on the nodes' histories cannot be read")
                }
            },
            FRAME_STOP_REASON => match PeerShutdownNotice::decode(&frame) {
                Some(notice) => self.cluster.stop_notices.insert(from, notice),
                None => tracing::warn!(from, "a node's stop notice cannot be read"),
            },
            other => tracing::debug!(from, kind = other, "a frame of a later version is dropped"),
        }
    }

    fn on_refused(&self, peer: u64) {
        self.raft.send(RaftThreadMessage::Refused { peer, rank: self.cluster.campaign_rank() });
    }

    fn on_unreachable(&self, peer: u64) {
        self.raft.send(RaftThreadMessage::Unreachable(peer));
    }

    fn on_request(
        &self,
        from: PeerId,
        request: Request<Incoming>,
    ) -> BoxFuture<'static, PeerResponse> {
        let engine = self.engine.get().and_then(Weak::upgrade);
        Box::pin(async move {
            match engine {
                Some(engine) => route_peer_request(engine, from, request).await,
                None => error_response(StatusCode::SERVICE_UNAVAILABLE, "this node is starting"),
            }
        })
    }
}

pub(super) fn plain_response(status: StatusCode, body: impl Into<Bytes>) -> PeerResponse {
    let body = Full::new(body.into()).map_err(|never| match never {}).boxed();
    let mut answer = Response::new(body);
    *answer.status_mut() = status;
    answer
}

pub(super) fn error_response(status: StatusCode, why: &'static str) -> PeerResponse {
    plain_response(status, why.as_bytes())
}

async fn route_peer_request(
    engine: Arc<Engine>,
    from: PeerId,
    request: Request<Incoming>,
) -> PeerResponse {
    let (parts, body) = request.into_parts();
    let body = match Limited::new(body, BODY_MAX).collect().await {
        Ok(body) => body.to_bytes(),
        Err(_) => return error_response(StatusCode::PAYLOAD_TOO_LARGE, "the body is too long"),
    };
    let path: Vec<&str> = parts.uri.path().trim_matches('/').split('/').collect();
    match (&parts.method, path.as_slice()) {
        (&Method::POST, ["call"]) => handle_forwarded_call(engine, from, &body).await,
        (&Method::POST, ["call-stop", number]) => stop_forwarded_call(&engine, from, number),
        (&Method::POST, ["propose"]) => handle_proposal(&engine, from, &body).await,
        (&Method::GET, ["snapshot", index, at]) => serve_snapshot_chunk(&engine, index, at).await,
        (&Method::GET, ["history", first, last]) => serve_history_batch(&engine, first, last).await,
        (&Method::GET, ["blobs"]) => list_stored_outputs(&engine).await,
        (&Method::GET, ["blob", digest, at]) => serve_output_chunk(&engine, digest, at).await,
        (&Method::POST, ["blob", digest]) => {
            replicate_command_output(&engine, from, digest, &body).await
        }
        (&Method::GET, ["printed", job, key, at]) if engine.cluster.is_following(from.raft_id) => {
            let own = engine.identity.node_id;
            let at = at.parse().unwrap_or(0);
            let piece =
                crate::pipeline::live_command_output::read_chunk(&engine, own, (job, key), at)
                    .await;
            plain_response(StatusCode::OK, piece.unwrap_or_default())
        }
        (&Method::GET, ["ping"]) => plain_response(StatusCode::OK, Bytes::new()),
        (&Method::GET, ["public-key"]) => {
            plain_response(StatusCode::OK, own_public_key(&engine).unwrap_or_default())
        }
        (&Method::GET, ["ca-key", which @ ..]) => {
            serve_ca_key(&engine, from, which.first().copied())
        }
        (&Method::GET, ["cluster-key", number]) => serve_cluster_key(&engine, from, number),
        (&Method::POST, ["certificate"]) => issue_certificate(&engine, from, &body),
        route => peer_file_requests::route_request(engine, from, route, &body).await,
    }
}

/// Handles a call that a follower forwarded.
async fn handle_forwarded_call(engine: Arc<Engine>, from: PeerId, body: &[u8]) -> PeerResponse {
    let Ok(forwarded) = serde_json::from_slice::<ForwardedCall>(body) else {
        return error_response(StatusCode::BAD_REQUEST, "the call cannot be read");
    };
    plain_response(
        StatusCode::OK,
        encode_response(run_forwarded_call(&engine, from, forwarded).await),
    )
}

/// Makes a forwarded call return at once, because the forwarding node is shutting down.
fn stop_forwarded_call(engine: &Engine, from: PeerId, number: &str) -> PeerResponse {
    match number
        .parse()
        .is_ok_and(|number| engine.cluster.forwarded.cancel_call(from.raft_id, number))
    {
        true => plain_response(StatusCode::OK, Bytes::new()),
        false => error_response(StatusCode::NOT_FOUND, "no such call runs here"),
    }
}

async fn run_forwarded_call(
    engine: &Arc<Engine>,
    from: PeerId,
    forwarded: ForwardedCall,
) -> Result<Value, RpcError> {
    if !engine.is_master() {
        return Err(RpcError::new(ErrorCode::NoMaster, "this node is not the master"));
    }
    let ForwardedCall { method, params, caller, facts, policy, source, number } = forwarded;
    let caller = match caller {
        None => None,
        Some(stated) => {
            let caller = stated.into_caller().ok_or_else(login_required_error)?;
            recheck_login(engine, &caller)?;
            Some(Arc::new(caller))
        }
    };
    let stop = engine.stop.child_token();
    let _running = engine.cluster.forwarded.register(from.raft_id, number, &stop);
    let call = RpcCallContext {
        caller,
        facts: Arc::new(facts),
        source: source.map_or(LoginSourceAddress::Unix, LoginSourceAddress::Address),
        policy,
        stop,
    };
    crate::service::rpc_methods::dispatch_call(engine.clone(), call, &method, params)
        .await?
        .into_tree()
}

fn login_required_error() -> RpcError {
    RpcError::new(ErrorCode::LoginRequired, "log in again")
}

/// Checks that the caller of a forwarded call is still logged in. The forwarding node has already
/// checked this, but its copy of the replicated state may lag and miss a recent revocation.
fn recheck_login(engine: &Engine, caller: &AuthenticatedCaller) -> Result<(), RpcError> {
    if matches!(caller.via, AuthMethod::Unix { uid: 0, .. })
        && !engine.settings.load().unix_socket.remote_root
    {
        let text = "root of another node is not trusted here (unix_socket.remote_root)";
        return Err(RpcError::new(ErrorCode::Forbidden, text));
    }
    match crate::engine::login_validity::login_status(engine, caller) {
        WebSocketLoginValidity::Valid => Ok(()),
        WebSocketLoginValidity::Expired | WebSocketLoginValidity::Revoked => {
            Err(login_required_error())
        }
    }
}

/// Proposes an entry on behalf of a peer. A peer may submit only its own command results, observed
/// events and logins, password rehashes and status.
async fn handle_proposal(engine: &Engine, from: PeerId, body: &[u8]) -> PeerResponse {
    let body = match Proposal::decode(body).map(|proposal| proposal.body) {
        Ok(body @ (Body::Audit(_) | Body::Rehash(_) | Body::TokenUsed(_))) => body,
        Ok(Body::CommandEnded(ended)) if ended.record.node == from.node => {
            Body::CommandEnded(ended)
        }
        Ok(Body::Notice(notice)) if notice.node() == from.node && notice.fits_log_size_limits() => {
            Body::Notice(notice)
        }
        Ok(Body::Told(report)) if report.node == from.node && report.has_valid_file_name() => {
            Body::Told(report)
        }
        Ok(_) => return error_response(StatusCode::FORBIDDEN, "a node may not propose this"),
        Err(_) => return error_response(StatusCode::BAD_REQUEST, "the proposal cannot be read"),
    };
    match engine.proposer.propose(body).await {
        Ok(_) => plain_response(StatusCode::OK, Bytes::new()),
        Err(_) => {
            error_response(StatusCode::SERVICE_UNAVAILABLE, "it is not known to be in the log")
        }
    }
}

/// Returns whether a snapshot file that is about to be sent is corrupt. If the newest snapshot is
/// corrupt, also requests a new snapshot. An idle cluster writes no log entries that would trigger
/// one, so this node would otherwise keep offering the corrupt file.
async fn retake_snapshot_if_corrupt(engine: &Engine, index: u64) -> bool {
    let data = engine.data.clone();
    let checked = tokio::task::spawn_blocking(move || {
        (
            open_snapshot_files::is_snapshot_corrupt(&data, index),
            open_snapshot_files::is_newest_snapshot(&data, index),
        )
    });
    let (is_damaged, is_newest) = checked.await.unwrap_or_default();
    if is_damaged && is_newest && may_trigger_snapshot(&engine.metrics.snapshot_missing) {
        tracing::error!(index, "a snapshot of this node is damaged: another one is taken");
        engine.proposer.request_snapshot();
    }
    is_damaged
}

/// Whether this node may take a new snapshot because a peer asked for one. It may not if the last
/// attempt failed. A failed snapshot is already retried periodically, and another attempt for every
/// request would fill the disk.
fn may_trigger_snapshot(missing: &LastRetryFailureTime) -> bool {
    missing.time_since_failure().is_none()
}

/// Serves a chunk of a snapshot file. The file is immutable once it has its final name.
async fn serve_snapshot_chunk(engine: &Engine, index: &str, at: &str) -> PeerResponse {
    let (Ok(index), Ok(at)) = (index.parse::<u64>(), at.parse::<u64>()) else {
        return error_response(StatusCode::BAD_REQUEST, "index and offset are numbers");
    };
    if at == 0 && retake_snapshot_if_corrupt(engine, index).await {
        return error_response(StatusCode::NOT_FOUND, "that snapshot is damaged here");
    }
    let path = engine.data.join(snapshot_path(SNAPSHOT_FOLDER, index));
    let cluster = engine.cluster.clone();
    let piece = tokio::task::spawn_blocking(move || -> io::Result<Vec<u8>> {
        let file = cluster.open_snapshots.get_or_open(index, &path)?;
        let mut piece = vec![0; CHUNK_BYTES];
        let mut read = 0;
        while read < piece.len() {
            match file.read_at(&mut piece[read..], at + read as u64)? {
                0 => break,
                more => read += more,
            }
        }
        piece.truncate(read);
        Ok(piece)
    });
    match piece.await {
        Ok(Ok(piece)) => plain_response(StatusCode::OK, piece),
        _ => error_response(StatusCode::NOT_FOUND, "that snapshot is not here"),
    }
}

/// Serves one batch of history records, ending at `last`.
async fn serve_history_batch(engine: &Arc<Engine>, first: &str, last: &str) -> PeerResponse {
    let (Ok(first), Ok(last)) = (first.parse::<u64>(), last.parse::<u64>()) else {
        return error_response(StatusCode::BAD_REQUEST, "the range is two numbers");
    };
    let reader = engine.clone();
    let page =
        tokio::task::spawn_blocking(move || reader.history.encode_backfill_batch(first, last));
    match page.await {
        Ok(Ok(page)) => plain_response(StatusCode::OK, page),
        _ => error_response(StatusCode::NOT_FOUND, "these records cannot be read here"),
    }
}

/// Lists the digests of the command outputs stored on this node.
async fn list_stored_outputs(engine: &Engine) -> PeerResponse {
    let blobs = engine.host.blobs().clone();
    match tokio::task::spawn_blocking(move || blobs.list_digests()).await {
        Ok(Ok(list)) => plain_response(StatusCode::OK, list.join("\n")),
        _ => error_response(StatusCode::INTERNAL_SERVER_ERROR, "the outputs cannot be listed here"),
    }
}

/// Serves a chunk of a command output. The file is immutable once it has its final name.
async fn serve_output_chunk(engine: &Engine, digest: &str, at: &str) -> PeerResponse {
    let Ok(at) = at.parse::<u64>() else {
        return error_response(StatusCode::BAD_REQUEST, "the offset is a number");
    };
    let blobs = engine.host.blobs().clone();
    let digest = digest.to_owned();
    match tokio::task::spawn_blocking(move || blobs.read_chunk(&digest, at)).await {
        Ok(Ok(piece)) => plain_response(StatusCode::OK, piece),
        _ => error_response(StatusCode::NOT_FOUND, "that output is not here"),
    }
}

/// Fetches a command output from the requesting node, verifies it, and stores a copy.
async fn replicate_command_output(
    engine: &Arc<Engine>,
    from: PeerId,
    digest: &str,
    body: &[u8],
) -> PeerResponse {
    let text = std::str::from_utf8(body).ok().filter(|text| text.len() <= TEXT_BYTES_MAX);
    let (Some(refs), true) = (text.map(JobsReferencingBlob::parse), is_digest(digest)) else {
        return error_response(StatusCode::BAD_REQUEST, "an output has a digest and jobs");
    };
    if !referencing_jobs_exist(engine, &refs).await {
        return error_response(StatusCode::CONFLICT, "these jobs are not known here");
    }
    match replicate::fetch_and_store_blob(engine, from.raft_id, digest, refs).await {
        Ok(()) => plain_response(StatusCode::OK, Bytes::new()),
        Err(error) => {
            let why = tiebeam_proto::report::chain(&error);
            tracing::warn!(node = from.node, digest, why, "no copy of an output is kept");
            plain_response(StatusCode::INSUFFICIENT_STORAGE, why)
        }
    }
}

/// Whether the jobs exist for which a peer asks this node to store a command output. An output is
/// deleted only together with its jobs, so the output of a nonexistent job would stay forever. The
/// peer may have applied more log entries than this node, so this node catches up to the commit
/// index before it returns false.
async fn referencing_jobs_exist(engine: &Engine, refs: &JobsReferencingBlob) -> bool {
    if replicate::are_blob_refs_already_issued(&engine.applied.state(), refs) {
        return true;
    }
    let Ok(index) = engine.proposer.read_index().await else { return false };
    engine.applied.wait_for_index(index).await;
    replicate::are_blob_refs_already_issued(&engine.applied.state(), refs)
}

/// Serves the CA's private key to a voter that does not have it yet.
fn serve_ca_key(engine: &Engine, from: PeerId, fingerprint: Option<&str>) -> PeerResponse {
    let state = engine.applied.state();
    let is_voter = state.member_by_raft_id(from.raft_id).is_some_and(|(_, member)| member.voter);
    let all = ca_files::all(&engine.data, &state.ca).unwrap_or_default();
    let wanted = all.iter().find(|ca| fingerprint.is_none_or(|it| it == ca.fingerprint));
    match wanted.and_then(|ca| ca_files::key_of(&engine.data, ca).ok()) {
        Some(key) if is_voter => plain_response(StatusCode::OK, key.expose().clone()),
        Some(_) => error_response(StatusCode::FORBIDDEN, "only voters hold the CA key"),
        None => error_response(StatusCode::NOT_FOUND, "this node does not have it"),
    }
}

/// Serves a cluster key to a member that lacks the key.
///
/// A removed node cannot obtain a key that was created after its removal. The serving node receives
/// such a key only after it has applied the removal, and from then on it refuses requests from the
/// removed node.
fn serve_cluster_key(engine: &Engine, from: PeerId, number: &str) -> PeerResponse {
    if engine.applied.state().member_by_raft_id(from.raft_id).is_none() {
        return error_response(StatusCode::FORBIDDEN, "only nodes of the cluster are given keys");
    }
    match number.parse().ok().and_then(|number| engine.keys.cluster_keys_up_to(number)) {
        Some(key) => plain_response(StatusCode::OK, key.to_text().expose().clone()),
        None => error_response(StatusCode::NOT_FOUND, "this node does not have that key"),
    }
}

/// Issues a new certificate to a member, for the public key that the replicated state lists for
/// that member.
fn issue_certificate(engine: &Engine, from: PeerId, body: &[u8]) -> PeerResponse {
    let Ok(request) = serde_json::from_slice(body) else {
        return error_response(StatusCode::BAD_REQUEST, "the request cannot be read");
    };
    match crate::background::certificates::renewal::issue_member_certificate(
        engine,
        from.raft_id,
        &request,
    ) {
        Ok(certificate) => plain_response(StatusCode::OK, certificate),
        Err(error) => {
            let why = tiebeam_proto::report::chain(&error);
            tracing::warn!(node = from.node, why, "no certificate for a node");
            plain_response(StatusCode::CONFLICT, why)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_requests_do_not_retry_a_failed_snapshot() {
        let missing = LastRetryFailureTime::default();
        assert!(may_trigger_snapshot(&missing));
        missing.record_attempt(true);
        assert!(!may_trigger_snapshot(&missing));
        missing.record_attempt(false);
        assert!(may_trigger_snapshot(&missing));
    }
}
