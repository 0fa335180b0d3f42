//! Reads the history by job, by record number, by revision or by range.
//!
//! Any thread may read while the writer appends. A new record passes through three places: the
//! write queue, the key-value index over the newest records (hot index), and its segment's index
//! file. A lookup checks them in that order. A record enters the next place before it leaves the
//! previous one, so it is never missed.
//!
//! Callers enforce access rights. Searches ([`super::search`]) are the exception and filter by user
//! themselves, so that records that the user may not see take up no space on a page. This code
//! serves requests, so it returns errors and never panics.

use super::HistoryError;
use super::backfill::FetchedBackfillBatches;
use super::hot_index::{
    HotIndexError, HotIndexRowSlot as SharedRow, HotIndexStore, addendum_key, decode_slot_row,
    revision_from_row_slot, trailing_u64, watermark_key,
};
use super::hot_indexer::OpenedHotIndex;
use super::read_job_pruning::ReadJobPruneBounds;
use super::segment::index::SectionKind;
use super::segment::reader::Segment;
use super::segment::set::SegmentSet;
use super::verify::{
    HistoryDigestChainBounds, HistoryVerifyCursor, HistoryVerifyReport, verify_segments_with_lock,
};
use super::write_queue::{HistoryWriteQueue, QueuedHistoryRecord};
use super::writer_thread::HistoryMetrics;
use parking_lot::{Mutex, RwLock};
use serde::Deserialize;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tiebeam_history::index_fields::{HistoryRecordIndexFields, JobId};
use tiebeam_proto::chain::{Hash, Head};
use tiebeam_proto::record::{Archived, ChainLink};

/// Maximum bytes that one call of [`History::records_in_range`] returns, unless a single record is
/// larger.
const RANGE_BYTES_MAX: usize = 1 << 20;

/// The approximate size in bytes of a record's index and hashes. `records_with_links` adds it to
/// each record's JSON size when it limits the size of its result.
const LINK_BYTES: usize = 100;

pub(super) struct HistorySharedState {
    pub(super) segment_set: Arc<SegmentSet>,
    pub(super) hot: RwLock<Option<OpenedHotIndex>>,
    pub(super) queue: HistoryWriteQueue,
    pub(super) metrics: HistoryMetrics,
    /// The retention floor. Readers see no records below this index, even if they are still on
    /// disk.
    pub(super) floor: AtomicU64,
    /// The record indexes that control the expiry of read-only jobs' records. Such records are
    /// first hidden from readers, and their content is deleted from disk later. Each step has its
    /// own bound.
    pub(super) reads: ReadJobPruneBounds,
    /// The index and hash of the newest history record according to the last installed raft
    /// snapshot, if the local history had to jump ahead to that record. Records up to that index
    /// may be missing on this node.
    pub(super) skipped: Mutex<Option<Head>>,
    /// The record batches that were fetched from peers to fill a gap.
    pub(super) backfill: Mutex<FetchedBackfillBatches>,
}

/// A history record with its link in the hash chain. If the record's content was deleted (pruned),
/// only the link and possibly the content's digest remain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordWithChainLink {
    /// The record's position in the chain.
    pub link: ChainLink,
    /// The record's canonical JSON, or `None` if the record was pruned.
    pub canonical: Option<Arc<[u8]>>,
    /// The digest of the record's deleted content, if the record was pruned and belongs to the
    /// history's hash chain over record digests.
    pub digest: Option<Hash>,
    /// For a pruned record, the earliest time at which it can have ended, in microseconds since
    /// 1970.
    pub since_us: i64,
}

impl RecordWithChainLink {
    /// The record's index fields, which are partial for a pruned record.
    pub fn index_fields(&self) -> HistoryRecordIndexFields {
        self.canonical.as_ref().map_or_else(
            || HistoryRecordIndexFields::for_pruned_record(self.since_us),
            |c| HistoryRecordIndexFields::from_json(c),
        )
    }
}

/// Reads the history; cheap to clone.
#[derive(Clone)]
pub struct History {
    pub(super) shared: Arc<HistorySharedState>,
}

#[derive(Deserialize)]
struct RecordChangedPaths {
    #[serde(default)]
    change: Vec<ConfigChangePathView>,
}

#[derive(Deserialize)]
struct ConfigChangePathView {
    path: String,
}

impl History {
    pub(super) fn new(shared: Arc<HistorySharedState>) -> History {
        History { shared }
    }

