//! The payloads of raft log entries. Each variant's type number is stored on disk, so variants are
//! only appended.
//!
//! A number is never reused, and fields are only added, with defaults, so a log of any released
//! version can be read. The proposer evaluates everything that depends on a job's declaration and
//! stores it here as plain values, because apply never consults the job catalogue. Secrets are
//! encrypted or hashed before they enter a proposal.
//!
//! Bodies are encoded as JSON, because the values are already JSON, fields can be added with
//! defaults, and entries stay readable.

use crate::access::permits::Permit;
use crate::config::tree::Hash;
use crate::device_action_state::{DeviceCommandExecutionFlags, PermitsCoveringJob};
use crate::job::path_lock::PathLock;
use crate::membership::{AutomaticMemberStatusChange, JoinToken, MemberChange};
use crate::node_anomaly_notices::NodeClockOrConfigEditNotice;
use crate::node_audit_events::NodeAuditEventBatch;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Map, Value};
use sha2::{Digest, Sha256};
use std::sync::Arc;
use tiebeam_proto::{
    FailureCause, Kind, Outcome,
    record::{AuditRecord, CommandRecord, Mode, RequestFacts, Stages},
    time::Time,
};

/// First byte of every encoded proposal.
pub const FORMAT: u8 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftProposalHeader {
    /// The proposer's wall clock, for display.
    pub wall: Time,
    /// Microseconds on the proposer's monotonic clock since its last proposal.
    pub elapsed_us: u64,
    /// The proposer's node id.
    pub proposer: u32,
}

/// The content of a raft log entry.
#[derive(Clone, Debug, PartialEq)]
pub struct Proposal {
    /// Time and proposer.
    pub header: RaftProposalHeader,
    pub body: Body,
}

/// The rights that a job's declaration required when the job was submitted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequiredJobRights {
    /// Users by name.
    #[serde(default)]
    pub users: Vec<String>,
    /// Groups by name.
    #[serde(default)]
    pub groups: Vec<String>,
    /// The target user, if users may run the job on their own account.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub self_user: Option<String>,
    /// Whether every user may run the job.
    #[serde(default)]
    pub everyone: bool,
    /// For a job on devices: the requested device action and the permits that cover it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<Box<PermitsCoveringJob>>,
    /// For a job on a file bucket: the bucket whose write account (the login `w`) may also run the
    /// job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bucket: Option<String>,
    /// From feature level 24 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<tiebeam_proto::record::Team>,
}

/// An idempotency key and the digest of the call that used it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobIdempotencyKey {
    /// The caller's key.
    pub key: String,
    /// Keyed digest of job name, parameters and `dry_run`, hex.
    pub digest: String,
}

/// A request to run a job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JobSubmission {
    /// The job's name.
    pub name: Arc<str>,
    pub kind: Kind,
    pub user: Arc<str>,
    /// The revision of the user's configuration entry when the master accepted the call. The job is
    /// declined if that entry has changed since.
    ///
    /// The revision is read for each call instead of once at login, because an XML-RPC multicall
    /// has one login for several calls. If one of them changed the caller's own entry, the revision
    /// from the login would be outdated for the rest.
    pub credential_revision: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    #[serde(default)]
    pub mode: Mode,
    /// The job's parameters, as shown in its history record.
    pub parameters: Arc<Map<String, Value>>,
    /// A random value that makes the salts of this job unique. The job's record stores each secret
    /// as a salted hash, which is computed before the job is proposed. The job id cannot be used
    /// for the salts, because it is assigned only when the log entry is applied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nonce: Option<String>,
    /// The job's parameters, encrypted. Set only for jobs that are queued before they run
    /// (`ExecutionMode::Long`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inputs: Option<String>,
    /// Metadata of the request, for the record.
    pub request: Arc<RequestFacts>,
    /// The idempotency key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request_key: Option<JobIdempotencyKey>,
    pub needs: Arc<RequiredJobRights>,
    /// The locks that the job holds while it runs.
    pub locks: Arc<[PathLock]>,
    /// The node id of the master that accepted the submission.
    pub master: u32,
    /// The raft term of the master that accepted the submission.
    pub term: u64,
    /// Microseconds of cluster time from submission to the deadline.
    pub deadline_us: u64,
    /// When the call was admitted.
    pub submitted: Time,
    /// The time window in which a deferred job may start. The job's deadline then counts from the
    /// job's start instead of its submission.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<crate::job::deferred::StartWindow>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub controls: Option<Arc<crate::job::submission_options::ChangeControl>>,
}

