//! The async client, with one method per RPC call.
//!
//! Each method decides whether its call may be resent and how long it may block in the daemon.
//! `RetryingRpcSender` delivers the call to the master.

use crate::builder::ClientBuilder;
use crate::credentials::ClientCredentials;
use crate::error::Error;
use crate::event_stream::{EventFilter, EventStream};
use crate::exec_result::ExecResult;
use crate::history_pages::{HistoryPage, HistoryPages};
use crate::job_description::JobDescription;
use crate::request_id;
use crate::rpc_caller::{OutgoingRpcCall, RetryingRpcSender};
use crate::secret::Secret;
use crate::start_options::StartOptions;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value, json};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tiebeam_proto::outcome::UNFINISHED;
use tiebeam_proto::xml::BASE64_KEY;
use tiebeam_proto::{ErrorCode, ResultObject, RpcError};

/// The longest time that a single `job_wait` or `job_exec` call may block in the daemon. A longer
/// wait is split into several calls, so that a master that has stopped responding causes a timeout
/// soon, and not only at the end of the whole wait.
const LONG_POLL_MAX: Duration = Duration::from_secs(30);
/// Pause after a long poll that returned much too early, to avoid a busy loop.
const EARLY_PAUSE: Duration = Duration::from_secs(1);

/// A client of one cluster. Cloning is cheap, and clones share connections and credentials.
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) caller: Arc<RetryingRpcSender>,
}

/// The response of `job_cancel`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cancelled {
    /// The job was cancelled before it had any effect.
    Cancelled,
    /// The job is running and is being stopped.
    Stopping,
    /// The job had already taken effect.
    TooLate,
}

/// A node's own health report.
#[derive(Clone, Debug, PartialEq)]
pub struct Health {
    /// The node has applied everything that was committed when it started, and knows a master.
    pub ready: bool,
    /// The JSON body of the response, or null if there is none.
    pub detail: Value,
}

/// A chunk of a command's output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutputPiece {
    /// The bytes.
    pub bytes: Vec<u8>,
    /// The offset of the next chunk; `None` after the last one.
    pub next: Option<u64>,
    /// The total number of bytes that the command printed, including any that were not stored.
    pub printed: u64,
}

/// The response of `user_login`.
#[derive(Clone, Debug)]
pub struct Login {
    /// The bearer token, for [`ClientBuilder::token`].
    pub token: Secret,
    /// The token's expiry time, in RFC 3339.
    pub expires: String,
}

impl Client {
    /// Returns a builder for a client.
    pub fn builder() -> ClientBuilder {
        ClientBuilder::default()
    }

    pub(crate) fn new(caller: RetryingRpcSender) -> Client {
        Client { caller: Arc::new(caller) }
    }

    /// Calls any RPC method. A request that cannot have arrived is retried on other nodes. Set
    /// `repeatable` only if the call is idempotent.
    ///
    /// # Errors
    /// Every variant of [`Error`] but `Job` and `EventGap`.
    pub async fn call(
        &self,
        method: &str,
        params: Value,
        repeatable: bool,
    ) -> Result<Value, Error> {
        let waits = Duration::ZERO;
        self.caller
            .call(&OutgoingRpcCall { method, params, repeatable, login: true, server_wait: waits })
            .await
    }

    /// Sends several calls in one request. All of them must be repeatable. The outer error is for
    /// the whole request, and the inner errors are for single calls.
    ///
    /// # Errors
    /// As [`call`](Self::call).
    pub async fn batch(&self, calls: &[(&str, Value)]) -> Result<Vec<Result<Value, Error>>, Error> {
        self.caller.call_batch(calls).await
    }

    pub(crate) async fn call_idempotent(
        &self,
        method: &str,
        params: Value,
    ) -> Result<Value, Error> {
        self.call(method, params, true).await
    }

    /// Makes a call that may block in the daemon for up to `waits`.
    pub(crate) async fn call_long_poll(
        &self,
        method: &str,
        params: Value,
        repeatable: bool,
        waits: Duration,
    ) -> Result<Value, Error> {
        self.caller
            .call(&OutgoingRpcCall { method, params, repeatable, login: true, server_wait: waits })
            .await
    }

