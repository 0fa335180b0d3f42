//! Delivers one RPC call to the master. It follows redirects, tries other nodes and retries, so
//! that the methods of `Client` need not.
//!
//! This module decides which requests may be resent. Resending is always safe if the request cannot
//! have arrived, or if the response was 302 or 503, because nothing was proposed then. A request
//! that may have arrived is resent only if the call is *repeatable*: a read, or a job start with a
//! `request_id`. The module `http_transport` sends the individual requests.

use crate::cluster_clock::ClusterClockOffset;
use crate::credentials::ClientCredentials;
use crate::error::Error;
use crate::http_transport::{
    BufferedHttpResponse, ClientHttpRequest, ClientHttpTransport, GatewayError, HttpSendFailure,
    was_left_early,
};
use crate::json_rpc::{build_json_rpc_request, extract_rpc_result, request_body};
use crate::known_nodes::KnownClusterNodes;
use crate::master_probe::MasterProbe;
use crate::node_address::NodeAddress;
use crate::values;
use http::header::HeaderValue;
use parking_lot::RwLock;
use serde_json::{Value, json};
use std::time::Duration;
use tiebeam_proto::{ErrorCode, RpcError, sign_on};
use tokio::time::Instant;

/// Limit on the hops of a redirect chain. One redirect leads to the master, and a second is needed
/// if the master has just changed.
const HOPS_MAX: usize = 4;
/// Initial pause before all nodes are tried again. The pause doubles up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// The longest pause between retries, about the duration of one election.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// A submission that has lost this many masters may be what kills them, and is not sent again.
const LOST_MASTERS_MAX: usize = 5;
/// After this many, `job_exec` stops waiting. A job that is stored is then acknowledged at once.
const LOST_MASTERS_TO_STOP_WAITING: usize = 3;

/// Timeout for node discovery. It is short because it delays a call that has already succeeded.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(2);

/// The method name that error messages show for a batch.
const BATCH: &str = "batch";

/// Callback that reports why a call is still waiting.
pub(crate) type StillWaitingCallback = fn(&Error);

/// The client's timeouts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallTimeouts {
    pub(crate) retry_for: Duration,
    pub(crate) response_timeout: Duration,
    /// Callback that runs if no node has answered after this delay.
    pub(crate) on_waiting: Option<(Duration, StillWaitingCallback)>,
    pub(crate) ask_for_code: Option<fn(&RpcError) -> Option<String>>,
}

impl Default for CallTimeouts {
    fn default() -> CallTimeouts {
        CallTimeouts {
            retry_for: Duration::from_secs(30),
            response_timeout: Duration::from_secs(60),
            on_waiting: None,
            ask_for_code: None,
        }
    }
}

/// An RPC call and the options for delivering it.
pub(crate) struct OutgoingRpcCall<'a> {
    pub(crate) method: &'a str,
    pub(crate) params: Value,
    /// Whether the call is idempotent.
    pub(crate) repeatable: bool,
    /// Whether credentials are sent. They are omitted for `user_login` and `user_init`.
    pub(crate) login: bool,
    /// The time that the call may block in the daemon. It is added to the response timeout.
    pub(crate) server_wait: Duration,
}

impl OutgoingRpcCall<'_> {
    /// The idempotency key, if this call starts a job.
    fn request_id(&self) -> Option<&str> {
        self.params[1]["request_id"].as_str()
    }

    /// Whether the call only waits for something to happen, so that silence is normal.
    fn is_poll(&self) -> bool {
        matches!(self.method, "events" | "job_wait" | values::METHOD | crate::lock::ACQUIRE)
            && !self.server_wait.is_zero()
    }
}

/// Sends RPC calls with retries. Holds the connections, credentials and node addresses that all
/// calls of a client share.
#[derive(Debug)]
pub(crate) struct RetryingRpcSender {
    pub(crate) roster: KnownClusterNodes,
    pub(crate) transport: ClientHttpTransport,
    credentials: RwLock<ClientCredentials>,
    pub(crate) timeouts: CallTimeouts,
    pub(crate) clock: ClusterClockOffset,
    pub(crate) probe: MasterProbe,
}

/// The next step after a failed attempt.
#[derive(Debug)]
enum CallRetryAction {
    /// Return this error to the caller.
    Final(Error),
    /// Try another node. `pause` is the delay that the response asked for, if any.
    Next { error: Box<Error>, pause: Option<Duration> },
    /// Resend the request to this address.
    Redirect(NodeAddress),
}

