//! Prunes records of reads: it hides them first, and later removes them from segments.
//!
//! State says below which index no record of a read is kept. From then on readers do not see them.
//! They leave the disk later: a sealed segment that lies below as a whole is written again without
//! them, once a snapshot that says so is durable, and once the lines of the chain are copied to
//! where they outlive the records. What is left of each is its hash, so the chain still verifies.
//!
//! Readers never see half of the exchange: the files change while nobody reads, between two names.
//! A crash leaves the old segment, or the new one without its index file, which is then made again;
//! never a segment with the index file of the other. It runs on the sealing thread.

use super::HistoryError;
use super::append::remove_if_exists;
use super::block::{RECORD_OVERHEAD, RecordBlock, RecordBody, StoredRecord, ZSTD_LEVEL};
use super::index_fields::IndexFields;
use super::query::HistoryShared;
use super::queue::WriterCommand;
use super::seal::{self, sync_folder};
use super::segment::{BlockLocation, Segment, SegmentExtent, index_path};
use super::segment_index::SegmentIndex;
use super::segment_set::SegmentSet;
use super::{BLOCK_RAW_BYTES, History, HistoryHandle};
use std::fs::{self, File, OpenOptions};
use std::io::{BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError, RwLockWriteGuard};
use std::time::Duration;
use tiebeam_proto::chain::{GENESIS, Hash};
use tiebeam_proto::proof::digest;
use tiebeam_proto::record::Archived;

/// Pause between two attempts to find a moment without a reader: a search takes up to 30 ms.
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(5);

/// Attempts before the segment is left as it is for now.
const LOCK_ATTEMPTS: u32 = 6_000;

/// State's bounds for pruned records. The indexes only rise.
#[derive(Debug, Default)]
pub(super) struct PruneState {
    /// State's: reads below it are hidden.
    below: AtomicU64,
    /// The same in a snapshot that is durable.
    durable_below: AtomicU64,
    /// The lines of the records up to this one are kept elsewhere.
    released: AtomicU64,
    /// The first record of the second chain, and the link that it follows; 0 while there is none.
    proof: Mutex<(u64, Hash)>,
}

impl PruneState {
    /// Reads below this record are hidden.
    pub(super) fn below(&self) -> u64 {
        self.below.load(Relaxed)
    }

    /// Reads below this record may leave the disk.
    pub(super) fn removable_below(&self) -> u64 {
        let released = self.released.load(Relaxed);
        self.durable_below.load(Relaxed).min(released.saturating_add(1)).min(self.below())
    }

    /// The start of the second chain: its first record, and the link before it. 0 if there is no
    /// second chain.
    pub(super) fn second_chain_start(&self) -> (u64, Hash) {
        *self.proof.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether this record is hidden.
    pub(super) fn is_hidden(&self, record: &Archived) -> bool {
        record.link.index < self.below() && IndexFields::from_json(&record.canonical).is_read()
    }
}

impl HistoryHandle {
    /// Tells State's index below which reads are pruned: from now on readers do not see them. It
    /// never goes down.
    pub fn set_reads_below(&self, index: u64) {
        self.shared.reads.below.fetch_max(index, Relaxed);
    }

    /// Tells where the second chain begins: with which record, and behind which link. From there on
    /// a pruned record leaves its digest.
    pub fn set_second_chain(&self, first: u64, begin: Hash) {
        let mut proof = self.shared.reads.proof.lock().unwrap_or_else(PoisonError::into_inner);
        *proof = (first, begin);
    }

    /// Takes reads below this record out of sealed segments, later. To be called when a snapshot
    /// that has this index is durable.
    pub fn prune_below(&self, index: u64) {
        self.set_reads_below(index);
        if self.shared.reads.durable_below.fetch_max(index, Relaxed) < index {
            wake_writer(&self.shared);
        }
    }

