//! Handles peers' raft messages, reports and requests.
//!
//! A peer is a member whose certificate was verified; it is trusted to state who called it and
//! nothing more: what it proposes is only what a member has to say itself.

use crate::background::images;
use crate::background::outputs::replicate;
use crate::cluster::peer::{PeerId, PeerService};
use crate::cluster::stop_reason::StopNotice;
use crate::cluster::{
    Cluster, FRAME_HISTORIES, FRAME_RAFT, FRAME_REPORT, FRAME_WORDS, Histories, MemberReport,
    snapshot_source,
};
use crate::engine::Engine;
use crate::service::forward::Forwarded;
use crate::service::forward::answer_text;
use crate::state::metrics::RetryState;
use crate::state::raft::ToRaft;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Method, Request, Response, StatusCode};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use serde_json::Value;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::mpsc::Sender;
use std::sync::{Arc, OnceLock, Weak};
use tiebeam_core::proposal::{Body, Proposal};
use tiebeam_proto::time::Time;
use tiebeam_proto::{ErrorCode, RpcError};
use tiebeam_replica::recovery::SNAPSHOT_FOLDER;
use tiebeam_replica::snapshot::{CHUNK_BYTES, snapshot_path};
use tiebeamd_front::service::{AuthMethod, Call, Caller, LoginStatus, Source};
use tiebeamd_store::blobs::is_digest;
use tiebeamd_store::blobs::references::{BlobRefs, TEXT_BYTES_MAX};

/// Bytes of a request's body: a call of 1 MiB with its facts, or a proposal.
const BODY_MAX: usize = 9 << 20;

/// A peer's answer.
pub type PeerResponse = Response<BoxBody<Bytes, io::Error>>;

/// The daemon's side of the peer channel.
pub struct PeerHandler {
    cluster: Arc<Cluster>,
    raft: Sender<ToRaft>,
    engine: OnceLock<Weak<Engine>>,
}

impl PeerHandler {
    /// A handler that has no engine behind it yet: requests are answered with 503 until then.
    pub fn new(cluster: Arc<Cluster>, raft: Sender<ToRaft>) -> PeerHandler {
        PeerHandler { cluster, raft, engine: OnceLock::new() }
    }

    /// Opens it for requests.
    pub fn open(&self, engine: &Arc<Engine>) {
        // This function is called only once, at the start.
        let _ = self.engine.set(Arc::downgrade(engine));
    }
}

impl PeerService for PeerHandler {
    fn frame(&self, from: u64, kind: u8, frame: Bytes) {
        match kind {
            FRAME_RAFT => {
                // The raft thread has gone only if the node stops.
                let _ = self.raft.send(ToRaft::Message { from, bytes: frame });
            }
            FRAME_REPORT => match MemberReport::decode(&frame) {
                Some(report) => self.cluster.note_report(from, report),
                None => tracing::warn!(from, "a member's report cannot be read"),
            },
            FRAME_HISTORIES => match Histories::decode(&frame) {
                // A former leader may have older information.
                Some(_) if !self.cluster.follows(from) => {}
                Some(Histories(held)) => drop(self.raft.send(ToRaft::Held(held))),
                None => tracing::warn!(from, "what a leader tells of histories cannot be read"),
            },
            FRAME_WORDS => match StopNotice::decode(&frame) {
                Some(words) => self.cluster.words.note(from, words),
                None => tracing::warn!(from, "a member's last words cannot be read"),
            },
            other => tracing::debug!(from, kind = other, "a frame of a later version is dropped"),
        }
    }

    fn unreachable(&self, peer: u64) {
        let _ = self.raft.send(ToRaft::Unreachable(peer));
    }

    fn request(
        &self,
        from: PeerId,
        request: Request<Incoming>,
    ) -> BoxFuture<'static, PeerResponse> {
        let engine = self.engine.get().and_then(Weak::upgrade);
        Box::pin(async move {
            match engine {
                Some(engine) => answer(engine, from, request).await,
                None => refuse(StatusCode::SERVICE_UNAVAILABLE, "this node is starting"),
            }
        })
    }
}

fn plain(status: StatusCode, body: impl Into<Bytes>) -> PeerResponse {
    let body = Full::new(body.into()).map_err(|never| match never {}).boxed();
    let mut answer = Response::new(body);
    *answer.status_mut() = status;
    answer
}

