//! The interfaces through which a job function reaches everything outside itself.
//!
//! A job function never accesses files, clocks or the network directly, so tests and the simulation
//! can run it twice and compare the results. The daemon implements these traits. Tests start from
//! the defaults in `stub`.

#[cfg(any(test, feature = "stub"))]
pub mod stub;

use super::error::JobError;
use crate::reader::HistoryReadFn;
use crate::shared::node_facts::NodeFacts;
use async_trait::async_trait;
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::Arc;
use tiebeam_core::access::credential_expiry::Now;
use tiebeam_core::access::user_name_reuse::Visibility;
use tiebeam_core::bucket_files::FileDigestAndSize;
use tiebeam_core::database_failover::DatabaseFailoverStepProposal;
use tiebeam_core::device_action_state::DeviceCommandExecutionFlags;
use tiebeam_core::job::declaration::Params;
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::job::wait::Wait;
use tiebeam_core::membership::MemberLiveness;
use tiebeam_core::rollouts::Retraction;
use tiebeam_core::templates::Template;
use tiebeam_core::{ConfigPath, ConfigTree, State};
use tiebeam_databases::health::Health;
use tiebeam_databases::node_requests::NodeRequest;
use tiebeam_devices::firmware::image_store_protocol::FirmwareImageStoreRequest;
use tiebeam_devices::probe_action_request::PreparedDeviceRequest;
use tiebeam_devices::probe_protocol::{DevicePollRequest, DevicePollResult};
use tiebeam_history::timeline::Problem;
use tiebeam_jinja::Dialect;
use tiebeam_proto::checkpoint::SignedCheckpoint;
use tiebeam_proto::plugin::{PluginManifest, PluginResultFile};
use tiebeam_proto::record::{CommandRecord, JobRecord};
use tiebeam_proto::rollout::TemplateRolloutStepResult;
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::Seen;

/// A request to run a command on a node.
#[derive(Clone, Debug, PartialEq, Default, serde::Serialize, serde::Deserialize)]
pub struct CommandRequest {
    /// The key that identifies the command, such as `run-n12` or `restart-n11`. The key must be
    /// unique within the job. It must not come from a counter, because a rerun of the job function
    /// must produce the same key.
    pub key: String,
    /// The node that runs the command.
    pub node: u32,
    /// The program and its arguments. No shell is involved.
    pub argv: Vec<String>,
    /// The OS user that runs the command. `None` means the first of the node's `exec.users`.
    #[serde(default)]
    pub user: Option<String>,
    /// The working directory.
    #[serde(default)]
    pub cwd: Option<String>,
    /// Variables that are added to the otherwise clean environment.
    #[serde(default)]
    pub env: std::collections::BTreeMap<String, String>,
    /// The names of the variables whose values are not secret.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub env_public: Vec<String>,
    #[serde(default)]
    pub stdin: String,
    /// The command's timeout in seconds.
    pub timeout_s: u64,
    /// Maximum number of output bytes to store. `None` means the node's own limit.
    #[serde(default)]
    pub output_bytes_max: Option<u64>,
    /// Whether this is a built-in command (systemctl, journalctl). It runs as the daemon's user,
    /// and is exempt from `exec.allow`, which restricts only programs that callers name.
    #[serde(default)]
    pub own: bool,
    /// Whether leftover processes keep running after the command exits.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub leave: bool,
    /// A device action to perform instead of running `argv` with `stdin`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub act: Option<Box<PreparedDeviceRequest>>,
    /// An operation on a data volume to perform instead of running `argv` with `stdin`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<Box<NodeRequest>>,
    /// The plug-in that `argv` belongs to, if any. The node unpacks the plug-in's archive and runs
    /// `argv` in a sandbox.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plugin: Option<Box<PluginRunRequest>>,
    /// A step of a template's rollout to perform instead of running `argv`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub template: Option<Box<RolloutRequest>>,
    /// The execution flags of a device request, such as whether it may still be sent after its
    /// deadline. They are stored in the raft log entry that is written before the command runs.
    /// They are left out of the digest that detects a command key being reused with other
    /// arguments.
    #[serde(skip)]
    pub terms: DeviceCommandExecutionFlags,
    /// Without it, an offline node is awaited for `timeout_s`. Only the master reads this field.
    #[serde(skip)]
    pub offline_wait: Option<&'static OfflineWait>,
    /// Whether the command is left out if its node is suspended by then. Set it for the command
    /// that begins a job's work on a node, and not for later steps. Only the master reads it.
    #[serde(skip)]
    pub skips_suspended: bool,
}

