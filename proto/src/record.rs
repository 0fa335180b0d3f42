//! The record types of the history, such as jobs, audit entries and addenda.
//!
//! The hash chain covers a record's canonical form (RFC 8785 JSON, [`crate::canonical`]), and the
//! job file is a rendering of that form. Every value is therefore stored as the file shows it:
//! times are RFC 3339 strings, sizes are integers, and floats occur only in user-supplied
//! parameters or output. Fields that stay constant across a job's stages are in an `Arc`, because
//! the replicated state holds several versions of a record for a while. Fields are declared in
//! alphabetical order, which is their canonical order ([`crate::canonical::of_sorted`]).

use crate::{FailureCause, Kind, Outcome, time::Time};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The form of a job's id, as a regular expression for JSON Schemas.
pub const JOB_ID_PATTERN: &str = r"^[1-9][0-9]*\.[1-9][0-9]*$";

/// The `format` that this version writes.
pub const FORMAT: u32 = 1;

/// One record of the history.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Record {
    /// A job that reached its last stage.
    Job(Box<JobRecord>),
    /// An audit record about access, such as a login, a denied call or a read by an auditor.
    Audit(AuditRecord),
    /// An event that happened outside any job.
    Event(EventRecord),
    /// A fact that was added after a job's record was final.
    Addendum(AddendumRecord),
    /// The full configuration at a revision, so that reconstructing an old revision needs few
    /// diffs.
    Tree(TreeRecord),
}

/// The user, the source and the details of a request.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RequestFacts {
    /// Size of the body in bytes.
    #[serde(default)]
    pub bytes: u64,
    /// The allow-listed HTTP headers. `authorization` is reduced to its scheme and user.
    #[serde(default)]
    pub headers: BTreeMap<String, String>,
    /// The path, without its query.
    pub path: String,
    /// `address:port`, or `unix:<node>:<uid>:<pid>`.
    pub peer: String,
    /// `json-rpc`, `xml-rpc`, `rest`, `ws`, or `internal`.
    pub protocol: String,
    /// The idempotency key.
    #[serde(default)]
    pub request_id: Option<String>,
    /// The TLS session; absent on the unix socket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsFacts>,
    /// The `User-Agent` header.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user_agent: Option<String>,
}

impl RequestFacts {
    /// The `protocol` of a job that the daemon has started.
    pub const INTERNAL: &'static str = "internal";

    /// Whether the daemon has started the job, and no client.
    pub fn is_internal(&self) -> bool {
        self.protocol == RequestFacts::INTERNAL
    }

    /// The id of a child job's parent, and the child's key within it.
    pub fn part_of(&self) -> Option<(&str, &str)> {
        if self.is_internal() { self.request_id.as_ref()?.split_once('/') } else { None }
    }
}

/// The path of a write lock in a record.
pub fn written_path(lock: &str) -> Option<&str> {
    lock.strip_prefix("write ")
}

/// The device that a lock in a record reserves for an action or for a firmware update.
pub fn locked_device(lock: &str) -> Option<&str> {
    let path = written_path(lock)?;
    path.strip_prefix("acts/").or_else(|| path.strip_prefix("firmware/devices/"))
}

/// The TLS session of a request.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TlsFacts {
    /// The standard name of the TLS cipher suite.
    pub cipher: String,
    /// Subject of a verified client certificate.
    pub client_certificate: Option<String>,
    /// `TLSv1.2` or `TLSv1.3`.
    pub version: String,
}

/// The execution mode of a job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    /// The job runs immediately.
    #[default]
    Immediate,
    /// The job runs on a schedule.
    Scheduled,
    /// The job only computes what it would change.
    DryRun,
}

/// The details of how a job was scheduled.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Scheduling {
    /// The config revision against which the job was planned.
    pub base_revision: u64,
    /// The locks, as `read path` or `write path`.
    pub locks: Arc<[String]>,
    /// The node id of the master that accepted the job.
    pub master: u32,
    /// The time before which the job was not to begin.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_before: Option<Time>,
    /// The master's term.
    pub term: u64,
    /// The time from submission until the job was scheduled, in microseconds of cluster time.
    pub waited_us: u64,
}