    /// Allows pruning up to this record, because its chain lines are durably stored elsewhere.
    /// Nothing is pruned without this call.
    pub fn allow_pruning_to(&self, index: u64) {
        if self.shared.reads.released.fetch_max(index, Relaxed) < index {
            wake_writer(&self.shared);
        }
    }
}

/// Has the history's thread look for work. One that has stopped finds it after the next start.
fn wake_writer(shared: &HistoryShared) {
    let _ = shared.queue.push_command(WriterCommand::Wake);
}

impl History {
    /// Records of reads below this one are hidden.
    pub fn reads_below(&self) -> u64 {
        self.shared.reads.below()
    }
}

/// Whether the segment lies below this record and may hold records of reads.
pub(super) fn needs_pruning(segment: &Segment, below: u64) -> bool {
    segment.last() < below && segment.sealed().is_some_and(|sealed| sealed.footer.reads != Some(0))
}

/// Writes a sealed segment again without its records of reads, and puts it in its place.
///
/// # Errors
/// Damage, what the operating system said, `Interrupted` once `stop` is set, or `WouldBlock` if
/// there was no moment without a reader; then the segment is what it was. If only the index file
/// could not be put in place the segment is an unsealed one, and is sealed again.
pub(super) fn prune(
    segment_set: &SegmentSet,
    segment: &Segment,
    digests_from: u64,
    stop: &AtomicBool,
) -> Result<(), HistoryError> {
    let drafts = PruneTempFiles::for_segment(segment);
    let pruned = drafts.write(segment, digests_from, stop)?;
    let Some(_changing) = wait_for_lock(segment_set, stop) else {
        drafts.discard();
        let busy = std::io::ErrorKind::WouldBlock.into();
        return Err(HistoryError::io("exchange", &segment.path)(busy));
    };
    let before = segment.extent().bytes;
    let bytes = pruned.extent().bytes;
    drafts.swap_in(segment_set, pruned)?;
    tracing::info!(
        first = segment.first,
        last = segment.last(),
        before,
        bytes,
        "records of reads were taken out of a segment"
    );
    Ok(())
}

/// A moment without a reader; `None` if none comes, or there is no more time for it.
fn wait_for_lock<'a>(
    segment_set: &'a SegmentSet,
    stop: &AtomicBool,
) -> Option<RwLockWriteGuard<'a, ()>> {
    for _ in 0..LOCK_ATTEMPTS {
        if stop.load(Relaxed) {
            return None;
        }
        if let Some(changing) = segment_set.try_lock_files() {
            return Some(changing);
        }
        std::thread::sleep(LOCK_RETRY_DELAY);
    }
    None
}

/// The new files while they are made.
struct PruneTempFiles {
    segment: Segment,
    index: PathBuf,
}

impl PruneTempFiles {
    fn for_segment(segment: &Segment) -> PruneTempFiles {
        let extent = segment.extent().clone();
        let extent = SegmentExtent { locations: Vec::new(), sealed: None, bytes: 0, ..extent };
        let draft =
            Segment::with_path(segment.path.with_extension("seg.tmp"), segment.first, extent);
        PruneTempFiles { segment: draft, index: segment.path.with_extension("pruned.tmp") }
    }

    fn discard(&self) {
        // A draft that stays goes at the next start.
        let _ = fs::remove_file(&self.segment.path);
        let _ = fs::remove_file(&self.index);
    }

    /// Writes both files, durable under their temporary names; gives the segment as it is to be.
    fn write(
        &self,
        old: &Segment,
        digests_from: u64,
        stop: &AtomicBool,
    ) -> Result<Segment, HistoryError> {
        let since_us = old.sealed().map_or(0, |sealed| sealed.footer.times.0);
        let written = rewrite(old, &self.segment, digests_from, stop).and_then(|()| {
            let locations = self.segment.block_locations()?;
            seal::write(&self.segment, &locations, &self.index, since_us, stop)
        });
        if let Err(error) = written {
            self.discard();
            return Err(error);
        }
        let folder = old.path.parent().unwrap_or(Path::new("."));
        Ok(Segment::new(folder, old.first, self.segment.extent().clone()))
    }

