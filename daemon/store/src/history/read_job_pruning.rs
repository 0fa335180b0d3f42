//! Prunes the records of read-only jobs by hiding them first and removing them from segments later.
//!
//! The replicated state sets the index below which these records are pruned, and readers stop
//! seeing them immediately. A sealed segment that lies entirely below that index is later rewritten
//! without them. This requires that a snapshot with that index is durable, and that the records'
//! hash chain lines are durably stored outside the history, in `chain.jsonl`. Each pruned record
//! leaves its hash, so the chain still verifies.
//!
//! Files are swapped by renaming while no reader is active, so readers never see a partial swap. A
//! crash leaves either the old segment, or the new one without its index file, which is then
//! rebuilt. Neither version of a segment is ever paired with the other version's index file.
//! Pruning runs on the sealing thread.

use super::block_format::{
    FullOrPrunedRecord, HistoryBlockRecord, HistoryRecordBlock, RECORD_OVERHEAD, ZSTD_LEVEL,
};
use super::lookup::HistorySharedState;
use super::segment::index::IndexFile;
use super::segment::index_writer::{self, sync_folder};
use super::segment::reader::{BlockLocation, Segment, SegmentMetadata, index_path};
use super::segment::set::SegmentSet;
use super::segment::writer::remove_if_exists;
use super::write_queue::HistoryWriterCommand;
use super::{BLOCK_RAW_BYTES, History, HistoryError, HistoryWriterHandle};
use parking_lot::{Mutex, RwLockWriteGuard};
use std::fs::{self, File, OpenOptions};
use std::io::{BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tiebeam_history::index_fields::HistoryRecordIndexFields;
use tiebeam_proto::chain::{GENESIS, Hash};
use tiebeam_proto::proof::digest;
use tiebeam_proto::record::Archived;

/// Delay between attempts to take the exclusive file lock. A search holds the lock for up to 30 ms.
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(5);

/// Maximum number of attempts to take the exclusive file lock. If all of them fail, pruning of the
/// segment is postponed.
const LOCK_ATTEMPTS: u32 = 6_000;

/// The bounds for pruning the records of read jobs. The indexes never decrease.
#[derive(Debug, Default)]
pub(super) struct ReadJobPruneBounds {
    /// Records of read jobs below this index are hidden. The replicated state sets the value.
    below: AtomicU64,
    /// The index below which records of read jobs are hidden, as stored in the latest durable
    /// snapshot.
    durable_below: AtomicU64,
    /// The highest record index that may be pruned. Up to this index, each record already has its
    /// line in `chain.jsonl` on disk. Pruning must wait for that line, because the line takes the
    /// job id from the record.
    released: AtomicU64,
    /// The start of the second hash chain, which covers record digests: the index of its first
    /// record, and the hash that precedes that record. The index is 0 if there is no such chain.
    proof: Mutex<(u64, Hash)>,
}

impl ReadJobPruneBounds {
    /// The index below which records of read jobs are hidden.
    pub(super) fn hidden_below(&self) -> u64 {
        self.below.load(Relaxed)
    }

    /// The index below which records of read jobs may be removed from disk.
    pub(super) fn removable_below(&self) -> u64 {
        let released = self.released.load(Relaxed);
        self.durable_below.load(Relaxed).min(released.saturating_add(1)).min(self.hidden_below())
    }

    /// The first record of the second hash chain, which covers record digests, and the link before
    /// that record. The index is 0 if there is no such chain.
    pub(super) fn digest_chain_start(&self) -> (u64, Hash) {
        *self.proof.lock()
    }

    pub(super) fn is_hidden(&self, record: &Archived) -> bool {
        record.link.index < self.hidden_below()
            && HistoryRecordIndexFields::from_json(&record.canonical).is_read_job()
    }
}

impl HistoryWriterHandle {
    /// Hides the records of read jobs below `index`, which comes from the replicated state. The
    /// bound never decreases.
    pub fn hide_read_jobs_below(&self, index: u64) {
        self.shared.reads.below.fetch_max(index, Relaxed);
    }

    /// Sets the first record of the second hash chain, which covers record digests, and the link
    /// before that record. From that record on, pruning retains each record's digest.
    pub fn set_digest_chain_start(&self, first: u64, begin: Hash) {
        let mut proof = self.shared.reads.proof.lock();
        *proof = (first, begin);
    }

    /// Schedules the removal of the records of read-only jobs below `index` from sealed segments.
    /// Call this only after a snapshot whose state contains this pruning index is durable.
    pub fn prune_read_jobs_below(&self, index: u64) {
        self.hide_read_jobs_below(index);
        if self.shared.reads.durable_below.fetch_max(index, Relaxed) < index {
            wake_writer(&self.shared);
        }
    }

    /// Allows the records of read-only jobs to be pruned up to record `index`. Nothing is pruned
    /// without this call. The caller must first have synced the lines of those records to
    /// `chain.jsonl`, because a line takes its job id from the record.
    pub fn allow_read_job_pruning_up_to(&self, index: u64) {
        if self.shared.reads.released.fetch_max(index, Relaxed) < index {
            wake_writer(&self.shared);
        }
    }
}

/// Wakes the history thread to check for work. If the thread has stopped, the work is done after
/// the daemon restarts.
fn wake_writer(shared: &HistorySharedState) {
    let _ = shared.queue.push_command(HistoryWriterCommand::Wake);
}

impl History {
    /// Whether hidden reads stay on the disk because no snapshot has their bound yet.
    pub fn needs_snapshot_to_prune(&self) -> bool {
        let durable = self.shared.reads.durable_below.load(Relaxed);
        let hidden = self.read_jobs_hidden_below();
        let segments = self.shared.segments_above_floor();
        segments.iter().any(|it| needs_pruning(it, hidden) && !needs_pruning(it, durable))
    }

    /// The first record of the segment that still grows, and so cannot be pruned.
    pub fn open_segment_start(&self) -> u64 {
        self.shared.segment_set.segments().last().map_or(0, |segment| segment.first)
    }

    /// The index below which records of read jobs are hidden.
    pub fn read_jobs_hidden_below(&self) -> u64 {
        self.shared.reads.hidden_below()
    }
}

/// Whether the segment ends before index `below` and may hold records of read jobs.
pub(super) fn needs_pruning(segment: &Segment, below: u64) -> bool {
    segment.last_index() < below
        && segment.index_file_if_sealed().is_some_and(|sealed| sealed.footer.reads != Some(0))
}

/// Rewrites a sealed segment without the records of read-only jobs, and replaces the original.
///
/// # Errors
/// Fails on corruption or an I/O error, with `Interrupted` once `stop` is set, or with `WouldBlock`
/// if readers never released the lock on the segment files. The segment is then unchanged. If only
/// installing the index file fails, the segment becomes unsealed and is sealed again.
pub(super) fn prune_segment(
    segment_set: &SegmentSet,
    segment: &Segment,
    digests_from: u64,
    stop: &AtomicBool,
) -> Result<(), HistoryError> {
    let drafts = SegmentRewriteFiles::for_segment(segment);
    let pruned = drafts.write(segment, digests_from, stop)?;
    let Some(_changing) = wait_for_exclusive_lock(segment_set, stop) else {
        drafts.discard();
        let busy = std::io::ErrorKind::WouldBlock.into();
        return Err(HistoryError::io("exchange", &segment.path)(busy));
    };
    let before = segment.read_lock_extent().bytes;
    let bytes = pruned.read_lock_extent().bytes;
    drafts.replace_segment_files(segment_set, pruned)?;
    tracing::info!(
        first = segment.first,
        last = segment.last_index(),
        before,
        bytes,
        "records of reads were taken out of a segment"
    );
    Ok(())
}

/// Polls for the exclusive lock on the segment files. Returns `None` if all attempts fail or `stop`
/// is set.
fn wait_for_exclusive_lock<'a>(
    segment_set: &'a SegmentSet,
    stop: &AtomicBool,
) -> Option<RwLockWriteGuard<'a, ()>> {
    for _ in 0..LOCK_ATTEMPTS {
        if stop.load(Relaxed) {
            return None;
        }
        if let Some(changing) = segment_set.try_lock_files_exclusive() {
            return Some(changing);
        }
        std::thread::sleep(LOCK_RETRY_DELAY);
    }
    None
}