    /// The names of all jobs, sorted.
    ///
    /// # Errors
    /// As [`call`](Self::call).
    pub async fn job_list(&self) -> Result<Vec<String>, Error> {
        let reply = self.call_idempotent("job_list", json!([])).await?;
        parse_reply("job_list", reply)
    }

    /// The help text of a job.
    ///
    /// # Errors
    /// As [`call`](Self::call).
    pub async fn job_help(&self, name: &str) -> Result<String, Error> {
        let reply = self.call_idempotent("job_help", json!([name])).await?;
        parse_reply("job_help", reply)
    }

    /// A job's declaration.
    ///
    /// # Errors
    /// `unknown_job`; else as [`call`](Self::call).
    pub async fn job_desc(&self, name: &str) -> Result<JobDescription, Error> {
        let reply = self.call_idempotent("job_desc", json!([name])).await?;
        // A refusal of `job_desc` is only a message. That of `job_help` also has the daemon's hint.
        if reply[0] == false
            && let Err(Error::Rpc(refusal)) = self.job_help(name).await
            && refusal.code != ErrorCode::UnknownJob
            && let Some(hint) = &refusal.hint
        {
            let error = RpcError::new(ErrorCode::UnknownJob, &refusal.message);
            return Err(error.field("name").hint(hint).into());
        }
        parse_job_desc(name, reply)
    }

    /// The declarations of several jobs in one request.
    ///
    /// # Errors
    /// As [`job_desc`](Self::job_desc), for the first that fails.
    pub async fn job_descs(&self, names: &[String]) -> Result<Vec<JobDescription>, Error> {
        let calls: Vec<_> = names.iter().map(|name| ("job_desc", json!([name]))).collect();
        let replies = self.batch(&calls).await?;
        names.iter().zip(replies).map(|(name, reply)| parse_job_desc(name, reply?)).collect()
    }

    /// Starts a job and returns its id. The request carries a `request_id`, so resending it after a
    /// network failure does not run the job twice.
    ///
    /// # Errors
    /// As [`call`](Self::call). After `AnswerLost` or `outcome_unknown`, retry only with the same
    /// `request_id`.
    pub async fn start(
        &self,
        name: &str,
        params: Value,
        options: &StartOptions,
    ) -> Result<String, Error> {
        parse_reply("job_start", self.submit_job("job_start", name, params, options, None).await?)
    }

    /// Starts a job, waits for its last stage and returns its result, whatever the outcome. If the
    /// wait fails, the result has code 5 and the job's id, and a warning gives the reason.
    ///
    /// # Errors
    /// As [`start`](Self::start).
    pub async fn exec(
        &self,
        name: &str,
        params: Value,
        options: &StartOptions,
    ) -> Result<ExecResult, Error> {
        let mut result = self.exec_within(name, params, options, LONG_POLL_MAX).await?;
        if result.result_code == UNFINISHED {
            match self.wait_for_result(&result.result_jobid).await {
                Ok(ended) => result = ended,
                // The job has started, and only the wait failed. Report that as a warning, because
                // an error would suggest that no job was started.
                Err(error) => result.result_warnings.push(format!("cannot wait for it: {error}")),
            }
        }
        Ok(ExecResult(result))
    }

    async fn wait_for_result(&self, job: &str) -> Result<ResultObject, Error> {
        self.wait(job, None).await?;
        self.result(job).await
    }

    /// Like [`exec`](Self::exec), but waits at most `wait` (whole seconds). The result of an
    /// unfinished job has code 5 and the job's id.
    ///
    /// # Errors
    /// As [`start`](Self::start).
    pub async fn exec_within(
        &self,
        name: &str,
        params: Value,
        options: &StartOptions,
        wait: Duration,
    ) -> Result<ResultObject, Error> {
        parse_reply(
            "job_exec",
            self.submit_job("job_exec", name, params, options, Some(wait)).await?,
        )
    }