/// A configuration path that a job function read, recorded to detect conflicting changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigReadSetEntry {
    pub path: String,
    /// The path's revision when it was read; `None` if the path did not exist.
    pub seen: Option<u64>,
    /// All that the job needs of the path. It replaces `seen`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub only: Option<ReadCondition>,
}

/// Lets a plan outlast the changes that do not concern it. From feature level 25 on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "snake_case")]
pub enum ReadCondition {
    /// The schemas at, above and below `path` are as many, and none is newer than `revision`.
    SameSchemas { path: String, count: usize, revision: u64 },
    /// These paths have at most `bytes` together.
    Within { paths: Vec<String>, bytes: usize },
}

/// One write to the replicated state, as part of a job function's result.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
pub enum PlannedStateWrite {
    /// Puts a value into the configuration.
    Set { path: String, value: Value },
    /// Removes a path from the configuration.
    Remove { path: String },
    /// Sets a user's password hash or one-time secret.
    Credential {
        user: String,
        /// The PHC string; `None` leaves the user without a password.
        hash: Option<String>,
        /// The hash of a one-time secret, and its lifetime in microseconds of cluster time.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        one_time: Option<(String, u64)>,
    },
    /// Sets or removes a user's second factor.
    Factor { user: String, sealed: Option<String> },
    /// Deletes a user's password and second factor.
    CredentialRemove { user: String },
    /// Stores a join token.
    JoinToken {
        /// The join token's id.
        id: String,
        /// The stored token. `expires_us` is its lifetime in microseconds.
        token: JoinToken,
    },
    /// Binds a token to the node that joined with it.
    JoinTokenUsed {
        /// The join token's id.
        id: String,
        /// SHA-256 of the node's public key.
        key_hash: String,
    },
    /// Releases the locks that a job still holds because its outcome is unknown (indeterminate).
    LockRelease {
        /// The job's id.
        job: String,
    },
    /// Records that a node's wall clock is accepted as correct, although it differs from the
    /// cluster's other clocks.
    ClockAccept {
        node: u32,
        /// The clock's offset in microseconds.
        off_us: i64,
    },
    /// Issues a permit.
    Permit {
        /// The permit's number.
        id: u64,
        permit: Box<Permit>,
    },
    /// Revokes a permit.
    PermitRevoke {
        /// The permit's number.
        id: u64,
    },
    /// Stores an API token.
    ApiToken { id: String, token: Box<crate::access::api_tokens::ApiToken> },
    /// Deletes an API token.
    ApiTokenRevoke { id: String },
    /// Cancels the automatic revert of a change that awaited confirmation, because the change has
    /// now been confirmed or reverted.
    ResolveUnconfirmed {
        /// The id of the job that made the change.
        job: String,
    },
    /// Changes the replicated index of the files in the buckets. A job's result has at most one
    /// such write.
    File { change: crate::bucket_files::BucketFileChange },
    /// Makes the template's next rollout take files back. From feature level 20 on.
    Retract { template: String, retraction: Box<crate::rollouts::Retraction> },
    /// Leaves the files that a template's rollouts were to take back. From feature level 20 on.
    DropRetractions { template: String },
    /// Makes `by` the issuer of a permit.
    PermitTakeOver { id: u64, by: String },
    /// Cancels the waiting jobs that were submitted with this API token.
    CancelTokenJobs { user: String, name: String },
    /// Writes nothing. It describes other writes outside the configuration as a line of the diff,
    /// so that a plan shows and binds them. From feature level 20 on.
    Shown { change: Box<tiebeam_proto::record::Change> },
    /// Requests an approval of a saved plan, or rejects it. From feature level 22 on.
    MarkPlan { plan: String, mark: crate::saved_plans::PlanMark },
    /// Writes an approver's name on a saved plan. From feature level 21 on.
    Approve { plan: String, by: String },
    /// Lets the other writes use the reserve for undos. From feature level 23 on.
    UseUndoReserve,
    /// Drops the kept secrets at and below a path, with those that this job replaces.
    ForgetSecrets { path: String },
    /// Stops the renewals of these sessions. From feature level 25 on.
    BreakSessions { ids: Vec<String> },
}

