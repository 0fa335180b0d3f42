//! Maintains the hot index: adds new blocks, catches up at startup, and removes the rows of sealed
//! segments.
//!
//! The index has two watermarks, each written in the same batch as the rows that it describes.
//! `applied` is the newest indexed record, with its hash. `from` is the oldest record that is still
//! indexed. The index is deleted and rebuilt if it cannot be opened, or if `applied` is not in the
//! segments. Only the history thread uses this module.

use super::HistoryError;
use super::block_format::HistoryRecordBlock;
use super::block_summary::{self, HistoryBlockSummary};
use super::hot_index::{
    HotIndexError, HotIndexRowSlot, HotIndexStore, HotIndexWriteBatch, SledHotIndex, addendum_key,
    block_summary_key, decode_slot_row, encode_slot_row, trailing_u64, watermark_key,
};
use super::segment::index_writer;
use super::segment::reader::Segment;
use super::segment::writer::SegmentWriter;
use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use tiebeam_history::index_fields::{HistoryRecordIndexFields, HistoryRecordType};
use tiebeam_proto::chain::Hash;
use tiebeam_proto::report::chain;

const APPLIED: &str = "history.applied";
const FROM: &str = "history.from";

/// The hot index, together with the first record that it covers.
pub(super) struct OpenedHotIndex {
    pub(super) index: Box<dyn HotIndexStore>,
    /// The oldest record that is in the hot index.
    pub(super) from: u64,
    /// The reason for a rebuild, if there was one.
    pub(super) rebuild_reason: Option<String>,
}

/// Opens the hot index and indexes the records that it lacks. An index that is unreadable or does
/// not match the history's segments is deleted and rebuilt.
pub(super) fn open(
    folder: &Path,
    segments: &SegmentWriter,
) -> Result<OpenedHotIndex, HistoryError> {
    let (index, applied, from, rebuilt) = match open_existing(folder, segments) {
        Ok((index, applied, from)) => (index, applied, from, None),
        Err(reason) => {
            match std::fs::remove_dir_all(folder) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    return Err(HistoryError::io("remove", folder)(error));
                }
                Ok(()) | Err(_) => {}
            }
            let index = SledHotIndex::open(folder).map_err(HistoryError::Index)?;
            let has_segments = !segments.segment_set.segments().is_empty();
            (index, 0, 0, has_segments.then_some(reason))
        }
    };
    let mut hot = OpenedHotIndex { index: Box::new(index), from, rebuild_reason: rebuilt };
    hot.catch_up_with_segments(segments, applied)?;
    hot.init_watermarks(segments).map_err(HistoryError::Index)?;
    hot.index.sync().map_err(HistoryError::Index)?;
    Ok(hot)
}

/// Opens the existing hot index. Also returns the two record indexes that are stored in it as
/// `APPLIED` and `FROM`, which mark the range that it covers. The error says why the index is
/// unusable.
fn open_existing(
    folder: &Path,
    segments: &SegmentWriter,
) -> Result<(SledHotIndex, u64, u64), String> {
    let index = SledHotIndex::open(folder).map_err(|error| chain(&error))?;
    let read = |name| index.get(&watermark_key(name)).map_err(|error| chain(&error));
    let (Some(applied), Some(from)) = (read(APPLIED)?, read(FROM)?) else {
        return Err("it has no watermark".to_owned());
    };
    let at = trailing_u64(&applied).map_err(|error| error.to_string())?;
    let from = trailing_u64(&from).map_err(|error| error.to_string())?;
    let newest = segments.segment_set.segments().last().map_or(0, |segment| segment.last_index());
    if at > newest {
        return Err(format!("it knows record {at}, and the newest is {newest}"));
    }
    let block = segments.segment_set.block_for_record(at).map_err(|error| chain(&error))?;
    let same = block
        .is_none_or(|block| block.stored_record(at).is_some_and(|k| applied.starts_with(&k.this)));
    if !same {
        return Err(format!("it knows another record {at}"));
    }
    Ok((index, at, from))
}