/// The time for which a command's node may be offline, until the job goes on without it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OfflineWait {
    pub before_start: std::time::Duration,
    pub after_start: std::time::Duration,
}

/// A request to run a plug-in's program once. The executing node adds its own name and the
/// plug-in's configuration to the program's input.
#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct PluginRunRequest {
    pub plugin: String,
    pub archive: FileDigestAndSize,
    /// The JSON object for the program's standard input. The executing node adds the keys `node`
    /// and `config`.
    pub input: Params,
    /// The names of the secret parameters.
    pub secret_params: Vec<String>,
    pub writes: Vec<String>,
    pub may_merge: bool,
    pub memory_mib: u64,
    pub processes: u64,
}

/// A request to run one step of a template's rollout on a node. The node reads the template and its
/// values from the config revision at which the job started.
#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct RolloutRequest {
    pub name: String,
    pub step: tiebeam_proto::rollout::TemplateRolloutStep,
    pub force: bool,
}

/// One node's part of a rollout: its texts, values and commands, and the files to take back.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub struct NodeWork {
    /// Whether a preview passes over files that a rollout would refuse to overwrite.
    #[serde(default)]
    pub ignores_files: bool,
    pub name: String,
    /// On a node that only retracts, this has just `reload` and `user`.
    pub template: Template,
    pub dialect: Dialect,
    pub revision: u64,
    /// The variables, with the secrets below `app` encrypted, and hashes for all other secrets.
    pub sealed_values: Value,
    /// The variables, with hashes for all secrets.
    pub masked_values: Value,
    pub retractions: Vec<Retraction>,
    /// The last rollout, if it had the same inputs and its outcome is unknown.
    pub unreported_job: Option<String>,
    /// The other templates with the same `check` or `reload`.
    pub siblings: Vec<String>,
}

/// A variable whose name contains one of these strings is secret, regardless of its value.
const SECRET_NAMES: [&str; 5] = ["PASS", "PIN", "SECRET", "TOKEN", "KEY"];
/// Values of environment variables that are not redacted from a command's output, because they are
/// too common to be secrets.
const COMMON_VALUES: [&str; 6] = ["true", "false", "yes", "no", "on", "off"];
/// A number with up to this many digits, such as a port, is not treated as a secret.
const NUMBER_DIGITS_MAX: usize = 5;

impl CommandRequest {
    /// The values of the variables that are redacted from the command's output.
    pub fn secret_env_values(&self) -> impl Iterator<Item = &str> {
        let others = self.env.iter().filter(|(name, _)| !self.env_public.contains(name));
        others
            .filter(|(name, value)| is_secret_variable(name, value))
            .map(|(_, value)| value.as_str())
    }
}

fn is_secret_variable(name: &str, value: &str) -> bool {
    let name = name.to_ascii_uppercase();
    let is_number = value.len() <= NUMBER_DIGITS_MAX && value.bytes().all(|b| b.is_ascii_digit());
    let is_word = COMMON_VALUES.contains(&value.to_ascii_lowercase().as_str());
    SECRET_NAMES.iter().any(|part| name.contains(part)) || !is_number && !is_word
}