/// The temporary files of a segment that is being rewritten.
struct SegmentRewriteFiles {
    segment: Segment,
    index: PathBuf,
}

impl SegmentRewriteFiles {
    fn for_segment(segment: &Segment) -> SegmentRewriteFiles {
        let extent = segment.read_lock_extent().clone();
        let extent = SegmentMetadata { locations: Vec::new(), sealed: None, bytes: 0, ..extent };
        let draft =
            Segment::with_path(segment.path.with_extension("seg.tmp"), segment.first, extent);
        SegmentRewriteFiles { segment: draft, index: segment.path.with_extension("pruned.tmp") }
    }

    fn discard(&self) {
        // Leftover temporary files are removed at the next start.
        let _ = fs::remove_file(&self.segment.path);
        let _ = fs::remove_file(&self.index);
    }

    /// Writes and syncs both files under their temporary names. Returns the segment as it will be
    /// after the swap.
    fn write(
        &self,
        old: &Segment,
        digests_from: u64,
        stop: &AtomicBool,
    ) -> Result<Segment, HistoryError> {
        let since_us = old.index_file_if_sealed().map_or(0, |sealed| sealed.footer.times.0);
        let written = write_pruned_copy(old, &self.segment, digests_from, stop).and_then(|()| {
            let locations = self.segment.block_locations()?;
            index_writer::write_index_file(&self.segment, &locations, &self.index, since_us, stop)
        });
        if let Err(error) = written {
            self.discard();
            return Err(error);
        }
        let folder = old.path.parent().unwrap_or(Path::new("."));
        Ok(Segment::new(folder, old.first, self.segment.read_lock_extent().clone()))
    }