    async fn submit_job(
        &self,
        method: &str,
        name: &str,
        params: Value,
        options: &StartOptions,
        wait: Option<Duration>,
    ) -> Result<Value, Error> {
        let mut is_generated = options.request_id.is_none();
        let mut key = self.given_or_new_request_id(options).await;
        loop {
            let kwargs =
                options.to_rpc_kwargs(params.clone(), &key, wait.map(|wait| wait.as_secs()));
            let call = json!([name, kwargs]);
            match self.call_long_poll(method, call, true, wait.unwrap_or_default()).await {
                Err(error) if is_generated && error.is_expired_request_id() => {
                    // The client stamps the request ids (idempotency keys) that it generates with a
                    // time that it learned from a node. If that node's clock is behind, the master
                    // rejects the id as expired and starts no job. Retry with a prefixed id, from
                    // which the master reads no timestamp and which therefore cannot expire.
                    is_generated = false;
                    key = format!("n-{key}");
                }
                answer => return answer,
            }
        }
    }

    /// As [`exec`](Self::exec), but every outcome other than `OK` is an [`Error::Job`].
    ///
    /// # Errors
    /// [`Error::Job`]; else as [`start`](Self::start).
    pub async fn run(
        &self,
        name: &str,
        params: Value,
        options: &StartOptions,
    ) -> Result<ResultObject, Error> {
        let ExecResult(result) = self.exec(name, params, options).await?;
        if result.result_code == 0 { Ok(result) } else { Err(Error::Job(Box::new(result))) }
    }

    /// Waits for a job's last stage. Returns `true` once it is reached, or `false` after `within`.
    /// `within` is rounded up to whole seconds. With `None`, waits indefinitely.
    ///
    /// # Errors
    /// `unknown_job_id`; else as [`call`](Self::call).
    pub async fn wait(&self, job: &str, within: Option<Duration>) -> Result<bool, Error> {
        let started = Instant::now();
        let left = |most| within.map_or(most, |w| w.saturating_sub(started.elapsed()).min(most));
        loop {
            let wait = left(LONG_POLL_MAX);
            let call = json!([job, wait.as_secs_f64()]);
            let began = Instant::now();
            let reply = self.call_long_poll("job_wait", call, true, wait).await?;
            let done: bool = parse_reply("job_wait", reply)?;
            if done || within.is_some_and(|within| started.elapsed() >= within) {
                return Ok(done);
            }
            if began.elapsed() < wait / 2 {
                // The long poll returned early, as it does on a node that is shutting down. Pause
                // before the next poll, to avoid a busy loop.
                tokio::time::sleep(left(EARLY_PAUSE)).await;
            }
        }
    }

    /// Whether a job has reached its last stage.
    ///
    /// # Errors
    /// `unknown_job_id`; else as [`call`](Self::call).
    pub async fn finished(&self, job: &str) -> Result<bool, Error> {
        parse_reply("job_finished", self.call_idempotent("job_finished", json!([job])).await?)
    }

    /// Fetches a job's result. Its `result_code` is 5 (unfinished) while the job is running.
    ///
    /// # Errors
    /// `unknown_job_id`; else as [`call`](Self::call).
    pub async fn result(&self, job: &str) -> Result<ResultObject, Error> {
        parse_reply("job_result", self.call_idempotent("job_result", json!([job])).await?)
    }

    /// A job's record so far.
    ///
    /// # Errors
    /// `unknown_job_id`; else as [`call`](Self::call).
    pub async fn info(&self, job: &str) -> Result<Value, Error> {
        self.call_idempotent("job_info", json!([job])).await
    }

    /// Fetches a job's history record as YAML, in the form of its job file.
    ///
    /// # Errors
    /// `unknown_job_id`; else as [`call`](Self::call).
    pub async fn file(&self, job: &str) -> Result<String, Error> {
        parse_reply("job_file", self.call_idempotent("job_file", json!([job])).await?)
    }

    /// The full output of one of a job's commands. `command` is its name in the job's record.
    ///
    /// # Errors
    /// `unknown_job_id`; `invalid_arguments` if the job has no such command; `too_busy` if no node
    /// that stores the output responds; otherwise as [`call`](Self::call).
    pub async fn command_output(&self, job: &str, command: &str) -> Result<String, Error> {
        parse_reply("job_file", self.call_idempotent("job_file", json!([job, command])).await?)
    }

