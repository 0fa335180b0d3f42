//! Forwards calls from a follower to the master.
//!
//! A call that was never sent is retried. A call that may have arrived is retried only if it is
//! idempotent.
//!
//! The follower verifies the login, so no password travels between nodes. The master compares the
//! caller with the newest State again.

use crate::background::isolation;
use crate::cluster::{ClusterHandle, member_address, peer_rpc};
use crate::engine::Engine;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_proto::record::RequestFacts;
use tiebeam_proto::{ErrorCode, Params, RpcError};
use tiebeamd_front::service_trait::{
    AuthMethod, AuthenticatedCaller, CallPolicy, LoginSourceAddress, RpcCallContext,
};
use tokio::time::Instant;

/// Timeout for a forwarded call to find a master.
const MASTER_WAIT: Duration = Duration::from_secs(6);

/// Delay between two attempts to reach the master.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Timeout for a forwarded call, except for methods that block by design.
const CALL_WAIT: Duration = Duration::from_secs(12);

/// During shutdown, the timeout for the master's response to a forwarded call.
const DRAIN_WAIT: Duration = Duration::from_secs(5);

/// Interval at which a node that is shutting down repeats its request that the master end a
/// forwarded call.
const STOP_INTERVAL: Duration = Duration::from_millis(300);

/// A call that a follower forwards to the master.
#[derive(Debug, Serialize, Deserialize)]
pub struct ForwardedCall {
    pub method: String,
    pub params: Params,
    /// The caller; `None` for a login.
    #[serde(default)]
    pub caller: Option<ForwardedCallerIdentity>,
    pub facts: RequestFacts,
    #[serde(default)]
    pub policy: CallPolicy,
    /// The client's address; `None` for the unix socket.
    #[serde(default)]
    pub source: Option<IpAddr>,
    /// The id that the forwarding node uses to cancel this call when that node shuts down. Zero
    /// means no id.
    #[serde(default)]
    pub number: u64,
}

/// The caller as the forwarding member authenticated it.
#[derive(Debug, Serialize, Deserialize)]
pub struct ForwardedCallerIdentity {
    pub user: String,
    /// The [name](AuthMethod::name) of the authentication method.
    pub via: String,
    /// The credential that was used, depending on `via`: a bearer token's id, an API token's id and
    /// name, a workload as JSON, the certificate's subject, or the uid.
    pub detail: String,
    /// Expiry of the credential, in cluster time.
    #[serde(default)]
    pub expires_us: Option<u64>,
    /// The revision of the user's credential with which the forwarding node authenticated the
    /// caller.
    pub credential_revision: u64,
    /// The number of the cluster key that signed a bearer token.
    #[serde(default)]
    pub key: Option<u32>,
    /// The issuers in the chain of a client certificate.
    #[serde(default)]
    pub issuers: Vec<String>,
}

impl ForwardedCallerIdentity {
    fn from_caller(caller: &AuthenticatedCaller) -> ForwardedCallerIdentity {
        let detail = match &caller.via {
            AuthMethod::Basic => String::new(),
            AuthMethod::Bearer { token_id, .. } => token_id.clone(),
            AuthMethod::ApiToken { id, name } => format!("{id} {name}"),
            AuthMethod::Workload(workload) => json!(**workload).to_string(),
            AuthMethod::Certificate { subject, .. } => subject.clone(),
            AuthMethod::Unix { uid, .. } => uid.to_string(),
        };
        ForwardedCallerIdentity {
            user: caller.user.clone(),
            via: caller.via.name().to_owned(),
            detail,
            issuers: match &caller.via {
                AuthMethod::Certificate { issuers, .. } => issuers.clone(),
                _ => Vec::new(),
            },
            key: if let AuthMethod::Bearer { key, .. } = caller.via { key } else { None },
            expires_us: caller.expires_us,
            credential_revision: caller.credential_revision,
        }
    }

    /// Converts back to an `AuthenticatedCaller`. Returns `None` if `via` or `detail` is invalid.
    pub fn into_caller(self) -> Option<AuthenticatedCaller> {
        let via = match self.via.as_str() {
            "basic" => AuthMethod::Basic,
            "bearer" => AuthMethod::Bearer { token_id: self.detail, key: self.key },
            "api_token" => {
                let (id, name) = self.detail.split_once(' ')?;
                AuthMethod::ApiToken { id: id.to_owned(), name: name.to_owned() }
            }
            "workload" => AuthMethod::Workload(Arc::new(serde_json::from_str(&self.detail).ok()?)),
            "certificate" => {
                AuthMethod::Certificate { subject: self.detail, issuers: self.issuers }
            }
            "unix" => AuthMethod::Unix { uid: self.detail.parse().ok()?, pid: 0 },
            _ => return None,
        };
        let ForwardedCallerIdentity { user, expires_us, credential_revision, .. } = self;
        Some(AuthenticatedCaller { user, via, expires_us, credential_revision })
    }
}

