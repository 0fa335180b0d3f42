//! Options for opening a history: its folders, and what to do with records beyond State's head.

use super::SEGMENT_BYTES;
use std::path::PathBuf;
use tiebeam_proto::chain::Head;

#[derive(Clone, Debug)]
pub struct HistoryOptions {
    /// `<data>/history`.
    pub folder: PathBuf,
    /// `<data>/index`.
    pub index_folder: PathBuf,
    /// State's chain head, if records beyond it are to be cut and missing ones to be known; else
    /// whatever is here stays, and replayed records are compared with it.
    pub expected: Option<Head>,
    /// Records beyond `expected` stay, and are compared with what is replayed.
    pub keep_beyond: bool,
    /// Bytes at which a segment is full.
    pub segment_bytes: u64,
}

impl HistoryOptions {
    /// A history in `<data>/history` and `<data>/index` with the usual sizes.
    pub fn in_data_dir(data_folder: &std::path::Path, expected: Option<Head>) -> HistoryOptions {
        HistoryOptions {
            folder: data_folder.join("history"),
            index_folder: data_folder.join("index"),
            expected,
            keep_beyond: false,
            segment_bytes: SEGMENT_BYTES,
        }
    }

    /// The history of a node that recovers from a snapshot with this chain head. What is missing
    /// below the head is a gap, for the snapshot may be a peer's; what lies beyond it stays.
    pub fn for_recovery(data_folder: &std::path::Path, head: Head) -> HistoryOptions {
        HistoryOptions { keep_beyond: true, ..HistoryOptions::in_data_dir(data_folder, Some(head)) }
    }
}