/// A secret that has been encrypted for storage in the configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SealedSecret {
    /// The encrypted value.
    pub text: String,
    /// The hash that users see instead of the secret, in the form `sha256:…`.
    pub digest: String,
}

/// Describes a secret, such as a one-time password, that the daemon derives from the cluster key
/// and a per-job nonce. Only the secret's hash and that nonce are stored, never the secret itself.
#[derive(Clone, Debug)]
pub struct DerivedSecret {
    /// The hex SHA-256 of the secret. The replicated state stores this hash, and `user_init` checks
    /// a one-time secret against it.
    pub hash: String,
    /// The per-job value from which the secret was derived, together with the cluster key. It must
    /// be stored, so that the daemon can derive the same secret again.
    pub nonce: String,
}

impl DerivedSecret {
    /// A nonce begins with the number of its cluster key.
    pub fn key_number(&self) -> Option<u32> {
        self.nonce.split_once('.')?.0.parse().ok()
    }
}

/// A certificate that has passed validation.
#[derive(Clone, Debug, PartialEq)]
pub struct ValidChain {
    /// The subject, names, validity, fingerprint and issuer.
    pub facts: Value,
    /// The certificate with its chain up to the CA, in PEM, as it is presented to clients.
    pub chain: String,
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, Default)]
pub struct CertificateCheck {
    /// The private key, PEM.
    pub key: String,
    /// The certificate or chain, PEM.
    pub cert: String,
    /// The CA certificate, PEM.
    pub ca: Option<String>,
    /// The hosts of the members' advertised addresses. The certificate must cover all of them.
    pub names: Vec<String>,
    /// Whether to verify the chain against `ca` or the cluster's CA.
    pub verify: bool,
    /// Whether to accept a certificate that does not cover all `names`.
    pub force: bool,
}

#[derive(Clone, Debug)]
pub struct SupportArchiveRequest {
    /// The nodes to collect from.
    pub nodes: Vec<u32>,
    /// The start of the period. The default is one day ago.
    pub from: Option<Time>,
    /// The end of the period. The default is the current time.
    pub to: Option<Time>,
    /// Timeout for each node's response, in seconds.
    pub timeout_s: u64,
}

/// A job that another job starts. A job creates at most one config revision, so a job that commits
/// several changes needs child jobs.
#[derive(Clone, Debug, PartialEq)]
pub struct ChildJobRequest {
    /// The name of the job to run.
    pub job: &'static str,
    pub params: Params,
    /// The key that identifies the child job. The key must be unique within the parent job, and
    /// must not be derived from a counter.
    pub key: String,
    /// The child's deadline in seconds.
    pub deadline_s: u64,
    pub child_options: ChildJobOptions,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct ChildJobOptions {
    /// Whether the child keeps running when its parent is stopped. The parent then receives the
    /// child's unfinished record.
    pub outlives_parent: bool,
    /// The ids of the permits (delegated rights) that the child job inherits.
    pub permits: Vec<u64>,
    /// The id of the permit (a delegated right that may have a limited number of uses) that was
    /// already charged one use for the work on this device. If it is set, the child job consumes no
    /// further use.
    pub charged_permit: Option<u64>,
}

impl ChildJobRequest {
    /// Creates a child job that only changes the configuration. The job's name is used as its key.
    pub fn for_config_write(
        job: &'static str,
        params: Value,
        child_options: &ChildJobOptions,
    ) -> ChildJobRequest {
        let params = params.as_object().cloned().unwrap_or_default();
        let child_options = ChildJobOptions { outlives_parent: false, ..child_options.clone() };
        ChildJobRequest { job, params, key: job.to_owned(), deadline_s: 600, child_options }
    }
}

/// One daemon process on a node, from its start to its exit.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub struct DaemonProcessInfo {
    /// An id that distinguishes this process from every other one.
    pub run: String,
    /// The daemon's version.
    pub version: String,
    /// Whether a supervisor restarts the daemon when it exits.
    pub is_supervised: bool,
    /// Whether the member has caught up, and is not about to stop.
    pub is_ready: bool,
    /// Why the next start would refuse the settings file. Nodes before 0.1.6 do not tell it.
    pub settings_error: Option<String>,
}