    /// Replaces a segment's files with the pruned ones. After a crash at any point, an index file
    /// either matches its segment or is absent.
    fn swap_in(self, segment_set: &SegmentSet, pruned: Segment) -> Result<(), HistoryError> {
        let index = index_path(&segment_set.folder, pruned.first);
        let aside = index.with_extension("old.tmp");
        rename(&index, &aside)?;
        let replaced = sync_folder(&segment_set.folder)
            .and_then(|()| rename(&self.segment.path, &pruned.path));
        if let Err(error) = replaced {
            self.discard();
            // Without it the segment is sealed again at the next start.
            let _ = fs::rename(&aside, &index);
            return Err(error);
        }
        // From here on readers need the new segment, whatever else fails.
        let installed = sync_folder(&segment_set.folder)
            .and_then(|()| rename(&self.index, &index))
            .and_then(|()| remove_if_exists(&aside))
            .and_then(|()| sync_folder(&segment_set.folder))
            .and_then(|()| SegmentIndex::open(&index, pruned.extent().bytes))
            .map(|sealed| sealed.map(Arc::new));
        if let Ok(Some(sealed)) = &installed {
            pruned.update(|extent| {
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

/// A record, or the digest that it left if it had one.
type RecordOrDigest = Result<Vec<u8>, Option<Hash>>;

/// Records of a block to be, with their bytes.
#[derive(Default)]
struct PrunedBlockBuilder {
    first: u64,
    previous: Hash,
    records: Vec<(Hash, RecordOrDigest)>,
    bytes: usize,
}

impl PrunedBlockBuilder {
    /// Adds a record, or what is to be left of one. With `digests` a record that goes now leaves
    /// its digest.
    fn add(&mut self, stored: &StoredRecord<'_>, digests: bool) {
        if self.records.is_empty() {
            (self.first, self.previous) = (stored.index, stored.previous);
        }
        let retained =
            stored.canonical.filter(|canonical| !IndexFields::from_json(canonical).is_read());
        self.bytes += RECORD_OVERHEAD + retained.map_or(0, <[u8]>::len);
        let pruned_digest =
            || stored.digest.or_else(|| stored.canonical.filter(|_| digests).map(digest));
        self.records.push((stored.this, retained.map(<[u8]>::to_vec).ok_or_else(pruned_digest)));
    }

    /// Appends what was gathered as one block.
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
            Ok(canonical) => (*this, RecordBody::Full(canonical)),
            Err(digest) => (*this, RecordBody::Pruned(*digest)),
        });
        let block = RecordBlock::from_records(self.first, self.previous, records);
        let offset = draft.extent().bytes;
        // The file gets its name when all of it is durable: every block before this one is.
        let bytes = block
            .encode(offset, compressor)
            .map_err(HistoryError::io("compress for", &draft.path))?;
        out.write_all(&bytes).map_err(HistoryError::io("write", &draft.path))?;
        draft.update(|extent| {
            extent.locations.push(BlockLocation { first: self.first, offset });
            extent.bytes = offset + bytes.len() as u64;
        });
        *self = PrunedBlockBuilder::default();
        Ok(())
    }
}

/// Writes the segment's records to the draft's file, reads as their hashes only, and syncs it.
fn rewrite(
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
    let (source, mut builder) = (old.open()?, PrunedBlockBuilder::default());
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
    let (last, hash) = (draft.extent().last, draft.extent().head);
    if head != (last, hash) {
        return Err(HistoryError::damaged(&old.path, 0, "it does not end with its last record"));
    }
    let file = out.into_inner().map_err(|error| error.into_error());
    file.and_then(|file| file.sync_all()).map_err(HistoryError::io("sync", &draft.path))
}