    pub(super) fn with_hot_index<T>(
        &self,
        read: impl FnOnce(&dyn HotIndexStore) -> Result<T, HotIndexError>,
    ) -> Result<T, HistoryError> {
        let slot = self.shared.hot.read();
        let hot = slot.as_ref().ok_or(HotIndexError::Disabled);
        hot.and_then(|hot| read(&*hot.index)).map_err(HistoryError::Index)
    }

    /// The record at `index`, or `None` if the record was pruned or is not on this node.
    ///
    /// # Errors
    /// Fails on corruption or an I/O error.
    pub fn record(&self, index: u64) -> Result<Option<Archived>, HistoryError> {
        if index < self.shared.floor() {
            return Ok(None);
        }
        let record = match self.shared.queue.queued_record_at(index) {
            Some(pending) => Some(pending.record),
            None => self.shared.segment_set.record(index)?,
        };
        Ok(record.filter(|record| !self.shared.reads.is_hidden(record)))
    }

    /// The record of a job; `None` if the job is not archived, or there is none with this id.
    ///
    /// # Errors
    /// Fails on corruption, an I/O error or an index error.
    pub fn job_record(&self, id: &str) -> Result<Option<Archived>, HistoryError> {
        let Some(id) = JobId::parse(id) else {
            return Ok(None);
        };
        if let Some(record) = self.shared.queue.job_record(id) {
            return Ok(Some(record).filter(|record| !self.shared.reads.is_hidden(record)));
        }
        match self.job_record_index(id)? {
            Some(index) => self.record(index),
            None => Ok(None),
        }
    }

    fn job_record_index(&self, id: JobId) -> Result<Option<u64>, HistoryError> {
        let slot = SharedRow::for_job(id);
        let hot_result = self.with_hot_index(|index| {
            Ok(index.get(&slot.key)?.and_then(|row| decode_slot_row(&row).get(&slot.low).copied()))
        });
        if let Ok(Some(index)) = hot_result {
            return Ok(Some(index));
        }
        let _reading = self.shared.segment_set.lock_files_shared();
        for segment in self.shared.segments_above_floor().iter().rev() {
            if let Some(sealed) = segment.verify_or_rebuild_index()?
                && let Some(index) = sealed.job_record_indexes(SectionKind::Jobs, id)?.pop()
            {
                return Ok(Some(index));
            }
        }
        // The job is in no segment's index file. Recent jobs are listed only in a separate index,
        // the hot index. If the lookup there failed, the job may still exist, so return that error
        // instead of `None`.
        hot_result
    }

    /// Returns the job's addenda, oldest first. An addendum is a separate history record for a
    /// result that arrived after the job's own record was final.
    ///
    /// # Errors
    /// Fails on corruption, an I/O error or an index error.
    pub fn job_addenda(&self, id: &str) -> Result<Vec<Archived>, HistoryError> {
        let Some(id) = JobId::parse(id) else {
            return Ok(Vec::new());
        };
        let pending = self.shared.queue.addenda(id);
        let keys = (addendum_key(id, 0), addendum_key(id, u64::MAX));
        let rows = self.with_hot_index(|index| index.scan(&keys.0, &keys.1, false, 1000))?;
        let mut found = self.sealed_addendum_indexes(id)?;
        for (key, _) in &rows {
            found.push(trailing_u64(key).map_err(HistoryError::Index)?);
        }
        found.sort_unstable();
        found.dedup();
        let is_not_pending =
            |index: &u64| !pending.iter().any(|record| record.link.index == *index);
        let mut records = Vec::new();
        for index in found.into_iter().filter(is_not_pending) {
            records.extend(self.record(index)?);
        }
        records.extend(pending);
        Ok(records)
    }

    fn sealed_addendum_indexes(&self, id: JobId) -> Result<Vec<u64>, HistoryError> {
        let _reading = self.shared.segment_set.lock_files_shared();
        let mut found = Vec::new();
        for segment in self.shared.segments_above_floor() {
            if let Some(sealed) = segment.verify_or_rebuild_index()? {
                found.extend(sealed.job_record_indexes(SectionKind::Addenda, id)?);
            }
        }
        Ok(found)
    }

    /// The record of the job that created a revision. Returns `None` if it is not archived yet or
    /// is missing on this node.
    ///
    /// # Errors
    /// Fails on corruption, an I/O error or an index error.
    pub fn revision_record(&self, revision: u64) -> Result<Option<Archived>, HistoryError> {
        match self.revision_at_most(revision)? {
            Some((found, index)) if found == revision => self.record(index),
            Some(_) | None => Ok(None),
        }
    }