/// The time at which the job reached each stage. Stages that it did not reach are absent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stages {
    /// The time at which the nodes that the job waited for had applied its config revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub committed: Option<Time>,
    /// The time at which the job started planning or running its first command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub executed: Option<Time>,
    /// The job ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finished: Option<Time>,
    /// The scheduler accepted or declined the job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scheduled: Option<Time>,
    /// The job was assigned its id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub submitted: Option<Time>,
}

/// One command of a job.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CommandRecord {
    /// Node clock minus master clock when the command's end was reported, in microseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock_offset_us: Option<i64>,
    /// End, by the node's clock.
    #[serde(default)]
    pub ended: Option<Time>,
    /// An explanation of why the command's result is `indeterminate` (unknown) or `refused`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub evidence: Option<String>,
    /// The nodes that stored the full output as a blob when the command ended. Empty if the record
    /// contains the full output.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub holders: Vec<u32>,
    /// The raft log indexes of the command's intent entry, written before it runs, and of its
    /// result entry.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub log: Vec<u64>,
    /// The command's key, which is unique within the job.
    pub name: String,
    /// The node that ran the command.
    pub node: u32,
    /// The first and last 32 KiB of the command's output.
    #[serde(default)]
    pub output: String,
    /// Size of the whole output.
    #[serde(default)]
    pub output_bytes: u64,
    /// SHA-256 of the whole output, hex; absent if it printed nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output_sha256: Option<String>,
    /// `ok`, `failed`, `timeout`, `cancelled`, `refused`, `indeterminate`, or `open`.
    pub result: String,
    /// A random salt in hex. If it is present, the output is hashed separately with this salt, and
    /// the record's digest covers only that hash ([`crate::proof`]). The output can then be erased
    /// without changing the record's digest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub salt: Option<String>,
    /// Start, by the node's clock.
    #[serde(default)]
    pub started: Option<Time>,
    /// Exit status, or minus the signal that ended it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<i32>,
    /// Whether `output` is truncated.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub truncated: bool,
}

impl CommandRecord {
    /// Whether the command's result is known, that is, neither `open` nor `indeterminate`.
    pub fn is_definite(&self) -> bool {
        !matches!(self.result.as_str(), "open" | "indeterminate")
    }
}

/// The fields of the result object that are stored in the record.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ResultRecord {
    /// From feature level 25 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result_cause: Option<FailureCause>,
    /// The numeric code of the job's outcome, as returned to clients.
    pub result_code: i64,
    /// The error text of every outcome but ok.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result_desc: Option<String>,
    /// The job's return value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result_output: Option<Arc<Value>>,
    /// The plan of a dry run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result_plan: Option<Value>,
    /// The revision that the job created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result_revision: Option<u64>,
    /// Warnings.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub result_warnings: Vec<String>,
    /// The random salt with which this result is hashed separately from the rest of the record, so
    /// that it can be erased without changing the record's digest. The result may quote command
    /// output, and must then be erased together with that output. The salt is copied from one of
    /// the job's commands.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub salt: Option<String>,
}

/// One line of a configuration diff.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Change {
    /// The value before; absent for `add`.
    #[serde(
        default,
        deserialize_with = "deserialize_null_as_some",
        skip_serializing_if = "Option::is_none"
    )]
    pub old: Option<Value>,
    /// The operation at `path`.
    pub op: ChangeOp,
    /// An RFC 6901 pointer without its first slash.
    pub path: String,
    /// The value after; absent for `remove`.
    #[serde(
        default,
        deserialize_with = "deserialize_null_as_some",
        skip_serializing_if = "Option::is_none"
    )]
    pub value: Option<Value>,
}

/// Deserializes a present value as `Some`, even if it is null. Reading null as `None` would change
/// the record's hash.
fn deserialize_null_as_some<'de, D: Deserializer<'de>>(
    input: D,
) -> Result<Option<Value>, D::Error> {
    Value::deserialize(input).map(Some)
}

