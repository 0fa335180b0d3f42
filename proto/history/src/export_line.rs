//! The line of an export: a record with its index, its type and its time.

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::fmt::Write as _;
use tiebeam_proto::chain::{self, Hash};
use tiebeam_proto::proof;
use tiebeam_proto::time::Time;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum HistoryExportLineType {
    Job,
    Access,
    Event,
    Addendum,
    /// A full copy of the configuration. Only bundles have these.
    Tree,
    /// A pruned record of a read-only job, of which only the digest is left. Only support bundles
    /// have such lines.
    Pruned,
}

impl HistoryExportLineType {
    pub const fn name(self) -> &'static str {
        match self {
            HistoryExportLineType::Job => "job",
            HistoryExportLineType::Access => "access",
            HistoryExportLineType::Event => "event",
            HistoryExportLineType::Addendum => "addendum",
            HistoryExportLineType::Tree => "tree",
            HistoryExportLineType::Pruned => "pruned",
        }
    }
}

/// A parsed line of a history export or a support bundle.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HistoryExportLine<'a> {
    pub index: u64,
    #[serde(rename = "type")]
    pub kind: HistoryExportLineType,
    pub time: Option<Time>,
    pub digest: Option<&'a str>,
    #[serde(borrow)]
    pub record: Option<&'a RawValue>,
}

impl<'a> HistoryExportLine<'a> {
    pub fn parse(line: &'a [u8]) -> Option<HistoryExportLine<'a>> {
        serde_json::from_str(std::str::from_utf8(line).ok()?).ok()
    }

    /// The record's canonical JSON, unless it was pruned.
    pub fn canonical(&self) -> Option<&'a [u8]> {
        self.record.map(|record| record.get().as_bytes())
    }
}

/// The members of a record that determine its type and its time.
#[derive(Default, Deserialize)]
struct RecordTypeDetectionFields {
    job: Option<IgnoredAny>,
    audit: Option<IgnoredAny>,
    addendum: Option<IgnoredAny>,
    tree: Option<IgnoredAny>,
    stages: Option<JobFinishTimeView>,
    time: Option<Time>,
}

#[derive(Deserialize)]
struct JobFinishTimeView {
    finished: Option<Time>,
}

/// The `type` and the `time` of a record's line.
pub fn type_and_time(canonical: &str) -> (HistoryExportLineType, Time) {
    let head: RecordTypeDetectionFields = serde_json::from_str(canonical).unwrap_or_default();
    let kind = match head {
        RecordTypeDetectionFields { job: Some(_), .. } => HistoryExportLineType::Job,
        RecordTypeDetectionFields { audit: Some(_), .. } => HistoryExportLineType::Access,
        RecordTypeDetectionFields { addendum: Some(_), .. } => HistoryExportLineType::Addendum,
        RecordTypeDetectionFields { tree: Some(_), .. } => HistoryExportLineType::Tree,
        _ => HistoryExportLineType::Event,
    };
    let finished = head.stages.and_then(|stages| stages.finished);
    (kind, finished.or(head.time).unwrap_or_default())
}

/// Options for writing records as the lines of an export.
#[derive(Clone, Copy, Debug)]
pub struct HistoryExportLineOptions {
    /// Whether each line includes its record's digest. A verifier can then tell which line was
    /// edited, and not just that the hash chain is broken.
    pub has_digests: bool,
    /// Whether the outputs of commands are included. If not, each output is replaced by its hash,
    /// which leaves the record's digest unchanged.
    pub has_outputs: bool,
}

impl HistoryExportLineOptions {
    /// Appends the line of a record.
    pub fn write_record(self, out: &mut String, index: u64, canonical: &[u8]) {
        let erased = if self.has_outputs { None } else { proof::erased_form(canonical) };
        let bytes = erased.as_deref().unwrap_or(canonical);
        // The state machine archives only valid JSON, so the fallback `{}` is never used.
        let record = std::str::from_utf8(bytes).unwrap_or("{}");
        let (kind, time) = type_and_time(record);
        let _ = write!(out, r#"{{"index":{index},"type":"{}","time":"{time}","#, kind.name());
        if self.has_digests {
            let _ = write!(out, r#""digest":"{}","#, chain::to_text(&proof::digest(bytes)));
        }
        let _ = writeln!(out, r#""record":{record}}}"#);
    }
}

/// Appends the line of a pruned record.
pub fn write_pruned(out: &mut String, index: u64, digest: &Hash) {
    let digest = chain::to_text(digest);
    let _ = writeln!(out, r#"{{"index":{index},"type":"pruned","digest":"{digest}"}}"#);
}