    /// The highest revision up to `revision` whose record is on this node, and that record's index.
    fn revision_at_most(&self, revision: u64) -> Result<Option<(u64, u64)>, HistoryError> {
        let mut best = self.shared.queue.revision_at_most(revision);
        let first = SharedRow::for_revision(0);
        let slot = SharedRow::for_revision(revision);
        // Each index row holds a range of revisions. Read the preceding row too, because the row
        // for `revision` may contain only higher revisions.
        let rows = self.with_hot_index(|index| index.scan(&first.key, &slot.key, true, 2))?;
        for (key, row) in &rows {
            let top = if *key == slot.key { slot.low } else { u8::MAX };
            if let Some((low, index)) = decode_slot_row(row).range(..=top).next_back() {
                let found = revision_from_row_slot(key, *low).map_err(HistoryError::Index)?;
                best = best.max(Some((found, *index)));
            }
        }
        let _reading = self.shared.segment_set.lock_files_shared();
        for segment in self.shared.segments_above_floor().iter().rev() {
            let can_improve =
                |low: u64, high: u64| low <= revision && best.is_none_or(|(made, _)| high > made);
            let is_candidate = segment.index_file_if_sealed().is_some_and(|sealed| {
                let (low, high) = sealed.footer.revisions;
                can_improve(low, high)
            });
            if is_candidate && let Some(sealed) = segment.verify_or_rebuild_index()? {
                best = best.max(sealed.revision_at_most(revision)?);
            }
        }
        Ok(best)
    }

    /// Returns the records from `from` to `to`, oldest first, up to 1 MiB but at least one if any
    /// exists. Pruned and missing records are omitted, which shows as jumps in the indexes.
    ///
    /// # Errors
    /// Fails on corruption or an I/O error.
    pub fn records_in_range(&self, from: u64, to: u64) -> Result<Vec<Archived>, HistoryError> {
        let mut records = Vec::new();
        let mut bytes = 0;
        let to = to.min(self.shared.newest_index().unwrap_or(0));
        let mut index = self.next_stored_index(from.max(self.shared.floor()));
        while index <= to && bytes < RANGE_BYTES_MAX {
            if let Some(record) = self.record(index)? {
                bytes += record.canonical.len();
                records.push(record);
            }
            index = self.next_stored_index(index + 1);
        }
        Ok(records)
    }

    /// Returns all records from `from` to `to` with their hash chain links, oldest first, up to
    /// about 1 MiB per call. Unlike other reads, this includes the expired (pruned) records of
    /// read-only jobs. Such a record has its content only if that content has not been deleted from
    /// disk yet.
    ///
    /// # Errors
    /// Fails on corruption or an I/O error.
    pub fn records_with_links(
        &self,
        from: u64,
        to: u64,
    ) -> Result<Vec<RecordWithChainLink>, HistoryError> {
        let mut links = Vec::new();
        let mut bytes = 0;
        let to = to.min(self.shared.newest_index().unwrap_or(0));
        let mut index = self.next_stored_index(from.max(self.shared.floor()));
        while index <= to && bytes < RANGE_BYTES_MAX {
            if let Some(linked) = self.record_with_link(index)? {
                bytes += LINK_BYTES + linked.canonical.as_ref().map_or(0, |bytes| bytes.len());
                links.push(linked);
            }
            index = self.next_stored_index(index + 1);
        }
        Ok(links)
    }

    /// The value of the history's hash chain over record digests just before record `index`.
    /// Returns `None` if that chain does not include the record, or if an earlier record is
    /// missing.
    ///
    /// # Errors
    /// Fails on corruption or an I/O error.
    pub fn digest_chain_link_before(&self, index: u64) -> Result<Option<Hash>, HistoryError> {
        let (first, begin) = self.digest_chain_start();
        if first == 0 || index <= first {
            return Ok(None);
        }
        self.compute_link((first - 1, begin), index - 1)
    }

