//! The on-disk raft log: segments of checksummed records, with one write and one sync per batch.
//!
//! This module owns the format and its recovery, and panics rather than guess when an invariant
//! breaks. All I/O goes through [`Disk`]. The only raft rule that it knows is that an entry at an
//! existing index replaces the log from that index on. The daemon's log-writer thread owns a
//! [`RaftLogWriter`], and `tiebeamd check` calls [`verify`].
//!
//! **Guarantees.** A `must_sync` batch for which [`RaftLogWriter::append`] returned `Ok` is never
//! lost or changed. The first failed write or sync poisons the log until the process exits, because
//! the state of the dirty pages is unknown even if a second sync succeeds. Corruption below the
//! durable watermark is reported, and the log is then not opened for writing.
//!
//! **Known limit.** Bit rot in the last batch, combined with a power cut before the next sync,
//! looks like a torn tail. The reason is that a batch's watermark only becomes durable with the
//! next sync.

mod error;
mod replay;
mod segment_allocator;
mod segment_format;
mod segment_scan;
#[cfg(test)]
mod tests;

use crate::io_traits::{Disk, DiskError, OpenFileHandle, RaftFileOpenMode, Rng};
use crate::log_types::{HardState, RaftLogEntry, RaftLogPosition, RaftLogWriteBatch};
pub use error::{
    RaftLogCorruption, RaftLogCorruptionReason, RaftLogError, RaftLogFinding, RaftLogFindingKind,
};
use segment_allocator::{PreallocatedRaftSegment, RaftSegmentAllocator};
use segment_format::{
    HARD_STATE_BYTES, HEAD_OFFSETS, LINK_BYTES, RECORD_HEADER, RECORDS_START, RaftLogRecordEncoder,
    RaftLogRecordKind, RaftSegmentHeader, RaftSegmentLinkRecord,
};
use segment_scan::{RaftLogScanResult, ScannedRaftLogSegment};
use std::collections::VecDeque;

/// Settings of the raft log: the segment sizes, and how often a segment's header is updated.
#[derive(Debug, Clone)]
pub struct RaftLogSettings {
    /// Size of a segment. The default of 64 MiB is large enough that rolls are rare, and small
    /// enough that compaction frees space soon.
    pub segment_bytes: u64,
    /// Size of the first segment. The default of 4 MiB is zero-filled in milliseconds, so a new
    /// node starts quickly.
    pub first_segment_bytes: u64,
    /// Number of syncs between updates of the durable watermark, which is the offset in the
    /// segment's header up to which records are known to be on disk. With 1, every sync updates it.
    pub syncs_per_watermark: u32,
}

impl Default for RaftLogSettings {
    fn default() -> Self {
        RaftLogSettings {
            segment_bytes: 64 << 20,
            first_segment_bytes: 4 << 20,
            syncs_per_watermark: 1,
        }
    }
}

/// The contents of the log as recovered at startup.
#[derive(Debug, Clone, Default)]
pub struct RecoveredRaftLog {
    /// The last hard state. Its commit index never exceeds the index of the last entry.
    pub hard_state: HardState,
    /// Position before the first entry.
    pub floor: RaftLogPosition,
    /// All entries in order.
    pub entries: Vec<RaftLogEntry>,
    /// Number of bytes of a torn write that were discarded after the last valid record. Segment
    /// files that were reused are not counted, because leftovers from their previous use look like
    /// a torn write.
    pub torn_bytes: u64,
}

impl RecoveredRaftLog {
    /// Position of the last entry.
    pub fn last_position(&self) -> RaftLogPosition {
        self.entries.last().map_or(self.floor, RaftLogEntry::position)
    }
}

/// The result of [`RaftLogWriter::open`]: a writable log, or a report of corruption.
#[derive(Debug)]
// The value is created once at startup and destructured immediately, so boxing would gain nothing.
#[allow(clippy::large_enum_variant)]
pub enum RaftLogOpenResult<D> {
    /// All acknowledged data is present.
    Intact(RaftLogWriter<D>, RecoveredRaftLog),
    /// Acknowledged data is lost. The intact prefix may be read, but nothing may be written and the
    /// node must not vote.
    Damaged(RaftLogCorruption, RecoveredRaftLog),
}

/// Counters for metrics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RaftLogCounters {
    /// Number of batches appended.
    pub groups: u64,
    /// Number of syncs on the append path.
    pub syncs: u64,
    /// Bytes of records written.
    pub bytes: u64,
    /// Number of switches to a new segment.
    pub rolls: u64,
}

