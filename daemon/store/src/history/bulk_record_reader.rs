//! Reads many records whose indexes lie close together, for searches, exports and checkpoints.
//!
//! The reader keeps one segment open and one block decoded. It bypasses the block cache, so a long
//! scan does not evict blocks that other calls need. Bypassing the cache also ensures that a node
//! computes the hash for a checkpoint signature from the bytes on its disk.

use super::HistoryError;
use super::block_format::{FullOrPrunedRecord, HistoryRecordBlock};
use super::lookup::History;
use super::segment::reader::{BlockLocation, Segment};
use parking_lot::RwLockReadGuard;
use std::fs::File;
use std::sync::Arc;

/// A reader of history records. It holds the shared lock on the segment files, so no segment is
/// rewritten while it exists. The thread that owns the reader must not read the history in any
/// other way, because a thread must not take that lock twice.
pub struct HistoryRecordReader<'a> {
    history: &'a History,
    _files: RwLockReadGuard<'a, ()>,
    segment: Option<HistorySegmentReadHandle>,
    block: Option<HistoryRecordBlock>,
    /// The most recently returned record, if it came from the write queue and not from a segment.
    queued: Option<Arc<[u8]>>,
}

struct HistorySegmentReadHandle {
    segment: Arc<Segment>,
    file: File,
    locations: Vec<BlockLocation>,
    /// The index of the last record that the segment had when the block offsets in `locations` were
    /// read. The segment may have grown since.
    last: u64,
}

impl History {
    pub fn record_reader(&self) -> HistoryRecordReader<'_> {
        let files = self.shared.segment_set.lock_files_shared();
        HistoryRecordReader {
            history: self,
            _files: files,
            segment: None,
            block: None,
            queued: None,
        }
    }
}

impl HistoryRecordReader<'_> {
    /// The record at `index`, or `None` if this node does not have it. The record of a read-only
    /// job that is hidden for pruning but still stored is returned in full.
    ///
    /// # Errors
    /// Fails on corruption or an I/O error.
    pub fn read(&mut self, index: u64) -> Result<Option<FullOrPrunedRecord<'_>>, HistoryError> {
        let has_it =
            |block: &HistoryRecordBlock| (block.first..=block.last_record_index()).contains(&index);
        if !self.block.as_ref().is_some_and(has_it) {
            // Check the write queue before the segments. A record is written to a segment before it
            // leaves the queue, so this order cannot miss it.
            let queued = self.history.shared.queue.queued_record_at(index);
            self.queued = queued.map(|queued| queued.record.canonical);
            if self.queued.is_some() {
                return Ok(self.queued.as_deref().map(FullOrPrunedRecord::Full));
            }
            self.block = self.read_block(index)?;
        }
        Ok(self.block.as_ref().and_then(|block| block.stored_record(index)).map(|one| one.body()))
    }

    fn read_block(&mut self, index: u64) -> Result<Option<HistoryRecordBlock>, HistoryError> {
        let has_it =
            |open: &HistorySegmentReadHandle| (open.segment.first..=open.last).contains(&index);
        if !self.segment.as_ref().is_some_and(has_it) {
            self.segment = match self.open_segment(index) {
                // Retention deleted the segment meanwhile.
                Err(_) if index < self.history.retention_floor() => None,
                opened => opened?,
            };
        }
        let Some(open) = self.segment.as_ref().filter(|open| has_it(open)) else { return Ok(None) };
        let after = open.locations.partition_point(|location| location.first <= index);
        let location = after.checked_sub(1).and_then(|at| open.locations.get(at));
        location.map(|location| open.segment.read_block(&open.file, *location)).transpose()
    }

    fn open_segment(&self, index: u64) -> Result<Option<HistorySegmentReadHandle>, HistoryError> {
        let Some(segment) = self.history.shared.segment_set.segment_for_record(index) else {
            return Ok(None);
        };
        let last = segment.last_index();
        let locations = segment.block_locations()?;
        Ok(Some(HistorySegmentReadHandle { file: segment.open()?, segment, locations, last }))
    }
}