#[derive(Clone, Debug)]
pub struct WrittenSupportArchive {
    /// The path of the archive on the master.
    pub file: String,
    /// The size of the archive.
    pub bytes: u64,
    /// The nodes that are missing from the archive, each with the reason.
    pub failed: Vec<(u32, String)>,
}

/// A running job's interface to the outside: its own commands, recorded values and child jobs, and
/// the other services.
#[async_trait]
pub trait JobEnvironment: Send + Sync {
    /// Wall clock and cluster time.
    fn clock(&self) -> &dyn Clock;
    /// Hashing, encryption and certificates.
    fn secrets(&self) -> &dyn Secrets;
    /// Access to archived jobs and old config revisions.
    fn history(&self) -> &dyn History;
    /// Access to the cluster's nodes and their status, as seen from the master.
    fn cluster(&self) -> &dyn Cluster;
    /// The interface for requests to the nodes' device probe processes and firmware image stores.
    fn devices(&self) -> &dyn Devices;
    /// Access to the databases' statuses and failover state.
    fn databases(&self) -> &dyn Databases;
    /// Access to the bytes of the buckets' files.
    fn files(&self) -> &dyn Files;
    fn commands(&self) -> &dyn Commands;
    /// The running job's own entry in the latest replicated state. Returns `None` for a short job,
    /// which is submitted and finished in a single raft log entry.
    fn own_job(&self) -> Option<Arc<tiebeam_core::Job>>;
    /// Tries once to take another lock. Check [`JobEnvironment::own_job`] to see whether it
    /// succeeded.
    async fn try_acquire_lock(&self, lock: PathLock) -> Result<(), JobError>;
    /// The value that an earlier execution of this job stored under `key`, on this or a previous
    /// master.
    fn recorded_value(&self, key: &str) -> Option<Value>;
    /// Stores a nondeterministic value, such as a probe result, so that every rerun of the job
    /// function sees the same value. Returns the stored value. The first write wins.
    ///
    /// # Errors
    /// The value cannot be stored any more, and the result of this execution will be discarded.
    async fn record_value(&self, key: &str, value: Value) -> Result<Value, JobError>;
    /// Runs a child job for the same caller, waits until it finishes, and returns its record. Each
    /// key starts only one child, however often this job is rerun. If this job is cancelled or
    /// passes its deadline, the child is cancelled and no further child starts.
    ///
    /// # Errors
    /// The child job could not be created.
    async fn run_child(&self, part: ChildJobRequest) -> Result<Arc<JobRecord>, JobError>;
    /// The latest replicated state, for jobs that poll until a condition holds. For other
    /// decisions, a job must use the snapshot of the state that it started with.
    fn latest_state(&self) -> Arc<State>;
    /// Reports the job's progress, as a best effort.
    fn report_progress(&self, percent: u8, text: &str);
}

/// Runs a job's operating system commands on nodes, and reads their results.
#[async_trait]
pub trait Commands: Send + Sync {
    /// Runs a command on a node. The command's intent, start and result are each stored durably. If
    /// a result is already stored, returns that result immediately. Jobs call `Run::run_command`
    /// instead, which tracks the requested keys.
    async fn run_command(&self, request: CommandRequest) -> Result<CommandRecord, JobError>;
    /// Returns the structured result that the program of the finished command `key` wrote, such as
    /// a plug-in's output and config patch. The result is empty if the program wrote none.
    async fn command_program_result(&self, key: &str) -> Result<PluginResultFile, JobError>;
    /// Returns the key of a command that an earlier execution of the job function started, but that
    /// the current execution has not requested. `asked` holds the requested keys.
    fn find_command_missed_by_replay(&self, asked: &BTreeSet<String>) -> Option<String>;
}