fn argument<'a>(params: &'a Params, position: usize, name: &str) -> Option<&'a Value> {
    match params {
        Params::Positional(list) => list.get(position),
        Params::Named(map) => map.get(name),
    }
}

/// The filter of a call of `events` that needs no subscription.
fn event_filter<'a>(method: &str, params: &'a Params) -> Option<&'a Value> {
    argument(params, 0, "id").filter(|it| method == "events" && it.is_object())
}

/// Whether a call can be repeated without repeating its effects.
fn is_idempotent(method: &str, params: &Params) -> bool {
    if let Some(filter) = event_filter(method, params) {
        return filter["known"].is_string() || filter["since"].is_string();
    }
    let kwargs = argument(params, 1, "kwargs");
    let has_key = || {
        kwargs.is_some_and(|kwargs| kwargs["request_id"].is_string() || kwargs["volatile"] == true)
    };
    match method {
        "job_start" | "job_exec" => has_key(),
        "job_cancel" | "user_logout" | super::rpc_methods::consul_leases::REPEATABLE => true,
        other => other.starts_with("job_") || other.starts_with("lease_") || other == "user_state",
    }
}

/// Subtracts `waited` from the call's timeout parameter, so that a retry does not extend the
/// caller's total wait.
pub fn subtract_elapsed_from_timeout(method: &str, params: &mut Params, waited: Duration) {
    let name = if method == "job_exec" { "kwargs" } else { "timeout_s" };
    let second = match params {
        Params::Positional(list) => list.get_mut(1),
        Params::Named(map) => map.get_mut(name),
    };
    let longest = match method {
        "job_exec" => second.and_then(|kwargs| kwargs.get_mut("wait_s")),
        "job_wait" | "events" | "lease_acquire" => second,
        _ => None,
    };
    if let Some(longest) = longest
        && let Some(seconds) = longest.as_f64()
    {
        *longest = json!((seconds - waited.as_secs_f64()).max(0.0));
    }
}

/// Forwards a call to the master and returns its response. Sets `was_lost` if an attempt may have
/// arrived without an answer. The caller must then pass its last error to [`error_after_loss`].
///
/// # Errors
/// The master's error, `no_master` if no master was found, or
/// `outcome_unknown` if the master was lost during the call.
pub async fn call_master(
    engine: &Arc<Engine>,
    call: &RpcCallContext,
    method: &str,
    params: Params,
    was_lost: &mut bool,
) -> Result<Value, RpcError> {
    let repeat = is_idempotent(method, &params);
    let mut forwarded = ForwardedCall {
        method: method.to_owned(),
        params,
        caller: call.caller.as_deref().map(ForwardedCallerIdentity::from_caller),
        facts: (*call.facts).clone(),
        policy: call.policy,
        source: match call.source {
            LoginSourceAddress::Address(address) => Some(address),
            LoginSourceAddress::Unix => None,
        },
        number: 0,
    };
    // Its client, or a proxy, should try another node. The local socket has no other node.
    if call.source != LoginSourceAddress::Unix && isolation::has_lasted(engine, MASTER_WAIT) {
        return Err(no_master_error());
    }
    let mut until = Instant::now() + MASTER_WAIT;
    loop {
        let begun = Instant::now();
        let attempt = forward_once(engine, call, &mut forwarded).await;
        let is_lost = matches!(attempt, CallForwardingOutcome::Lost);
        *was_lost |= is_lost;
        if is_lost && matches!(method, "job_exec" | "events" | "lease_acquire") {
            // Time spent waiting on the lost master does not count toward the timeout for finding a
            // new master.
            until += begun.elapsed();
        }
        match attempt {
            CallForwardingOutcome::Answered(Ok(value)) => return Ok(value),
            CallForwardingOutcome::Answered(Err(error))
                if error.code != ErrorCode::NoMaster
                    || engine.is_master()
                    || Instant::now() >= until =>
            {
                return Err(error);
            }
            // Do not retry while this node drains. The client can retry on another node.
            CallForwardingOutcome::Lost
                if !repeat || Instant::now() >= until || call.stop.is_cancelled() =>
            {
                return connection_lost_response(method, &forwarded.params);
            }
            CallForwardingOutcome::Unsent if Instant::now() >= until => {
                return Err(no_master_error());
            }
            _ => tokio::time::sleep(RETRY_DELAY).await,
        }
        subtract_elapsed_from_timeout(method, &mut forwarded.params, begun.elapsed());
    }
}

