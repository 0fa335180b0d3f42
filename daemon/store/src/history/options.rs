//! Options for opening a history: its directories, and how to treat records beyond the expected
//! head of the hash chain.

use super::SEGMENT_BYTES;
use std::path::PathBuf;
use tiebeam_proto::chain::Head;

#[derive(Clone, Debug)]
pub struct HistoryStoreOpenOptions {
    /// `<data>/history`.
    pub folder: PathBuf,
    /// `<data>/index`.
    pub index_folder: PathBuf,
    /// The hash chain head in the replicated state. If set, records beyond the head are truncated
    /// and missing records are tracked as gaps. If `None`, all stored records remain, and replayed
    /// records are compared with them.
    pub expected: Option<Head>,
    /// Whether stored records that are newer than `expected` are kept instead of truncated. They
    /// are then compared with the records that the raft log replay delivers.
    pub keep_beyond: bool,
    /// The size in bytes at which a segment file is closed and a new one is started.
    pub segment_bytes: u64,
}

impl HistoryStoreOpenOptions {
    /// Options for a history in `<data>/history` and `<data>/index`, with default sizes.
    pub fn in_data_dir(
        data_folder: &std::path::Path,
        expected: Option<Head>,
    ) -> HistoryStoreOpenOptions {
        HistoryStoreOpenOptions {
            folder: data_folder.join("history"),
            index_folder: data_folder.join("index"),
            expected,
            keep_beyond: false,
            segment_bytes: SEGMENT_BYTES,
        }
    }

    /// Options for a node that recovers from a snapshot. `head` is the newest history record
    /// according to that snapshot. Missing records before `head` count as a gap to fill, because
    /// the snapshot may come from a peer. Records after `head` are retained.
    pub fn for_recovery(data_folder: &std::path::Path, head: Head) -> HistoryStoreOpenOptions {
        HistoryStoreOpenOptions {
            keep_beyond: true,
            ..HistoryStoreOpenOptions::in_data_dir(data_folder, Some(head))
        }
    }
}
