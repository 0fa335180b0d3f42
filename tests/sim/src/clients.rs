//! Simulated clients. Each makes calls in sequence, retries where that is safe, and records the
//! responses. Register observations go into the ledger.

use super::export::ExportedCall;
use super::injected_bugs::InjectedBug;
use super::invariants;
use super::ledger::Acknowledged;
use super::linearizability::{ObservedCall, RegisterOp, RegisterResult};
use super::simulation::{Event, Simulation};
use serde_json::{Map, Value, json};
use std::sync::Arc;
use tiebeam_proto::record::JobRecord;
use tiebeam_proto::{ErrorCode, Outcome, RpcError};

/// The registers: leaves below `app` that clients read and write. A short run has the first four.
pub(super) const REGISTERS: [&str; 16] = [
    "app/a",
    "app/b",
    "app/deep/c",
    "app/deep/d",
    "app/e",
    "app/f",
    "app/deep/g",
    "app/deep/h",
    "app/i",
    "app/j",
    "app/deep/k",
    "app/deep/l",
    "app/m",
    "app/n",
    "app/deep/o",
    "app/deep/p",
];
/// Names of users that come and go.
pub(super) const USERS: [&str; 4] = ["u0", "u1", "u2", "u3"];

/// A call as a client sends it.
#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) job: &'static str,
    pub(super) params: Map<String, Value>,
    pub(super) user: String,
    pub(super) request_id: Option<String>,
    pub(super) volatile: bool,
    /// Whether it waits until the change is committed (`job_exec`), or until it is in the log and
    /// applied (`job_start`).
    pub(super) wait: bool,
    /// Its deadline, if it has one of its own.
    pub(super) deadline_s: Option<u64>,
}

/// The response that a client receives.
#[derive(Clone, Debug)]
pub(super) enum Reply {
    /// The job ended.
    Done(Arc<JobRecord>),
    /// The value returned by a volatile read.
    Read(Option<Value>),
    /// The call was rejected without creating a job.
    Error(RpcError),
    /// Nothing was proposed: another node is the master, this one if it is known.
    Redirect(Option<u32>),
    /// The call may or may not have taken effect.
    Unknown,
    /// No connection: nothing was sent.
    Down,
    /// The connection broke, or nothing came in time.
    Lost,
}

/// A call that is under way.
#[derive(Clone, Debug)]
struct Operation {
    request: Arc<Request>,
    register: Option<(&'static str, RegisterOp)>,
    called: u64,
    called_us: u64,
    attempt: u64,
    attempts: u32,
    /// The machine that the attempt was sent to, and when.
    sent: (usize, u64),
    /// An attempt may have taken effect without an answer.
    unknown: bool,
}

/// A client.
#[derive(Clone, Debug, Default)]
pub(super) struct Client {
    operation: Option<Operation>,
    /// Number of calls left to make.
    left: u32,
    /// The machine that it calls.
    target: usize,
    /// The response, for a scripted client.
    pub(super) told: Option<String>,
    /// Registers left to read once at the end of the run.
    pub(super) last_reads: Vec<&'static str>,
}

impl Client {
    /// Creates a client that makes `left` calls.
    pub(super) fn new(left: u32) -> Client {
        Client { left, ..Client::default() }
    }

    /// Stops the client from starting new calls.
    pub(super) fn stop(&mut self) {
        self.left = 0;
    }

    /// Whether it makes no more calls.
    pub(super) fn is_done(&self) -> bool {
        self.operation.is_none() && self.left == 0 && self.last_reads.is_empty()
    }
}

fn object(value: Value) -> Map<String, Value> {
    match value {
        Value::Object(object) => object,
        _ => Map::new(),
    }
}

impl Simulation {
    /// A client makes its next call, if it has one left.
    pub(super) fn start_next_call(&mut self, client: usize) {
        let one = &mut self.clients[client];
        if one.operation.is_some() {
            return;
        }
        let (request, register) = if let Some(path) = one.last_reads.pop() {
            read_request(path, true)
        } else if one.left > 0 {
            one.left -= 1;
            self.draw_call()
        } else {
            return;
        };
        let operation = Operation {
            request: Arc::new(request),
            register,
            called: self.next_number(),
            called_us: self.now_us,
            attempt: 0,
            attempts: 0,
            sent: (0, 0),
            unknown: false,
        };
        if let Some((path, _)) = &operation.register {
            self.ledger.registers.entry(path).or_default().begin_call();
        }
        self.clients[client].operation = Some(operation);
        self.send_call(client);
    }