impl RetryingRpcSender {
    pub(crate) fn new(
        roster: KnownClusterNodes,
        transport: ClientHttpTransport,
        credentials: ClientCredentials,
        timeouts: CallTimeouts,
    ) -> RetryingRpcSender {
        RetryingRpcSender {
            roster,
            transport,
            credentials: RwLock::new(credentials),
            timeouts,
            clock: ClusterClockOffset::new(),
            probe: MasterProbe::default(),
        }
    }

    /// The configured node addresses, without discovered ones.
    pub(crate) fn configured_addresses(&self) -> &[NodeAddress] {
        self.roster.configured()
    }

    /// Replaces the credentials for all later calls.
    pub(crate) fn set_credentials(&self, credentials: ClientCredentials) {
        *self.credentials.write() = credentials;
    }

    /// Makes one call and returns its `result`.
    pub(crate) async fn call(&self, call: &OutgoingRpcCall<'_>) -> Result<Value, Error> {
        let send = || self.send_with_retries(call, request_body(call.method, &call.params));
        let value = match send().await {
            Err(Error::Rpc(error)) if error.code == ErrorCode::CodeRequired && call.login => {
                Box::pin(self.give_code(error)).await?;
                send().await?
            }
            answer => answer?,
        };
        // Refresh the list of cluster nodes if that is due, but not after a logout. The logout has
        // revoked the token, so the cluster would count the refresh request as a failed login.
        if call.login && call.method != "user_logout" && self.roster.claim_discovery_if_due() {
            // After `values`, the last known master may be a node that was removed long ago.
            let has_answered = self.nodes_for(call).into_iter().next();
            let mut nodes = Vec::from_iter(self.roster.last_known_master());
            nodes.extend(has_answered);
            nodes.dedup();
            for node in nodes {
                if self.discover_nodes(node).await {
                    break;
                }
            }
        }
        Ok(value)
    }

    /// Fetches the node list from the master, so that the client can fail over if all configured
    /// nodes are lost. The read leaves no record. Returns false if another node should be asked.
    async fn discover_nodes(&self, node: NodeAddress) -> bool {
        let call = OutgoingRpcCall {
            method: "job_exec",
            params: json!(["node_list", {"volatile": true}]),
            repeatable: true,
            login: true,
            server_wait: Duration::ZERO,
        };
        let body = request_body(call.method, &call.params);
        let response =
            tokio::time::timeout(DISCOVERY_TIMEOUT, self.send_with_redirects(node, &call, &body))
                .await;
        if let Ok(Ok(result)) = &response {
            self.roster.set_discovered(result);
        }
        matches!(response, Ok(Ok(_) | Err(CallRetryAction::Final(_))))
    }

    /// Sends several calls as a batch. The results are in the order of the calls.
    pub(crate) async fn call_batch(
        &self,
        calls: &[(&str, Value)],
    ) -> Result<Vec<Result<Value, Error>>, Error> {
        let mut answers = Vec::with_capacity(calls.len());
        for chunk in calls.chunks(tiebeam_proto::limits::BATCH_MAX) {
            let members: Vec<Value> = chunk
                .iter()
                .enumerate()
                .map(|(id, (method, params))| build_json_rpc_request(method, params, id))
                .collect();
            let call = OutgoingRpcCall {
                method: BATCH,
                params: Value::Null,
                repeatable: true,
                login: true,
                server_wait: Duration::ZERO,
            };
            let answer =
                self.send_with_retries(&call, json!(members).to_string().into_bytes()).await?;
            let mut responses = answer.as_array().cloned().unwrap_or_default();
            responses.sort_by_key(|member| member["id"].as_u64());
            if responses.len() != chunk.len() {
                return Err(Error::Answer {
                    address: "the cluster".to_owned(),
                    method: call.method.to_owned(),
                    reason: format!("{} answers to {} calls", responses.len(), chunk.len()),
                });
            }
            answers.extend(
                responses.into_iter().map(|member| extract_rpc_result(member, BATCH, "a member")),
            );
        }
        Ok(answers)
    }

