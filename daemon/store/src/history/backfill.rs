//! Backfills gaps in the history. It verifies batches of records from a peer, newest first, and
//! writes segments.
//!
//! A batch must end at the end of the gap, with the hash that the next record links to, and each
//! record must match its hash. The head of the hash chain thus authenticates the batch, which in
//! turn authenticates the next older batch. A pruned record has only its hash, so the link from it
//! to older records cannot be verified and the peer is trusted. This trust is acceptable, because
//! peers are members and a local segment with pruned records proves no more.
//!
//! Each batch is written to a `.part` file, which readers ignore. When these files add up to a
//! segment or fill the gap, they are concatenated into one file. That file is synced, renamed to a
//! segment, indexed, and published to readers.
//!
//! The `.part` files are not synced, so a crash may require fetching them again. At startup, the
//! intact ones that are contiguous with the gap's end are reused. A crash between rename and
//! indexing leaves a segment that is sealed at the next start, and obsolete batches, which are
//! deleted.
//!
//! Backfill runs on the thread that calls `HistoryWriterHandle::backfill`, while the history thread
//! appends to other segments. A failure is reported and leaves the gap open, but does not stop the
//! node.

use super::backfill_batch_format::HistoryBackfillBatch;
use super::block_format::{
    HEADER_BYTES, HistoryBlockHeader, HistoryBlockRecord, HistoryRecordBlock, ZSTD_LEVEL,
};
use super::lookup::HistorySharedState;
use super::segment::index_writer::sync_folder;
use super::segment::reader::{BlockLocation, Segment, SegmentMetadata, segment_path};
use super::segment::scan;
use super::segment::set::SegmentSet;
use super::segment::writer::{list_folder, remove_if_exists};
use super::write_queue::HistoryWriterCommand;
use super::writer_thread::HistoryWriterHandle;
use super::{BLOCK_RAW_BYTES, HistoryError, hot_indexer};
use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::io::{BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use tiebeam_proto::chain::{self, GENESIS, Hash};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HistoryBackfillChainError {
    /// The hash of the batch's last record is not the one that the next record links to.
    #[error("record {0} is not the one that the next record follows")]
    EndMismatch(u64),
    /// A record does not match its hash.
    #[error("record {0} has not its hash")]
    HashMismatch(u64),
    /// The peer sent a record without its content (pruned), although the record is too new to be
    /// pruned, or without the content's digest, although that digest must be kept.
    #[error("of record {0} there is only the hash")]
    Pruned(u64),
    /// Record 1 does not link to the genesis hash.
    #[error("record 1 does not begin a chain")]
    NotGenesis,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HistoryBackfillStoreOutcome {
    /// The batch was verified and stored.
    Stored { records: u64 },
    /// The batch was discarded, because it does not match the range of missing records that is to
    /// be fetched next. That range changes if a newer gap opens in the history, or if the missing
    /// records expire.
    NotWanted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct MissingHistoryRange {
    from: u64,
    to: u64,
    /// The expected hash of the last missing record, whose index is `to`.
    anchor: Hash,
}

/// A fetched batch of history records that is stored in a `.part` file.
#[derive(Debug)]
struct StoredHistoryBackfillBatch {
    first: u64,
    last: u64,
    previous: Hash,
    head: Hash,
    bytes: u64,
}

/// The fetched batches of one gap. They are contiguous and ordered oldest first.
pub(super) struct FetchedBackfillBatches {
    segment_set: Arc<SegmentSet>,
    segment_bytes: u64,
    batches: VecDeque<StoredHistoryBackfillBatch>,
    compressor: zstd::bulk::Compressor<'static>,
}

impl HistoryWriterHandle {
    /// The range of history records to fetch next from a peer: the part of the newest gap in the
    /// history that has not been fetched yet. Returns `None` if nothing is missing. A gap is filled
    /// from its newest record backwards, so `HistoryWriterHandle::backfill` accepts only a batch
    /// that ends where this range ends.
    ///
    /// The call may block for up to a second, because it first installs or deletes fetched batches
    /// that are left over after a crash or after old records have expired.
    ///
    /// # Errors
    /// An I/O error.
    pub fn next_missing_range(&self) -> Result<Option<(u64, u64)>, HistoryError> {
        let mut filler = self.shared.backfill.lock();
        let wanted = filler.reconcile_and_find_gap(&self.shared);
        self.shared.metrics.collected.store(filler.fetched_record_count(), Relaxed);
        Ok(wanted?.map(|wanted| (wanted.from, wanted.to)))
    }

    /// Verifies a batch and stores its records. Blocks for about a second when it completes a
    /// segment.
    ///
    /// # Errors
    /// [`HistoryError::Mismatch`] if the batch fails verification, or an I/O error. Both leave the
    /// gap unchanged.
    pub fn backfill(
        &self,
        batch: &HistoryBackfillBatch,
    ) -> Result<HistoryBackfillStoreOutcome, HistoryError> {
        let metrics = &self.shared.metrics;
        let mut filler = self.shared.backfill.lock();
        let filled = filler.add_batch(&self.shared, batch);
        metrics.collected.store(filler.fetched_record_count(), Relaxed);
        drop(filler);
        match &filled {
            Ok(HistoryBackfillStoreOutcome::Stored { records }) => {
                metrics.filled.fetch_add(*records, Relaxed);
            }
            Err(HistoryError::Mismatch(_)) => drop(metrics.mismatches.fetch_add(1, Relaxed)),
            Ok(HistoryBackfillStoreOutcome::NotWanted) | Err(_) => {}
        }
        filled
    }
}

impl FetchedBackfillBatches {
    fn add_batch(
        &mut self,
        shared: &HistorySharedState,
        batch: &HistoryBackfillBatch,
    ) -> Result<HistoryBackfillStoreOutcome, HistoryError> {
        let Some(wanted) = self.reconcile_and_find_gap(shared)? else {
            return Ok(HistoryBackfillStoreOutcome::NotWanted);
        };
        if batch.last_index() != wanted.to || batch.first_index() < wanted.from {
            return Ok(HistoryBackfillStoreOutcome::NotWanted);
        }
        let reads_below = shared.reads.hidden_below();
        let digests_from = shared.reads.digest_chain_start().0;
        verify_batch(&batch.0, &wanted.anchor, (reads_below, digests_from))
            .map_err(HistoryError::Mismatch)?;
        self.write_batch(&batch.0)?;
        if batch.first_index() == wanted.from || self.fetched_bytes() >= self.segment_bytes {
            self.install_segment()?;
            // Wake the history thread, which deletes the content of expired records of read-only
            // jobs. The segment that was just built from the fetched records may contain such
            // records.
            let _ = shared.queue.push_command(HistoryWriterCommand::Wake);
        }
        Ok(HistoryBackfillStoreOutcome::Stored {
            records: batch.last_index() + 1 - batch.first_index(),
        })
    }
}

/// Checks that the batch's last record has the hash `anchor`, and that every record matches its own
/// hash. A record may lack its content (be pruned) only if its index is below `reads_below`. If
/// `digests_from` is not 0, pruned records from that index on must still have the digest of their
/// content.
fn verify_batch(
    block: &HistoryRecordBlock,
    anchor: &Hash,
    (reads_below, digests_from): (u64, u64),
) -> Result<(), HistoryBackfillChainError> {
    let lacks_digest = |record: &HistoryBlockRecord<'_>| {
        record.digest.is_none() && digests_from > 0 && record.index >= digests_from
    };
    if block.last_record_hash() != *anchor {
        return Err(HistoryBackfillChainError::EndMismatch(block.last_record_index()));
    }
    for record in block.records() {
        if record.index == 1 && record.previous != GENESIS {
            return Err(HistoryBackfillChainError::NotGenesis);
        }
        match record.canonical {
            Some(bytes) if chain::hash(&record.previous, bytes) != record.this => {
                return Err(HistoryBackfillChainError::HashMismatch(record.index));
            }
            None if record.index >= reads_below || lacks_digest(&record) => {
                return Err(HistoryBackfillChainError::Pruned(record.index));
            }
            Some(_) | None => {}
        }
    }
    Ok(())
}

fn batch_file_path(folder: &Path, first: u64) -> PathBuf {
    folder.join(format!("{first:020}.part"))
}

impl FetchedBackfillBatches {
    /// Loads the fetched batches that the previous daemon process saved as `.part` files. Deletes
    /// the files that are incomplete or not contiguous with the newer ones.
    pub(super) fn load_saved_batches(
        segment_set: &Arc<SegmentSet>,
        segment_bytes: u64,
    ) -> Result<FetchedBackfillBatches, HistoryError> {
        let folder = &segment_set.folder;
        let compressor = zstd::bulk::Compressor::new(ZSTD_LEVEL)
            .map_err(HistoryError::io("compress for", folder))?;
        let mut batches: VecDeque<StoredHistoryBackfillBatch> = VecDeque::new();
        let mut paths = list_folder(folder)?;
        paths.retain(|path| path.extension().is_some_and(|extension| extension == "part"));
        paths.sort_unstable_by(|one, other| other.cmp(one));
        for path in paths {
            let part = read_batch_file(&path).filter(|part| {
                let below = |above: &StoredHistoryBackfillBatch| part.last + 1 == above.first;
                batches.front().is_none_or(|a| below(a) && part.head == a.previous)
            });
            match part {
                Some(part) => batches.push_front(part),
                None => remove_if_exists(&path)?,
            }
        }
        Ok(FetchedBackfillBatches {
            segment_set: Arc::clone(segment_set),
            segment_bytes,
            batches,
            compressor,
        })
    }

    /// The number of records in fetched batches.
    pub(super) fn fetched_record_count(&self) -> u64 {
        self.batches.iter().map(|part| part.last + 1 - part.first).sum()
    }

    fn fetched_bytes(&self) -> u64 {
        self.batches.iter().map(|part| part.bytes).sum()
    }

    /// Returns the part of the history's newest gap that still has to be fetched. Also turns
    /// fetched batches that completely fill a gap into a segment, and deletes batches that are no
    /// longer needed.
    fn reconcile_and_find_gap(
        &mut self,
        shared: &HistorySharedState,
    ) -> Result<Option<MissingHistoryRange>, HistoryError> {
        loop {
            let gaps = shared.gaps(shared.floor().max(1));
            if let Some((oldest, newest)) = self.batches.front().zip(self.batches.back()) {
                let own = gaps.iter().find(|(_, to)| *to == newest.last);
                match own
                    .filter(|_| shared.expected_hash_at_gap_end(newest.last) == Some(newest.head))
                {
                    None => self.discard_batches()?,
                    Some(gap) if oldest.first > gap.0 && gaps.last() == Some(gap) => {
                        let to = oldest.first - 1;
                        let anchor = oldest.previous;
                        return Ok(Some(MissingHistoryRange { from: gap.0, to, anchor }));
                    }
                    // Write the fetched batches into a history segment, because no more batches
                    // will be added to them. Either they fill their gap in the history, or a newer
                    // gap has opened. Only one gap is fetched at a time, the newest first.
                    Some(_) => self.install_segment()?,
                }
                continue;
            }
            let newest = gaps.last().and_then(|(from, to)| {
                shared.expected_hash_at_gap_end(*to).map(|anchor| MissingHistoryRange {
                    from: *from,
                    to: *to,
                    anchor,
                })
            });
            return Ok(newest);
        }
    }

    /// Removes all batches.
    fn discard_batches(&mut self) -> Result<(), HistoryError> {
        while let Some(part) = self.batches.pop_front() {
            remove_if_exists(&batch_file_path(&self.segment_set.folder, part.first))?;
        }
        Ok(())
    }

    /// Writes a batch to its own file, in blocks of the usual size.
    fn write_batch(&mut self, batch: &HistoryRecordBlock) -> Result<(), HistoryError> {
        let path = batch_file_path(&self.segment_set.folder, batch.first);
        let compress = HistoryError::io("compress for", &path);
        let bytes = self.encode_blocks(batch).map_err(compress)?;
        let draft = path.with_extension("part.tmp");
        create_file(&draft)?.write_all(&bytes).map_err(HistoryError::io("write", &draft))?;
        fs::rename(&draft, &path).map_err(HistoryError::io("rename", &draft))?;
        let previous = batch.stored_record(batch.first).map_or(GENESIS, |kept| kept.previous);
        self.batches.push_front(StoredHistoryBackfillBatch {
            first: batch.first,
            last: batch.last_record_index(),
            previous,
            head: batch.last_record_hash(),
            bytes: bytes.len() as u64,
        });
        Ok(())
    }

    fn encode_blocks(&mut self, batch: &HistoryRecordBlock) -> std::io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        let mut group = Vec::<HistoryBlockRecord<'_>>::new();
        let mut raw = 0;
        for record in batch.records() {
            raw += record.canonical.map_or(0, <[u8]>::len);
            let last = record.index == batch.last_record_index();
            group.push(record);
            if raw >= BLOCK_RAW_BYTES || last {
                let first = group.first().map_or((batch.first, GENESIS), |k| (k.index, k.previous));
                let records = group.iter().map(|kept| (kept.this, kept.body()));
                let block = HistoryRecordBlock::from_records(first.0, first.1, records);
                bytes.extend(block.encode(bytes.len() as u64, &mut self.compressor)?);
                (raw, group) = (0, Vec::new());
            }
        }
        Ok(bytes)
    }

    /// Merges all batches into one segment and publishes it to readers.
    fn install_segment(&mut self) -> Result<(), HistoryError> {
        let Some((oldest, newest)) = self.batches.front().zip(self.batches.back()) else {
            return Ok(());
        };
        let folder = &self.segment_set.folder;
        let path = segment_path(folder, oldest.first);
        let draft = path.with_extension("fill.tmp");
        let Some((places, bytes)) = self.concatenate_batches(&draft)? else {
            tracing::warn!(path = %path.display(), "collected records are not what was written");
            remove_if_exists(&draft)?;
            return self.discard_batches();
        };
        fs::rename(&draft, &path).map_err(HistoryError::io("rename", &draft))?;
        let extent = SegmentMetadata {
            previous: oldest.previous,
            last: newest.last,
            head: newest.head,
            bytes,
            locations: places,
            sealed: None,
        };
        let segment = Arc::new(Segment::new(folder, oldest.first, extent));
        if let Err(error) = sync_folder(folder).and_then(|()| hot_indexer::seal_segment(&segment)) {
            // Remove the new segment file. A retry may start at an older record and so use another
            // file name, and the next startup would treat two overlapping segments as corruption.
            remove_if_exists(&path)?;
            return Err(error);
        }
        tracing::info!(from = oldest.first, to = newest.last, "missing history is here now");
        let insert = |list: &mut Vec<Arc<Segment>>| {
            let at = list.partition_point(|other| other.first < segment.first);
            list.insert(at, Arc::clone(&segment));
        };
        self.segment_set.update(insert, false);
        self.discard_batches()
    }

    /// Copies the blocks of all batches into one file and syncs it. Returns `None` if a batch is
    /// corrupt.
    fn concatenate_batches(
        &self,
        draft: &Path,
    ) -> Result<Option<(Vec<BlockLocation>, u64)>, HistoryError> {
        let mut out = BufWriter::new(create_file(draft)?);
        let mut places = Vec::new();
        let mut offset = 0;
        for part in &self.batches {
            let path = batch_file_path(&self.segment_set.folder, part.first);
            let bytes = fs::read(&path).map_err(HistoryError::io("read", &path))?;
            let mut rest = bytes.as_slice();
            while let Some((header, stored)) = split_first_block(&mut rest) {
                places.push(BlockLocation { first: header.first, offset });
                out.write_all(&header.encode_for_relocated_block(offset, stored))
                    .and_then(|()| out.write_all(stored))
                    .map_err(HistoryError::io("write", draft))?;
                offset += header.size_on_disk();
            }
            if !rest.is_empty() || bytes.len() as u64 != part.bytes {
                return Ok(None);
            }
        }
        let file = out.into_inner().map_err(|error| error.into_error());
        file.and_then(|file| file.sync_all()).map_err(HistoryError::io("sync", draft))?;
        Ok(Some((places, offset)))
    }
}

/// Splits the first block off the front of `bytes`. Returns `None` if that block is incomplete or
/// corrupt.
fn split_first_block<'a>(bytes: &mut &'a [u8]) -> Option<(HistoryBlockHeader, &'a [u8])> {
    let (head, rest) = bytes.split_first_chunk::<HEADER_BYTES>()?;
    let header = HistoryBlockHeader::parse(head)?;
    let (stored, rest) = rest.split_at_checked(header.stored_bytes as usize)?;
    *bytes = rest;
    header.matches_payload(stored).then_some((header, stored))
}

/// Reads the record range and the boundary hashes of a batch's `.part` file. Returns `None` if the
/// file is incomplete or corrupt.
fn read_batch_file(path: &Path) -> Option<StoredHistoryBackfillBatch> {
    let first = path.file_stem()?.to_str()?.parse().ok()?;
    let scan = scan::scan_segment(path, first, true).ok()?;
    (scan.torn == 0 && scan.last >= first).then_some(StoredHistoryBackfillBatch {
        first,
        last: scan.last,
        previous: scan.previous,
        head: scan.head,
        bytes: scan.bytes,
    })
}

fn create_file(path: &Path) -> Result<File, HistoryError> {
    let mut options = OpenOptions::new();
    let made = options.write(true).create(true).truncate(true).mode(0o600).open(path);
    made.map_err(HistoryError::io("create", path))
}
