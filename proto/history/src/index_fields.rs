//! Extracts the fields by which a record is indexed.
//!
//! The fields are parsed from the record's canonical JSON once, when the record is archived. Block
//! summaries store them in a compact form. This module is pure and accepts any bytes. A record that
//! it cannot parse is still stored and can be found by its index.

use serde::Deserialize;
use serde_json::{Map, Value, json};
use tiebeam_proto::record::{JobRecord, Mode};
use tiebeam_proto::{Kind, Outcome, Stage, time::Time};

/// Maximum bytes of a job's reason that a history listing shows. The record has the full text.
const NOTE_BYTES_MAX: usize = 120;

/// A job that changes more paths is indexed as a change of the root.
const CHANGED_PATHS_MAX: usize = 32;

/// The placeholder name under which a record is indexed after its content was deleted (pruned).
/// Pruned records and events both have the record type `Other`, so the index tells them apart by
/// this name.
const PRUNED: &str = "pruned";

/// A job's id, `<node id>.<sequence>`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct JobId {
    /// The node that accepted the job.
    pub node: u32,
    /// The job's sequence number.
    pub sequence: u64,
}

impl JobId {
    /// Parses a job id. Returns `None` unless `text` is exactly the display form of a [`JobId`].
    pub fn parse(text: &str) -> Option<JobId> {
        let (node, sequence) = text.split_once('.')?;
        let is_canonical = |digits: &str| {
            digits.bytes().all(|b| b.is_ascii_digit())
                && (digits == "0" || !digits.starts_with('0'))
        };
        if !is_canonical(node) || !is_canonical(sequence) {
            return None;
        }
        Some(JobId { node: node.parse().ok()?, sequence: sequence.parse().ok()? })
    }
}

impl std::fmt::Display for JobId {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{}.{}", self.node, self.sequence)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HistoryRecordType {
    /// The record of this job.
    Job(JobId),
    /// A late addition (addendum) to the record of this finished job.
    Addendum(JobId),
    /// An audit record, such as a login or a denied call.
    Audit,
    /// A full copy of the configuration at a revision.
    Tree,
    /// A kind of record that this version does not know.
    #[default]
    Other,
}

/// The fields of a record that searches match and listings show.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HistoryRecordIndexFields {
    pub subject: HistoryRecordType,
    pub kind: Option<Kind>,
    pub outcome: Option<Outcome>,
    /// True if the job's last stage is `committed`, false if it is `finished`.
    pub committed: bool,
    /// The job's name, or the type of the audit record.
    pub name: String,
    /// The job's user, or the subject of an audit record; empty if there is none.
    pub user: String,
    /// The id of the team that shares the job, or nothing.
    pub team: String,
    /// The master that scheduled the job and the nodes that ran its commands, sorted.
    pub nodes: Vec<u32>,
    /// A job's submission time, or the timestamp of a record that is not a job, in microseconds
    /// since 1970.
    pub begun: i64,
    /// The time at which the job reached its last stage.
    pub ended: i64,
    /// The revision that the job created.
    pub revision: Option<u64>,
    /// The paths of that revision. A summary keeps them only as hashes, for its whole block.
    pub changed_paths: Vec<String>,
    /// The job's reason, or the object that an audit record is about, truncated for listings.
    pub note: String,
    /// The event's name, if the record is an event. It is empty if the fields come from an index
    /// that an older daemon version wrote.
    pub event: String,
    /// The offset of the reporting node's clock from the master's.
    pub clock_offset_us: i64,
}

#[derive(Deserialize)]
struct ParsedHistoryRecordFields {
    job: Option<String>,
    addendum: Option<String>,
    audit: Option<String>,
    event: Option<String>,
    clock_offset_us: Option<i64>,
    tree: Option<IndexedConfigTreeFields>,
    name: Option<String>,
    user: Option<String>,
    team: Option<tiebeam_proto::record::Team>,
    reason: Option<String>,
    note: Option<String>,
    object: Option<String>,
    kind: Option<Kind>,
    outcome: Option<Outcome>,
    scheduling: Option<IndexedJobSchedulingFields>,
    stages: Option<JobStageTimes>,
    #[serde(default)]
    commands: Vec<IndexedJobCommandFields>,
    #[serde(default)]
    change: Vec<IndexedChangeFields>,
    result: Option<IndexedJobResultFields>,
    time: Option<Time>,
}