fn refuse(status: StatusCode, why: &'static str) -> PeerResponse {
    plain(status, why.as_bytes())
}

async fn answer(engine: Arc<Engine>, from: PeerId, request: Request<Incoming>) -> PeerResponse {
    let (parts, body) = request.into_parts();
    let body = match Limited::new(body, BODY_MAX).collect().await {
        Ok(body) => body.to_bytes(),
        Err(_) => return refuse(StatusCode::PAYLOAD_TOO_LARGE, "the body is too long"),
    };
    let path: Vec<&str> = parts.uri.path().trim_matches('/').split('/').collect();
    match (&parts.method, path.as_slice()) {
        (&Method::POST, ["call"]) => call(engine, from, &body).await,
        (&Method::POST, ["call-stop", number]) => call_stop(&engine, from, number),
        (&Method::POST, ["propose"]) => take_proposal(&engine, from, &body).await,
        (&Method::GET, ["facts"]) => {
            let facts = crate::background::health::node(&engine, engine.identity.node_id);
            plain(StatusCode::OK, facts.to_string())
        }
        (&Method::GET, ["snapshot", index, at]) => snapshot(&engine, index, at).await,
        (&Method::GET, ["history", first, last]) => history(&engine, first, last).await,
        (&Method::GET, ["blobs"]) => blobs(&engine).await,
        (&Method::GET, ["blob", digest, at]) => blob(&engine, digest, at).await,
        (&Method::POST, ["blob", digest]) => keep_blob(&engine, from, digest, &body).await,
        (&Method::GET, ["debug", from, to]) => debug(&engine, from, to).await,
        (&Method::POST, ["output"]) => output(&engine, &body).await,
        (&Method::POST, ["survey"]) => survey(&engine, from, &body).await,
        (&Method::GET, ["printed", job, key, at]) if engine.cluster.follows(from.raft_id) => {
            let (own, at) = (engine.identity.node_id, at.parse().unwrap_or(0));
            let piece = crate::pipeline::live_output::piece(&engine, own, (job, key), at).await;
            plain(StatusCode::OK, piece.unwrap_or_default())
        }
        (&Method::POST, ["life"]) if engine.cluster.follows(from.raft_id) => {
            let life =
                crate::pipeline::restart::handle_locally(&engine, &String::from_utf8_lossy(&body));
            plain(StatusCode::OK, serde_json::to_vec(&life).unwrap_or_default())
        }
        (&Method::POST, ["errand"]) => image_request(&engine, from, &body).await,
        (&Method::GET, ["image", digest, at]) => image(&engine, digest, at).await,
        (&Method::GET, ["time-left", job, key]) => time_left(&engine, job, key).await,
        (&Method::GET, ["ca-key"]) => ca_key(&engine, from),
        (&Method::GET, ["cluster-key", number]) => cluster_key(&engine, from, number),
        (&Method::POST, ["certificate"]) => certificate(&engine, from, &body),
        _ => refuse(StatusCode::NOT_FOUND, "this version does not know that request"),
    }
}

/// A call that another node took.
async fn call(engine: Arc<Engine>, from: PeerId, body: &[u8]) -> PeerResponse {
    let Ok(forwarded) = serde_json::from_slice::<Forwarded>(body) else {
        return refuse(StatusCode::BAD_REQUEST, "the call cannot be read");
    };
    plain(StatusCode::OK, answer_text(run(&engine, from, forwarded).await))
}

/// The member that passed this call on drains: its answer is due now.
fn call_stop(engine: &Engine, from: PeerId, number: &str) -> PeerResponse {
    match number.parse().is_ok_and(|number| engine.cluster.passed.stop(from.raft_id, number)) {
        true => plain(StatusCode::OK, Bytes::new()),
        false => refuse(StatusCode::NOT_FOUND, "no such call runs here"),
    }
}

async fn run(engine: &Arc<Engine>, from: PeerId, forwarded: Forwarded) -> Result<Value, RpcError> {
    if !engine.is_master() {
        return Err(RpcError::new(ErrorCode::NoMaster, "this node is not the master"));
    }
    let Forwarded { method, params, caller, facts, source, number } = forwarded;
    let caller = match caller {
        None => None,
        Some(stated) => {
            let caller = stated.caller().ok_or_else(login_required)?;
            check(engine, &caller)?;
            Some(Arc::new(caller))
        }
    };
    let stop = engine.stop.child_token();
    let _running = engine.cluster.passed.begin(from.raft_id, number, &stop);
    let call = Call {
        caller,
        facts: Arc::new(facts),
        source: source.map_or(Source::Unix, Source::Address),
        stop,
    };
    crate::service::methods::run(engine.clone(), call, &method, params).await
}

