//! The set of segments for readers, with a small cache of blocks.
//!
//! The list changes only when a segment is created, sealed or dropped, or when its tail is
//! truncated at startup. The cache holds a few decompressed blocks: the newest blocks, which the
//! writer inserts, and the most recently read blocks. Any thread may read.

use super::reader::Segment;
use crate::history::HistoryError;
use crate::history::block_format::HistoryRecordBlock;
use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use tiebeam_proto::record::Archived;

/// Size of the cache of decompressed blocks. It is small to limit the memory use of an idle daemon.
const CACHE_BYTES: usize = 2 << 20;

/// All segments of one history folder.
#[derive(Debug)]
pub(in crate::history) struct SegmentSet {
    pub(in crate::history) folder: PathBuf,
    segments: RwLock<Vec<Arc<Segment>>>,
    /// A cache of decompressed blocks, with the most recently used block first.
    cache: Mutex<VecDeque<Arc<HistoryRecordBlock>>>,
    /// Guards the files of sealed segments. Reading the files takes the read lock, and replacing
    /// them takes the write lock.
    files: RwLock<()>,
}

impl SegmentSet {
    /// Creates a set from segments that are sorted oldest first.
    pub(in crate::history) fn new(folder: PathBuf, segments: Vec<Arc<Segment>>) -> SegmentSet {
        let segments = RwLock::new(segments);
        let cache = Mutex::default();
        SegmentSet { folder, segments, cache, files: RwLock::new(()) }
    }

    /// Takes the shared lock that prevents the files of sealed segments from being replaced. Take
    /// it before reading the segment list, and never twice on one thread.
    pub(in crate::history) fn lock_files_shared(&self) -> RwLockReadGuard<'_, ()> {
        self.files.read()
    }

    /// Takes the exclusive lock on the files of sealed segments, if no reader holds it. This never
    /// waits for the lock, because a waiting writer would block new readers.
    pub(in crate::history) fn try_lock_files_exclusive(&self) -> Option<RwLockWriteGuard<'_, ()>> {
        self.files.try_write()
    }

    /// The segments as they are now, oldest first.
    pub(in crate::history) fn segments(&self) -> Vec<Arc<Segment>> {
        self.segments.read().clone()
    }

    /// Modifies the segment list. Set `clear_cache` if records may have been removed.
    pub(in crate::history) fn update(
        &self,
        change: impl FnOnce(&mut Vec<Arc<Segment>>),
        clear_cache: bool,
    ) {
        change(&mut self.segments.write());
        if clear_cache {
            self.cache.lock().clear();
        }
    }

    /// The segment that would hold this record.
    pub(in crate::history) fn segment_for_record(&self, index: u64) -> Option<Arc<Segment>> {
        let segments = self.segments.read();
        let after = segments.partition_point(|segment| segment.first <= index);
        after.checked_sub(1).and_then(|at| segments.get(at)).cloned()
    }

    /// The block with this record; `None` if the record is not here.
    pub(in crate::history) fn block_for_record(
        &self,
        index: u64,
    ) -> Result<Option<Arc<HistoryRecordBlock>>, HistoryError> {
        if let Some(block) = self.cached_block(index) {
            return Ok(Some(block));
        }
        let _reading = self.lock_files_shared();
        let Some(segment) = self.segment_for_record(index) else {
            return Ok(None);
        };
        match self.read_and_cache_block(&segment, index) {
            // Treat the block as absent if retention deleted its segment during the read. A segment
            // is removed from the list before its files are deleted, so checking the list detects
            // every such case.
            Err(_) if !self.contains(&segment) => Ok(None),
            read => read,
        }
    }

    fn read_and_cache_block(
        &self,
        segment: &Segment,
        index: u64,
    ) -> Result<Option<Arc<HistoryRecordBlock>>, HistoryError> {
        let Some(location) = segment.block_location(index)? else {
            return Ok(None);
        };
        let block = Arc::new(segment.read_block(&segment.open()?, location)?);
        self.cache_block(Arc::clone(&block));
        Ok(Some(block))
    }

    fn contains(&self, segment: &Arc<Segment>) -> bool {
        let segments = self.segments.read();
        segments.iter().any(|other| Arc::ptr_eq(other, segment))
    }

    /// The record with this index; `None` if it is not here or was pruned.
    pub(in crate::history) fn record(&self, index: u64) -> Result<Option<Archived>, HistoryError> {
        let block = self.block_for_record(index)?;
        Ok(block.and_then(|block| block.stored_record(index)?.to_archived()))
    }

    fn cached_block(&self, index: u64) -> Option<Arc<HistoryRecordBlock>> {
        let mut cache = self.cache.lock();
        let at = cache.iter().position(|b| b.first <= index && index <= b.last_record_index())?;
        let block = cache.remove(at)?;
        cache.push_front(Arc::clone(&block));
        Some(block)
    }

    /// Puts a block into the cache and drops the least recently used ones over its limit.
    pub(in crate::history) fn cache_block(&self, block: Arc<HistoryRecordBlock>) {
        let mut cache = self.cache.lock();
        if !cache.iter().any(|other| other.first == block.first) {
            cache.push_front(block);
        }
        let mut bytes: usize = cache.iter().map(|block| block.memory_bytes()).sum();
        while bytes > CACHE_BYTES && cache.len() > 1 {
            bytes -= cache.pop_back().map_or(0, |block| block.memory_bytes());
        }
    }
}