impl OpenedHotIndex {
    /// Adds the records after index `applied` to the hot index, the key-value index over the newest
    /// history records. Segments that have their own index file (sealed segments) are skipped. If a
    /// completely written segment has no such file and the hot index lacks some of its records, the
    /// file is built now instead.
    fn catch_up_with_segments(
        &mut self,
        segments: &SegmentWriter,
        applied: u64,
    ) -> Result<(), HistoryError> {
        for segment in segments.segments_to_seal() {
            let is_covered =
                applied >= segment.last_index() && self.is_block_indexed(segment.first)?;
            // Lookups need either the hot index or the segment's own index file. If the hot index
            // lacks records of this segment, build that file (seal the segment) now. The other
            // segments are sealed in the background, so that they do not delay startup.
            if !is_covered {
                seal_segment(&segment)?;
            }
        }
        let growing = segments.segment_set.segments().pop();
        let Some(segment) = growing.filter(|segment| segment.index_file_if_sealed().is_none())
        else {
            return Ok(());
        };
        let file = segment.open()?;
        let locations = segment.block_locations()?;
        // Index only the blocks with records after `applied`, the newest record that is already
        // indexed. There are few such blocks even after a crash, because the index is synced
        // periodically.
        let after = locations.partition_point(|place| place.first <= applied);
        for location in locations.iter().skip(after.saturating_sub(1)) {
            let block = segment.read_block(&file, *location)?;
            if block.last_record_index() > applied {
                let fields: Vec<_> = extract_block_index_fields(&block);
                self.index_block(&block, &fields).map_err(HistoryError::Index)?;
            }
        }
        Ok(())
    }

    /// Whether the block that starts at record `first` is in the hot index. Blocks backfilled from
    /// a peer never are.
    fn is_block_indexed(&self, first: u64) -> Result<bool, HistoryError> {
        let row = self.index.get(&block_summary_key(first)).map_err(HistoryError::Index)?;
        Ok(row.is_some() && self.from > 0 && self.from <= first)
    }

    /// Initializes the two position markers of an empty hot index (the key-value index over the
    /// newest history records). The index is empty because every segment has its own index file.
    /// The newest record is therefore stored as already indexed, and the next record as the first
    /// one that the hot index covers.
    fn init_watermarks(&mut self, segments: &SegmentWriter) -> Result<(), HotIndexError> {
        let newest = segments.segment_set.segments().pop();
        let Some(segment) = newest.filter(|_| self.from == 0) else {
            return Ok(());
        };
        let last = segment.last_index();
        let head = segment.read_lock_extent().head;
        self.from = last + 1;
        let puts = vec![
            (watermark_key(APPLIED), encode_applied_watermark(head, last)),
            (watermark_key(FROM), self.from.to_be_bytes().to_vec()),
        ];
        self.index.write(HotIndexWriteBatch { puts, removes: Vec::new() })
    }

    /// Inserts the rows of one block atomically.
    pub(super) fn index_block<F: Borrow<HistoryRecordIndexFields>>(
        &mut self,
        block: &HistoryRecordBlock,
        fields: &[F],
    ) -> Result<(), HotIndexError> {
        let mut batch = HotIndexWriteBatch::default();
        let mut shared_rows: BTreeMap<Vec<u8>, BTreeMap<u8, u64>> = BTreeMap::new();
        for (index, fields) in (block.first..).zip(fields) {
            let fields = fields.borrow();
            for slot in job_and_revision_slots(fields) {
                shared_rows.entry(slot.key).or_default().insert(slot.low, index);
            }
            if let HistoryRecordType::Addendum(id) = fields.subject {
                batch.puts.push((addendum_key(id, index), Vec::new()));
            }
        }
        for (key, new) in shared_rows {
            let mut row =
                self.index.get(&key)?.map_or_else(BTreeMap::new, |row| decode_slot_row(&row));
            row.extend(new);
            batch.puts.push((key, encode_slot_row(&row)));
        }
        let summary = block_summary::encode_summary(block.first, fields.iter().map(Borrow::borrow));
        batch.puts.push((block_summary_key(block.first), summary));
        batch.puts.push((
            watermark_key(APPLIED),
            encode_applied_watermark(block.last_record_hash(), block.last_record_index()),
        ));
        if self.from == 0 {
            self.from = block.first;
            batch.puts.push((watermark_key(FROM), block.first.to_be_bytes().to_vec()));
        }
        self.index.write(batch)
    }