impl PlannedStateWrite {
    pub(crate) fn shown_changes(
        writes: &[PlannedStateWrite],
    ) -> impl Iterator<Item = &tiebeam_proto::record::Change> {
        writes.iter().filter_map(|write| match write {
            PlannedStateWrite::Shown { change } => Some(&**change),
            _ => None,
        })
    }
}

/// Describes a generated secret in a job's output, such as a join token. The secret itself is not
/// stored. It is derived from the cluster key and these fields whenever the caller fetches the
/// output.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobOutputSecretRef {
    /// The key in the job's output object that holds the secret.
    pub field: String,
    pub purpose: String,
    /// The user or node for which the secret is derived.
    pub subject: String,
    /// The nonce from which the secret is derived.
    pub nonce: String,
    /// A template in which `{}` is replaced by the secret. Without a template, the bare secret is
    /// shown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub form: Option<String>,
}

impl JobOutputSecretRef {
    /// The value that the caller sees in the output, given the derived secret.
    pub fn render_secret(&self, secret: &str) -> String {
        self.form.as_ref().map_or_else(|| secret.to_owned(), |form| form.replace("{}", secret))
    }
}

/// The result of a job function: its reads, writes and output.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JobFunctionResult {
    /// The configuration revision that the job function read.
    pub base_revision: u64,
    /// Every path that the job function read.
    #[serde(default)]
    pub reads: Vec<ConfigReadSetEntry>,
    /// The writes; empty unless the outcome is ok.
    #[serde(default)]
    pub writes: Vec<PlannedStateWrite>,
    pub outcome: Outcome,
    /// The error message, for every outcome except ok.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// From feature level 25 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<FailureCause>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<Arc<Value>>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The preview of changes that a dry run returns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dry_run: Option<Value>,
    /// References to the derived secrets in the job's output.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub derived: Vec<JobOutputSecretRef>,
    /// A membership change. If set, the proposal is stored as the context of a raft conf change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<MemberChange>,
    /// The keys of the commands whose unknown results made the job indeterminate. Empty if the job
    /// is indeterminate for another reason.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub open: Vec<String>,
    /// A random salt, set if the job's result may quote the command output of other jobs. A history
    /// export can withhold such a result by replacing it with its hash. The salt prevents a reader
    /// from finding the result by hashing guesses, so only a salted result can be withheld.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub salt: Option<String>,
    /// Whether apply computes the output: see [`crate::job::overwrite`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_overwrite: bool,
    /// Whether the output is the diff, which apply computes. From feature level 25 on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub outputs_diff: bool,
}

impl JobFunctionResult {
    /// Creates the result of a job that did not succeed and changes nothing.
    pub fn unsuccessful(
        base_revision: u64,
        outcome: Outcome,
        error: impl Into<String>,
    ) -> JobFunctionResult {
        JobFunctionResult {
            base_revision,
            reads: Vec::new(),
            writes: Vec::new(),
            outcome,
            error: Some(error.into()),
            cause: None,
            output: None,
            warnings: Vec::new(),
            dry_run: None,
            derived: Vec::new(),
            member: None,
            open: Vec::new(),
            salt: None,
            is_overwrite: false,
            outputs_diff: false,
        }
    }
}

/// A job whose submission and result are stored in a single log entry.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SingleEntryJobProposal {
    pub submission: JobSubmission,
    pub plan: JobFunctionResult,
    /// When each stage was reached.
    pub times: Stages,
}