#[derive(Debug)]
struct SealedRaftLogSegment {
    path: String,
    sequence: u64,
    file_len: u64,
    max_index: u64,
}

#[derive(Debug)]
struct ActiveRaftLogSegment {
    file: OpenFileHandle,
    path: String,
    sequence: u64,
    head: RaftSegmentHeader,
    head_slot: usize,
    /// The offset at which the log rolls to a new segment. Only a batch that is larger than a
    /// segment exceeds it.
    capacity: u64,
    file_len: u64,
    offset: u64,
    chain: u32,
    max_index: u64,
    linked: bool,
    unsynced: bool,
}

/// The log, open for writing.
pub struct RaftLogWriter<D> {
    disk: D,
    rng: Box<dyn Rng>,
    settings: RaftLogSettings,
    sealed: VecDeque<SealedRaftLogSegment>,
    current: ActiveRaftLogSegment,
    /// End offset and last checksum of the previous segment.
    previous: (u64, u32),
    allocator: RaftSegmentAllocator,
    last: RaftLogPosition,
    hard_state: HardState,
    wrote_open_record: bool,
    poisoned: bool,
    syncs_since_watermark: u32,
    buffer: Vec<u8>,
    counters: RaftLogCounters,
}

impl<D> std::fmt::Debug for RaftLogWriter<D> {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Log")
            .field("current", &self.current)
            .field("last", &self.last)
            .field("poisoned", &self.poisoned)
            .finish_non_exhaustive()
    }
}

impl<D: Disk> RaftLogWriter<D> {
    /// Opens the log in `folder`, or creates a new one. Discards a torn tail, and reports
    /// corruption without repairing it. All returned data is durable.
    pub fn open(
        mut disk: D,
        folder: &str,
        settings: RaftLogSettings,
        rng: Box<dyn Rng>,
    ) -> Result<RaftLogOpenResult<D>, RaftLogError> {
        let failed = |source| RaftLogError::Open { folder: folder.to_owned(), source };
        disk.create_folder(folder).map_err(failed)?;
        let mut found = segment_scan::scan_segments(&mut disk, folder).map_err(failed)?;
        let recovered = take_recovered_log(&mut found);
        if let Some(damage) = found.damage.take() {
            return Ok(RaftLogOpenResult::Damaged(damage, recovered));
        }
        let log = Self::resume_from_scan(disk, folder, settings, rng, found, &recovered)
            .map_err(failed)?;
        Ok(RaftLogOpenResult::Intact(log, recovered))
    }

    fn resume_from_scan(
        mut disk: D,
        folder: &str,
        settings: RaftLogSettings,
        mut rng: Box<dyn Rng>,
        mut found: RaftLogScanResult,
        recovered: &RecoveredRaftLog,
    ) -> Result<Self, DiskError> {
        // Sync before continuing, because the file names and log records that a killed process left
        // behind may not be on disk yet.
        disk.sync_folder(folder)?;
        let next_sequence = found.segments.last().map_or(1, |last| last.sequence + 1);
        let mut allocator =
            RaftSegmentAllocator::new(folder, settings.segment_bytes, next_sequence);
        allocator.adopt_spare_files(&mut disk, std::mem::take(&mut found.spares))?;
        let open_at = found.segments.iter().rposition(|one| one.linked).unwrap_or(0);
        let after = found.segments.split_off(open_at.min(found.segments.len()));
        let mut after = after.into_iter();
        let current = match after.next() {
            Some(open) => ActiveRaftLogSegment::reopen(&mut disk, open, &settings)?,
            None => {
                let first = allocator.create_first_segment(
                    &mut disk,
                    rng.as_mut(),
                    settings.first_segment_bytes,
                )?;
                ActiveRaftLogSegment::from_prepared(first, settings.first_segment_bytes)
            }
        };
        for empty in after {
            allocator.adopt_prepared_segment(open_scanned_segment(&mut disk, empty)?);
        }
        let mut previous = (0, 0);
        let mut sealed = VecDeque::new();
        for one in found.segments {
            previous = (one.end, one.chain);
            let ScannedRaftLogSegment { path, sequence, file_len, max_index, .. } = one;
            sealed.push_back(SealedRaftLogSegment { path, sequence, file_len, max_index });
        }
        let mut log = RaftLogWriter {
            disk,
            rng,
            settings,
            sealed,
            current,
            previous,
            allocator,
            last: recovered.last_position(),
            hard_state: recovered.hard_state,
            wrote_open_record: false,
            poisoned: false,
            syncs_since_watermark: 0,
            buffer: Vec::new(),
            counters: RaftLogCounters::default(),
        };
        if log.current.linked {
            log.rewrite_unsynced_tail()?;
            log.disk.sync(log.current.file)?;
            log.write_durable_watermark()?;
        }
        Ok(log)
    }