/// Whether a value is the placeholder for a secret in a record: either `{"secret": "withheld"}`, or
/// `{"secret": "sha256:…"}` with a salted hash of the secret (a commitment).
pub fn is_hidden_secret(value: &Value) -> bool {
    let only_member = value.as_object().filter(|members| members.len() == 1);
    let text = only_member.and_then(|members| members.get("secret")?.as_str());
    text.is_some_and(|text| text == "withheld" || text.starts_with("sha256:"))
}

/// Whether a value is or contains the hash of a secret.
pub fn has_hidden_secret(value: &Value) -> bool {
    is_hidden_secret(value)
        || value.as_object().is_some_and(|it| it.values().any(has_hidden_secret))
}

/// The operation of one line in a diff.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ChangeOp {
    /// A value was added.
    Add,
    /// The value was removed.
    Remove,
    /// The value was replaced.
    Replace,
}

/// The members that had and had not applied a change when it was committed.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodesApplied {
    /// The members that had applied the change.
    pub applied: Vec<u32>,
    /// The members that had not applied the change, because they were `offline` or `lagging`.
    pub pending: Vec<u32>,
    /// The reason for each pending member.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub reasons: BTreeMap<String, String>,
}

/// The complete record of a job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JobRecord {
    /// The job's config changes, with secrets replaced by cryptographic commitments.
    #[serde(default, skip_serializing_if = "<[Change]>::is_empty")]
    pub change: Arc<[Change]>,
    /// The job's commands, in the order in which they started.
    #[serde(default)]
    pub commands: Vec<Arc<CommandRecord>>,
    /// The format number, [`FORMAT`] in new records.
    pub format: u32,
    /// The id, `<node id>.<sequence>`.
    pub job: Arc<str>,
    /// The job's kind, which limits its effects.
    pub kind: Kind,
    /// The raft log indexes of the job's submission and of its end. The list has one index if both
    /// are in the same entry.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub log: Vec<u64>,
    /// The mode of execution.
    pub mode: Mode,
    /// The job's name.
    pub name: Arc<str>,
    /// The members that had applied the change when it was committed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nodes: Option<NodesApplied>,
    /// The nonce for the salted hashes (commitments) that replace secrets in this record. Their
    /// salts are derived from this nonce and the cluster key. Absent if the record has no such
    /// hashes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nonce: Option<String>,
    /// The outcome; absent while the job runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outcome: Option<Outcome>,
    /// The job's parameters, with secrets withheld or replaced by cryptographic commitments.
    pub parameters: Arc<Map<String, Value>>,
    /// The reason that the caller gave for the job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The request that submitted the job.
    pub request: Arc<RequestFacts>,
    /// The job's result.
    #[serde(default)]
    pub result: ResultRecord,
    /// The right that allowed the job: `everyone`, `user alice`, `self` or `group exaadm`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub right: Option<String>,
    /// The details of how the job was scheduled.
    pub scheduling: Scheduling,
    /// When each stage was reached.
    pub stages: Stages,
    /// The group whose members see the job too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<Team>,
    /// The user who started the job.
    pub user: Arc<str>,
}

/// The group through which a job's user had the right to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Team {
    /// `NAME@REVISION`. The revision that has created the group tells it from a later namesake.
    pub id: String,
    /// Whether its members may also cancel and confirm the job.
    pub manages: bool,
}

/// An audit record about access, such as a login or a denied call.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct AuditRecord {
    /// The last raft index that the reporting node had applied at the time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<u64>,
    /// The type of access: `login`, `login_failed`, `denied`, `auditor_read`, `secret_read`,
    /// `lock_taken`, `lock_freed` or `suppressed`. A change of rights has no audit record, because
    /// the job that made it is recorded.
    pub audit: String,
    /// The node that observed the access.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<u32>,
    /// The microseconds by which the reporting node's clock was ahead of the master's, if
    /// significant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock_offset_us: Option<i64>,
    /// The number of occurrences that this record aggregates.
    pub count: u64,
    /// The fence of a lock's holder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fence: Option<u64>,
    /// The format number, [`FORMAT`] in new records.
    pub format: u32,
    /// How many hold the lock after this record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub holders: Option<usize>,
    /// The name that a lock's holder has given its machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// The index of the raft entry that reported the access.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<u64>,
    /// The requested method, job or object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub object: Option<String>,
    /// The path of a denied call. Records have it from feature level 20 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// Why a holder has lost a lock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The source of the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// The time of the first occurrence.
    pub time: Time,
    /// The name of the caller's API token. Records have it from feature level 20 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// The user who attempted the access. It is absent if the record only reports a total count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
}