/// The intent to run a command. It is durable before the command can have any external effect.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NodeCommandIntentProposal {
    /// The job's sequence number.
    pub job: u64,
    /// The command's key, unique within the job.
    pub key: String,
    /// The node that must run the command.
    pub node: u32,
    /// Keyed digest of the arguments, hex.
    pub digest: String,
    /// The command's specification, encrypted.
    pub spec: String,
    /// The command's time limit, in microseconds of cluster time.
    pub deadline_us: u64,
    /// The time at which the master proposed to run the command.
    pub time: Time,
    #[serde(default, skip_serializing_if = "DeviceCommandExecutionFlags::is_default")]
    pub terms: DeviceCommandExecutionFlags,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CommandEndedProposal {
    /// The job's sequence number.
    pub job: u64,
    /// The command's key.
    pub key: String,
    /// The command's entry in the job's record.
    pub record: CommandRecord,
    /// The result that the program wrote for the job, encrypted. It never enters the record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sealed_result: Option<String>,
}

/// Records the result of a job that was queued before it ran (`ExecutionMode::Long`).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FinishJobProposal {
    /// The job's sequence number.
    pub job: u64,
    pub plan: JobFunctionResult,
    /// The time at which the job function started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub executed: Option<Time>,
    /// The time at which the job finished.
    pub finished: Time,
}

/// Moves finished jobs to the stage `committed`, which means that the master has finished waiting
/// for the other nodes to apply their changes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MarkJobsCommittedProposal {
    /// Sequence numbers of the jobs.
    pub jobs: Vec<u64>,
    /// The time at which all awaited members had applied the change, or the wait for them ended.
    pub time: Time,
    pub applied: Vec<u32>,
    /// The nodes that had not applied the change, each with its reason.
    #[serde(default)]
    pub pending: Vec<(u32, String)>,
}