    /// Sends the client's call, for the first time or again.
    fn send_call(&mut self, client: usize) {
        let attempt = self.next_number();
        let Some(operation) = &mut self.clients[client].operation else { return };
        operation.attempt = attempt;
        operation.attempts += 1;
        let request = operation.request.clone();
        let at = self.pick_target(client, &request);
        if let Some(operation) = &mut self.clients[client].operation {
            operation.sent = (at, self.now_us);
        }
        let node = self.machines[at].identity.node;
        self.trace(|| {
            format!("client {client} calls n{node} {} {:?}", request.job, request.params)
        });
        let delay = 50 + self.rng.random_below(400);
        self.schedule(delay, Event::Arrive { at, client, attempt, request });
        let patience_us = self.settings.pace.patience_us;
        self.schedule(patience_us, Event::Impatient { client, attempt });
    }

    /// Picks the machine to call: the presumed master, or sometimes a random one for a volatile
    /// read.
    fn pick_target(&mut self, client: usize, request: &Request) -> usize {
        let nodes = self.machines.len() as u64;
        if nodes > 1 && request.volatile && self.rng.one_in(3) {
            return self.rng.random_below(nodes) as usize;
        }
        self.clients[client].target
    }

    /// Sets the client's next target: usually the redirect's node, otherwise a random one.
    fn follow_redirect(&mut self, client: usize, to: Option<u32>) {
        let named = to.and_then(|node| self.machine_index(node));
        let nodes = self.machines.len() as u64;
        let target = match named {
            Some(at) if !self.rng.one_in(8) => at,
            _ => self.rng.random_below(nodes) as usize,
        };
        self.clients[client].target = target;
    }

    /// Delivers a reply, unless the client has abandoned this attempt.
    pub(super) fn reply(&mut self, client: usize, attempt: u64, reply: Reply) {
        if !matches!(reply, Reply::Lost | Reply::Down)
            && let Err(violation) =
                invariants::requests_are_answered_once(&mut self.ledger, attempt)
        {
            self.broken.get_or_insert(violation);
        }
        if self.settings.scripted {
            return self.record_scripted_reply(client, &reply);
        }
        let Some(mut operation) = self.clients[client].operation.take() else { return };
        if operation.attempt != attempt {
            self.clients[client].operation = Some(operation);
            return;
        }
        self.trace(|| format!("client {client} is told {}", summarize_reply(&reply)));
        let (at, sent_us) = operation.sent;
        let removed_us = self.machines[at].removed_us.filter(|_| matches!(reply, Reply::Read(_)));
        if let Err(violation) = invariants::removed_node_is_silent(sent_us, removed_us) {
            self.broken.get_or_insert(violation);
        }
        if let Reply::Done(record) = &reply
            && let Err(violation) =
                invariants::callers_are_told_of_their_own(&operation.request.user, record)
        {
            self.broken.get_or_insert(violation);
        }
        let again = self.prepare_retry(client, &mut operation, &reply);
        if again && operation.attempts < self.settings.pace.attempts_max {
            self.clients[client].operation = Some(operation);
            let pause_us = self.settings.pace.again_us;
            let delay = pause_us / 10 + self.rng.random_below(pause_us);
            return self.schedule(delay, Event::Again { client, attempt });
        }
        self.record_outcome(client, operation, &reply);
        // Half of the time the client continues almost at once, so that calls overlap.
        let hurries = self.rng.one_in(2);
        let most_us = self.settings.pace.think_us;
        let pause = self.rng.random_below(if hurries { most_us.min(2_000) } else { most_us });
        self.schedule(pause, Event::Client(client));
    }

    /// Whether the client may send its call again, and does.
    fn prepare_retry(&mut self, client: usize, operation: &mut Operation, reply: &Reply) -> bool {
        match reply {
            Reply::Lost | Reply::Unknown => {
                operation.unknown = true;
                self.follow_redirect(client, None);
                operation.request.request_id.is_some() || operation.request.volatile
            }
            Reply::Redirect(to) => {
                self.follow_redirect(client, *to);
                true
            }
            Reply::Down => {
                self.follow_redirect(client, None);
                true
            }
            Reply::Error(error) => {
                matches!(error.code, ErrorCode::NoMaster | ErrorCode::TooBusy)
            }
            Reply::Done(_) | Reply::Read(_) => false,
        }
    }

    /// Sends an attempt again, unless it was given up.
    pub(super) fn retry_call(&mut self, client: usize, attempt: u64) {
        let operation = self.clients[client].operation.as_ref();
        if operation.is_some_and(|operation| operation.attempt == attempt) {
            self.send_call(client);
        }
    }

