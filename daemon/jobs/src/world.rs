//! The interfaces through which a job function reaches everything outside itself.
//!
//! A job touches no file, clock or network, so tests and the simulation can run it twice and
//! compare the plans. The daemon implements these traits. Tests override parts of `stub`.

#[cfg(any(test, feature = "stub"))]
pub mod stub;

use crate::error::JobError;
use crate::reader::HistoryReadFn;
use futures_util::future::BoxFuture;
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::Arc;
use tiebeam_core::act::RequestPolicy;
use tiebeam_core::declaration::Params;
use tiebeam_core::expiry::Now;
use tiebeam_core::lock::Lock;
use tiebeam_core::member::NodeState;
use tiebeam_core::{Path, State, Tree};
use tiebeam_devices::act::DeviceAction;
use tiebeam_devices::firmware::image_requests::ImageRequest;
use tiebeam_devices::probe_protocol::{DeviceSurvey, SurveyResult};
use tiebeam_proto::record::{CommandRecord, JobRecord};
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::Seen;

/// A command that a job wants run on a node.
#[derive(Clone, Debug, PartialEq, Default, serde::Serialize, serde::Deserialize)]
pub struct CommandRequest {
    /// Unique within the job, never a running number: `run-n12`, `restart-n11`.
    pub key: String,
    /// The node that is to run it.
    pub node: u32,
    /// Program and arguments; never through a shell.
    pub argv: Vec<String>,
    /// The OS user it runs as; `None` for the first of the node's `exec.users`.
    #[serde(default)]
    pub user: Option<String>,
    /// Its working folder.
    #[serde(default)]
    pub cwd: Option<String>,
    /// Variables added to its clean environment.
    #[serde(default)]
    pub env: std::collections::BTreeMap<String, String>,
    /// Names of variables whose values are no secrets.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub env_public: Vec<String>,
    #[serde(default)]
    pub stdin: String,
    /// Seconds it may take.
    pub timeout_s: u64,
    /// Bytes of output that are kept; `None` for the node's own limit.
    #[serde(default)]
    pub output_bytes_max: Option<u64>,
    /// Whether it is one of the daemon's own programs (systemctl, journalctl): run as the daemon's
    /// user and not subject to `exec.allow`, which is for what callers name.
    #[serde(default)]
    pub own: bool,
    /// Whether processes that it leaves behind run on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub leave: bool,
    /// An act on a device, which takes the place of `argv` and `stdin`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub act: Option<Box<DeviceAction>>,
    /// For the intent; no part of the digest.
    #[serde(skip)]
    pub terms: RequestPolicy,
}

/// Parts of a variable's name that say that its value is a secret, whatever it is.
const SECRET_NAMES: [&str; 5] = ["PASS", "PIN", "SECRET", "TOKEN", "KEY"];
/// Values that turn up in any output, and tell nothing there.
const COMMON_VALUES: [&str; 6] = ["true", "false", "yes", "no", "on", "off"];
/// Digits of a number that is no secret by itself: a port has five.
const NUMBER_DIGITS_MAX: usize = 5;

impl CommandRequest {
    /// The values of variables that are withheld from its output.
    pub fn secrets(&self) -> impl Iterator<Item = &str> {
        let others = self.env.iter().filter(|(name, _)| !self.env_public.contains(name));
        others.filter(|(name, value)| is_secret(name, value)).map(|(_, value)| value.as_str())
    }
}

fn is_secret(name: &str, value: &str) -> bool {
    let name = name.to_ascii_uppercase();
    let is_number = value.len() <= NUMBER_DIGITS_MAX && value.bytes().all(|b| b.is_ascii_digit());
    let is_word = COMMON_VALUES.contains(&value.to_ascii_lowercase().as_str());
    SECRET_NAMES.iter().any(|part| name.contains(part)) || !is_number && !is_word
}

/// A secret after sealing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SealedSecret {
    /// The sealed text.
    pub text: String,
    /// The commitment that users see, `sha256:…`.
    pub digest: String,
}