    /// Rewrites the records after the durable watermark. After a failed sync in an earlier run, the
    /// page cache may hold records that are not on disk. The kernel treats those pages as clean, so
    /// another sync alone would not write them.
    fn rewrite_unsynced_tail(&mut self) -> Result<(), DiskError> {
        let current = &self.current;
        let from = current.head.durable_to.clamp(RECORDS_START, current.offset);
        let mut bytes = vec![0; (current.offset - from) as usize];
        self.disk.read_at(current.file, from, &mut bytes)?;
        self.disk.write_at(current.file, from, &bytes)
    }

    /// Appends a batch with one write and, if it must be durable, one sync. After an error the log
    /// is poisoned and the node must stop acknowledging.
    ///
    /// # Panics
    ///
    /// Panics if the entries do not continue the log. That is a bug in the node, and must not be
    /// persisted.
    pub fn append(&mut self, batch: &RaftLogWriteBatch) -> Result<(), RaftLogError> {
        if self.poisoned {
            return Err(RaftLogError::Poisoned);
        }
        self.assert_continues_log(batch);
        // Set the flag first, so that any early return or panic leaves the log poisoned.
        self.poisoned = true;
        self.write_batch(batch).map_err(|source| {
            let path = self.current.path.clone();
            RaftLogError::Append { path, source }
        })?;
        if batch.must_sync {
            self.sync_active_segment().map_err(|source| {
                let path = self.current.path.clone();
                RaftLogError::Persist { path, source }
            })?;
        }
        self.counters.groups += 1;
        self.poisoned = false;
        Ok(())
    }

    /// Drops segments that hold only entries up to `index` (which a durable snapshot covers).
    /// Returns how many were dropped.
    pub fn compact_to(&mut self, index: u64) -> Result<usize, RaftLogError> {
        if self.poisoned {
            return Err(RaftLogError::Poisoned);
        }
        let droppable = self.sealed.front().is_some_and(|oldest| oldest.max_index <= index);
        if droppable && self.current.unsynced {
            // Sync the current segment before deleting older ones. Once they are gone, recovery can
            // read the log's start position and the hard state only from the first record of the
            // current segment.
            self.poisoned = true;
            self.sync_active_segment().map_err(|source| {
                let path = self.current.path.clone();
                RaftLogError::Persist { path, source }
            })?;
            self.poisoned = false;
        }
        let mut dropped = 0;
        while let Some(oldest) = self.sealed.front() {
            if oldest.max_index > index {
                break;
            }
            self.disk.crash_point("log.compact.before").map_err(RaftLogError::Compact)?;
            self.allocator
                .recycle_or_remove(&mut self.disk, &oldest.path, oldest.sequence, oldest.file_len)
                .map_err(RaftLogError::Compact)?;
            self.sealed.pop_front();
            self.disk.crash_point("log.compact.after").map_err(RaftLogError::Compact)?;
            dropped += 1;
        }
        Ok(dropped)
    }

    /// Does one bounded step of preallocating the next segment (at most 1 MiB of zeros, or one
    /// sync). Call it while no batch is waiting, until it returns false. An error loses no data.
    pub fn preallocate_step(&mut self) -> Result<bool, RaftLogError> {
        if self.poisoned {
            return Err(RaftLogError::Poisoned);
        }
        self.allocator
            .preallocate_step(&mut self.disk, self.rng.as_mut())
            .map_err(RaftLogError::Prepare)
    }

    /// Position of the last entry written.
    pub fn last_position(&self) -> RaftLogPosition {
        self.last
    }

    /// Counters since the log was opened.
    pub fn counters(&self) -> RaftLogCounters {
        self.counters
    }

    /// Whether an earlier failure stopped all writing.
    pub fn is_poisoned(&self) -> bool {
        self.poisoned
    }