#[derive(Deserialize)]
struct IndexedConfigTreeFields {
    revision: u64,
}

#[derive(Deserialize)]
struct IndexedJobSchedulingFields {
    master: u32,
}

#[derive(Deserialize)]
struct JobStageTimes {
    submitted: Option<Time>,
    finished: Option<Time>,
    committed: Option<Time>,
}

#[derive(Deserialize)]
struct IndexedJobCommandFields {
    node: u32,
}

#[derive(Deserialize)]
struct IndexedChangeFields {
    path: String,
}

#[derive(Deserialize)]
struct IndexedJobResultFields {
    result_revision: Option<u64>,
}

impl HistoryRecordIndexFields {
    /// Parses the index fields from a record's canonical JSON.
    pub fn from_json(canonical: &[u8]) -> HistoryRecordIndexFields {
        // Validating UTF-8 once is cheaper than letting the parser validate each string.
        let parsed =
            std::str::from_utf8(canonical).ok().and_then(|text| serde_json::from_str(text).ok());
        parsed.map(HistoryRecordIndexFields::from_parsed).unwrap_or_default()
    }

    /// Extracts the index fields from a parsed record.
    pub fn from_value(record: &Value) -> HistoryRecordIndexFields {
        ParsedHistoryRecordFields::deserialize(record)
            .map(HistoryRecordIndexFields::from_parsed)
            .unwrap_or_default()
    }

    fn from_parsed(parsed: ParsedHistoryRecordFields) -> HistoryRecordIndexFields {
        let stages = parsed.stages.as_ref();
        let committed = stages.and_then(|stages| stages.committed);
        let time = parsed.time.unwrap_or_default();
        let begun = stages.and_then(|stages| stages.submitted).unwrap_or(time);
        let ended = committed.or(stages.and_then(|stages| stages.finished)).unwrap_or(begun);
        let mut nodes: Vec<u32> = parsed.commands.iter().map(|command| command.node).collect();
        nodes.extend(parsed.scheduling.map(|scheduling| scheduling.master));
        nodes.sort_unstable();
        nodes.dedup();
        HistoryRecordIndexFields {
            subject: match &parsed.tree {
                Some(_) => HistoryRecordType::Tree,
                None => {
                    let job = parsed.job.as_deref();
                    let addendum = parsed.addendum.as_deref();
                    classify_record(job, addendum, parsed.audit.is_some())
                }
            },
            kind: parsed.kind,
            outcome: parsed.outcome,
            committed: committed.is_some(),
            name: parsed.name.or(parsed.audit).unwrap_or_default(),
            user: parsed.user.unwrap_or_default(),
            team: parsed.team.map(|team| team.id).unwrap_or_default(),
            nodes,
            begun: begun.0,
            ended: ended.0,
            revision: parsed.result.and_then(|result| result.result_revision),
            changed_paths: indexed_paths(parsed.change.into_iter().map(|change| change.path)),
            note: match parsed.tree {
                Some(tree) => format!("the configuration at revision {}", tree.revision),
                None => truncate_note(
                    parsed.object.or(parsed.reason).or(parsed.note).unwrap_or_default(),
                ),
            },
            event: parsed.event.unwrap_or_default(),
            clock_offset_us: parsed.clock_offset_us.unwrap_or(0),
        }
    }

