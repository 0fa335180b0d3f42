//! The history: every final record, in chain order, kept for good and found again.
//!
//! It owns `<data>/history/` (segments of compressed blocks, and for each sealed segment an index
//! file) and `<data>/index/` (the hot index). Apply's effects reach it as [`Archived`] records
//! through [`HistoryHandle`]; one thread writes; any thread reads through [`History`], and sees a
//! record from the moment it was handed over. It decides nothing about records: their order, hashes
//! and the floor are State's.
//!
//! ```text
//! archive() ─► pending (memory, bounded) ─► segment block ─► hot index ─► sealed segment's index
//!                  └───────────── readers look here, left to right ──────────────┘
//! ```
//!
//! The segments are the only source of truth. The hot index and the index files are rebuilt from
//! them when they are missing, corrupt or ahead. Records up to [`Metrics::durable`] are durable,
//! and the replay of the raft log delivers the later ones again.
//!
//! **Extents.** A segment is named by its first record, and each block says what its records
//! follow, so a history may have gaps: a node that was given a snapshot appends behind State's
//! head while older records are still missing. [`History::gaps`] names them. They are filled from a
//! peer with [`HistoryHandle::fill`], newest first, each batch verified against the hash that
//! follows it, and become segments like all others.
//!
//! **The floor** is State's: from the moment a cut is applied, readers see nothing below it. The
//! files go later, when a snapshot that holds the floor is durable, in whole segments.
//!
//! **Records of reads** are pruned below another index of State: hidden at once, taken out of
//! sealed segments later (`prune`). What is left of each is its hash.
//!
//! Caveats. Rot in the last group that was written, together with a power cut, looks like a torn
//! tail and is cut; the replay delivers it again. A search passes over a bounded number of records
//! per page, so a page may be short, or empty, and still have a cursor.
//!
//! A full disk makes the thread wait. Any other write error stops the thread, and fails every
//! acknowledgement that waits for it. A read error names the file and the offset.
//!
//! [`Archived`]: tiebeam_proto::record::Archived

mod append;
mod backfill;
pub mod backup_files;
mod block;
mod block_summary;
mod filter;
mod gap;
mod hot_index;
mod index_fields;
mod indexer;
mod options;
mod prune;
mod query;
mod queue;
mod recover;
mod retention;
mod seal;
mod search;
mod segment;
mod segment_index;
mod segment_set;
mod transfer;
mod verify;
mod writer;

#[cfg(any(test, feature = "fixture"))]
pub mod fixture;
#[cfg(test)]
mod tests;

pub use append::HistoryOpenReport;
pub use backfill::{BackfillError, BackfillOutcome};
pub use filter::{HistoryFilter, HistoryRequest, RecordSelection};
pub use hot_index::{HotIndex, IndexBatch, IndexError, IndexRow, SledIndex};
pub use index_fields::{IndexFields, JobId, RecordSubject};
pub use options::HistoryOptions;
pub use query::{ChainedRecord, History, RevisionPage, changes_path};
pub use search::{PAGE_RECORDS_MAX, SearchHits, SearchPage};
pub use transfer::{BATCH_BYTES, RecordBatch, RecordBatchError};
pub use verify::{
    HistoryProblem, HistoryVerifyReport, SecondChainBounds, verify_against_state, verify_segments,
};
pub use writer::{HistoryHandle, HistoryMetrics, HistoryThread};

use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A segment is sealed when it has this many bytes: a few seconds' work to check or to index, and
/// a few hundred files at the history's bound of 20 GiB.
pub const SEGMENT_BYTES: u64 = 64 << 20;

/// Bytes of records in one block: enough for zstd to see what records share, little enough that
/// a look-up decompresses for about 0.1 ms.
pub const BLOCK_RAW_BYTES: usize = 128 << 10;

/// Why the history could not do what it was asked.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// The operating system refused something.
    #[error("cannot {operation} {}", path.display())]
    Io {
        /// What was tried.
        operation: &'static str,
        /// On which file or folder.
        path: PathBuf,
        /// What it said.
        #[source]
        source: std::io::Error,
    },
    /// A file does not hold what was written to it.
    #[error("{} is damaged at byte {offset}: {reason}", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// Where in it.
        offset: u64,
        /// What is wrong there.
        reason: String,
    },
    /// A record that is here already has another hash: two histories, or damage in State.
    #[error("record {index} is in the history with another hash")]
    Forked {
        /// The record.
        index: u64,
    },
    /// A record does not follow the newest one.
    #[error("record {index} was delivered where {expected} is next")]
    OutOfOrder {
        /// What came.
        index: u64,
        /// What was due.
        expected: u64,
    },
    /// A record's link is not two hashes in their text form.
    #[error("the link of record {index} holds something that is no hash")]
    InvalidLink {
        /// The record.
        index: u64,
    },
    /// What a peer sent for a gap is not what belongs there.
    #[error("a parcel of records does not fit")]
    Mismatch(#[source] BackfillError),
    /// The hot index failed.
    #[error("the hot index failed")]
    Index(#[source] IndexError),
    /// A filter asks for something that cannot be.
    #[error("`{field}` is not valid: {reason}")]
    BadFilter {
        /// The key of the filter.
        field: &'static str,
        /// What is wrong with it.
        reason: &'static str,
    },
    /// A filter asks for something that a later version brings.
    #[error("`{0}` is not built yet")]
    NotInThisVersion(&'static str),
    /// The thread has stopped, and why.
    #[error("the history has stopped: {0}")]
    Stopped(Arc<str>),
}

impl HistoryError {
    /// For `map_err` on an operation of the operating system.
    fn io(operation: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> HistoryError {
        let path = path.to_owned();
        move |source| HistoryError::Io { operation, path, source }
    }

    /// Whether a write, not a sync, failed for want of room.
    fn is_disk_full(&self) -> bool {
        use std::io::ErrorKind::{QuotaExceeded, StorageFull};
        let HistoryError::Io { operation: "write" | "create", source, .. } = self else {
            return false;
        };
        matches!(source.kind(), StorageFull | QuotaExceeded)
    }

    fn damaged(path: &Path, offset: u64, reason: impl Into<String>) -> HistoryError {
        HistoryError::Damaged { path: path.to_owned(), offset, reason: reason.into() }
    }
}