    fn assert_continues_log(&self, batch: &RaftLogWriteBatch) {
        let mut last = batch.reset.map_or(self.last.index, |reset| reset.index);
        for (nth, entry) in batch.entries.iter().enumerate() {
            let follows = entry.index == last + 1 || (nth == 0 && entry.index <= last);
            assert!(follows, "entry {} cannot follow index {last} in the log", entry.index);
            last = entry.index;
        }
    }

    fn write_batch(&mut self, batch: &RaftLogWriteBatch) -> Result<(), DiskError> {
        let payloads: usize = batch.entries.iter().map(|entry| entry.payload.len()).sum();
        let headers = (batch.entries.len() + 5) * RECORD_HEADER;
        let bytes = payloads + headers + LINK_BYTES + 2 * HARD_STATE_BYTES;
        if self.current.linked && self.current.offset + bytes as u64 > self.current.capacity {
            self.roll_segment()?;
        }
        self.encode_batch(batch, bytes);
        self.disk.crash_point("log.write.before")?;
        let current = &mut self.current;
        self.disk.write_at(current.file, current.offset, &self.buffer)?;
        current.offset += self.buffer.len() as u64;
        current.file_len = current.file_len.max(current.offset);
        current.unsynced = true;
        self.counters.bytes += self.buffer.len() as u64;
        self.disk.crash_point("log.write.after")
    }

    fn encode_batch(&mut self, batch: &RaftLogWriteBatch, bytes: usize) {
        self.buffer.clear();
        self.buffer.reserve(bytes);
        let current = &mut self.current;
        let generation = current.head.generation;
        let chain = current.chain;
        let mut encoder = RaftLogRecordEncoder { buffer: &mut self.buffer, generation, chain };
        if !current.linked {
            let (previous_end, previous_chain) = self.previous;
            let nonce = self.rng.next_u64();
            let link = RaftSegmentLinkRecord {
                previous_end,
                previous_chain,
                nonce,
                hard_state: self.hard_state,
            };
            encoder.push_record(
                RaftLogRecordKind::Link,
                self.last.index,
                self.last.term,
                &link.encode(),
            );
            current.linked = true;
        }
        if !self.wrote_open_record {
            let nonce = self.rng.next_u64().to_le_bytes();
            encoder.push_record(RaftLogRecordKind::Opened, self.last.index, self.last.term, &nonce);
            self.wrote_open_record = true;
        }
        if let Some(mark) = batch.reset {
            encoder.push_record(RaftLogRecordKind::Reset, mark.index, mark.term, &[]);
            current.max_index = current.max_index.max(mark.index);
            self.last = mark;
        }
        // Write the hard state twice, so that a torn write is safe. The first copy precedes the
        // entries, so that no entry is on disk without its term. Its commit index is capped below
        // the new entries. Otherwise a write that is torn after this copy would mark as committed
        // the stale entries that the new ones were to replace. The second copy follows the entries
        // and has the real commit index.
        let before = batch.entries.first().map_or(u64::MAX, |entry| entry.index - 1);
        let final_hard_state = batch.hard_state.filter(|hard_state| hard_state.commit > before);
        if let Some(hard_state) = &batch.hard_state {
            encoder.push_hard_state(&HardState {
                commit: hard_state.commit.min(before),
                ..*hard_state
            });
            self.hard_state = *hard_state;
        }
        for entry in &batch.entries {
            let kind = RaftLogRecordKind::Entry(entry.kind);
            encoder.push_record(kind, entry.index, entry.term, &entry.payload);
            current.max_index = current.max_index.max(entry.index);
        }
        if let Some(hard_state) = &final_hard_state {
            encoder.push_hard_state(hard_state);
        }
        self.last = batch.entries.last().map_or(self.last, RaftLogEntry::position);
        current.chain = encoder.chain;
    }

    fn sync_active_segment(&mut self) -> Result<(), DiskError> {
        self.disk.crash_point("log.sync.before")?;
        self.disk.sync(self.current.file)?;
        self.current.unsynced = false;
        self.counters.syncs += 1;
        self.disk.crash_point("log.sync.after")?;
        self.syncs_since_watermark += 1;
        if self.syncs_since_watermark >= self.settings.syncs_per_watermark {
            self.write_durable_watermark()?;
        }
        Ok(())
    }