fn login_required() -> RpcError {
    RpcError::new(ErrorCode::LoginRequired, "log in again")
}

/// The member verified the login against what it had applied; the master has the newest State.
fn check(engine: &Engine, caller: &Caller) -> Result<(), RpcError> {
    if matches!(caller.via, AuthMethod::Unix { uid: 0, .. })
        && !engine.settings.load().unix_socket.remote_root
    {
        let text = "root of another node is not trusted here (unix_socket.remote_root)";
        return Err(RpcError::new(ErrorCode::Forbidden, text));
    }
    match crate::engine::logins::login_status(engine, caller) {
        LoginStatus::Good => Ok(()),
        LoginStatus::Expired | LoginStatus::Revoked => Err(login_required()),
    }
}

/// Accepts a member's own proposal: a command's result, its observations or its status.
async fn take_proposal(engine: &Engine, from: PeerId, body: &[u8]) -> PeerResponse {
    let body = match Proposal::decode(body).map(|proposal| proposal.body) {
        Ok(body @ (Body::Audit(_) | Body::Rehash(_))) => body,
        Ok(Body::CommandEnded(ended)) if ended.record.node == from.node => {
            Body::CommandEnded(ended)
        }
        Ok(Body::Notice(notice)) if notice.node() == from.node && notice.is_short() => {
            Body::Notice(notice)
        }
        Ok(Body::Told(told)) if told.node == from.node && told.is_named() => Body::Told(told),
        Ok(_) => return refuse(StatusCode::FORBIDDEN, "a member does not propose this"),
        Err(_) => return refuse(StatusCode::BAD_REQUEST, "the proposal cannot be read"),
    };
    match engine.proposer.propose(body).await {
        Ok(_) => plain(StatusCode::OK, Bytes::new()),
        Err(_) => refuse(StatusCode::SERVICE_UNAVAILABLE, "it is not known to be in the log"),
    }
}

/// Looks through a snapshot file before it is given away. Another one is taken if it is damaged and
/// the newest: members would be offered it for as long as little happens.
async fn is_damaged(engine: &Engine, index: u64) -> bool {
    let data = engine.data.clone();
    let looked = tokio::task::spawn_blocking(move || {
        (snapshot_source::is_damaged(&data, index), snapshot_source::is_newest(&data, index))
    });
    let (is_damaged, is_newest) = looked.await.unwrap_or_default();
    if is_damaged && is_newest && may_take(&engine.metrics.snapshot_missing) {
        tracing::error!(index, "a snapshot of this node is damaged: another one is taken");
        engine.proposer.take_snapshot();
    }
    is_damaged
}

/// Whether a snapshot may be taken because a member asks for one. What cannot be written is tried
/// again now and then; with every request it would fill the disk to its last byte.
fn may_take(missing: &RetryState) -> bool {
    missing.tried().is_none()
}