fn no_master_error() -> RpcError {
    RpcError::new(ErrorCode::NoMaster, "there is no master to take this call")
}

/// Builds the client's response for a forwarded call that is not retried after the connection to
/// the master was lost.
fn connection_lost_response(method: &str, params: &Params) -> Result<Value, RpcError> {
    if method == "job_wait" {
        // Answer `false`, which means that the job has not ended yet, so that the client calls
        // `job_wait` again. A master that is shutting down gives the same answer.
        return Ok(json!(false));
    }
    if event_filter(method, params).is_some() {
        return Err(RpcError::new(ErrorCode::NoMaster, "the master was lost during the wait"));
    }
    Err(outcome_unknown(method, params))
}

fn outcome_unknown(method: &str, params: &Params) -> RpcError {
    let text = "the master was lost with the call: whether it took effect is not known";
    let request_id = argument(params, 1, "kwargs").and_then(|it| it["request_id"].as_str());
    let hint = match request_id {
        Some(_) => "call again with the same request_id",
        None if method.starts_with("job_") => {
            "look for the job with job_history before you call again"
        }
        None => "read the present state before you call again",
    };
    RpcError {
        retryable: is_idempotent(method, params),
        request_id: request_id.map(str::to_owned),
        ..RpcError::new(ErrorCode::OutcomeUnknown, text).hint(hint)
    }
}

/// A refusal promises that the call had no effect, but it speaks only for the last attempt.
pub fn error_after_loss(method: &str, params: &Params, error: RpcError) -> RpcError {
    let has_effect = match method {
        "job_start" | "job_exec" => {
            argument(params, 1, "kwargs").is_none_or(|it| it["volatile"] != true)
        }
        other => matches!(other, "job_cancel" | "user_logout" | "lease_acquire" | "lease_release"),
    };
    if has_effect { outcome_unknown(method, params) } else { error }
}

enum CallForwardingOutcome {
    /// The master responded.
    Answered(Result<Value, RpcError>),
    /// The call certainly did not reach the master.
    Unsent,
    /// The call may have reached the master, but no response arrived.
    Lost,
}

/// Makes one attempt to forward the call.
async fn forward_once(
    engine: &Arc<Engine>,
    call: &RpcCallContext,
    forwarded: &mut ForwardedCall,
) -> CallForwardingOutcome {
    let cluster = &engine.cluster;
    if engine.is_master() {
        // This node has become the master meanwhile. Return `no_master`, which makes
        // `run_or_forward` retry the call locally.
        let text = "the master moved to this node";
        return CallForwardingOutcome::Answered(Err(RpcError::new(ErrorCode::NoMaster, text)));
    }
    let (Some(master), Some(peers)) = (cluster.remote_master(), cluster.peers()) else {
        return CallForwardingOutcome::Unsent;
    };
    // Give the call a random id, by which this node can later ask the master to cancel it. A
    // counter would start again after a restart of this node, and could repeat the id of a call
    // that the master is still running.
    forwarded.number =
        crate::local::keys::cluster_key::random_bytes().map_or(0, u64::from_le_bytes);
    let body = serde_json::to_vec(forwarded).unwrap_or_default();
    let sent = peer_rpc::build_post_request("/call".to_owned(), body);
    // Methods that wait for a job or an event may take arbitrarily long, so they get no timeout. If
    // the master dies, the connection to it fails, which ends the call.
    let method = forwarded.method.as_str();
    let waits =
        matches!(method, "job_exec" | "job_wait" | "events" | "lease_acquire" | "system.multicall");
    let limit = async {
        match waits {
            true => std::future::pending().await,
            false => tokio::time::sleep(CALL_WAIT).await,
        }
    };
    let answered = async {
        let answer = match peers.request(master, sent).await {
            Ok(answer) => answer,
            Err(error) if error.is_request_definitely_unsent() => {
                return CallForwardingOutcome::Unsent;
            }
            Err(_) => return CallForwardingOutcome::Lost,
        };
        let read =
            peer_rpc::read_limited_body(answer.into_body(), peer_rpc::RESPONSE_BYTES_MAX).await;
        let answer = read.ok().and_then(|bytes| decode_response(&bytes));
        answer.map_or(CallForwardingOutcome::Lost, CallForwardingOutcome::Answered)
    };
    tokio::select! {
        answered = answered => answered,
        () = limit => CallForwardingOutcome::Lost,
        given_up = cancel_call_on_shutdown(cluster, call, master, forwarded) => given_up,
    }
}