    /// Records the reply to a scripted call. Only the first reply is stored.
    fn record_scripted_reply(&mut self, client: usize, reply: &Reply) {
        if let Reply::Done(record) = reply {
            self.acknowledge(record);
        }
        self.clients[client].told.get_or_insert_with(|| summarize_reply(reply));
    }

    /// Sends a call for a script, whose answer will be in the last client's `told`.
    pub(super) fn send_scripted_call(&mut self, at: usize, request: Request) -> usize {
        let client = self.clients.len();
        self.clients.push(Client::default());
        let attempt = self.next_number();
        let request = Arc::new(request);
        self.schedule(100, Event::Arrive { at, client, attempt, request });
        client
    }

    /// Records the outcome of a call in the ledger and checks linearizability.
    fn record_outcome(&mut self, client: usize, operation: Operation, reply: &Reply) {
        if let Reply::Done(record) = reply {
            self.acknowledge(record);
        }
        let Some((path, act)) = operation.register else { return };
        let result = match reply {
            Reply::Done(record) => register_result(record, &act),
            Reply::Read(found) => {
                Some(RegisterResult::Value(found.as_ref().and_then(|v| v["n"].as_u64())))
            }
            Reply::Lost | Reply::Unknown => Some(RegisterResult::Unknown),
            Reply::Error(_) | Reply::Redirect(_) | Reply::Down => {
                operation.unknown.then_some(RegisterResult::Unknown)
            }
        };
        let called = operation.called;
        let returned = self.next_number();
        let observed = result.map(|seen| ObservedCall { client, called, returned, act, seen });
        if let Some(ObservedCall { act, seen, .. }) = &observed {
            if let RegisterResult::Done(Some(revision)) = seen {
                self.revisions.insert(path, *revision);
            }
            let times_ns = (1_000 * operation.called_us, 1_000 * self.now_us);
            self.ledger.calls.push(ExportedCall::new((client, path), times_ns, act, seen));
        }
        let held = invariants::registers_are_linearizable(&mut self.ledger, path, observed);
        if let Err(violation) = held {
            self.broken.get_or_insert(violation);
        }
    }

    fn acknowledge(&mut self, record: &JobRecord) {
        let revision = record.result.result_revision;
        let ledger = &mut self.ledger;
        ledger.acknowledged.push(Acknowledged {
            job: record.job.to_string(),
            outcome: record.outcome.unwrap_or(Outcome::Indeterminate),
            revision,
            hash: revision.and_then(|revision| ledger.revisions.get(&revision).copied()),
        });
        ledger.acknowledged_revision = ledger.acknowledged_revision.max(revision.unwrap_or(0));
    }