    /// Sends an HTTP GET without credentials to one node. Used for the health endpoints and
    /// `/master`.
    pub(crate) async fn http_get(
        &self,
        member: &NodeAddress,
        path: &str,
    ) -> Result<(u16, String), Error> {
        let timeout = self.timeouts.response_timeout.min(Duration::from_secs(10));
        let request =
            ClientHttpRequest { path, body: None, authorization: None, timeout, may_leave: true };
        let answer = self.transport.send(member, request).await.map_err(|failure| {
            let (HttpSendFailure::NotSent(source) | HttpSendFailure::Unanswered(source)) = failure;
            self.roster.record_failure(member.clone());
            Error::Unreachable { address: member.to_string(), source }
        })?;
        if let Some(date) = &answer.date {
            self.clock.sync_from_date_header(date);
        }
        Ok((answer.status, String::from_utf8_lossy(&answer.body).into_owned()))
    }

    /// Fetches the cluster's wall-clock time from a node. A request id contains a timestamp by that
    /// clock, so call this before generating the first id. A failure is ignored, because the RPC
    /// call that follows reports an unreachable cluster itself.
    pub(crate) async fn sync_clock(&self) {
        for member in self.roster.configured() {
            if self.clock.is_synced() {
                return;
            }
            tokio::select! {
                biased;
                answer = self.http_get(member, "/health/live") => if answer.is_ok() { return },
                _ = self.wait_until_replaced(member) => self.roster.record_failure(member.clone()),
            }
        }
    }

