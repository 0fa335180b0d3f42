//! Writers that make sequential calls, each on its own connection, until the daemon dies.
//!
//! This module chooses the calls and records the responses. The ledger verifies them.

use super::SplitMixRng;
use super::rpc::{CallError, Rpc};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::task::JoinHandle;

/// Paths that one writer writes in turn: few enough that the tree stays far below its limit.
const PATHS: u64 = 32;
/// The path that all writers set, so that its changes are under way together.
pub(super) const SHARED_PATH: &str = "app/rounds/shared";
/// One small value in this many goes to that path.
const SHARED_EVERY: u64 = 2;
/// One call in this many writes a large value, to force segment rotation and snapshots.
const LARGE_EVERY: u64 = 24;
const LARGE_BYTES: usize = 24 << 10;
/// One call in this many creates or deletes the writer's user.
const USER_EVERY: u64 = 20;
/// One call in this many uses `job_start` and fetches the result later.
const START_EVERY: u64 = 5;
/// One call in this many runs a command, in rounds with commands.
const COMMAND_EVERY: u64 = 4;

/// The result of a finished job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FinishedJob {
    /// The job's id.
    pub id: String,
    /// `result_code`.
    pub code: i64,
    /// The revision that it made.
    pub revision: Option<u64>,
}

impl FinishedJob {
    /// Parses a result object. Returns `None` while the job runs.
    pub fn from_result(result: &Value) -> Option<FinishedJob> {
        let code = result["result_code"].as_i64().filter(|code| *code != 5)?;
        let id = result["result_jobid"].as_str()?.to_owned();
        Some(FinishedJob { id, code, revision: result["result_revision"].as_u64() })
    }
}

/// The response that a writer has received for a call.
#[derive(Clone, Debug, PartialEq)]
pub enum CallResponse {
    /// No answer.
    Nothing,
    /// The job's id, as `job_start` gave it.
    Id(String),
    /// The job's end.
    End(FinishedJob),
    /// An error: there is no job.
    Refused(String),
}

/// A call and its response.
#[derive(Clone, Debug)]
pub struct Call {
    /// Its idempotency key, never used twice.
    pub key: String,
    /// The job's name.
    pub job: &'static str,
    /// The job's parameters.
    pub params: Value,
    /// The response so far.
    pub response: CallResponse,
}

impl CallResponse {
    /// Parses a response of `job_start` or `job_exec`.
    pub fn from_answer(answer: &Value) -> CallResponse {
        match (answer.as_str(), FinishedJob::from_result(answer)) {
            (Some(id), _) => CallResponse::Id(id.to_owned()),
            (None, Some(end)) => CallResponse::End(end),
            // A draining daemon returns result code 5 with the job id.
            (None, None) => match answer["result_jobid"].as_str() {
                Some(id) => CallResponse::Id(id.to_owned()),
                None => CallResponse::Refused(format!("an answer that is no result: {answer}")),
            },
        }
    }
}

impl Call {
    /// The arguments of `job_start` and `job_exec`.
    pub fn arguments(&self) -> Value {
        json!([self.job, {"params": self.params, "request_id": self.key}])
    }
}

/// Generates one client's calls for a round.
pub struct Writer {
    /// Its number: its paths and its user are named after it.
    pub number: u64,
    /// The round: part of every key.
    pub round: String,
    /// Whether its user exists.
    pub user: bool,
    /// The file to which commands append their keys. `None` disables commands.
    pub marks: Option<PathBuf>,
    /// The writer's random generator.
    pub dice: SplitMixRng,
}

/// A writer's task, which returns its calls in order.
pub type WriterTask = JoinHandle<Vec<Call>>;

impl Writer {
    /// Starts calling until `stop` is set or an answer does not come.
    pub fn spawn(mut self, rpc: Rpc, stop: Arc<AtomicBool>) -> WriterTask {
        tokio::spawn(async move {
            let mut calls: Vec<Call> = Vec::new();
            let mut open: Option<usize> = None;
            while !stop.load(Ordering::Relaxed) {
                let key = format!("{}-{}-{}", self.round, self.number, calls.len());
                let mut call = self.next(key);
                let starts = open.is_none() && self.dice.below(START_EVERY) == 0;
                let answered = send_call(&rpc, &mut call, starts).await;
                calls.push(call);
                if !answered {
                    break;
                }
                if starts {
                    open = Some(calls.len() - 1);
                } else if let Some(at) = open.take()
                    && !fetch_result(&rpc, &mut calls[at]).await
                {
                    break;
                }
            }
            calls
        })
    }

    /// The next call, under this key.
    pub fn next(&mut self, key: String) -> Call {
        let (job, params) = match &self.marks {
            Some(marks) if self.dice.below(COMMAND_EVERY) == 0 => {
                ("command_run", command(&key, marks, &mut self.dice))
            }
            _ if self.dice.below(USER_EVERY) == 0 => self.user_call(),
            _ => ("config_set", self.value(&key)),
        };
        Call { key, job, params, response: CallResponse::Nothing }
    }

    fn value(&mut self, key: &str) -> Value {
        let number = self.number;
        if self.dice.below(LARGE_EVERY) == 0 {
            let value = format!("{key} {}", self.dice.text(LARGE_BYTES));
            return json!({"path": format!("app/rounds/w{number}/large"), "value": value});
        }
        if self.dice.below(SHARED_EVERY) == 0 {
            return json!({"path": SHARED_PATH, "value": key});
        }
        let path = format!("app/rounds/w{number}/k{}", self.dice.below(PATHS));
        json!({"path": path, "value": key})
    }

    fn user_call(&mut self) -> (&'static str, Value) {
        let name = format!("writer{}", self.number);
        // Alternate between creating and deleting, regardless of the outcome.
        self.user = !self.user;
        if self.user {
            let id = 5_000 + self.number;
            let params = json!({"username": name, "userid": id, "group": "exausers"});
            ("user_create", params)
        } else {
            ("user_delete", json!({"username": name}))
        }
    }
}

/// Parameters for a command that appends its key to a file in one write, then sleeps briefly.
fn command(key: &str, marks: &Path, dice: &mut SplitMixRng) -> Value {
    let script = "echo \"$1\" >> \"$2\"; sleep \"$3\"";
    let seconds = format!("0.{:03}", dice.below(60));
    json!({"argv": ["/bin/sh", "-c", script, "sh", key, marks, seconds]})
}

/// Makes the call; false if no answer came.
async fn send_call(rpc: &Rpc, call: &mut Call, starts: bool) -> bool {
    let method = if starts { "job_start" } else { "job_exec" };
    match rpc.call(method, call.arguments()).await {
        Ok(answer) => {
            call.response = CallResponse::from_answer(&answer);
            true
        }
        Err(CallError::Refused { code: -32010, .. } | CallError::Unanswered(_)) => false,
        Err(refused) => {
            call.response = CallResponse::Refused(refused.to_string());
            true
        }
    }
}

/// Asks for the result of a job that was started; false if no answer came.
async fn fetch_result(rpc: &Rpc, call: &mut Call) -> bool {
    let CallResponse::Id(id) = &call.response else { return true };
    let answered = match rpc.call("job_result", json!([id])).await {
        Ok(result) => FinishedJob::from_result(&result),
        Err(CallError::Unanswered(_)) => return false,
        Err(refused) => {
            call.response = CallResponse::Refused(format!("job_result of {id}: {refused}"));
            None
        }
    };
    if let Some(end) = answered {
        call.response = CallResponse::End(end);
    }
    true
}