    /// Fetches up to 1 MiB of a command's output, starting at offset `from`, with the offset of the
    /// next chunk.
    ///
    /// # Errors
    /// As [`command_output`](Self::command_output).
    pub async fn output_piece(
        &self,
        job: &str,
        command: &str,
        from: u64,
    ) -> Result<OutputPiece, Error> {
        let reply = self.call_idempotent("job_output", json!([job, command, from])).await?;
        let bytes = reply["piece"][BASE64_KEY].as_str().and_then(|text| STANDARD.decode(text).ok());
        match (bytes, reply["output_bytes"].as_u64()) {
            (Some(bytes), Some(printed)) => {
                Ok(OutputPiece { bytes, next: reply["next"].as_u64(), printed })
            }
            _ => Err(Error::Answer {
                address: "the cluster".to_owned(),
                method: "job_output".to_owned(),
                reason: "no piece of an output".to_owned(),
            }),
        }
    }

    /// Cancels a job. The call is idempotent.
    ///
    /// # Errors
    /// `unknown_job_id`. `outcome_unknown` if the response to the first attempt was lost and the
    /// retry came too late, because the first attempt may have cancelled the job. Otherwise as
    /// [`call`](Self::call).
    pub async fn cancel(&self, job: &str) -> Result<Cancelled, Error> {
        let params = json!([job]);
        let (reply, lost) = match self.call("job_cancel", params.clone(), false).await {
            Err(lost) if lost.code() == Some(ErrorCode::OutcomeUnknown) => {
                match self.call_idempotent("job_cancel", params).await {
                    Ok(reply) => (reply, Some(lost)),
                    Err(_) => return Err(lost),
                }
            }
            reply => (reply?, None),
        };
        match (reply.as_str(), lost) {
            (Some("cancelled"), _) => Ok(Cancelled::Cancelled),
            (Some("stopping"), _) => Ok(Cancelled::Stopping),
            (Some("too_late"), None) => Ok(Cancelled::TooLate),
            // Report the outcome as unknown. The retry got `too_late`, but the first attempt, whose
            // response was lost, may have cancelled the job.
            (Some("too_late"), Some(lost)) => Err(lost),
            _ => Err(malformed_reply("job_cancel", "none of its three words")),
        }
    }

    /// One page of the history; the filter's keys are those of `job_history`.
    ///
    /// # Errors
    /// As [`call`](Self::call).
    pub async fn history(&self, filter: &Map<String, Value>) -> Result<HistoryPage, Error> {
        let reply = self.call_idempotent("job_history", json!([filter])).await?;
        HistoryPage::from_reply(reply)
            .ok_or_else(|| malformed_reply("job_history", "no list of records"))
    }

    /// All pages of the history that match a filter.
    pub fn history_pages(&self, filter: Map<String, Value>) -> HistoryPages {
        HistoryPages::new(self.clone(), filter)
    }

    /// The cursor after the newest event. As `since` of a filter, it gives all later events.
    ///
    /// # Errors
    /// As [`call`](Self::call).
    pub async fn event_cursor(&self) -> Result<String, Error> {
        let reply = self.call_idempotent("events", json!([{"jobs": "mine"}, 0])).await?;
        let cursor = reply.as_array().and_then(|events| events.last()?["cursor"].as_str());
        cursor.map(str::to_owned).ok_or_else(|| malformed_reply("events", "no cursor"))
    }

    /// The cluster's events. Without `since`, they begin at the first call of
    /// [`next`](EventStream::next). To follow a job from its start, take
    /// [`event_cursor`](Self::event_cursor) before you start it.
    pub fn events(&self, filter: EventFilter) -> EventStream {
        EventStream::new(self.clone(), filter)
    }

    /// Logs in and uses the token for all further calls of this client and its clones.
    ///
    /// # Errors
    /// [`Error::Login`] for a wrong password; else as [`call`](Self::call).
    pub async fn login(
        &self,
        user: &str,
        password: &Secret,
        lifetime: Option<Duration>,
    ) -> Result<Login, Error> {
        let params = match lifetime {
            None => json!([user, password.expose()]),
            Some(time) => json!([user, password.expose(), time.as_secs()]),
        };
        self.send_login(params, true).await
    }