    /// Writes the offset up to which records are durable into the older of the segment's two header
    /// sectors. The next sync persists that sector.
    fn write_durable_watermark(&mut self) -> Result<(), DiskError> {
        let current = &mut self.current;
        current.head.stamp += 1;
        current.head.durable_to = current.offset;
        current.head_slot = 1 - current.head_slot;
        self.syncs_since_watermark = 0;
        let offset = HEAD_OFFSETS[current.head_slot];
        self.disk.write_at(current.file, offset, &current.head.encode())
    }

    fn roll_segment(&mut self) -> Result<(), DiskError> {
        if self.current.unsynced {
            self.disk.sync(self.current.file)?;
            self.counters.syncs += 1;
        }
        let next = self.allocator.take_next_segment(&mut self.disk, self.rng.as_mut())?;
        self.previous = (self.current.offset, self.current.chain);
        let next = ActiveRaftLogSegment::from_prepared(next, self.settings.segment_bytes);
        let full = std::mem::replace(&mut self.current, next);
        self.disk.close(full.file);
        let ActiveRaftLogSegment { path, sequence, file_len, max_index, .. } = full;
        self.sealed.push_back(SealedRaftLogSegment { path, sequence, file_len, max_index });
        self.counters.rolls += 1;
        Ok(())
    }
}

impl ActiveRaftLogSegment {
    fn from_prepared(segment: PreallocatedRaftSegment, capacity: u64) -> ActiveRaftLogSegment {
        let PreallocatedRaftSegment { file, path, sequence, file_len, head, head_slot } = segment;
        ActiveRaftLogSegment {
            file,
            path,
            sequence,
            head,
            head_slot,
            capacity: capacity.max(file_len),
            file_len,
            offset: RECORDS_START,
            chain: 0,
            max_index: 0,
            linked: false,
            unsynced: false,
        }
    }

    fn reopen<D: Disk>(
        disk: &mut D,
        found: ScannedRaftLogSegment,
        settings: &RaftLogSettings,
    ) -> Result<ActiveRaftLogSegment, DiskError> {
        let end = found.end;
        let chain = found.chain;
        let max_index = found.max_index;
        let linked = found.linked;
        let filled = found.file_len >= settings.first_segment_bytes;
        let capacity = if filled { found.file_len } else { settings.segment_bytes };
        let mut current =
            ActiveRaftLogSegment::from_prepared(open_scanned_segment(disk, found)?, capacity);
        (current.offset, current.chain) = (end, chain);
        (current.max_index, current.linked) = (max_index, linked);
        Ok(current)
    }
}

fn open_scanned_segment<D: Disk>(
    disk: &mut D,
    found: ScannedRaftLogSegment,
) -> Result<PreallocatedRaftSegment, DiskError> {
    let file = disk.open(&found.path, RaftFileOpenMode::Write)?;
    let ScannedRaftLogSegment { path, sequence, file_len, head, head_slot, .. } = found;
    Ok(PreallocatedRaftSegment { file, path, sequence, file_len, head, head_slot })
}

fn take_recovered_log(found: &mut RaftLogScanResult) -> RecoveredRaftLog {
    let replay = std::mem::take(&mut found.replay);
    let last = replay.last_position().index;
    let mut hard_state = replay.hard_state;
    // Cap the commit index at the last recovered entry. A write that was torn by a crash may have
    // persisted a hard state, but not all the entries that its commit index covers.
    hard_state.commit = hard_state.commit.min(last);
    RecoveredRaftLog {
        hard_state,
        floor: replay.floor,
        entries: replay.entries,
        torn_bytes: found.torn_bytes,
    }
}

/// Reads the log in `folder` without modifying it. Returns the intact prefix and the start of the
/// corruption, if any. If a node is running, segments that it removes concurrently may appear as
/// corruption, so the caller should then retry.
pub fn read_intact_prefix<D: Disk>(
    disk: &mut D,
    folder: &str,
) -> Result<(RecoveredRaftLog, Option<RaftLogCorruption>), RaftLogError> {
    let mut found = segment_scan::scan_segments(disk, folder)
        .map_err(|source| RaftLogError::Open { folder: folder.to_owned(), source })?;
    let damage = found.damage.take();
    Ok((take_recovered_log(&mut found), damage))
}

/// Checks the log in `folder` without changing anything.
pub fn verify<D: Disk>(disk: &mut D, folder: &str) -> Result<Vec<RaftLogFinding>, RaftLogError> {
    let found = segment_scan::scan_segments(disk, folder)
        .map_err(|source| RaftLogError::Open { folder: folder.to_owned(), source })?;
    Ok(found.findings)
}