    fn record_with_link(&self, index: u64) -> Result<Option<RecordWithChainLink>, HistoryError> {
        let since = |segment: Arc<Segment>| {
            segment.index_file_if_sealed().map(|sealed| sealed.footer.times.0)
        };
        let since_us =
            || self.shared.segment_set.segment_for_record(index).and_then(since).unwrap_or(0);
        if let Some(QueuedHistoryRecord { record, .. }) = self.shared.queue.queued_record_at(index)
        {
            let link = record.link;
            let canonical = Some(record.canonical);
            return Ok(Some(RecordWithChainLink { link, canonical, digest: None, since_us: 0 }));
        }
        let block = self.shared.segment_set.block_for_record(index)?;
        Ok(block.as_ref().and_then(|block| block.stored_record(index)).map(|stored| {
            RecordWithChainLink {
                link: stored.chain_link(),
                canonical: stored.canonical.map(Arc::from),
                digest: stored.digest,
                since_us: if stored.canonical.is_none() { since_us() } else { 0 },
            }
        }))
    }

    /// The first index at or after `index` that a segment or the queue may hold.
    fn next_stored_index(&self, index: u64) -> u64 {
        // Check the write queue before the segments. A record is written to a segment before it
        // leaves the queue, so this order cannot miss it.
        let pending = self.shared.queue.first_queued_index_from(index);
        let inside = || {
            self.shared
                .segment_set
                .segment_for_record(index)
                .is_some_and(|s| index <= s.last_index())
        };
        if pending == Some(index) || inside() {
            return index;
        }
        let segments = self.shared.segments_above_floor();
        let next = segments.iter().map(|segment| segment.first).find(|first| *first >= index);
        next.into_iter().chain(pending).min().unwrap_or(u64::MAX)
    }

    /// The start of the history's hash chain over record digests: the index of the chain's first
    /// record, and the hash that precedes that record. The index is 0 if the history has no such
    /// chain.
    pub fn digest_chain_start(&self) -> (u64, Hash) {
        self.shared.reads.digest_chain_start()
    }

    /// The directory of the segments.
    pub fn folder(&self) -> &Path {
        &self.shared.segment_set.folder
    }

    /// The index of the newest queued or stored record, or 0 if there is none.
    pub fn newest_index(&self) -> u64 {
        self.shared.newest_index().unwrap_or(0)
    }

    /// The index of the oldest record on this node, or `None` if the history is empty.
    pub fn oldest_index(&self) -> Option<u64> {
        let floor = self.shared.floor();
        let segment =
            self.shared.segments_above_floor().first().map(|segment| segment.first.max(floor));
        segment.or_else(|| self.shared.queue.first_queued_index_from(0))
    }

    /// The inclusive index ranges of the records that this node lacks, from index `floor` up to the
    /// newest record.
    pub fn gaps(&self, floor: u64) -> Vec<(u64, u64)> {
        self.shared.gaps(floor)
    }

    /// Reads the progress marker (watermark) with this name, which is the index of the last history
    /// record that the named task has handled. [`super::HistoryWriterHandle::set_watermark`] stores
    /// it.
    ///
    /// # Errors
    /// Fails if the hot index fails.
    pub fn read_named_watermark(&self, name: &str) -> Result<Option<u64>, HistoryError> {
        let value = self.with_hot_index(|index| index.get(&watermark_key(name)))?;
        value.map(|value| trailing_u64(&value).map_err(HistoryError::Index)).transpose()
    }

    /// Verifies the checksums and the order of all records written so far, and the history's two
    /// hash chains: one over whole records and one over record digests. `proven` gives the expected
    /// start and end of the chain over digests.
    ///
    /// # Errors
    /// Fails on an I/O error. Corruption is listed in the report instead.
    pub fn verify(
        &self,
        proven: HistoryDigestChainBounds,
    ) -> Result<HistoryVerifyReport, HistoryError> {
        let upto = self.shared.metrics.written.load(Ordering::Relaxed);
        let segment_set = &self.shared.segment_set;
        verify_segments_with_lock(
            &segment_set.folder,
            HistoryVerifyCursor::new(Some(upto), proven),
            || segment_set.lock_files_shared(),
        )
    }
}

/// Whether the record's config change touches `path`, an ancestor of it or a descendant of it.
pub fn record_touches_config_path(canonical: &[u8], path: &str) -> bool {
    let overlaps = |changed: &str| tiebeam_proto::path::overlap(changed, path);
    let text = std::str::from_utf8(canonical).unwrap_or_default();
    // Most records fail this test, which is many times faster than parsing them.
    let mut named = text.split(r#""path":""#).skip(1).filter_map(|rest| rest.split('"').next());
    named.any(|it| it.contains('\\') || overlaps(it))
        && serde_json::from_str::<RecordChangedPaths>(text)
            .is_ok_and(|parsed| parsed.change.iter().any(|line| overlaps(&line.path)))
}