    /// Replaces a segment's files with the pruned ones. After a crash at any point, an index file
    /// either matches its segment or is absent.
    fn replace_segment_files(
        self,
        segment_set: &SegmentSet,
        pruned: Segment,
    ) -> Result<(), HistoryError> {
        let index = index_path(&segment_set.folder, pruned.first);
        let aside = index.with_extension("old.tmp");
        rename(&index, &aside)?;
        let replaced = sync_folder(&segment_set.folder)
            .and_then(|()| rename(&self.segment.path, &pruned.path));
        if let Err(error) = replaced {
            self.discard();
            // Put the old index file back. If that fails too, the next startup rebuilds the file
            // from the segment.
            let _ = fs::rename(&aside, &index);
            return Err(error);
        }
        // The segment file has been replaced, so readers must get the new segment even if a later
        // step fails.
        let installed = sync_folder(&segment_set.folder)
            .and_then(|()| rename(&self.index, &index))
            .and_then(|()| remove_if_exists(&aside))
            .and_then(|()| sync_folder(&segment_set.folder))
            .and_then(|()| IndexFile::open(&index, pruned.read_lock_extent().bytes))
            .map(|sealed| sealed.map(Arc::new));
        if let Ok(Some(sealed)) = &installed {
            pruned.update_extent(|extent| {
                extent.sealed = Some(Arc::clone(sealed));
                extent.locations = Vec::new();
            });
        }
        let pruned = Arc::new(pruned);
        segment_set.update(
            |list| {
                let at = list.iter().position(|segment| segment.first == pruned.first);
                if let Some(place) = at.and_then(|at| list.get_mut(at)) {
                    *place = pruned;
                }
            },
            true,
        );
        installed.map(drop)
    }
}

fn rename(from: &Path, to: &Path) -> Result<(), HistoryError> {
    fs::rename(from, to).map_err(HistoryError::io("rename", from))
}

/// `Ok` holds a record's bytes. `Err` marks a pruned record, and holds that record's digest if
/// there is one.
type RecordOrDigest = Result<Vec<u8>, Option<Hash>>;

/// The records collected for the next block, and their total size.
#[derive(Default)]
struct PrunedHistoryBlockBuilder {
    first: u64,
    previous: Hash,
    records: Vec<(Hash, RecordOrDigest)>,
    bytes: usize,
}