    pub(crate) async fn send_with_retries(
        &self,
        call: &OutgoingRpcCall<'_>,
        mut body: Vec<u8>,
    ) -> Result<Value, Error> {
        // The time allowed for retries (`retry_for`) counts from the first failure, not from the
        // start of the call. A call that waits a long time on the master before failing would
        // otherwise have no time left to retry.
        let mut failing_since: Option<Instant> = None;
        let mut pause = PAUSE_MIN;
        // The error of the last attempt that may have started the job. It is kept because the
        // failure of a later attempt does not prove that the job never started.
        let mut in_doubt = None;
        let mut lost_masters = 0;
        let mut waiting = self.timeouts.on_waiting;
        loop {
            let mut retry_after = None;
            let mut last = Error::NoAddress;
            let mut all_untrusted = true;
            for member in self.nodes_for(call) {
                match self.send_to(member, call, &body).await {
                    Ok(value) => return Ok(value),
                    Err(CallRetryAction::Next { error, pause }) => {
                        let error = *error;
                        failing_since.get_or_insert_with(|| self.start_of_retries(call, &error));
                        body = body_of_short_poll(call).unwrap_or(body);
                        retry_after = retry_after.max(pause);
                        all_untrusted &= error.is_certificate_rejected();
                        if call.request_id().is_some()
                            && error.code() == Some(ErrorCode::OutcomeUnknown)
                        {
                            lost_masters += usize::from(has_lost_master(&error));
                            match lost_masters {
                                LOST_MASTERS_MAX => return Err(abandon(call, error)),
                                LOST_MASTERS_TO_STOP_WAITING => body = body_without_wait(call),
                                _ => {}
                            }
                            in_doubt = Some(error);
                        } else if last.code() != Some(ErrorCode::NoMaster) {
                            // Keep a `NoMaster` error, because it is more useful than an
                            // unreachable node's error.
                            last = error;
                        }
                    }
                    Err(CallRetryAction::Final(error)) => {
                        return Err(in_doubt
                            .filter(|_| !proves_job_never_started(&error))
                            .unwrap_or(error));
                    }
                    Err(CallRetryAction::Redirect(_)) => {}
                }
            }
            let since = failing_since.unwrap_or_else(Instant::now);
            let failing_for = since.elapsed();
            let left =
                self.timeouts.retry_for.saturating_sub(failing_for).max(since - Instant::now());
            if left.is_zero() || all_untrusted {
                return Err(in_doubt.unwrap_or(last));
            }
            if let Some((_, notify)) = waiting.take_if(|(after, _)| failing_for >= *after) {
                notify(&last);
            }
            tokio::time::sleep(retry_after.unwrap_or(pause).min(PAUSE_MAX).min(left)).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    fn nodes_for(&self, call: &OutgoingRpcCall<'_>) -> Vec<NodeAddress> {
        if call.method == values::METHOD {
            self.roster.reader_order()
        } else {
            self.roster.failover_order()
        }
    }

    /// Silence is a reason to try another node, but not to give up sooner.
    fn start_of_retries(&self, call: &OutgoingRpcCall<'_>, first: &Error) -> Instant {
        let now = Instant::now();
        if was_left_early(first) {
            let patience = self.timeouts.response_timeout.saturating_add(call.server_wait);
            return now.checked_add(patience).unwrap_or(now);
        }
        now
    }

    async fn send_to(
        &self,
        node: NodeAddress,
        call: &OutgoingRpcCall<'_>,
        body: &[u8],
    ) -> Result<Value, CallRetryAction> {
        let sent = self.send_with_redirects(node.clone(), call, body).await;
        // After a stale answer, another node may be on the majority's side.
        if call.method == values::METHOD && !sent.as_ref().is_ok_and(|it| it["stale"] != true) {
            self.roster.leave_reader(&node);
        }
        sent
    }

    /// Sends the call to one node and follows its redirects.
    async fn send_with_redirects(
        &self,
        first: NodeAddress,
        call: &OutgoingRpcCall<'_>,
        body: &[u8],
    ) -> Result<Value, CallRetryAction> {
        let (mut address, mut is_renewed) = (first, false);
        for _ in 0..HOPS_MAX {
            let login = if call.login { self.authorization_header() } else { Ok(None) };
            let login = login.map_err(CallRetryAction::Final)?;
            let request = ClientHttpRequest {
                path: "/",
                body: Some(body.to_vec()),
                authorization: login.clone(),
                timeout: self.timeouts.response_timeout.saturating_add(call.server_wait),
                // `Client::cancel` repeats its call by itself.
                may_leave: call.repeatable || call.method == "job_cancel",
            };
            let may_probe = request.may_leave && !call.is_poll();
            let sent = tokio::select! {
                biased;
                sent = self.transport.send(&address, request) => sent,
                failure = self.wait_until_replaced(&address), if may_probe => Err(failure),
            };
            if let Ok(BufferedHttpResponse { date: Some(date), .. }) = &sent {
                self.clock.sync_from_date_header(date);
            }
            let is_answered = sent.is_ok();
            match classify_attempt(sent, &address, call) {
                Ok(value) if call.method == values::METHOD => {
                    if self.roster.accept_values(&address, &value) {
                        return Ok(value);
                    }
                    return Err(retry_on_next_node(Error::NoMaster {
                        address: address.to_string(),
                    }));
                }
                Ok(value) => {
                    self.roster.set_master(Some(address));
                    return Ok(value);
                }
                Err(CallRetryAction::Redirect(target)) => address = target,
                Err(CallRetryAction::Final(Error::Login { .. }))
                    if call.login && !is_renewed && self.has_new_login(login.as_ref()) =>
                {
                    // A command may print another token each time, so the second refusal is final.
                    is_renewed = true;
                }
                Err(verdict @ CallRetryAction::Final(Error::Rpc(_))) => {
                    self.roster.set_master(Some(address));
                    return Err(verdict);
                }
                Err(verdict) => {
                    match is_answered {
                        true => self.roster.set_master(None),
                        false => self.roster.record_failure(address),
                    }
                    return Err(verdict);
                }
            }
        }
        // A redirect loop means that the master is changing.
        let error = Error::NoMaster { address: address.to_string() };
        Err(retry_on_next_node(error))
    }

    pub(crate) fn authorization_header(&self) -> Result<Option<HeaderValue>, Error> {
        if self.credentials.read().is_due_for_reload() {
            self.credentials.write().reload()?;
        }
        self.credentials.read().header()
    }

    /// Whether the token's file, or another task, has a login other than the refused one.
    pub(crate) fn has_new_login(&self, refused: Option<&HeaderValue>) -> bool {
        let mut credentials = self.credentials.write();
        credentials.reload().and(credentials.header()).is_ok_and(|login| login.as_ref() != refused)
    }
}

fn body_without_wait(call: &OutgoingRpcCall<'_>) -> Vec<u8> {
    let mut params = call.params.clone();
    if let Some(wait_s) = params.pointer_mut("/1/wait_s") {
        *wait_s = json!(0);
    }
    request_body(call.method, &params)
}

/// A repeated poll ends soon, so that the next failover again has the whole time for retries.
fn body_of_short_poll(call: &OutgoingRpcCall<'_>) -> Option<Vec<u8>> {
    call.is_poll().then(|| request_body(call.method, &json!([call.params[0], 1])))
}

/// A proxy's error and a timeout can both repeat many times under one master.
fn has_lost_master(in_doubt: &Error) -> bool {
    let Error::AnswerLost { source, .. } = in_doubt else { return true };
    !was_left_early(in_doubt)
        && !source.is::<GatewayError>()
        && !source.is::<tokio::time::error::Elapsed>()
}

fn abandon(call: &OutgoingRpcCall<'_>, last: Error) -> Error {
    let address = match last {
        Error::AnswerLost { address, .. } => address,
        _ => "the cluster".to_owned(),
    };
    let why =
        format!("{LOST_MASTERS_MAX} masters were lost during this call, which may be the cause");
    let request_id = call.request_id().map(str::to_owned);
    Error::AnswerLost { method: call.method.to_owned(), address, request_id, source: why.into() }
}

/// Returns the result of an attempt, or decides whether to fail, retry or follow a redirect. A
/// request that may have arrived is resent only if the call is idempotent.
fn classify_attempt(
    sent: Result<BufferedHttpResponse, HttpSendFailure>,
    address: &NodeAddress,
    call: &OutgoingRpcCall<'_>,
) -> Result<Value, CallRetryAction> {
    let name = || address.to_string();
    let answer = match sent {
        Ok(answer) => answer,
        Err(HttpSendFailure::Unanswered(source))
            if !call.repeatable || call.request_id().is_some() =>
        {
            let method = call.method.to_owned();
            let request_id = call.request_id().map(str::to_owned);
            let error = Error::AnswerLost { method, address: name(), request_id, source };
            return Err(if call.repeatable {
                retry_on_next_node(error)
            } else {
                CallRetryAction::Final(error)
            });
        }
        // Try the next node even if a read-only call got no response, because repeating a read is
        // always safe.
        Err(HttpSendFailure::NotSent(source) | HttpSendFailure::Unanswered(source)) => {
            return Err(retry_on_next_node(Error::Unreachable { address: name(), source }));
        }
    };
    match answer.status {
        200 => match parse_response(&answer.body, call, address) {
            Err(error) if is_transient_error(&error, call) => Err(retry_on_next_node(error)),
            other => other.map_err(CallRetryAction::Final),
        },
        302 | 307 | 308 => {
            let location = answer.location.unwrap_or_default();
            Err(match address.redirect_target(&location) {
                Ok(target) => CallRetryAction::Redirect(target),
                Err(error) => CallRetryAction::Final(error),
            })
        }
        401 if answer.body.starts_with(sign_on::REFUSED.as_bytes()) => {
            let error = RpcError::new(ErrorCode::LoginRequired, sign_on_reason(&answer.body));
            Err(CallRetryAction::Final(Error::Rpc(error)))
        }
        // All nodes ask the same servers, and each attempt has already waited for them.
        503 if !answer.has_no_master() => {
            let error = RpcError::new(ErrorCode::TooBusy, sign_on_reason(&answer.body));
            Err(CallRetryAction::Final(Error::Rpc(error)))
        }
        401 => Err(CallRetryAction::Final(Error::Login { address: name() })),
        403 => Err(CallRetryAction::Final(Error::Refused {
            address: name(),
            reason: body_excerpt(&answer.body),
        })),
        413 => Err(CallRetryAction::Final(Error::Rpc(
            RpcError::new(ErrorCode::TooLarge, "the call is larger than the daemon takes").hint(
                format!("a call has at most {} MiB", tiebeam_proto::limits::CALL_BYTES_MAX >> 20),
            ),
        ))),
        503 => Err(CallRetryAction::Next {
            error: Box::new(Error::NoMaster { address: name() }),
            pause: answer.retry_after,
        }),
        status => Err(CallRetryAction::Final(Error::Status {
            address: name(),
            status,
            text: body_excerpt(&answer.body),
        })),
    }
}

fn sign_on_reason(body: &[u8]) -> String {
    String::from_utf8_lossy(body).trim_end().to_owned()
}

fn retry_on_next_node(error: Error) -> CallRetryAction {
    CallRetryAction::Next { error: Box::new(error), pause: None }
}

/// Whether this error, returned for a retry, proves that earlier attempts did not start the job
/// either. The following errors do not, because the cluster can return them even though an earlier
/// attempt succeeded: an expired login, a missing right (which the job itself may have revoked), a
/// busy master, an internal error, and an expired request id.
fn proves_job_never_started(error: &Error) -> bool {
    let Error::Rpc(known) = error else { return false };
    let inconclusive =
        [ErrorCode::LoginRequired, ErrorCode::Forbidden, ErrorCode::TooBusy, ErrorCode::Internal];
    !inconclusive.contains(&known.code) && !error.is_expired_request_id()
}

/// Whether the call should be retried after this error response.
fn is_transient_error(error: &Error, call: &OutgoingRpcCall<'_>) -> bool {
    match error {
        Error::Rpc(error) => match error.code {
            ErrorCode::NoMaster => true,
            ErrorCode::OutcomeUnknown => call.repeatable && error.retryable,
            _ => false,
        },
        _ => false,
    }
}

fn parse_response(
    body: &[u8],
    call: &OutgoingRpcCall<'_>,
    address: &NodeAddress,
) -> Result<Value, Error> {
    let answer: Value = serde_json::from_slice(body).map_err(|error| Error::Answer {
        address: address.to_string(),
        method: call.method.to_owned(),
        reason: error.to_string(),
    })?;
    if answer.is_array() && call.method == BATCH {
        return Ok(answer);
    }
    extract_rpc_result(answer, call.method, &address.to_string()).map_err(|error| match error {
        Error::Rpc(error) if error.code == ErrorCode::UnknownMethod => {
            let own = error.hint.clone().map(|hint| hint + "; ").unwrap_or_default();
            Error::Rpc(error.hint(own + "if this client is newer, upgrade the cluster"))
        }
        other => other,
    })
}

/// The start of a body, as one line for a message.
pub(crate) fn body_excerpt(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body);
    text.trim().chars().map(|c| if c.is_control() { ' ' } else { c }).take(200).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(repeatable: bool) -> OutgoingRpcCall<'static> {
        OutgoingRpcCall {
            method: "job_start",
            params: Value::Null,
            repeatable,
            login: true,
            server_wait: Duration::ZERO,
        }
    }