/// A piece of a snapshot file. The file never changes once it has its name.
async fn snapshot(engine: &Engine, index: &str, at: &str) -> PeerResponse {
    let (Ok(index), Ok(at)) = (index.parse::<u64>(), at.parse::<u64>()) else {
        return refuse(StatusCode::BAD_REQUEST, "index and offset are numbers");
    };
    if at == 0 && is_damaged(engine, index).await {
        return refuse(StatusCode::NOT_FOUND, "that snapshot is damaged here");
    }
    let path = engine.data.join(snapshot_path(SNAPSHOT_FOLDER, index));
    let cluster = engine.cluster.clone();
    let piece = tokio::task::spawn_blocking(move || -> io::Result<Vec<u8>> {
        let file = cluster.given.file(index, &path)?;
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
        Ok(Ok(piece)) => plain(StatusCode::OK, piece),
        _ => refuse(StatusCode::NOT_FOUND, "that snapshot is not here"),
    }
}

/// Records of the history that end with `last`, as many as a batch holds.
async fn history(engine: &Arc<Engine>, first: &str, last: &str) -> PeerResponse {
    let (Ok(first), Ok(last)) = (first.parse::<u64>(), last.parse::<u64>()) else {
        return refuse(StatusCode::BAD_REQUEST, "the range is two numbers");
    };
    let reader = engine.clone();
    let page = tokio::task::spawn_blocking(move || reader.history.batch(first, last));
    match page.await {
        Ok(Ok(page)) => plain(StatusCode::OK, page),
        _ => refuse(StatusCode::NOT_FOUND, "these records cannot be read here"),
    }
}

/// The digests of the outputs that are here.
async fn blobs(engine: &Engine) -> PeerResponse {
    let blobs = engine.host.blobs().clone();
    match tokio::task::spawn_blocking(move || blobs.list()).await {
        Ok(Ok(list)) => plain(StatusCode::OK, list.join("\n")),
        _ => refuse(StatusCode::INTERNAL_SERVER_ERROR, "the outputs cannot be listed here"),
    }
}

/// A piece of an output. The file never changes once it has its name.
async fn blob(engine: &Engine, digest: &str, at: &str) -> PeerResponse {
    let Ok(at) = at.parse::<u64>() else {
        return refuse(StatusCode::BAD_REQUEST, "the offset is a number");
    };
    let (blobs, digest) = (engine.host.blobs().clone(), digest.to_owned());
    match tokio::task::spawn_blocking(move || blobs.piece(&digest, at)).await {
        Ok(Ok(piece)) => plain(StatusCode::OK, piece),
        _ => refuse(StatusCode::NOT_FOUND, "that output is not here"),
    }
}

/// Keeps a copy of an output that the asking member has; it is fetched from there and verified.
async fn keep_blob(engine: &Arc<Engine>, from: PeerId, digest: &str, body: &[u8]) -> PeerResponse {
    let text = std::str::from_utf8(body).ok().filter(|text| text.len() <= TEXT_BYTES_MAX);
    let (Some(marks), true) = (text.map(BlobRefs::parse), is_digest(digest)) else {
        return refuse(StatusCode::BAD_REQUEST, "an output has a digest and jobs");
    };
    if !are_known(engine, &marks).await {
        return refuse(StatusCode::CONFLICT, "these jobs are not known here");
    }
    match replicate::fetch(engine, from.raft_id, digest, marks).await {
        Ok(()) => plain(StatusCode::OK, Bytes::new()),
        Err(error) => {
            let why = tiebeam_proto::report::chain(&error);
            tracing::warn!(node = from.node, digest, why, "no copy of an output is kept");
            plain(StatusCode::INSUFFICIENT_STORAGE, why)
        }
    }
}

/// Whether there are these jobs: a blob of one that never comes would stay for ever. The member
/// that asks may have applied more than this node, but nothing that is not committed.
async fn are_known(engine: &Engine, marks: &BlobRefs) -> bool {
    if replicate::knows(&engine.applied.state(), marks) {
        return true;
    }
    let Ok(index) = engine.proposer.read_index().await else { return false };
    engine.applied.applied(index).await;
    replicate::knows(&engine.applied.state(), marks)
}

/// This node's part of the support archive.
async fn debug(engine: &Arc<Engine>, from: &str, to: &str) -> PeerResponse {
    let (Ok(from), Ok(to)) = (from.parse(), to.parse()) else {
        return refuse(StatusCode::BAD_REQUEST, "the times are numbers");
    };
    let teller = engine.clone();
    let told = tokio::task::spawn_blocking(move || {
        let bundle = crate::background::health::debug::of_node(&teller, Time(from), Time(to));
        serde_json::to_vec(&bundle).unwrap_or_default()
    });
    match told.await {
        Ok(told) => plain(StatusCode::OK, told),
        Err(_) => refuse(StatusCode::INTERNAL_SERVER_ERROR, "it failed here"),
    }
}

/// A command's output so far. The requesting node has already checked the caller's rights.
async fn output(engine: &Engine, body: &[u8]) -> PeerResponse {
    let Ok(wanted) = serde_json::from_slice(body) else {
        return refuse(StatusCode::BAD_REQUEST, "the request cannot be read");
    };
    match crate::pipeline::live_output::read_local(engine, &wanted).await {
        Some(live) => plain(StatusCode::OK, serde_json::to_vec(&live).unwrap_or_default()),
        None => refuse(StatusCode::NOT_FOUND, "no such command runs here"),
    }
}

/// A look at devices, for the master alone: only there have the caller's rights been checked.
async fn survey(engine: &Engine, from: PeerId, body: &[u8]) -> PeerResponse {
    if !engine.cluster.follows(from.raft_id) {
        return refuse(StatusCode::FORBIDDEN, "only the master asks for surveys");
    }
    let Ok(survey) = serde_json::from_slice(body) else {
        return refuse(StatusCode::BAD_REQUEST, "the survey cannot be read");
    };
    let found = crate::pipeline::devices::survey_here(engine, survey).await;
    plain(StatusCode::OK, serde_json::to_vec(&found).unwrap_or_default())
}

/// The microseconds in which a request to a device may still be sent.
async fn time_left(engine: &Engine, job: &str, key: &str) -> PeerResponse {
    match crate::pipeline::request_deadline::left_here(engine, (job.parse().unwrap_or(0), key))
        .await
    {
        Some(left_us) => plain(StatusCode::OK, left_us.to_string()),
        None => refuse(StatusCode::SERVICE_UNAVAILABLE, "this node is not the master"),
    }
}

/// The authority's key, for a voter that does not have it yet.
fn ca_key(engine: &Engine, from: PeerId) -> PeerResponse {
    let state = engine.applied.state();
    let is_voter = state.members.get(&from.node).is_some_and(|member| member.voter);
    match engine.keys.authority_key() {
        Some(key) if is_voter => plain(StatusCode::OK, key.expose().clone()),
        Some(_) => refuse(StatusCode::FORBIDDEN, "only voters hold the authority's key"),
        None => refuse(StatusCode::NOT_FOUND, "this node does not have it"),
    }
}

/// A cluster key for a member that lacks it. One that was removed has no connection; that this
/// node may not know it yet is no harm, because then it does not know the key either.
fn cluster_key(engine: &Engine, from: PeerId, number: &str) -> PeerResponse {
    if engine.applied.state().member_of(from.raft_id).is_none() {
        return refuse(StatusCode::FORBIDDEN, "only members are given keys");
    }
    match number.parse().ok().and_then(|number| engine.keys.up_to(number)) {
        Some(key) => plain(StatusCode::OK, key.to_text().expose().clone()),
        None => refuse(StatusCode::NOT_FOUND, "this node does not have that key"),
    }
}

/// A new certificate for a member, with the key that State knows.
fn certificate(engine: &Engine, from: PeerId, body: &[u8]) -> PeerResponse {
    let Ok(request) = serde_json::from_slice(body) else {
        return refuse(StatusCode::BAD_REQUEST, "the request cannot be read");
    };
    match crate::background::certificates::renewal::issue(engine, from.raft_id, &request) {
        Ok(certificate) => plain(StatusCode::OK, certificate),
        Err(error) => {
            let why = tiebeam_proto::report::chain(&error);
            tracing::warn!(node = from.node, why, "no certificate for a member");
            plain(StatusCode::CONFLICT, why)
        }
    }
}

async fn image_request(engine: &Engine, from: PeerId, body: &[u8]) -> PeerResponse {
    let request =
        serde_json::from_slice(body).ok().filter(|_| engine.cluster.follows(from.raft_id));
    let Some(request) = request else {
        return refuse(StatusCode::FORBIDDEN, "this is no errand of the master");
    };
    plain(
        StatusCode::OK,
        serde_json::json!(crate::pipeline::image_requests::handle_locally(engine, request).await)
            .to_string(),
    )
}

async fn image(engine: &Engine, digest: &str, at: &str) -> PeerResponse {
    let (digest, at) = (digest.to_owned(), at.parse().unwrap_or(u64::MAX));
    match images::with_image_store(engine, move |image_store| {
        image_store.piece(&digest, at, images::PIECE_BYTES)
    })
    .await
    {
        Ok(piece) => plain(StatusCode::OK, piece),
        Err(_) => refuse(StatusCode::NOT_FOUND, "that image is not here"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_snapshot_is_not_taken_anew_while_none_can_be_written() {
        let missing = RetryState::default();
        assert!(may_take(&missing));
        missing.note(true);
        assert!(!may_take(&missing));
        missing.note(false);
        assert!(may_take(&missing));
    }
}