/// Wall clock and cluster time.
#[async_trait]
pub trait Clock: Send + Sync {
    /// The wall-clock time. A long-running job always gets its start time, so that a rerun sees the
    /// same value.
    fn now(&self) -> Time;
    /// The offset of this node's wall clock in microseconds, if the clock is suspected to be wrong.
    fn suspect_offset_us(&self) -> Option<i64>;
    /// The estimated error of the wall clock in microseconds, even if the error is too small to
    /// make the clock suspect.
    fn clock_error_us(&self) -> i64;
    /// The cluster time, which is the monotonic time carried by the raft log. A job must memoize
    /// any decision that depends on this time.
    fn cluster_time_us(&self) -> u64;
    /// The current time, for checking whether permits and tokens have expired.
    fn now_for_expiry_checks(&self) -> Now;
    /// The time zone with this IANA name, from the system's database.
    fn time_zone(&self, name: &str) -> Option<jiff::tz::TimeZone>;

    /// Sleeps, but returns early once the job is cancelled or past its deadline.
    async fn sleep(&self, milliseconds: u64);
    /// Sleeps the whole time, for a job that has stopped and still undoes a step.
    async fn sleep_despite_stop(&self, milliseconds: u64);
}

/// Hashing, encryption and certificates. A job never sees a key.
#[async_trait]
pub trait Secrets: Send + Sync {
    /// Only a real node has keys to replace.
    fn rotation(&self) -> Result<&dyn super::rotation::Rotation, JobError> {
        Err(JobError::failed("there are no keys to replace here"))
    }
    /// Hashes a password (argon2id), off the async threads.
    async fn hash_password(&self, password: String) -> Result<String, JobError>;
    /// Validates a precomputed password hash, such as one from a migration. The error lists the
    /// accepted formats.
    fn check_precomputed_hash(&self, hash: &str) -> Result<(), JobError>;
    /// Encrypts a secret value that will be stored at the given config path.
    fn seal(&self, place: &ConfigPath, value: &Value) -> Result<SealedSecret, JobError>;
    /// Decrypts a secret of the configuration, to check it against a schema.
    fn open(&self, sealed: &str) -> Result<Value, JobError>;
    /// Whether the ciphertext `sealed` contains `value`, under any key of the cluster.
    fn is_ciphertext_of(&self, sealed: &str, value: &Value) -> bool;
    /// Derives a secret from the cluster key, the job's nonce, `purpose` and `subject` (such as a
    /// user name), and returns its hash and the nonce. The user who submitted the job receives the
    /// secret itself, which is never stored.
    fn derive(&self, purpose: &str, subject: &str) -> DerivedSecret;
    /// Returns the plaintext of the secret whose hash `derive` returns. A job needs the plaintext
    /// to encrypt it or to pass it to a command. Every rerun of the job function gets the same
    /// value.
    fn derive_secret_plaintext(&self, purpose: &str, subject: &str) -> Result<String, JobError>;
    /// Checks a certificate before it is used.
    fn check_certificate(&self, offer: &CertificateCheck) -> Result<ValidChain, JobError>;
    /// The certificates in use: those of the client port, of this node and of the cluster's CA.
    fn certificates(&self) -> Value;
    /// Hex SHA-256 of the cluster's CA certificate, as a join token carries it.
    fn ca_fingerprint(&self) -> Result<String, JobError>;
}