    /// Draws a call.
    fn draw_call(&mut self) -> (Request, Option<(&'static str, RegisterOp)>) {
        let number = self.next_number();
        let registers = self.settings.registers();
        // The first register is a hot spot, to cause contention.
        let hot = self.rng.one_in(3);
        let path =
            registers[if hot { 0 } else { self.rng.random_below(registers.len() as u64) as usize }];
        let kinds = if self.machines.len() > 1 { 22 } else { 20 };
        let (mut request, register) = match self.rng.random_below(kinds) {
            0..=6 => self.draw_set(path, number),
            7 => (call("config_delete", json!({"path": path})), Some((path, RegisterOp::Delete))),
            8..=11 => read_request(path, true),
            12 => read_request(path, false),
            13 => (Request { volatile: true, ..call("node_list", json!({})) }, None),
            14 | 15 => (self.draw_user(number), None),
            16 => {
                let user = USERS[self.rng.random_below(4) as usize];
                (call("user_delete", json!({"username": user})), None)
            }
            17 => {
                let group = format!("g{}", self.rng.random_below(6));
                let id = 3_000 + self.rng.random_below(6);
                (call("group_create", json!({"groupname": group, "groupid": id})), None)
            }
            18 => {
                let wait = self.rng.random_below(2_000);
                let deadline = 1 + self.rng.random_below(60);
                let changes = json!({"jobs": {"commit_wait_ms": wait, "deadline_s": deadline}});
                (call("general_settings", json!({"changes": changes})), None)
            }
            19 => (self.draw_rollback(), None),
            _ => (self.draw_command(), None),
        };
        request.wait = self.rng.one_in(2);
        if self.rng.one_in(8) {
            request.user = USERS[self.rng.random_below(4) as usize].to_owned();
        }
        if !request.volatile && !self.rng.one_in(3) {
            request.request_id = Some(self.next_request_id(&request.user));
        }
        (request, register)
    }

    /// Numbers requests per user, so that different users constantly share request ids.
    fn next_request_id(&mut self, user: &str) -> String {
        if self.settings.plant == Some(InjectedBug::ReuseRequestId) {
            return format!("request-{}", self.rng.random_below(30));
        }
        let used = self.request_ids.entry(user.to_owned()).or_default();
        *used += 1;
        format!("request-{used}")
    }

    fn draw_set(
        &mut self,
        path: &'static str,
        number: u64,
    ) -> (Request, Option<(&'static str, RegisterOp)>) {
        let pad = "x".repeat(self.rng.random_below(120) as usize);
        let mut params = json!({"path": path, "value": {"n": number, "pad": pad}});
        let expect = if self.rng.one_in(2) {
            Some(self.revisions.get(path).copied().unwrap_or(0))
        } else {
            None
        };
        if let Some(revision) = expect {
            params["expect_revision"] = json!(revision);
        }
        (call("config_set", params), Some((path, RegisterOp::Set { value: number, expect })))
    }

    fn draw_user(&mut self, number: u64) -> Request {
        let at = self.rng.random_below(4);
        let password = format!("canary-{number}");
        self.ledger.secrets.insert(password.clone());
        let params = json!({
            "username": USERS[at as usize],
            "userid": 2_000 + at,
            "group": if self.rng.one_in(2) { "exaadm" } else { "exausers" },
            "password": password,
        });
        call("user_create", params)
    }

    /// A program on some nodes, with a deadline that is sometimes too short for it.
    fn draw_command(&mut self) -> Request {
        let ms = match self.rng.random_below(4) {
            0 => self.rng.random_below(3_000),
            _ => self.rng.random_below(150),
        };
        let nodes: Vec<u32> = self
            .machines
            .iter()
            .filter(|machine| !machine.out)
            .map(|machine| machine.identity.node)
            .filter(|_| self.rng.one_in(2))
            .collect();
        let mut params = json!({"argv": ["/bin/work", ms.to_string()], "timeout_s": 2});
        if !nodes.is_empty() {
            params["nodes"] = json!(nodes);
        }
        if self.rng.one_in(2) {
            params["batch"] = json!(1);
        }
        let deadline_s = Some(1 + self.rng.random_below(8));
        Request { deadline_s, ..call("command_run", params) }
    }

    fn draw_rollback(&mut self) -> Request {
        let newest = self.ledger.acknowledged_revision.max(1);
        let revision = 1 + self.rng.random_below(newest);
        call("config_rollback", json!({"revision": revision, "path": "users"}))
    }
}

/// A call of `admin` that waits for its end.
pub(super) fn call(job: &'static str, params: Value) -> Request {
    Request {
        job,
        params: object(params),
        user: "admin".to_owned(),
        request_id: None,
        volatile: false,
        wait: true,
        deadline_s: None,
    }
}

fn read_request(
    path: &'static str,
    volatile: bool,
) -> (Request, Option<(&'static str, RegisterOp)>) {
    let request = Request { volatile, ..call("config_get", json!({"path": path})) };
    (request, Some((path, RegisterOp::Read)))
}

/// Extracts a register operation's result from its job record. `None` if the job had no effect.
fn register_result(record: &JobRecord, act: &RegisterOp) -> Option<RegisterResult> {
    let output = &record.result.result_output;
    let text = record.result.result_desc.as_deref().unwrap_or_default();
    match (record.outcome?, act) {
        (Outcome::Ok, RegisterOp::Read) => {
            Some(RegisterResult::Value(output.as_ref().and_then(|value| value["n"].as_u64())))
        }
        (Outcome::Failed, RegisterOp::Read) if text.starts_with("there is nothing") => {
            Some(RegisterResult::Value(None))
        }
        (Outcome::Ok, _) => Some(RegisterResult::Done(record.result.result_revision)),
        (Outcome::Conflict, RegisterOp::Set { expect: Some(_), .. })
            if text.starts_with("the last change") =>
        {
            Some(RegisterResult::Conflict)
        }
        _ => None,
    }
}

fn summarize_reply(reply: &Reply) -> String {
    match reply {
        Reply::Done(record) => format!(
            "{} {} revision {:?} {}",
            record.job,
            record.outcome.map_or("none", Outcome::name),
            record.result.result_revision,
            record.result.result_desc.as_deref().unwrap_or_default()
        ),
        Reply::Read(found) => format!("{found:?}"),
        Reply::Error(error) => format!("{:?} {}", error.code, error.message),
        Reply::Redirect(to) => format!("to ask {to:?}"),
        Reply::Unknown => "that nobody knows".to_owned(),
        Reply::Down => "no connection".to_owned(),
        Reply::Lost => "nothing".to_owned(),
    }
}