/// The record of an event that belongs to no job, such as a new master, a node that stopped, or a
/// manual edit of `cluster.yaml`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct EventRecord {
    /// For an event that a node observed locally, the last raft index that the node had applied at
    /// the time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<u64>,
    /// The node that reported the event.
    pub by: u32,
    /// The microseconds by which the reporting node's clock was ahead of the master's, if
    /// significant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock_offset_us: Option<i64>,
    /// The event's name: `master`, `stopped`, `silent`, ….
    pub event: String,
    /// The format number, [`FORMAT`] in new records.
    pub format: u32,
    /// The index of the raft entry that reported the event.
    pub log: u64,
    /// The node that the event concerns. Absent if it concerns the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<u32>,
    /// A second node involved in the event, such as the previous master after an election.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub other: Option<u32>,
    /// The id that a `problem` and its `solved` share. Records have it from feature level 23 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// A machine-readable detail.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// A human-readable description.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// The time, by the reporting node's clock.
    pub time: Time,
}

/// Information about a job that arrived after its record was final.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AddendumRecord {
    /// The id of the job.
    pub addendum: String,
    /// The late result of a command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<CommandRecord>,
    /// The format number, [`FORMAT`] in new records.
    pub format: u32,
    /// A human-readable note.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
    /// The time at which the information arrived.
    pub time: Time,
}

/// A history record with the whole configuration at one revision. In the history, it comes after
/// the record of the job that created the revision.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TreeRecord<C = Value> {
    /// The format number, [`FORMAT`] in new records.
    pub format: u32,
    /// When the revision was committed.
    pub time: Time,
    /// The configuration.
    pub tree: FullTree<C>,
}

/// The full configuration at one revision, as stored in a record.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FullTree<C = Value> {
    /// The whole configuration tree, with secrets replaced by cryptographic commitments.
    pub config: C,
    /// Set if `config` is only one of the [pieces](crate::pieces) of a large configuration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub piece: Option<TreePiece>,
    /// The configuration's revision.
    pub revision: u64,
    /// The hash of the configuration at this revision. It is computed over the encrypted secrets,
    /// whereas `config` has salted hashes in their place. It therefore cannot be recomputed from
    /// `config` if the configuration has secrets.
    pub root: String,
}

/// The first piece follows the record of the copy's revision, and each other one the record of a
/// later revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TreePiece {
    /// Whether the copy ends with this piece.
    pub is_last: bool,
    /// It counts from 0.
    pub number: u32,
}

/// A record's link in the hash chain. Hashes are SHA-256 in lower-case hex with the prefix
/// `sha256:`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChainLink {
    /// The record's number; the first has 1.
    pub index: u64,
    /// The hash of the preceding record.
    pub previous: String,
    /// The hash of this record.
    pub this: String,
}

/// An encoded record with its hash chain link, as the state machine delivers it to the history.
#[derive(Clone, Debug, PartialEq)]
pub struct Archived {
    /// The record's link in the chain.
    pub link: ChainLink,
    /// RFC 8785 JSON of the record, without the link: the bytes that were hashed.
    pub canonical: Arc<[u8]>,
}

impl JobRecord {
    /// The id of the permit (a right to run device actions) that allowed the job, if any.
    pub fn permit(&self) -> Option<u64> {
        self.right.as_ref()?.strip_prefix("permit ")?.parse().ok()
    }

    /// Whether this is a dry run of a job that acts on nodes or devices.
    pub fn is_preview(&self) -> bool {
        self.mode == Mode::DryRun && self.kind == Kind::Act
    }