/// A secret that is derived, not stored.
#[derive(Clone, Debug)]
pub struct DerivedSecret {
    /// Hex SHA-256 of the secret's bytes: what State keeps and what `user_init` compares.
    pub hash: String,
    /// The nonce to keep.
    pub nonce: String,
}

/// A certificate that was checked.
#[derive(Clone, Debug, PartialEq)]
pub struct CheckedCertificate {
    /// Its facts: subject, names, validity, fingerprint, issuer.
    pub facts: Value,
    /// The certificate with its chain to the CA, PEM, as clients get it.
    pub chain: String,
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, Default)]
pub struct CertificateInput {
    /// The private key, PEM.
    pub key: String,
    /// The certificate or chain, PEM.
    pub cert: String,
    /// The authority, PEM.
    pub ca: Option<String>,
    /// Hosts of the members' advertised addresses, all of which it must cover.
    pub names: Vec<String>,
    /// Whether the chain is checked against `ca` or the cluster's authority. `None` checks the
    /// chain, and only warns if the issuer's certificate is missing.
    pub verify: Option<bool>,
    /// Whether names may be missing.
    pub force: bool,
}

#[derive(Clone, Debug)]
pub struct DebugRequest {
    /// Of which nodes.
    pub nodes: Vec<u32>,
    /// From then on; a day back, if nobody says.
    pub from: Option<Time>,
    /// Up to then; now, if nobody says.
    pub to: Option<Time>,
    /// Seconds that a node gets to answer.
    pub timeout_s: u64,
}

/// A job that another job starts. A job makes at most one revision, so several changes need child
/// jobs.
#[derive(Clone, Debug, PartialEq)]
pub struct ChildJob {
    /// Its name.
    pub job: &'static str,
    /// Its parameters.
    pub params: Params,
    /// Unique within the parent job, and never a running number.
    pub key: String,
    /// Seconds that it may take.
    pub deadline_s: u64,
    pub child_options: ChildOptions,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct ChildOptions {
    /// Whether the child continues when its parent is stopped. The parent then gets the record so
    /// far.
    pub outlives_parent: bool,
    /// The permits that the child job inherits.
    pub permits: Vec<u64>,
    /// The permit of which an earlier part has used this device's use.
    pub charged_permit: Option<u64>,
}

impl ChildJob {
    /// A part that only writes a revision, and is known by its job's name.
    pub fn config_write(
        job: &'static str,
        params: Value,
        child_options: &ChildOptions,
    ) -> ChildJob {
        let (params, child_options) = (
            params.as_object().cloned().unwrap_or_default(),
            ChildOptions { outlives_parent: false, ..child_options.clone() },
        );
        ChildJob { job, params, key: job.to_owned(), deadline_s: 600, child_options }
    }
}

/// One run of the daemon on a member.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub struct DaemonInstance {
    /// Tells this run from every other one.
    pub run: String,
    /// The daemon's version.
    pub version: String,
    /// Whether something starts the daemon again.
    pub is_supervised: bool,
    /// Whether the member has caught up, and is not about to stop.
    pub is_ready: bool,
}

#[derive(Clone, Debug)]
pub struct DebugArchive {
    /// The archive, on the master.
    pub file: String,
    /// Its size.
    pub bytes: u64,
    /// Nodes that are not in it, and why.
    pub failed: Vec<(u32, String)>,
}