/// Access to archived jobs and old config revisions.
#[async_trait]
pub trait History: Send + Sync {
    /// The record of the job that created this config revision. `None` for a cluster's first
    /// revision.
    fn record_of_revision(&self, revision: u64) -> Result<Option<Arc<JobRecord>>, JobError>;
    /// Runs the closure `reading` with a history reader, on a thread where it may block. The number
    /// of concurrent readers is limited.
    async fn read_history(&self, reading: HistoryReadFn) -> Result<Value, JobError>;
    /// The lowest job sequence number that can belong to the current account with this user name.
    /// Earlier jobs belong to a previous account of the same name.
    fn account_first_job_sequence(&self, user: &str) -> u64;
    /// A job, live or archived; `None` if there is none of this id.
    fn find_job_by_id(&self, id: &str) -> Result<Option<Seen>, JobError>;
    /// The most recent successful job before `job` that had the same name and parameters.
    fn previous_successful_job(&self, job: &Seen) -> Result<Option<Seen>, JobError>;
    /// The configuration at a revision that is still retained.
    fn config_at_revision(&self, revision: u64) -> Result<ConfigTree, JobError>;
    /// As [`History::config_at_revision`], but only the values at and below `path` need be old.
    fn path_at_revision(&self, _path: &ConfigPath, revision: u64) -> Result<ConfigTree, JobError> {
        self.config_at_revision(revision)
    }
    /// Verifies the entire stored history against the hash chain.
    async fn verify_history(&self) -> Result<Value, JobError>;
    /// Makes a majority of the raft voters sign the newest hash of the job history's hash chain,
    /// and records the signatures as a checkpoint.
    async fn make_checkpoint(&self) -> Result<SignedCheckpoint, JobError>;
    /// The record of a job, live or archived.
    fn job_record(&self, job: &str) -> Option<Arc<JobRecord>>;
    /// The last progress text of a running job.
    fn job_progress_text(&self, job: &str) -> Option<String>;
}

/// Access to the cluster's nodes and their status, as seen from the master.
#[async_trait]
pub trait Cluster: Send + Sync {
    /// Why a live job waits, as far as `viewer` may know.
    fn job_wait(&self, _id: &str, _viewer: &Visibility) -> Option<Wait> {
        None
    }

    /// The id of the master, which runs this job, and its raft term.
    fn master_and_term(&self) -> (u32, u64);
    /// Runtime information about an online node, such as its version, applied raft index, uptime,
    /// load and disk space.
    fn node_facts(&self, node: u32) -> NodeFacts;
    /// Whether a node is online. The result ignores suspension, which is stored in the
    /// configuration.
    fn node_state(&self, node: u32) -> MemberLiveness;
    /// Whether the master has heard from the node after the cluster time `since_us`. This check is
    /// stricter than `node_state`, which reports a dead node as online for a moment.
    fn heard_from_node_since(&self, node: u32, since_us: u64) -> bool;
    /// Whether a node has applied the log up to `index`. For an index that is newer than a fault,
    /// this proves that the node still takes part.
    fn has_applied(&self, node: u32, index: u64) -> bool;
    /// Why no messages pass between the master and a node, if the master knows that.
    fn link_fault(&self, node: u32) -> Option<String>;
    /// The number of voters that may fail, whichever they are.
    fn survivable_losses(&self) -> usize;
    /// When a node booted, if known, as RFC 3339.
    fn node_boot_time(&self, node: u32) -> Option<String>;
    /// The problems of the cluster, as this node sees them.
    fn problems(&self) -> Vec<Problem>;
    /// Waits until `node` has written config revision `revision` or a later one to its
    /// `cluster.yaml`. Returns false after `timeout_s`.
    async fn wait_for_config_published(&self, node: u32, revision: u64, timeout_s: u64) -> bool;
    /// Returns a description of the daemon process on `node`. Also tells that process to restart if
    /// `ending` equals its id (`DaemonProcessInfo::run`).
    async fn query_or_restart_daemon(&self, node: u32, ending: String)
    -> Option<DaemonProcessInfo>;
    /// Asks a node what a rollout would change there. Nothing is written to the raft log. Returns
    /// `None` if the node does not answer.
    async fn preview_rollout(&self, node: u32, work: NodeWork)
    -> Option<TemplateRolloutStepResult>;
    /// Asks the online nodes for their watchers' reports.
    async fn survey_servers(&self) -> std::sync::Arc<super::servers::Survey>;
    /// Sends a test message through a feed.
    async fn test_feed(&self, name: String) -> Result<(), String>;
    /// Asks each LDAP server for its groups and for this login name. Returns a row for each server.
    async fn test_directory(&self, name: Option<String>) -> Result<Vec<Value>, String>;
    /// The error from the master's last attempt at a background task.
    fn last_background_task_error(&self, kind: TaskKind, subject: &str) -> Option<String>;
    /// Whether a node has applied nearly the entire log, so that promoting it to voter will not
    /// slow the cluster.
    fn is_caught_up(&self, node: u32) -> bool;
    /// Transfers leadership to the first of these members that accepts, or to the most advanced
    /// voter if none is named. After a success the job starts again on the new master, and this
    /// run's result is discarded.
    async fn transfer_leadership(&self, to: &[u32]) -> Result<(), JobError>;
    /// Collects diagnostic data into one archive, without secrets.
    async fn write_support_archive(
        &self,
        request: SupportArchiveRequest,
    ) -> Result<WrittenSupportArchive, JobError>;
}

