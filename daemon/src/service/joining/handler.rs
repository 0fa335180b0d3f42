//! The master's side of a join: checks the token, runs `node_add` as the token's issuer, and builds
//! the response.
//!
//! The job takes the normal pipeline, so the history records the node and its source address. The
//! token is never recorded. A node whose response was lost can retry with the same token and key,
//! but the token is spent for any other key. This code handles network input and must not panic.

use super::token::ParsedJoinToken;
use super::{JoinRequest, JoinResponse, MemberContactInfo};
use crate::cluster::member_address;
use crate::engine::Engine;
use crate::engine::login_validity::caller_for_one_time_secret;
use crate::local::ca;
use crate::local::keys::ca_files;
use crate::local::node_identity::{self, NodeIdentity};
use crate::local::secret_wrapper::Secret;
use crate::pipeline::admission::Origin;
use crate::pipeline::submit;
use http::StatusCode;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::State;
use tiebeam_core::job::call_validation::CallOptions;
use tiebeam_core::membership::{JoinToken, RaftId};
use tiebeam_core::replicated_state::Member;
use tiebeam_jobs::NODE_JOIN;
use tiebeam_proto::{ErrorCode, Outcome, RpcError};
use tiebeamd_front::http_response::ByteStream;
use tiebeamd_front::service_trait::{CallPolicy, NodeJoinHttpRequest, RpcCallContext};

/// Longest wait for the end of `node_add`, which has a deadline of its own.
const JOB_WAIT: Duration = Duration::from_secs(70);
/// The maximum number of host names in a certificate, besides the node's address.
const HOSTS_MAX: usize = 8;