    /// Like [`login`](Self::login), with a code of the user's second factor. `secret` is that of
    /// `totp_begin`, and enrols the factor. A code counts once, so the call is not repeated.
    ///
    /// # Errors
    /// As [`login`](Self::login), or `code_required` for a wrong code.
    pub async fn login_with_code(
        &self,
        (user, password): (&str, &Secret),
        lifetime: Option<Duration>,
        code: &str,
        secret: Option<&str>,
    ) -> Result<Login, Error> {
        let seconds = lifetime.map(|time| time.as_secs());
        self.send_login(json!([user, password.expose(), seconds, code, secret]), false).await
    }

    async fn send_login(&self, params: Value, repeatable: bool) -> Result<Login, Error> {
        let call = OutgoingRpcCall {
            method: "user_login",
            params,
            repeatable,
            login: false,
            server_wait: Duration::ZERO,
        };
        let reply = self.caller.call(&call).await?;
        let token =
            reply["token"].as_str().ok_or_else(|| malformed_reply("user_login", "no token"))?;
        let token = Secret::new(token);
        self.use_token(token.clone());
        let expires = reply["expires"].as_str().unwrap_or_default().to_owned();
        Ok(Login { token, expires })
    }

    pub(crate) fn use_token(&self, token: Secret) {
        self.caller.set_credentials(ClientCredentials::Token { token, source: None });
    }

    /// Revokes a token.
    ///
    /// # Errors
    /// As [`call`](Self::call).
    pub async fn logout(&self, token: &Secret) -> Result<(), Error> {
        self.call_idempotent("user_logout", json!([token.expose()])).await.map(drop)
    }

    /// Fetches the caller's authenticated identity: `{user, groups, via, expires}`.
    ///
    /// # Errors
    /// As [`call`](Self::call).
    pub async fn state(&self) -> Result<Value, Error> {
        self.call_idempotent("user_state", json!([])).await
    }

    /// Sends `GET /health/ready` to every node given to the builder. Returns each address with its
    /// report or error. Needs no login.
    pub async fn health(&self) -> Vec<(String, Result<Health, Error>)> {
        let mut found = Vec::new();
        for member in self.caller.configured_addresses() {
            let answer = self.caller.http_get(member, "/health/ready").await;
            let health = answer.map(|(status, body)| Health {
                ready: status == 200,
                detail: serde_json::from_str(&body).unwrap_or_default(),
            });
            found.push((member.to_string(), health));
        }
        found
    }

    async fn given_or_new_request_id(&self, options: &StartOptions) -> String {
        match &options.request_id {
            Some(key) => key.clone(),
            None if options.volatile => String::new(),
            None => {
                if !self.caller.clock.is_synced() {
                    self.caller.sync_clock().await;
                }
                request_id::generate(&self.caller.clock)
            }
        }
    }
}

fn parse_job_desc(name: &str, reply: Value) -> Result<JobDescription, Error> {
    match (&reply[0], &reply[1]) {
        (Value::Bool(true), details) => Ok(JobDescription::from_details(name, details)),
        (Value::Bool(false), message) => {
            let message = message.as_str().unwrap_or("there is no such job");
            let error = RpcError::new(ErrorCode::UnknownJob, message);
            Err(error.field("name").hint("`tiebeam jobs` lists them").into())
        }
        _ => Err(malformed_reply("job_desc", "neither [true, …] nor [false, …]")),
    }
}

fn parse_reply<T: serde::de::DeserializeOwned>(method: &str, reply: Value) -> Result<T, Error> {
    serde_json::from_value(reply).map_err(|error| malformed_reply(method, &error.to_string()))
}

pub(crate) fn malformed_reply(method: &str, reason: &str) -> Error {
    Error::Answer {
        address: "the cluster".to_owned(),
        method: method.to_owned(),
        reason: reason.to_owned(),
    }
}