/// The running job's own commands, records and child jobs, and access to everything else.
pub trait World: Send + Sync {
    /// Wall clock and cluster time.
    fn clock(&self) -> &dyn Clock;
    /// Hashing, encryption and certificates.
    fn secrets(&self) -> &dyn Secrets;
    /// Archived jobs and old revisions.
    fn history(&self) -> &dyn History;
    /// The members, as the master sees them.
    fn cluster(&self) -> &dyn Cluster;
    /// Requests to probes and image stores.
    fn devices(&self) -> &dyn Devices;
    /// Runs a command, for [`Run::command`](crate::Run::command), which notes what a job asks for:
    /// intent, start, result, each durable. Returns its recorded result at once if it has one.
    fn command(
        &self,
        request: CommandRequest,
    ) -> BoxFuture<'static, Result<CommandRecord, JobError>>;
    /// This job as the newest State has it; `None` if it is done in one entry.
    fn own_job(&self) -> Option<Arc<tiebeam_core::Job>>;
    /// Tries once to take one more lock. [`World::own_job`] tells whether that worked.
    fn acquire(&self, lock: Lock) -> BoxFuture<'static, Result<(), JobError>>;
    /// A command that an earlier run of this job recorded and that is not among those that this run
    /// asked for, if there is one.
    fn unreplayed_command(&self, asked: &BTreeSet<String>) -> Option<String>;
    /// The value that an earlier run of this job recorded under this key, on any master.
    fn recorded(&self, key: &str) -> Option<Value>;
    /// Records what was decided by something else than the job's inputs, for every later run.
    /// Returns what is recorded: the first value counts.
    ///
    /// # Errors
    /// It cannot be recorded any more: whatever this run comes to is lost.
    fn record(&self, key: &str, value: Value) -> BoxFuture<'static, Result<Value, JobError>>;
    /// Runs a child job for the same caller and waits for its end: its record. It is started once
    /// by its key, however often this job runs again. If this job is cancelled or its deadline
    /// passes, the child is cancelled and the next one is not started.
    ///
    /// # Errors
    /// It made no job.
    fn run_child(&self, part: ChildJob) -> BoxFuture<'static, Result<Arc<JobRecord>, JobError>>;
    /// The newest State, for jobs that wait. A job's decisions must come from the State that it was
    /// given.
    fn latest_state(&self) -> Arc<State>;
    /// The node that was the master when the job was submitted.
    fn submitted_to(&self) -> u32;
    /// Reports the job's progress, as a best effort.
    fn progress(&self, percent: u8, text: &str);
}

/// Wall clock and cluster time.
pub trait Clock: Send + Sync {
    /// The wall clock. A job of the long path gets the time of its start, so that
    /// a re-run sees the same.
    fn now(&self) -> Time;
    /// By how many microseconds the wall clock of this node is off, if it is suspect.
    fn clock_off_us(&self) -> Option<i64>;
    /// The wall clock's offset in microseconds, even if it is too small to be suspect.
    fn clock_error_us(&self) -> i64;
    /// Cluster time. A decision that rests on it has to be recorded.
    fn clock_us(&self) -> u64;
    /// The moment by which permits and tokens expire.
    fn expiry_clock(&self) -> Now;
    /// Waits, but not once the job is to stop.
    fn sleep(&self, milliseconds: u64) -> BoxFuture<'static, ()>;
}

/// Hashing, encryption and certificates. A job never sees a key.
pub trait Secrets: Send + Sync {
    /// Hashes a password (argon2id), off the async threads.
    fn hash_password(&self, password: String) -> BoxFuture<'static, Result<String, JobError>>;
    /// Checks a hash that a migration brings; the error says what is accepted.
    fn check_ready_hash(&self, hash: &str) -> Result<(), JobError>;
    /// Seals a secret value that is to stand at `place`.
    fn seal(&self, place: &Path, value: &Value) -> Result<SealedSecret, JobError>;
    /// Whether a sealed text holds this value, under the newest key.
    fn is_sealed_value(&self, sealed: &str, value: &Value) -> bool;
    /// Derives a secret for `subject`; the caller of the job gets it, nobody stores it.
    fn derive(&self, purpose: &str, subject: &str) -> DerivedSecret;
    /// Checks a certificate before it is used.
    fn check_certificate(&self, offer: &CertificateInput) -> Result<CheckedCertificate, JobError>;
    /// The certificates in use: of clients' port, of this node, of the cluster's authority.
    fn certificates(&self) -> Value;
    /// SHA-256 of the certificate of the cluster's authority, hex: what a token to join carries.
    fn ca_fingerprint(&self) -> Result<String, JobError>;
}