impl PrunedHistoryBlockBuilder {
    /// Adds a record to the next block. The record of a read-only job is pruned, so that only its
    /// hash chain link is added. If `digests` is set, the digest of the removed content is stored
    /// too, so that the hash chain over record digests can still be verified.
    fn add(&mut self, stored: &HistoryBlockRecord<'_>, digests: bool) {
        if self.records.is_empty() {
            (self.first, self.previous) = (stored.index, stored.previous);
        }
        let retained = stored
            .canonical
            .filter(|canonical| !HistoryRecordIndexFields::from_json(canonical).is_read_job());
        self.bytes += RECORD_OVERHEAD + retained.map_or(0, <[u8]>::len);
        let pruned_digest =
            || stored.digest.or_else(|| stored.canonical.filter(|_| digests).map(digest));
        self.records.push((stored.this, retained.map(<[u8]>::to_vec).ok_or_else(pruned_digest)));
    }

    /// Appends the collected records as one block.
    fn flush(
        &mut self,
        out: &mut BufWriter<File>,
        draft: &Segment,
        compressor: &mut zstd::bulk::Compressor<'_>,
    ) -> Result<(), HistoryError> {
        if self.records.is_empty() {
            return Ok(());
        }
        let records = self.records.iter().map(|(this, body)| match body {
            Ok(canonical) => (*this, FullOrPrunedRecord::Full(canonical)),
            Err(digest) => (*this, FullOrPrunedRecord::Pruned(*digest)),
        });
        let block = HistoryRecordBlock::from_records(self.first, self.previous, records);
        let offset = draft.read_lock_extent().bytes;
        // A block's header states the offset up to which its file is synced. Declare everything
        // before this block as synced. That is not true yet, but no reader sees this temporary file
        // until it has been fully synced and renamed to replace the segment.
        let bytes = block
            .encode(offset, compressor)
            .map_err(HistoryError::io("compress for", &draft.path))?;
        out.write_all(&bytes).map_err(HistoryError::io("write", &draft.path))?;
        draft.update_extent(|extent| {
            extent.locations.push(BlockLocation { first: self.first, offset });
            extent.bytes = offset + bytes.len() as u64;
        });
        *self = PrunedHistoryBlockBuilder::default();
        Ok(())
    }
}

/// Copies the segment's records to the temporary file, and syncs the file. The records of read-only
/// jobs are replaced by their hashes.
fn write_pruned_copy(
    old: &Segment,
    draft: &Segment,
    digests_from: u64,
    stop: &AtomicBool,
) -> Result<(), HistoryError> {
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&draft.path)
        .map_err(HistoryError::io("create", &draft.path))?;
    let mut out = BufWriter::new(file);
    let mut compressor = zstd::bulk::Compressor::new(ZSTD_LEVEL)
        .map_err(HistoryError::io("compress for", &draft.path))?;
    let source = old.open()?;
    let mut builder = PrunedHistoryBlockBuilder::default();
    let mut head = (old.first.saturating_sub(1), GENESIS);
    for location in old.block_locations()? {
        if stop.load(Relaxed) {
            let source = std::io::ErrorKind::Interrupted.into();
            return Err(HistoryError::io("prune", &old.path)(source));
        }
        let block = old.read_block(&source, location)?;
        for stored in block.records() {
            head = (stored.index, stored.this);
            builder.add(&stored, digests_from > 0 && stored.index >= digests_from);
            if builder.bytes >= BLOCK_RAW_BYTES {
                builder.flush(&mut out, draft, &mut compressor)?;
            }
        }
    }
    builder.flush(&mut out, draft, &mut compressor)?;
    let last = draft.read_lock_extent().last;
    let hash = draft.read_lock_extent().head;
    if head != (last, hash) {
        return Err(HistoryError::damaged(&old.path, 0, "it does not end with its last record"));
    }
    let file = out.into_inner().map_err(|error| error.into_error());
    file.and_then(|file| file.sync_all()).map_err(HistoryError::io("sync", &draft.path))
}