    /// Extracts the index fields from a typed job record, so that applying a raft entry need not
    /// parse JSON.
    pub fn from_job(record: &JobRecord) -> HistoryRecordIndexFields {
        let stages = &record.stages;
        let begun = stages.submitted.unwrap_or_default();
        let ended = stages.committed.or(stages.finished).unwrap_or(begun);
        let mut nodes: Vec<u32> = record.commands.iter().map(|command| command.node).collect();
        nodes.push(record.scheduling.master);
        nodes.sort_unstable();
        nodes.dedup();
        HistoryRecordIndexFields {
            subject: classify_record(Some(&record.job), None, false),
            kind: Some(record.kind),
            outcome: record.outcome,
            committed: stages.committed.is_some(),
            name: record.name.to_string(),
            user: record.user.to_string(),
            team: record.team.as_ref().map(|team| team.id.clone()).unwrap_or_default(),
            nodes,
            begun: begun.0,
            ended: ended.0,
            revision: record.result.result_revision,
            changed_paths: indexed_paths(record.change.iter().map(|change| change.path.clone())),
            note: truncate_note(record.reason.clone().unwrap_or_default()),
            ..HistoryRecordIndexFields::default()
        }
    }

    /// The time at which the job ended, by the master's clock.
    pub fn end_time_by_master_clock(&self) -> i64 {
        self.ended.saturating_sub(self.clock_offset_us)
    }

    /// The name that the index stores for the record: the job's name, the audit type, the event's
    /// name, or `PRUNED` if the record's content was deleted.
    pub fn job_or_event_name(&self) -> &str {
        match self.subject {
            HistoryRecordType::Other if self.kind == Some(Kind::Read) => PRUNED,
            HistoryRecordType::Other => &self.event,
            _ => &self.name,
        }
    }

    /// Whether the record may be an event. Older daemon versions did not index event names, so an
    /// event cannot always be told from a record of an unknown type.
    pub fn may_be_event(&self) -> bool {
        self.subject == HistoryRecordType::Other && self.job_or_event_name() != PRUNED
    }

    /// The job's id, if this is a job record.
    pub fn job_id(&self) -> Option<JobId> {
        match self.subject {
            HistoryRecordType::Job(id) => Some(id),
            HistoryRecordType::Addendum(_)
            | HistoryRecordType::Audit
            | HistoryRecordType::Tree
            | HistoryRecordType::Other => None,
        }
    }

    /// Creates placeholder index fields for a pruned record. The record is only known to describe a
    /// read-only job that ended at or after `since_us`.
    pub fn for_pruned_record(since_us: i64) -> HistoryRecordIndexFields {
        let kind = Some(Kind::Read);
        HistoryRecordIndexFields {
            kind,
            begun: since_us,
            ended: since_us,
            ..HistoryRecordIndexFields::default()
        }
    }

    /// Whether this is the record of a read job. Only these records are pruned.
    pub fn is_read_job(&self) -> bool {
        self.kind == Some(Kind::Read) && self.job_id().is_some()
    }

    /// The job's id, if this is a job record or an addendum.
    pub fn job_or_addendum_id(&self) -> Option<JobId> {
        match self.subject {
            HistoryRecordType::Job(id) | HistoryRecordType::Addendum(id) => Some(id),
            HistoryRecordType::Audit | HistoryRecordType::Tree | HistoryRecordType::Other => None,
        }
    }

    /// The job's last stage, or `None` if this is not a job record.
    pub fn job_stage(&self) -> Option<Stage> {
        let stage = if self.committed { Stage::Committed } else { Stage::Finished };
        self.job_id().map(|_| stage)
    }

