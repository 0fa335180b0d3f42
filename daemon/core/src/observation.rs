//! Observations that a node reports to the cluster: logins, its own start and stop, problems.
//!
//! The node keeps its rows in a file of its own until State has them. Each row has a number, so one
//! that comes twice counts once. The file has a name made at random: after it was lost, numbers
//! begin anew under another name.

use serde::{Deserialize, Serialize};
use tiebeam_proto::record::AuditRecord;
use tiebeam_proto::time::Time;

/// Clocks that differ by less count as the same: messages take time.
pub const CLOCK_SLACK_US: i64 = 2_000_000;

/// Rows of one node's file, in the order of their numbers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ObservationBatch {
    /// The node.
    pub node: u32,
    /// The file's name.
    pub file: String,
    /// The rows.
    pub rows: Vec<ObservationRow>,
    /// The node's clock when it sent the rows.
    pub sent: Time,
}

/// Something that a node saw.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ObservationRow {
    /// Higher than that of the row before.
    pub number: u64,
    /// The last entry of the raft log that the node had applied by then.
    pub after: u64,
    #[serde(flatten)]
    pub fact: Observation,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Observation {
    /// Something about access.
    Access(AuditRecord),
    /// Something that happened without a job.
    Event(ObservedEvent),
}

/// An event as the node saw it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ObservedEvent {
    /// The event's name, in one word.
    pub event: String,
    /// The node that it is about.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<u32>,
    /// Another node that has to do with it: of a new master, the one before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub other: Option<u32>,
    /// A machine-readable detail.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// A detail for people.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// When, by the node's clock.
    pub time: Time,
}

/// The last observation of a node that State has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObservationCursor {
    /// The file's name.
    pub file: String,
    /// The number of the last row.
    pub number: u64,
}

/// Bytes of a file's name: it stays in State.
const NAME_BYTES_MAX: usize = 32;

impl ObservationBatch {
    /// Whether the file's name is one: it comes from another member.
    pub fn has_valid_file_name(&self) -> bool {
        self.file.len() <= NAME_BYTES_MAX && self.file.bytes().all(|b| b.is_ascii_alphanumeric())
    }
}