/// Archived jobs and old revisions.
pub trait History: Send + Sync {
    /// The record of the job that made `revision`; `None` for the first revision of a cluster.
    fn revision(&self, revision: u64) -> Result<Option<Arc<JobRecord>>, JobError>;
    /// Runs `reading` on a thread where it may block, once few others read.
    fn read_history(&self, reading: HistoryReadFn) -> BoxFuture<'static, Result<Value, JobError>>;
    /// The sequence number from which the jobs of this name are those of its present account.
    fn first_job_of(&self, user: &str) -> u64;
    /// A job, live or archived; `None` if there is none of this id.
    fn job(&self, id: &str) -> Result<Option<Seen>, JobError>;
    /// The last job before this one that was called alike and went well.
    fn last_success(&self, job: &Seen) -> Result<Option<Seen>, JobError>;
    /// The configuration at a kept revision.
    fn tree_at(&self, revision: u64) -> Result<Tree, JobError>;
    /// Verifies the whole kept history against the chain.
    fn verify_history(&self) -> BoxFuture<'static, Result<Value, JobError>>;
    /// The record of a job, live or archived.
    fn record_of(&self, job: &str) -> Option<Arc<JobRecord>>;
    /// The last progress text of a running job.
    fn progress_of(&self, job: &str) -> Option<String>;
}

/// The members, as the master sees them.
pub trait Cluster: Send + Sync {
    /// The node this runs on and its term as master.
    fn master(&self) -> (u32, u64);
    /// The facts of a live node: version, applied index, uptime, load, disk, …
    fn node_facts(&self, node: u32) -> Value;
    /// Liveness only. The configuration says whether a node is suspended.
    fn node_state(&self, node: u32) -> NodeState;
    /// Whether a node has spoken after this cluster time. A dead node stays `online` for a moment.
    fn seen_since(&self, node: u32, since_us: u64) -> bool;
    /// When a node booted, if known, as RFC 3339.
    fn node_booted(&self, node: u32) -> Option<String>;
    /// Health of the cluster as this node sees it: `{"ok": bool, …}`.
    fn health(&self) -> Value;
    /// Waits until `node` has published at least `revision`; false after `timeout_s`.
    fn wait_published(&self, node: u32, revision: u64, timeout_s: u64) -> BoxFuture<'static, bool>;
    /// The daemon that runs on a member. It restarts if its run id is `ending`.
    fn daemon_instance(
        &self,
        node: u32,
        ending: String,
    ) -> BoxFuture<'static, Option<DaemonInstance>>;
    /// Sends a test message through a feed.
    fn test_feed(&self, name: String) -> BoxFuture<'static, Result<(), String>>;
    /// The error of the master's last attempt to return a `held` device, or to deliver a `feed`.
    fn last_retry_error(&self, kind: &str, subject: &str) -> Option<String>;
    /// Whether a member has applied nearly everything, so that its promotion will not slow the
    /// others.
    fn caught_up(&self, node: u32) -> bool;
    /// Transfers leadership to the first of these members that accepts, or to the most advanced
    /// voter if none is named. After a success the job starts again on the new master, and this
    /// run's result is discarded.
    fn transfer_leadership(&self, to: &[u32]) -> BoxFuture<'static, Result<(), JobError>>;
    /// Gathers what helps to find a fault into one archive, without secrets.
    fn collect_debug(
        &self,
        request: DebugRequest,
    ) -> BoxFuture<'static, Result<DebugArchive, JobError>>;
}

/// Requests to probes and image stores. They leave nothing in the log.
pub trait Devices: Send + Sync {
    /// Has a member probe devices.
    fn survey(&self, node: u32, survey: DeviceSurvey) -> BoxFuture<'static, SurveyResult>;
    /// Sends a request to a member's image store.
    fn image_request(
        &self,
        node: u32,
        request: ImageRequest,
    ) -> BoxFuture<'static, Result<Value, String>>;
}