    fn node_address() -> NodeAddress {
        NodeAddress::parse("n11").unwrap()
    }

    fn response(status: u16, body: &str) -> Result<BufferedHttpResponse, HttpSendFailure> {
        Ok(BufferedHttpResponse { status, body: body.into(), ..BufferedHttpResponse::default() })
    }

    fn decision(
        sent: Result<BufferedHttpResponse, HttpSendFailure>,
        repeatable: bool,
    ) -> &'static str {
        match classify_attempt(sent, &node_address(), &call(repeatable)) {
            Ok(_) => "value",
            Err(CallRetryAction::Final(_)) => "final",
            Err(CallRetryAction::Next { .. }) => "next",
            Err(CallRetryAction::Redirect(_)) => "redirect",
        }
    }

    #[test]
    fn unanswered_call_is_resent_only_if_repeatable() {
        let lost = || Err(HttpSendFailure::Unanswered("reset".into()));
        let unsent = || Err(HttpSendFailure::NotSent("refused".into()));
        assert_eq!((decision(lost(), true), decision(lost(), false)), ("next", "final"));
        assert_eq!((decision(unsent(), true), decision(unsent(), false)), ("next", "next"));
        assert_eq!(decision(response(503, ""), false), "next");
    }

    #[test]
    fn only_transient_errors_are_retried() {
        let reply = |code, retryable| {
            let mut error = RpcError::new(code, "x");
            error.retryable = retryable;
            response(200, &json!({"jsonrpc": "2.0", "error": error.to_json()}).to_string())
        };
        for (code, retryable, repeatable, expected) in [
            (ErrorCode::NoMaster, true, false, "next"),
            (ErrorCode::OutcomeUnknown, true, true, "next"),
            (ErrorCode::OutcomeUnknown, false, true, "final"),
            (ErrorCode::OutcomeUnknown, true, false, "final"),
            (ErrorCode::TooBusy, true, true, "final"),
            (ErrorCode::Forbidden, false, true, "final"),
        ] {
            assert_eq!(decision(reply(code, retryable), repeatable), expected, "{code:?}");
        }
    }

    #[test]
    fn statuses_and_bodies_that_end_a_call() {
        for (status, body) in [(400, "TLS only"), (401, ""), (403, ""), (413, ""), (500, "")] {
            assert_eq!(decision(response(status, body), true), "final", "{status}");
        }
        for body in ["", "[", "{}", "{\"error\":{}}"] {
            assert_eq!(decision(response(200, body), true), "final", "{body}");
        }
        assert_eq!(decision(response(302, ""), true), "redirect");
        assert_eq!(decision(response(200, "{\"result\":null}"), true), "value");
    }
}