/// Ends a forwarded call when this node shuts down. The master is notified, and responds as it
/// would if it were shutting down itself.
async fn cancel_call_on_shutdown(
    cluster: &ClusterHandle,
    call: &RpcCallContext,
    master: u64,
    forwarded: &ForwardedCall,
) -> CallForwardingOutcome {
    call.stop.cancelled().await;
    if forwarded.method == "job_wait" {
        return CallForwardingOutcome::Answered(Ok(json!(false)));
    }
    let until = Instant::now() + DRAIN_WAIT;
    while Instant::now() < until {
        let stop =
            peer_rpc::build_post_request(format!("/call-stop/{}", forwarded.number), Bytes::new());
        // Ignore the response and keep repeating the stop request. A stop request can overtake the
        // forwarded call, and the master then finds no call to stop.
        let _ = cluster.request_peer(master, stop, STOP_INTERVAL).await;
        tokio::time::sleep(STOP_INTERVAL).await;
    }
    CallForwardingOutcome::Lost
}

/// Encodes the response to a forwarded call for the wire.
pub fn encode_response(answer: Result<Value, RpcError>) -> Vec<u8> {
    let answer = match answer {
        Ok(value) => json!({"ok": value}),
        Err(error) => json!({"error": error.to_json()}),
    };
    answer.to_string().into_bytes()
}

/// Parses the output of `encode_response`; `None` for anything else.
fn decode_response(text: &[u8]) -> Option<Result<Value, RpcError>> {
    let answer: Value = serde_json::from_slice(text).ok()?;
    match answer.get("error") {
        Some(error) => Some(Err(RpcError::from_json(error)?)),
        None => Some(Ok(answer.get("ok").cloned().unwrap_or_default())),
    }
}

/// The master's `host:port` for clients.
pub fn master_address(engine: &Engine) -> Option<String> {
    let leader = engine.cluster.online_leader()?;
    member_address(&engine.applied.state(), leader)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_does_not_extend_the_total_wait() {
        let left = |method: &str, params: Value| {
            let mut params: Params = serde_json::from_value(params).unwrap();
            subtract_elapsed_from_timeout(method, &mut params, Duration::from_secs(20));
            json!(params)
        };
        let exec = |wait_s: Value| json!(["x", {"params": {"wait_s": 60}, "wait_s": wait_s}]);
        assert_eq!(left("job_exec", exec(json!(60))), exec(json!(40.0)));
        assert_eq!(left("job_exec", exec(json!(5))), exec(json!(0.0)));
        assert_eq!(left("job_exec", exec(Value::Null)), exec(Value::Null), "it has no limit");
        let named = |seconds: Value| json!({"id": "11.1", "timeout_s": seconds});
        assert_eq!(left("job_wait", named(json!(30))), named(json!(10.0)));
        assert_eq!(left("job_wait", json!(["11.1"])), json!(["11.1"]));
        assert_eq!(left("events", json!([{}, 30])), json!([{}, 10.0]));
    }

    #[test]
    fn a_lost_call_promises_only_what_is_true() {
        use ErrorCode::{NoMaster, OutcomeUnknown};
        let params = |value| serde_json::from_value::<Params>(value).unwrap();
        assert_eq!(
            connection_lost_response("job_wait", &params(json!(["11.1"]))).ok(),
            Some(json!(false))
        );
        for (method, given, is_repeated, code) in [
            ("job_exec", json!(["x", {"request_id": "k"}]), true, OutcomeUnknown),
            ("job_start", json!({"kwargs": {"request_id": "k"}}), true, OutcomeUnknown),
            ("job_start", json!(["x"]), false, OutcomeUnknown),
            ("job_exec", json!(["x", {"volatile": true}]), true, NoMaster),
            ("job_cancel", json!(["11.1"]), true, OutcomeUnknown),
            ("events", json!([{"path": "app", "known": ""}]), true, NoMaster),
            ("events", json!({"id": {"since": "1.0"}}), true, NoMaster),
            ("events", json!([{}]), false, NoMaster),
        ] {
            let key = given.to_string().contains("request_id").then_some("k");
            let given = params(given);
            assert_eq!(is_idempotent(method, &given), is_repeated, "{method} {given:?}");
            let error = error_after_loss(method, &given, RpcError::new(NoMaster, ""));
            assert_eq!((error.code, error.request_id.as_deref()), (code, key), "{method}");
            assert!(code == NoMaster || error.retryable == is_repeated, "{method}");
        }
    }
}