    /// Removes the hot index rows of up to `blocks` blocks that start before record `boundary`. The
    /// index files of sealed segments cover those blocks. Returns whether more such rows may
    /// remain.
    pub(super) fn remove_rows_of_sealed_segments(
        &mut self,
        boundary: u64,
        blocks: usize,
    ) -> Result<bool, HotIndexError> {
        let last = boundary.saturating_sub(1);
        if self.from > last || self.from == 0 {
            return Ok(false);
        }
        let rows =
            self.index.scan(&block_summary_key(0), &block_summary_key(last), false, blocks)?;
        let mut batch = HotIndexWriteBatch::default();
        let mut shared = BTreeSet::new();
        let mut from = boundary;
        for (key, value) in &rows {
            let summary =
                HistoryBlockSummary::parse_header(value).ok_or(HotIndexError::CorruptRow)?;
            let fields = summary.decode_rows().ok_or(HotIndexError::CorruptRow)?;
            for (index, fields) in (summary.first..).zip(&fields) {
                shared.extend(job_and_revision_slots(fields).map(|shared| shared.key));
                if let HistoryRecordType::Addendum(id) = fields.subject {
                    batch.removes.push(addendum_key(id, index));
                }
            }
            batch.removes.push(key.clone());
            from = summary.first + summary.count;
        }
        for key in shared {
            let mut row =
                self.index.get(&key)?.map_or_else(BTreeMap::new, |row| decode_slot_row(&row));
            row.retain(|_, index| *index >= from);
            if row.is_empty() {
                batch.removes.push(key);
            } else {
                batch.puts.push((key, encode_slot_row(&row)));
            }
        }
        let more = rows.len() == blocks;
        self.from = if more { from } else { boundary };
        batch.puts.push((watermark_key(FROM), self.from.to_be_bytes().to_vec()));
        self.index.write(batch)?;
        Ok(more)
    }
}

/// The places in the hot index that point to a history record: one under the record's job id and
/// one under its config revision, if it has them. Each place is a slot in a key-value row that
/// several records share.
fn job_and_revision_slots(
    fields: &HistoryRecordIndexFields,
) -> impl Iterator<Item = HotIndexRowSlot> {
    fields
        .job_id()
        .map(HotIndexRowSlot::for_job)
        .into_iter()
        .chain(fields.revision.map(HotIndexRowSlot::for_revision))
}

/// Encodes the value of the `applied` watermark: the record's hash and index.
fn encode_applied_watermark(hash: Hash, index: u64) -> Vec<u8> {
    [&hash[..], &index.to_be_bytes()].concat()
}

/// The index fields of each record in a block.
pub(super) fn extract_block_index_fields(
    block: &HistoryRecordBlock,
) -> Vec<HistoryRecordIndexFields> {
    block
        .records()
        .map(|stored| {
            stored
                .canonical
                .map_or_else(HistoryRecordIndexFields::default, HistoryRecordIndexFields::from_json)
        })
        .collect()
}

/// Seals a finished segment by building its index file, on the calling thread.
pub(super) fn seal_segment(segment: &Arc<Segment>) -> Result<(), HistoryError> {
    seal_segment_cancellable(segment, &AtomicBool::new(false))
}

/// Seals a finished segment by building its index file. Returns an error early if `stop` is set.
pub(super) fn seal_segment_cancellable(
    segment: &Arc<Segment>,
    stop: &AtomicBool,
) -> Result<(), HistoryError> {
    let locations = segment.block_locations()?;
    let sealed = Arc::new(index_writer::build_index_file(segment, &locations, stop)?);
    segment.update_extent(|extent| {
        extent.sealed = Some(sealed);
        extent.locations = Vec::new();
    });
    Ok(())
}