    /// For a child job, the id of its parent job and its key within that parent.
    pub fn part_of(&self) -> Option<(&str, &str)> {
        self.request.part_of()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::canonical;
    use serde_json::json;

    #[test]
    fn a_null_in_a_change_is_read_back() {
        let text = r#"{"old":null,"op":"replace","path":"a","value":1}"#;
        let change: Change = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&change).unwrap(), text);
    }

    fn text() -> Option<String> {
        Some("x".to_owned())
    }

    fn command() -> CommandRecord {
        CommandRecord {
            started: Some(Time(1)),
            ended: Some(Time(1)),
            output_sha256: text(),
            truncated: true,
            status: Some(1),
            clock_offset_us: Some(1),
            evidence: text(),
            holders: vec![11],
            log: vec![1, 2],
            salt: text(),
            ..CommandRecord::default()
        }
    }

    /// A record with all optional fields set.
    fn full_record() -> JobRecord {
        let time = Some(Time(1));
        let tls = Some(TlsFacts { client_certificate: text(), ..TlsFacts::default() });
        let parameters = json!({"b": 1.0, "a": {"\u{1f600}": [1e21, -0.0]}});
        let change = json!({"op": "replace", "path": "a", "old": 1, "value": 2});
        let nodes = json!({"applied": [11], "pending": [12], "reasons": {"12": "offline"}});
        JobRecord {
            team: Some(Team { id: "shop@3".into(), manages: true }),
            format: FORMAT,
            job: "11.1".into(),
            name: "x".into(),
            kind: Kind::Modify,
            outcome: Some(Outcome::Ok),
            user: "admin".into(),
            reason: text(),
            mode: Mode::Immediate,
            parameters: Arc::new(parameters.as_object().cloned().unwrap_or_default()),
            nonce: text(),
            log: vec![1],
            right: text(),
            request: Arc::new(RequestFacts { tls, user_agent: text(), ..RequestFacts::default() }),
            scheduling: Scheduling::default(),
            stages: Stages {
                submitted: time,
                scheduled: time,
                executed: time,
                finished: time,
                committed: time,
            },
            commands: vec![Arc::new(command())],
            result: ResultRecord {
                result_desc: text(),
                result_output: Some(Arc::new(json!(1.5))),
                result_revision: Some(1),
                result_warnings: vec!["w".into()],
                result_plan: Some(json!({})),
                result_cause: Some(FailureCause::Absent),
                result_code: 1,
                salt: text(),
            },
            change: Arc::new([serde_json::from_value(change).unwrap()]),
            nodes: serde_json::from_value(nodes).unwrap(),
        }
    }

    fn assert_sorted<T: Serialize>(record: &T) {
        let value = serde_json::to_value(record).unwrap();
        assert_eq!(canonical::of_sorted(record), canonical::to_vec(&value));
    }

    #[test]
    fn fields_are_declared_in_canonical_order() {
        assert_sorted(&full_record());
        assert_sorted(&JobRecord { parameters: Arc::default(), ..full_record() });
        assert_sorted(&AddendumRecord {
            format: FORMAT,
            addendum: "11.1".into(),
            time: Time(1),
            command: Some(command()),
            note: text(),
        });
        assert_sorted(&AuditRecord {
            clock_offset_us: Some(1),
            format: FORMAT,
            audit: "login".into(),
            after: Some(1),
            by: Some(11),
            log: Some(2),
            user: text(),
            source: text(),
            object: text(),
            path: text(),
            token: text(),
            fence: Some(1),
            holders: Some(1),
            host: text(),
            reason: text(),
            count: 1,
            time: Time(1),
        });
        assert_sorted(&EventRecord {
            after: Some(1),
            node: Some(11),
            other: Some(12),
            problem: text(),
            reason: text(),
            text: text(),
            ..EventRecord::default()
        });
        let tree = FullTree {
            config: json!({"a": 1}),
            piece: Some(TreePiece { is_last: true, number: 0 }),
            revision: 1,
            root: String::new(),
        };
        assert_sorted(&TreeRecord { format: FORMAT, tree, time: Time(1) });
    }
}