macro_rules! bodies {
    ($($(#[$doc:meta])* $name:ident($inner:ty) = $number:literal,)*) => {
        /// The body of a proposal. Each variant's number is stored in the raft log, so it must
        /// never change.
        #[derive(Clone, Debug, PartialEq)]
        pub enum Body { $($(#[$doc])* $name($inner),)* }

        impl Body {
            /// The variant's type number, as stored in the log.
            pub fn number(&self) -> u16 {
                match self { $(Body::$name(_) => $number,)* }
            }

            fn write_json(&self, out: &mut Vec<u8>) {
                let written = match self {
                    $(Body::$name(inner) => serde_json::to_writer(out, inner),)*
                };
                written.expect("a proposal has only types that JSON can hold")
            }

            fn from_json(number: u16, json: &[u8]) -> Result<Body, ProposalDecodeError> {
                match number {
                    $($number => decode_json_body::<$inner>(json).map(Body::$name),)*
                    _ => Err(ProposalDecodeError::UnknownNumber(number)),
                }
            }
        }
    };
}

bodies! {
    /// Adds a job to the queue.
    Submit(Box<JobSubmission>) = 1,
    /// A job whose submission and result are both in this log entry.
    RunOnce(Box<SingleEntryJobProposal>) = 2,
    /// The scheduler either acquires a waiting job's locks or declines the job.
    Schedule(StartWaitingJobProposal) = 3,
    /// A command is about to be started.
    Intent(NodeCommandIntentProposal) = 4,
    /// A command ended.
    CommandEnded(Box<CommandEndedProposal>) = 5,
    /// A job that was queued before it ran (`ExecutionMode::Long`) has finished.
    Finish(Box<FinishJobProposal>) = 6,
    /// The master has finished waiting for the members to apply these jobs' changes.
    Committed(MarkJobsCommittedProposal) = 7,
    /// A request to stop a job.
    Cancel(CancelJobProposal) = 8,
    /// Access records, such as logins and denied calls.
    Audit(Vec<AuditRecord>) = 9,
    /// Revokes a bearer token before it expires.
    Revoke(RevokeBearerTokenProposal) = 10,
    /// Replaces an imported legacy password hash with a stronger hash, after a successful login.
    Rehash(PasswordRehashProposal) = 11,
    /// Truncates the history below an index.
    Cut(TruncateHistoryProposal) = 12,
    /// Records a nondeterministic input of a job function.
    Recorded(MemoizedJobValueProposal) = 13,
    /// A change of a member's status.
    Member(AutomaticMemberStatusChange) = 14,
    /// Replaces an entry that could not be applied. An operator skipped it on all members.
    Skipped(SkippedRaftEntryPlaceholder) = 15,
    /// The cluster rises to a feature level that every member supports.
    Raise(RaiseFeatureLevelProposal) = 16,
    /// A step of the rotation of the cluster key.
    Key(ClusterKeyRotationStep) = 17,
    /// A node reports a suspect wall clock or a manual edit of `config/cluster.yaml`.
    Notice(NodeClockOrConfigEditNotice) = 18,
    /// A batch of logins and events that a node observed.
    Told(NodeAuditEventBatch) = 19,
    /// A request to a device has expired.
    Expire(ExpireDeviceRequestProposal) = 20,
    /// A running job acquires an additional lock, if the lock is free.
    Acquire(AcquireJobLockProposal) = 21,
    /// A deferred job is due.
    Enqueue(crate::job::deferred::EnqueueProposal) = 22,
    /// Advances the delivery cursor of a notification feed.
    Fed(crate::feed_cursor::AdvanceFeedCursorProposal) = 23,
    /// A step in the failover of a database.
    Database(crate::database_failover::DatabaseFailoverStepProposal) = 24,
    /// The wall clock was set far back, so the schedules' next due times are computed from the
    /// current time.
    RewindSchedules(crate::schedules::RewindSchedulesProposal) = 25,
    /// An API token was used.
    TokenUsed(crate::access::api_tokens::TokenUsed) = 26,
    /// A majority of the voters has signed a checkpoint of the history.
    Checkpoint(Box<tiebeam_proto::checkpoint::SignedCheckpoint>) = 27,
    /// A step of the rotation of the CA.
    Ca(Box<crate::ca_rotation::Proposal>) = 28,
    /// A code of a second factor was given.
    Code(crate::access::second_factor::CodeAttempt) = 29,
    /// A change of sessions or lock keys.
    Lease(Box<crate::leases::LeaseProposal>) = 30,
}

/// Expires a device request whose result was never reported.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ExpireDeviceRequestProposal {
    /// The job's sequence number.
    pub job: u64,
    /// The command's key.
    pub key: String,
}

/// Acquires an additional lock for a running job. A job uses this for a lock that it needs only in
/// its last steps.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AcquireJobLockProposal {
    /// The job's sequence number.
    pub job: u64,
    /// The lock, which the job holds until it ends.
    pub lock: PathLock,
}

/// The scheduler's proposal to start a waiting job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StartWaitingJobProposal {
    /// The job's sequence number.
    pub job: u64,
    /// The time at which the job was scheduled.
    pub time: Time,
}

/// A request to stop a job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CancelJobProposal {
    /// The job's sequence number.
    pub job: u64,
    pub user: String,
    /// The time of the request.
    pub time: Time,
    /// Set if the job's deadline passed in the queue, rather than a user cancelling it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub late: bool,
}

/// The maximum number of stored token revocations. It guards against a caller that logs in and out
/// endlessly.
pub const REVOKED_MAX: usize = 100_000;

/// Revokes a bearer token before it expires.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RevokeBearerTokenProposal {
    /// The token's id.
    pub token: String,
    /// The token's original expiry time, in cluster time.
    pub expires_us: u64,
}

/// Replaces a password hash with a stronger hash of the same password.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PasswordRehashProposal {
    pub user: String,
    /// The password hash to replace, against which the login was verified.
    pub old: String,
    /// The replacement hash.
    pub new: String,
}

