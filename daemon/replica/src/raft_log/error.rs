//! The errors of the log, and the reports of corruption.
//!
//! Operators read these messages, so each gives a path, a position and the meaning.

use crate::io_traits::DiskError;
use crate::log_types::RaftLogPosition;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RaftLogCorruptionReason {
    /// A record that had been durable is invalid.
    RecordInvalid,
    /// Neither of the segment's two header sectors can be read.
    HeadsUnreadable,
    /// The segment is intact, but a later version wrote it in an unknown format.
    Format,
    /// A segment between two others is gone.
    SegmentMissing,
    /// The records are valid, but in an order that the writer never produces.
    OutOfOrder,
}

/// Corruption of data that had been durable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftLogCorruption {
    /// Path of the segment.
    pub path: String,
    /// Offset of the first byte that may be corrupt.
    pub offset: u64,
    pub reason: RaftLogCorruptionReason,
    /// The position up to which the log is intact.
    pub intact_to: RaftLogPosition,
}

impl std::fmt::Display for RaftLogCorruption {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let what = match self.reason {
            RaftLogCorruptionReason::RecordInvalid => "a record that had been durable is invalid",
            RaftLogCorruptionReason::HeadsUnreadable => "both head sectors are unreadable",
            RaftLogCorruptionReason::Format => {
                "a later version wrote it, in a format that this one cannot read"
            }
            RaftLogCorruptionReason::SegmentMissing => "the segment is missing",
            RaftLogCorruptionReason::OutOfOrder => "records are out of order",
        };
        let RaftLogCorruption { path, offset, intact_to, .. } = self;
        write!(out, "{path} at byte {offset}: {what}; intact up to index {}", intact_to.index)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RaftLogFindingKind {
    /// A harmless anomaly.
    Note,
    /// The remains of a write that was never acknowledged. The next start discards them.
    TornTail,
    /// One of the two head sectors is unreadable. Later appends rewrite it.
    HeadUnreadable,
    /// A snapshot is unreadable. An older one may still be usable.
    SnapshotUnreadable,
    /// Acknowledged data is lost, so the node must not vote.
    Damage,
}

/// A problem or note that an offline check reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftLogFinding {
    pub kind: RaftLogFindingKind,
    /// Path of the affected file.
    pub path: String,
    /// Offset in the file.
    pub offset: u64,
    /// A sentence for the operator.
    pub description: String,
}

#[derive(Debug, thiserror::Error)]
pub enum RaftLogError {
    /// Reading or preparing the folder at start failed.
    #[error("the log in {folder} could not be opened")]
    Open {
        /// The log's folder.
        folder: String,
        #[source]
        source: DiskError,
    },
    /// A batch could not be written. The log is poisoned.
    #[error("a group could not be written to {path}")]
    Append {
        /// Path of the segment file.
        path: String,
        #[source]
        source: DiskError,
    },
    /// A batch could not be synced. The log is poisoned.
    #[error("{path} could not be synced")]
    Persist {
        /// Path of the segment file.
        path: String,
        #[source]
        source: DiskError,
    },
    /// An earlier write or sync failed; nothing more is written until the process ends.
    #[error("the log is poisoned by an earlier failure")]
    Poisoned,
    /// Compaction could not drop old segments. No data is lost.
    #[error("old segments could not be dropped")]
    Compact(#[source] DiskError),
    /// The next segment could not be prepared. Nothing is lost.
    #[error("the next segment could not be prepared")]
    Prepare(#[source] DiskError),
}
