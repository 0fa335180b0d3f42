//! Tracks gaps: the ranges of records that this node lacks between the retention floor and the head
//! of the hash chain.
//!
//! Gaps are computed, not stored. A gap lies between two segments, or between the newest segment
//! and the chain head of an installed snapshot. After a restart, the segments and the snapshot
//! yield the same gaps. Readers and the backfill use this module.

use super::HistoryError;
use super::lookup::{History, HistorySharedState};
use super::segment::writer::SegmentWriter;
use std::sync::atomic::Ordering::Relaxed;
use tiebeam_proto::chain::{Hash, Head};

impl HistorySharedState {
    /// The index and hash of the record to which the local history last jumped ahead. The history
    /// jumps when this node installs a raft snapshot that is newer than its last record, and the
    /// records in between are then missing.
    fn last_skip_target_head(&self) -> Option<Head> {
        *self.skipped.lock()
    }

    /// The records at index `floor` or later that this node lacks, as inclusive ranges, oldest
    /// first.
    pub(super) fn gaps(&self, floor: u64) -> Vec<(u64, u64)> {
        // Read `end`, the newest record of the last installed raft snapshot, before the segment
        // list. Records up to `end` that no listed segment holds count as missing. With the
        // opposite order, the list could lack a segment that was added between the two reads, and
        // its records would be reported as missing.
        let end = self.last_skip_target_head().map_or(0, |head| head.index);
        let mut gaps = Vec::new();
        let mut next = floor;
        for segment in self.segments_above_floor() {
            if segment.first > next {
                gaps.push((next, segment.first - 1));
            }
            next = next.max(segment.last_index() + 1);
        }
        if next <= end {
            gaps.push((next, end));
        }
        gaps
    }

    /// The hash that the record at the end of a gap must have.
    pub(super) fn expected_hash_at_gap_end(&self, to: u64) -> Option<Hash> {
        if let Some(head) = self.last_skip_target_head().filter(|head| head.index == to) {
            return Some(head.hash);
        }
        let next = self
            .segment_set
            .segment_for_record(to + 1)
            .filter(|segment| segment.first == to + 1)?;
        let previous = next.read_lock_extent().previous;
        Some(previous)
    }
}

impl SegmentWriter {
    /// If `head` is beyond the newest record, continues the history after `head` and returns true.
    /// The caller must have synced all appended records.
    pub(super) fn skip_to(&mut self, head: Head) -> Result<bool, HistoryError> {
        if head.index <= self.head.map_or(0, |head| head.index) {
            self.verify_record_hash(head.index, &head.hash)?;
            return Ok(false);
        }
        self.open = None;
        self.head = Some(head);
        Ok(true)
    }
}

impl History {
    /// The lowest index at or above `floor` from which the history is contiguous up to the newest
    /// record.
    pub fn first_index_after_gaps(&self, floor: u64) -> u64 {
        self.shared.gaps(floor).last().map_or(floor, |(_, to)| to + 1)
    }

    /// The lowest index, not below the retention floor, from which the history is contiguous up to
    /// the newest record. Returns the newest index plus one if no such record is stored. Backfilled
    /// records count only once they form a segment.
    pub fn contiguous_tail_start_index(&self) -> u64 {
        match self.shared.gaps(self.retention_floor()).last() {
            Some((_, to)) => to + 1,
            None => self.oldest_index().unwrap_or(self.newest_index() + 1),
        }
    }

    /// The last index of the contiguous range of records that starts after index `above`.
    pub fn last_index_before_gap(&self, above: u64) -> u64 {
        // Read the newest index before the gaps. When the history skips ahead to an installed
        // snapshot, it records the gap before it raises the newest index, so this order cannot miss
        // the gap.
        let newest = self.newest_index();
        let gaps = self.shared.gaps(self.retention_floor());
        let gap = gaps.iter().find(|(_, to)| *to > above);
        gap.map_or(newest, |(from, _)| above.max(from - 1))
    }

    /// The index of the oldest record that the cluster retains, as far as this node knows. It is at
    /// least 1.
    pub fn retention_floor(&self) -> u64 {
        self.shared.floor().max(1)
    }

    /// The number of records that the cluster retains, but that this node has neither stored nor
    /// fetched from a peer yet.
    pub fn missing_record_count(&self) -> u64 {
        let gaps = self.shared.gaps(self.retention_floor());
        let missing: u64 = gaps.iter().map(|(from, to)| to + 1 - from).sum();
        missing.saturating_sub(self.shared.metrics.collected.load(Relaxed))
    }
}
