//! Enforces the history's size limit by dropping the segments below the retention floor, the index
//! of the oldest record to retain. This module measures the history and proposes a floor. The
//! replicated state decides it.
//!
//! Only entire segments are dropped, oldest first. The newest segment is never dropped, because the
//! next record links to its last record. Segments without an index file are dropped too, since no
//! later segment could be dropped before them. A segment is removed from the list first, then its
//! index file is deleted, then the segment file. If a crash leaves the segment file behind, the
//! next run rebuilds its index file and drops it again.
//!
//! A replay of the raft log does not bring dropped records back. The writer skips them, because
//! they are older than the newest stored record.

use super::HistoryError;
use super::lookup::{History, HistorySharedState};
use super::segment::index_writer::sync_folder;
use super::segment::reader::{Segment, index_path};
use super::segment::set::SegmentSet;
use super::segment::writer::{SegmentWriter, remove_if_exists};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use tiebeam_proto::chain::Hash;
use tiebeam_proto::record::TreeRecord;

impl Segment {
    /// Bytes of the segment and its index file.
    fn total_bytes(&self) -> u64 {
        let extent = self.read_lock_extent();
        extent.bytes + extent.sealed.as_ref().map_or(0, |sealed| sealed.file_size())
    }
}

impl SegmentSet {
    fn total_bytes(&self) -> u64 {
        self.segments().iter().map(|segment| segment.total_bytes()).sum()
    }
}

impl SegmentWriter {
    /// Removes the segments that end below the record index `floor`, and returns how many were
    /// removed. The background thread that builds index files must not be working on any of them.
    ///
    /// # Errors
    /// Fails on an I/O error. Files that were not deleted are removed after the next start.
    pub(super) fn delete_segments_below(&mut self, floor: u64) -> Result<u64, HistoryError> {
        let segments = self.segment_set.segments();
        let old = |segment: &&Arc<Segment>| segment.last_index() < floor;
        let count = segments.iter().take_while(old).count().min(segments.len().saturating_sub(1));
        let Some(dropped) = segments.get(..count).filter(|dropped| !dropped.is_empty()) else {
            return Ok(0);
        };
        // Remove the segments from the list by identity, not by position. Another thread may insert
        // an older segment that it fetched from a peer, which shifts the positions.
        let is_dropped = |own: &Arc<Segment>| dropped.iter().any(|other| Arc::ptr_eq(other, own));
        self.segment_set.update(|list| list.retain(|own| !is_dropped(own)), true);
        for segment in dropped {
            remove_if_exists(&index_path(&self.segment_set.folder, segment.first))?;
            remove_if_exists(&segment.path)?;
        }
        sync_folder(&self.segment_set.folder)?;
        tracing::info!(segments = count, floor, "history below the floor was removed");
        Ok(count as u64)
    }
}

/// Removes index files that have no segment. Such a file is left if a reader rebuilds it while
/// retention deletes its segment.
pub(super) fn remove_orphan_index_files(
    folder: &Path,
    files: &[PathBuf],
    firsts: &[u64],
) -> Result<(), HistoryError> {
    let index = |path: &&PathBuf| path.extension().is_some_and(|extension| extension == "idx");
    let owned: Vec<PathBuf> = firsts.iter().map(|first| index_path(folder, *first)).collect();
    files
        .iter()
        .filter(index)
        .filter(|path| !owned.contains(path))
        .try_for_each(|path| remove_if_exists(path))
}

impl HistorySharedState {
    /// The retention floor: the index of the oldest record that the cluster retains.
    pub(super) fn floor(&self) -> u64 {
        self.floor.load(Relaxed)
    }

    /// The segments that readers see, oldest first.
    pub(super) fn segments_above_floor(&self) -> Vec<Arc<Segment>> {
        let floor = self.floor();
        let mut segments = self.segment_set.segments();
        segments.retain(|segment| segment.last_index() >= floor);
        segments
    }
}

impl History {
    /// Bytes of all segments and their index files on this node.
    pub fn disk_bytes(&self) -> u64 {
        self.shared.segment_set.total_bytes()
    }

    /// The retention floor that would shrink the history to `bytes_max` by dropping entire
    /// segments, and the chain hash that precedes the record at that floor. Returns `None` if the
    /// history is within the limit.
    pub fn retention_floor_for_size_limit(&self, bytes_max: u64) -> Option<(u64, Hash)> {
        let segments = self.shared.segment_set.segments();
        let mut bytes: u64 = segments.iter().map(|segment| segment.total_bytes()).sum();
        let mut floor = None;
        for (oldest, next) in segments.iter().zip(segments.iter().skip(1)) {
            if bytes <= bytes_max {
                break;
            }
            bytes -= oldest.total_bytes();
            floor = Some((next.first, next.read_lock_extent().previous));
        }
        floor
    }

    /// The copy of the configuration, or the piece of one, that directly follows the record of this
    /// revision. Returns `None` if there is none, or it is missing on this node.
    ///
    /// # Errors
    /// Fails on corruption, an I/O error or an index error.
    pub fn tree_after(&self, revision: u64) -> Result<Option<TreeRecord>, HistoryError> {
        let Some(job_record) = self.revision_record(revision)? else {
            return Ok(None);
        };
        let next = self.record(job_record.link.index + 1)?;
        let tree = next.and_then(|next| tiebeam_proto::whole_floats::read_tree(&next.canonical));
        Ok(tree.filter(|it| it.tree.revision == revision || it.tree.piece.is_some()))
    }
}