    /// The `kind` of the record's line in `chain.jsonl`.
    pub fn chain_line_kind(&self) -> &'static str {
        match self.subject {
            HistoryRecordType::Addendum(_) => "addendum",
            HistoryRecordType::Audit => "audit",
            HistoryRecordType::Tree => "tree",
            HistoryRecordType::Job(_) | HistoryRecordType::Other => {
                self.kind.map_or("unknown", Kind::name)
            }
        }
    }

    /// The JSON summary of the record for listings. Keys without a value are omitted.
    pub fn to_summary_json(&self, index: u64) -> Value {
        let mut summary = Map::new();
        let mut put = |key: &str, value: Value| {
            let empty = value.is_null() || value.as_str().is_some_and(str::is_empty);
            if !empty {
                summary.insert(key.to_owned(), value);
            }
        };
        put("index", json!(index));
        put("kind", json!(self.chain_line_kind()));
        match self.subject {
            HistoryRecordType::Job(id) | HistoryRecordType::Addendum(id) => {
                put("job", json!(id.to_string()))
            }
            HistoryRecordType::Audit | HistoryRecordType::Tree | HistoryRecordType::Other => {}
        }
        let audit = self.subject == HistoryRecordType::Audit;
        put(if audit { "audit" } else { "name" }, json!(self.name));
        put("user", json!(self.user));
        put("outcome", json!(self.outcome));
        put("stage", json!(self.job_stage()));
        put("revision", json!(self.revision));
        if self.job_id().is_some() {
            put("submitted", json!(Time(self.begun)));
            put("ended", json!(Time(self.ended)));
            put("nodes", json!(self.nodes));
            put("reason", json!(self.note));
        } else {
            put("time", json!(Time(self.begun)));
            put(if audit { "object" } else { "note" }, json!(self.note));
        }
        Value::Object(summary)
    }
}

/// For a child job, adds the parent's job id (`whole`) and the child's key within the parent
/// (`key`) to the JSON summary.
pub fn add_parent_fields(summary: &mut Value, record: &JobRecord) {
    if let Some((parent, key)) = record.part_of() {
        (summary["whole"], summary["key"]) = (json!(parent), json!(key));
    }
}

/// Adds the fields that the history's indexes do not store to a job's JSON summary: the parent of a
/// child job, and the mode of a dry run.
pub fn add_unindexed_fields(summary: &mut Value, record: &JobRecord) {
    add_parent_fields(summary, record);
    if record.mode == Mode::DryRun {
        summary["mode"] = json!(record.mode);
    }
}

/// Adds an access record's `token` and `path` to its summary.
pub fn add_access_fields(summary: &mut Value, canonical: &[u8]) {
    let record: Value = serde_json::from_slice(canonical).unwrap_or_default();
    let keys = ["token", "path", "fence", "host", "reason"];
    for key in keys.into_iter().filter(|key| !record[key].is_null()) {
        summary[key] = record[key].clone();
    }
}

fn classify_record(job: Option<&str>, addendum: Option<&str>, audit: bool) -> HistoryRecordType {
    match (job.and_then(JobId::parse), addendum.and_then(JobId::parse)) {
        (Some(id), _) => HistoryRecordType::Job(id),
        (None, Some(id)) => HistoryRecordType::Addendum(id),
        (None, None) if audit => HistoryRecordType::Audit,
        (None, None) => HistoryRecordType::Other,
    }
}

fn indexed_paths(paths: impl ExactSizeIterator<Item = String>) -> Vec<String> {
    if paths.len() > CHANGED_PATHS_MAX { vec![String::new()] } else { paths.collect() }
}

fn truncate_note(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(NOTE_BYTES_MAX));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_id_has_one_text_form() {
        let id = JobId { node: 11, sequence: 42 };
        assert_eq!(JobId::parse(&id.to_string()), Some(id));
        for wrong in ["", "11", "11.", ".1", "011.1", "11.v7", "+1.1", "1.1.1", "4294967296.1"] {
            assert_eq!(JobId::parse(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn any_bytes_yield_index_fields() {
        assert_eq!(
            HistoryRecordIndexFields::from_json(b"\xff"),
            HistoryRecordIndexFields::default()
        );
        assert_eq!(
            HistoryRecordIndexFields::from_json(b"{\"name\":7}").subject,
            HistoryRecordType::Other
        );
        let long = format!("{{\"addendum\":\"1.2\",\"note\":\"{}\"}}", "é".repeat(100));
        let fields = HistoryRecordIndexFields::from_json(long.as_bytes());
        assert_eq!(fields.subject, HistoryRecordType::Addendum(JobId { node: 1, sequence: 2 }));
        assert_eq!(fields.note.len(), 120);
    }
}