/// Drops all history records below `floor_index`, and the records of read-only jobs below
/// `reads_below`. Each of the two indexes is ignored unless it is higher than its current value in
/// State.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TruncateHistoryProposal {
    /// The retention floor: the index of the oldest history record that is retained.
    pub floor_index: u64,
    /// The hash of the record just below the retention floor. The proposer reads this hash from the
    /// history, because the replicated state does not store it.
    #[serde(default)]
    pub floor_previous: Hash,
    /// The history has an additional hash chain that links the digests of its records. This is that
    /// chain's hash at the last dropped record, from which the retained records are verified.
    /// `None` if the chain does not exist or the proposer could not compute the hash.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub floor_proof: Option<Hash>,
    /// Records of read jobs below this history index are pruned. 0 leaves the current threshold
    /// unchanged.
    #[serde(default)]
    pub reads_below: u64,
}

/// Replaces a log entry that cannot be applied. `tiebeamd recover --skip-entry` derives the
/// replacement from the old entry alone, so every member writes the same replacement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SkippedRaftEntryPlaceholder {
    /// The number that identifies the `Body` variant of the replaced entry; 0 if that number could
    /// not be read.
    pub number: u16,
    /// SHA-256 of the replaced entry.
    pub digest: String,
}

/// The type number of a log entry that raises the feature level ([`Body::Raise`]). It allows such
/// an entry to be recognised from its header alone.
pub const RAISE: u16 = 16;

/// A new feature level.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaiseFeatureLevelProposal {
    /// The new level. Apply checks that every member supports it.
    pub level: u32,
}

/// A step of the cluster key's rotation. No step contains the key itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "snake_case")]
pub enum ClusterKeyRotationStep {
    /// A job asks for a key with a higher number than this. From feature level 22 on.
    Due { after: u32 },
    /// The master generated a new key, which the members fetch.
    Made {
        /// The key's number, which is higher than all earlier ones.
        number: u32,
        /// The new key's fingerprint.
        print: String,
    },
    /// Every online member has the new key, so it becomes the active key.
    Used {
        /// The number of the key that becomes active.
        number: u32,
    },
}

/// A nondeterministic input of a job function, stored in the log so that a replay sees the same
/// value.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MemoizedJobValueProposal {
    /// The job's sequence number.
    pub job: u64,
    /// The key of the recorded value.
    pub key: String,
    pub value: Value,
}

#[derive(Debug, thiserror::Error)]
pub enum ProposalDecodeError {
    /// The entry is shorter than its header.
    #[error("the entry has only {0} bytes")]
    Short(usize),
    /// The entry has an encoding format that this version does not support.
    #[error("the entry has format {0}; this version reads format {FORMAT}")]
    Format(u8),
    /// A proposal that this version does not know.
    #[error("the entry holds proposal number {0}, which this version does not know")]
    UnknownNumber(u16),
    /// The entry's JSON body does not decode as the proposal type that the entry's type number
    /// specifies.
    #[error("the entry's body does not fit its number")]
    Body(#[source] serde_json::Error),
}

fn decode_json_body<T: DeserializeOwned>(json: &[u8]) -> Result<T, ProposalDecodeError> {
    // Validating UTF-8 once for the entire body is cheaper than once per string.
    let read = match std::str::from_utf8(json) {
        Ok(text) => serde_json::from_str(text),
        Err(_) => serde_json::from_slice(json),
    };
    read.map_err(ProposalDecodeError::Body)
}

/// The size of the header: format version, body type number, wall-clock time, elapsed time and the
/// proposer's node id.
const HEADER_BYTES: usize = 1 + 2 + 8 + 8 + 4;

fn decode_header(head: &[u8; HEADER_BYTES]) -> (u16, RaftProposalHeader) {
    fn header_bytes_at<const N: usize>(head: &[u8; HEADER_BYTES], at: usize) -> [u8; N] {
        let mut out = [0; N];
        out.copy_from_slice(&head[at..at + N]);
        out
    }
    let header = RaftProposalHeader {
        wall: Time(i64::from_le_bytes(header_bytes_at(head, 3))),
        elapsed_us: u64::from_le_bytes(header_bytes_at(head, 11)),
        proposer: u32::from_le_bytes(header_bytes_at(head, 19)),
    };
    (u16::from_le_bytes(header_bytes_at(head, 1)), header)
}

impl Proposal {
    /// Returns the target feature level if the encoded entry raises the cluster's feature level.
    pub fn peek_raised_feature_level(entry: &[u8]) -> Option<u32> {
        let (head, body) = entry.split_first_chunk::<HEADER_BYTES>()?;
        let is_raise = head[0] == FORMAT && decode_header(head).0 == RAISE;
        is_raise.then(|| {
            decode_json_body::<RaiseFeatureLevelProposal>(body)
                .map_or(u32::MAX, |raise| raise.level)
        })
    }