#[derive(Debug, thiserror::Error)]
pub enum JoinRefusal {
    /// The request is not well formed.
    #[error("{0}")]
    Malformed(String),
    /// The token is wrong, used or expired. The error does not reveal which.
    #[error("the token is wrong, was used, or has expired; make another one with node_token")]
    Token,
    /// The `node_add` call was rejected before a job was created.
    #[error("{}", .0.message)]
    Call(RpcError),
    /// The `node_add` job did not succeed.
    #[error("{text} (job {job})")]
    Job {
        /// The job's id.
        job: String,
        text: String,
    },
    /// The node's program is too old for this cluster.
    #[error("this cluster has feature level {0}: the joining node needs a newer version")]
    TooOld(u32),
    /// A temporary failure. The same request may succeed later.
    #[error("{0}; try again")]
    Unavailable(&'static str),
}

impl JoinRefusal {
    fn status(&self) -> StatusCode {
        match self {
            JoinRefusal::Malformed(_) => StatusCode::BAD_REQUEST,
            JoinRefusal::Token => StatusCode::UNAUTHORIZED,
            JoinRefusal::Call(error) => match error.code {
                ErrorCode::InvalidParameter | ErrorCode::InvalidArguments => {
                    StatusCode::BAD_REQUEST
                }
                ErrorCode::Forbidden => StatusCode::FORBIDDEN,
                _ => StatusCode::SERVICE_UNAVAILABLE,
            },
            JoinRefusal::Job { .. } | JoinRefusal::TooOld(_) => StatusCode::CONFLICT,
            JoinRefusal::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

/// Handles one join request.
pub async fn handle_join(
    engine: Arc<Engine>,
    call: NodeJoinHttpRequest,
) -> Result<ByteStream, (StatusCode, Value)> {
    let admitted = admit_joining_node(&engine, call).await;
    admitted.map_err(|refusal| (refusal.status(), json!({"error": refusal.to_string()})))
}

/// A join request with a valid token, and the public key for which the joining node proved that it
/// has the private key.
struct VerifiedJoinRequest {
    request: JoinRequest,
    token_id: String,
    token: JoinToken,
    public_key: String,
    key_hash: String,
}

async fn admit_joining_node(
    engine: &Arc<Engine>,
    call: NodeJoinHttpRequest,
) -> Result<ByteStream, JoinRefusal> {
    let verified = match verify_join_request(engine, &call) {
        Err(JoinRefusal::Token) => {
            engine
                .auth
                .audit_and_delay_failed_join(&submit::format_request_source(call.source))
                .await;
            return Err(JoinRefusal::Token);
        }
        verified => verified?,
    };
    // Load the CA certificate and key before adding the node to the cluster. If they were found
    // missing afterwards, the node would be a member but could get no certificate.
    let (ca, authority) =
        ca_files::issuer(&engine.data, &engine.applied.state().ca).map_err(|error| {
            JoinRefusal::Unavailable(match error {
                ca::CaError::NoKey => "this master does not have the CA key yet",
                _ => "the CA's certificate or key cannot be read",
            })
        })?;
    if member_by_key(&engine.applied.state(), &verified.key_hash).is_none() {
        run_node_add(engine, call, &verified).await?;
    }
    let state = engine.applied.state();
    let (node, member) = member_by_key(&state, &verified.key_hash)
        .ok_or(JoinRefusal::Unavailable("the node was added and is gone again"))?;
    let identity = NodeIdentity {
        format: node_identity::FORMAT,
        cluster_id: state.cluster.id.clone(),
        node_id: node,
        incarnation: u32::from(RaftId(member.raft_id).incarnation()),
        name: node_name(&state, node),
    };
    let mut hosts = verified.request.hosts.clone();
    let own = crate::local::settings::split_host_port(&verified.request.address);
    hosts.extend(own.map(|(host, _)| host.to_owned()));
    let now = crate::local::wall_clock::wall_now();
    let certificate = authority
        .issue_node_certificate(&verified.public_key, &identity, &hosts, now)
        .map_err(|error| JoinRefusal::Malformed(error.to_string()))?;
    let response = build_join_response(engine, &state, identity, certificate, ca.pem);
    Ok(super::response_stream::with_snapshot(response, state))
}

/// Reads the request and checks its token.
fn verify_join_request(
    engine: &Engine,
    call: &NodeJoinHttpRequest,
) -> Result<VerifiedJoinRequest, JoinRefusal> {
    let malformed = |text: &str| JoinRefusal::Malformed(text.to_owned());
    let request: Result<JoinRequest, _> = serde_json::from_slice(&call.body);
    let mut request = request.map_err(|_| malformed("this is no request to join"))?;
    let text = Secret::new(std::mem::take(&mut request.token));
    let presented = ParsedJoinToken::parse(text.expose()).ok_or(JoinRefusal::Token)?;
    let state = engine.applied.state();
    let token = state.join_tokens.get(presented.id.as_str()).cloned();
    // Compare the token's secret with a hash even if the token's id is unknown, so that the
    // response time does not reveal which token ids exist.
    let hash = token.as_ref().map_or("", |token| token.hash.as_str());
    let fits = presented.secret_matches_hash(hash);
    let token = token.filter(|token| fits && token.is_valid(engine.now_for_expiry()));
    let token = token.ok_or(JoinRefusal::Token)?;
    let (public_key, key_hash) = ca::public_key_from_csr(&request.request)
        .map_err(|_| malformed("`request` is no certificate request signed by its own key"))?;
    let is_member = member_by_key(&state, &key_hash).is_some();
    // A used token is valid only for a retry by the same node, and only while that node is still a
    // member.
    if token.used_by.as_ref().is_some_and(|user| *user != key_hash || !is_member) {
        return Err(JoinRefusal::Token);
    }
    if request.hosts.len() > HOSTS_MAX {
        return Err(malformed("`hosts` has at most 8 entries"));
    }
    if request.feature_level < state.feature_level {
        return Err(JoinRefusal::TooOld(state.feature_level));
    }
    Ok(VerifiedJoinRequest { request, token_id: presented.id, token, public_key, key_hash })
}

/// Finds the member whose public key has this hash.
fn member_by_key<'a>(state: &'a State, key_hash: &str) -> Option<(u32, &'a Member)> {
    let mut members = state.members.iter();
    members.find(|(_, member)| member.key_hash == key_hash).map(|(node, member)| (*node, member))
}

fn node_name(state: &State, node: u32) -> String {
    let name = state.config.redacted_value(&State::node_path(node).child("name"));
    name.as_ref().and_then(Value::as_str).unwrap_or_default().to_owned()
}

/// Runs `node_add` as the token's issuer and waits for it to finish.
async fn run_node_add(
    engine: &Arc<Engine>,
    call: NodeJoinHttpRequest,
    verified: &VerifiedJoinRequest,
) -> Result<(), JoinRefusal> {
    let caller = caller_for_one_time_secret(&engine.applied.state(), &verified.token.issuer);
    let VerifiedJoinRequest { request, token_id, key_hash, .. } = verified;
    let mut params = json!({
        "name": request.name,
        "address": request.address,
        "token_id": token_id,
        "key_hash": key_hash,
    });
    if let Some(node) = request.node_id {
        params["nid"] = json!(node);
    }
    let reason = format!("a node joins with the token whose id is {token_id}");
    let kwargs = CallOptions::parse(&json!({"params": params, "reason": reason}));
    let kwargs = kwargs.map_err(JoinRefusal::Call)?;
    let call = RpcCallContext {
        caller: Some(caller.ok_or(JoinRefusal::Token)?),
        facts: Arc::new(call.facts),
        source: call.source,
        policy: CallPolicy::default(),
        stop: call.stop,
    };
    let started = submit::start_job(engine, Origin::Hidden(&call), &NODE_JOIN, kwargs).await;
    let started = started.map_err(JoinRefusal::Call)?;
    let sequence = tiebeam_core::job::live::parse_job_id(&started.id).map(|(_, sequence)| sequence);
    let end = engine.applied.wait_for_job_end(sequence.unwrap_or_default());
    tokio::select! {
        // Ignore a timeout here, because the job's record, read below, shows whether the job has
        // ended.
        _ = tokio::time::timeout(JOB_WAIT, end) => {}
        () = call.stop.cancelled() => {}
    }
    let found = engine.job_record(&started.id).ok().flatten();
    let Some((record, true)) = found else {
        return Err(JoinRefusal::Unavailable("the node is being added"));
    };
    match record.outcome {
        Some(Outcome::Ok) => Ok(()),
        _ => {
            let text = record.result.result_desc.clone().unwrap_or_default();
            Err(JoinRefusal::Job { job: started.id, text })
        }
    }
}

/// Builds the response for the new node. The response includes a snapshot, which gives the node its
/// initial membership. Raft would panic if the node started with no members and replayed the
/// membership changes from the log.
fn build_join_response(
    engine: &Engine,
    state: &State,
    identity: NodeIdentity,
    certificate: String,
    ca: String,
) -> JoinResponse {
    let members = state.members.values().map(|member| MemberContactInfo {
        raft_id: member.raft_id,
        address: member_address(state, member.raft_id).unwrap_or_default(),
        key_hash: member.key_hash.clone(),
    });
    let members = members.collect();
    JoinResponse {
        cluster_id: identity.cluster_id,
        cluster_name: state.cluster.name.clone(),
        node_id: identity.node_id,
        incarnation: identity.incarnation,
        certificate,
        ca,
        cluster_key: engine.keys.cluster.to_text().expose().clone(),
        members,
        snapshot: String::new(),
        index: state.applied,
        term: state.term,
    }
}