/// Requests to the nodes' device probe processes and firmware image stores. These requests write
/// nothing to the raft log.
#[async_trait]
pub trait Devices: Send + Sync {
    /// Asks a node to probe devices.
    async fn send_probe_request(&self, node: u32, survey: DevicePollRequest) -> DevicePollResult;
    /// Sends a request to a member's image store.
    async fn call_image_store(
        &self,
        node: u32,
        request: FirmwareImageStoreRequest,
    ) -> Result<Value, String>;
}

/// Access to the databases' statuses and failover state.
#[async_trait]
pub trait Databases: Send + Sync {
    /// The newest configuration of a database, with the statuses of its instances.
    async fn health(&self, name: String) -> Option<Health>;
    /// Sends a read-only request about a data volume to a node. Nothing is written to the raft log.
    async fn query_volume_on_node(&self, node: u32, request: NodeRequest) -> Result<Value, String>;
    /// Proposes one step of a database's failover as a raft log entry, and waits until the entry is
    /// applied or refused.
    async fn propose_failover_step(
        &self,
        step: DatabaseFailoverStepProposal,
    ) -> Result<(), JobError>;

    /// Cancels the backup job with this sequence number, in the name of `user`.
    async fn cancel_backup(&self, job: u64, user: String) -> Result<(), JobError>;
}

/// Access to the contents of bucket files and plug-in archives. The replicated state holds only
/// their metadata.
#[async_trait]
pub trait Files: Send + Sync {
    /// Stores the bytes durably on a majority of the voters. A dry run stores nothing.
    async fn store_on_majority(&self, bytes: Vec<u8>) -> Result<FileDigestAndSize, JobError>;
    /// Whether the master lacks the file's content, and could not fetch it from any reachable node.
    fn is_file_unavailable(&self, path: &str) -> bool;
    /// Asks a node whether it stores the content of every bucket file in the replicated state.
    /// Returns false if the node does not respond.
    async fn has_all_files(&self, node: u32) -> bool;
    /// Checks a plug-in's archive, and returns its declaration.
    async fn read_plugin_manifest(
        &self,
        archive: FileDigestAndSize,
    ) -> Result<PluginManifest, JobError>;
    /// Asks a node whether it can run a plug-in. Returns the OS user that would run the plug-in, or
    /// the reason why the node refuses.
    async fn query_plugin_system_user(&self, node: u32, plugin: String) -> Result<String, String>;
    /// The port on which the master serves bucket files, from its setting `files.listen`.
    fn bucketfs_port(&self) -> Option<u16>;
}

/// Background work that the master retries. Its subject is a device, a feed or a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TaskKind {
    DeviceReturn,
    Feed,
    /// A feed that needs a person.
    StuckFeed,
    Revert,
    /// Loading the time zone of schedules, which has no subject.
    TimeZone,
}
