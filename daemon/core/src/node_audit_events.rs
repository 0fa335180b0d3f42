//! Observations that a node reports to the cluster: logins, its own start and stop, problems.
//!
//! A node keeps its observations in a local spool file until they are in the replicated state. Each
//! row is identified by the file's name and a row number, so that a row that is sent twice can be
//! dropped. The name is random. If the file is lost, the rows of its replacement are therefore not
//! mistaken for duplicates.

use serde::{Deserialize, Serialize};
use tiebeam_proto::record::AuditRecord;
use tiebeam_proto::time::Time;

/// The tolerance for comparing two nodes' clocks, which allows for message delay.
pub const CLOCK_SLACK_US: i64 = 2_000_000;

/// Rows from one node's spool file, in ascending order.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NodeAuditEventBatch {
    /// The reporting node.
    pub node: u32,
    /// The name of the spool file.
    pub file: String,
    pub rows: Vec<SpooledAuditEvent>,
    /// The node's clock when it sent the rows.
    pub sent: Time,
}

/// A numbered observation in a node's spool file.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SpooledAuditEvent {
    /// The row's number, which increases within a file.
    pub number: u64,
    /// The node's applied index at the time of the observation.
    pub after: u64,
    #[serde(flatten)]
    pub fact: NodeAuditEvent,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeAuditEvent {
    /// An access record, such as a login or a denied call.
    Access(AuditRecord),
    /// An event that happened without a job.
    Event(NodeObservedClusterEvent),
}

/// An event as the node saw it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeObservedClusterEvent {
    /// The event's name, as a single word.
    pub event: String,
    /// The node that the event is about.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<u32>,
    /// A second node involved in the event. For a new master, this is the previous master.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub other: Option<u32>,
    /// A machine-readable detail.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// A human-readable detail.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// The id that a `problem` and its `solved` share. Records have it from feature level 23 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// The time of the event, by the observing node's clock.
    pub time: Time,
}

/// The position of the last observation from a node's spool file that the replicated state has
/// applied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditSpoolCursor {
    /// The name of the spool file.
    pub file: String,
    /// The number of the last row.
    pub number: u64,
}

/// The maximum length of a spool file's name. It is limited because State stores the name.
const NAME_BYTES_MAX: usize = 32;

impl NodeAuditEventBatch {
    /// Validates the spool file's name, which is input from a peer.
    pub fn has_valid_file_name(&self) -> bool {
        self.file.len() <= NAME_BYTES_MAX && self.file.bytes().all(|b| b.is_ascii_alphanumeric())
    }
}