    /// Encodes the proposal as the bytes of a raft log entry.
    pub fn encode(&self) -> Vec<u8> {
        // The capacity fits a typical job. The buffer is shrunk afterwards, because raft keeps
        // entries in memory.
        let mut out = Vec::with_capacity(2048);
        out.push(FORMAT);
        out.extend_from_slice(&self.body.number().to_le_bytes());
        out.extend_from_slice(&self.header.wall.0.to_le_bytes());
        out.extend_from_slice(&self.header.elapsed_us.to_le_bytes());
        out.extend_from_slice(&self.header.proposer.to_le_bytes());
        self.body.write_json(&mut out);
        out.shrink_to_fit();
        out
    }

    /// The replacement for an entry that cannot be applied.
    pub fn placeholder_for_skipped_entry(old: &[u8]) -> Proposal {
        let head =
            old.first_chunk::<HEADER_BYTES>().filter(|head| head[0] == FORMAT).map(decode_header);
        let unreadable = RaftProposalHeader { wall: Time(0), elapsed_us: 0, proposer: 0 };
        let (number, header) = head.unwrap_or((0, unreadable));
        let digest = tiebeam_proto::canonical::hex(&Sha256::digest(old));
        Proposal { header, body: Body::Skipped(SkippedRaftEntryPlaceholder { number, digest }) }
    }

    /// Decodes a proposal from the bytes of a raft log entry.
    pub fn decode(bytes: &[u8]) -> Result<Proposal, ProposalDecodeError> {
        let (head, body) = bytes
            .split_first_chunk::<HEADER_BYTES>()
            .ok_or(ProposalDecodeError::Short(bytes.len()))?;
        if head[0] != FORMAT {
            return Err(ProposalDecodeError::Format(head[0]));
        }
        let (number, header) = decode_header(head);
        Ok(Proposal { header, body: Body::from_json(number, body)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proposal_round_trips_and_bad_bytes_give_errors() {
        let header =
            RaftProposalHeader { wall: Time(1_800_000_000_000_001), elapsed_us: 7, proposer: 11 };
        let body = Body::Revoke(RevokeBearerTokenProposal { token: "t".into(), expires_us: 9 });
        let proposal = Proposal { header, body };
        let bytes = proposal.encode();
        assert_eq!(Proposal::decode(&bytes).unwrap(), proposal);
        assert!(matches!(Proposal::decode(&bytes[..5]), Err(ProposalDecodeError::Short(5))));
        let mut newer = bytes.clone();
        newer[1] = 250;
        assert!(matches!(Proposal::decode(&newer), Err(ProposalDecodeError::UnknownNumber(250))));
        let skipped = Proposal::placeholder_for_skipped_entry(&newer);
        assert_eq!(skipped.header, header);
        assert!(matches!(&skipped.body, Body::Skipped(body) if body.number == 250));
        assert_eq!(Proposal::decode(&skipped.encode()).unwrap(), skipped);
        newer[0] = 9;
        assert!(matches!(Proposal::decode(&newer), Err(ProposalDecodeError::Format(9))));
        let unknown = Proposal::placeholder_for_skipped_entry(&newer);
        assert!(matches!(&unknown.body, Body::Skipped(body) if body.number == 0));
    }
}
