//! Writes the history segments: opens the directory, appends blocks, and syncs them.
//!
//! One thread owns the writer. Its `append` writes a block without syncing, and its `sync` makes
//! all appended blocks durable. A failed sync is never retried on the same pages, so the caller
//! must stop.
//!
//! Opening truncates a torn tail, fails on corruption, and aligns the history with the hash chain
//! head that the replicated state expects. Records beyond that head are truncated, and records
//! missing below the head become a gap.

use super::index::IndexFile;
use super::index_writer::sync_folder;
use super::reader::{BlockLocation, Segment, SegmentMetadata, index_path, segment_path};
use super::scan;
use super::set::SegmentSet;
use crate::history::block_format::{HistoryRecordBlock, ZSTD_LEVEL};
use crate::history::{HistoryError, retention};
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tiebeam_proto::chain::{self, GENESIS, Hash, Head};
use tiebeam_proto::record::Archived;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OpenReport {
    /// The newest record's index; 0 if there is none.
    pub last: u64,
    /// The number of bytes of an incomplete last write (a torn tail) that were truncated. Replaying
    /// the raft log writes their records again.
    pub torn_bytes: u64,
    /// The number of records that were truncated because they were newer than the replicated
    /// state's newest record.
    pub cut_records: u64,
    /// The range of records that the replicated state expects but the history lacks. These records
    /// must be fetched from a peer.
    pub missing: Option<(u64, u64)>,
    /// The number of segments whose index file was missing or stale, and is rebuilt.
    pub unindexed: usize,
    /// The reason for rebuilding the hot index (the index of the unsealed segments), if it was
    /// rebuilt.
    pub index_rebuilt: Option<String>,
}

/// A history record to append, with its own and its predecessor's hash parsed.
#[derive(Clone, Debug)]
pub(in crate::history) struct RecordToAppend {
    pub(in crate::history) index: u64,
    pub(in crate::history) previous: Hash,
    pub(in crate::history) this: Hash,
    pub(in crate::history) canonical: Arc<[u8]>,
}

impl RecordToAppend {
    /// Converts an archived record, parsing the hashes of its hash chain link.
    pub(in crate::history) fn from_archived(
        record: &Archived,
    ) -> Result<RecordToAppend, HistoryError> {
        let link = &record.link;
        let hashes = chain::from_text(&link.previous).zip(chain::from_text(&link.this));
        let (previous, this) = hashes.ok_or(HistoryError::InvalidLink { index: link.index })?;
        Ok(RecordToAppend {
            index: link.index,
            previous,
            this,
            canonical: Arc::clone(&record.canonical),
        })
    }
}

/// The writer of the history segments.
pub(in crate::history) struct SegmentWriter {
    pub(in crate::history) segment_set: Arc<SegmentSet>,
    /// The segment being appended to. After a full segment or a gap, it is `None` until the next
    /// append.
    pub(in crate::history) open: Option<(Arc<Segment>, File)>,
    /// The hash chain head: the newest stored record, or the replicated state's newest record if
    /// that is newer. `None` in an empty directory.
    pub(in crate::history) head: Option<Head>,
    /// Offset in the open segment below which everything is synced.
    durable_to: u64,
    pub(in crate::history) segment_bytes: u64,
    compressor: zstd::bulk::Compressor<'static>,
}

impl SegmentWriter {
    /// Opens or creates the history directory. `expected`, if given, is the hash chain head
    /// according to the replicated state. Records beyond that head are truncated unless
    /// `keep_beyond` is set. A segment is full at `segment_bytes`.
    ///
    /// # Errors
    /// [`HistoryError::Damaged`] for corruption other than a torn tail, [`HistoryError::Forked`] if
    /// the record at State's head has a different hash, or an I/O error.
    pub(in crate::history) fn open(
        folder: &Path,
        (expected, keep_beyond): (Option<Head>, bool),
        segment_bytes: u64,
    ) -> Result<(SegmentWriter, OpenReport), HistoryError> {
        let mut builder = DirBuilder::new();
        builder
            .recursive(true)
            .mode(0o700)
            .create(folder)
            .map_err(HistoryError::io("make", folder))?;
        // Sync the directory first. The previous process may have crashed after it renamed a
        // segment fetched from a peer into place, but before it synced the directory.
        sync_folder(folder)?;
        let mut opened = OpenReport::default();
        let segments = load_segments(folder, &mut opened)?;
        let segment_set = Arc::new(SegmentSet::new(folder.to_owned(), segments));
        let compressor = zstd::bulk::Compressor::new(ZSTD_LEVEL)
            .map_err(HistoryError::io("compress for", folder))?;
        let mut writer = SegmentWriter {
            segment_set,
            open: None,
            head: None,
            durable_to: 0,
            segment_bytes,
            compressor,
        };
        writer.head = writer.stored_chain_head();
        if let Some(expected) = expected {
            writer.align_to_expected_chain_head(expected, keep_beyond, &mut opened)?;
        }
        writer.reopen_newest_segment()?;
        opened.last = writer.stored_chain_head().map_or(0, |head| head.index);
        Ok((writer, opened))
    }

    fn stored_chain_head(&self) -> Option<Head> {
        let segment = self.segment_set.segments().pop()?;
        let extent = segment.read_lock_extent();
        Some(Head { index: extent.last, hash: extent.head })
    }

    /// Aligns the history with the hash chain head that the replicated state expects, by truncating
    /// records or by reporting a gap.
    fn align_to_expected_chain_head(
        &mut self,
        expected: Head,
        keep_beyond: bool,
        opened: &mut OpenReport,
    ) -> Result<(), HistoryError> {
        let here = self.stored_chain_head().unwrap_or(Head::EMPTY);
        if here.index >= expected.index {
            if self.segment_set.segment_for_record(expected.index).is_some() {
                self.verify_record_hash(expected.index, &expected.hash)?;
            }
            if keep_beyond && here.index > expected.index {
                return Ok(());
            }
            opened.cut_records = self.truncate_after(expected.index)?;
        } else {
            opened.missing = Some((here.index + 1, expected.index));
        }
        self.head = Some(expected);
        Ok(())
    }

    /// Checks that the record at `index` has this hash, if it is stored.
    pub(in crate::history) fn verify_record_hash(
        &self,
        index: u64,
        hash: &Hash,
    ) -> Result<(), HistoryError> {
        let block = self.segment_set.block_for_record(index)?;
        match block.as_ref().and_then(|block| block.stored_record(index)) {
            Some(stored) if stored.this != *hash => Err(HistoryError::Forked { index }),
            Some(_) | None => Ok(()),
        }
    }

    /// Removes every record above `index`, and returns their number.
    fn truncate_after(&mut self, index: u64) -> Result<u64, HistoryError> {
        let mut removed = 0;
        let mut segments = self.segment_set.segments();
        while let Some(segment) = segments.pop_if(|segment| segment.first > index) {
            removed += segment.last_index() + 1 - segment.first;
            remove_if_exists(&index_path(&self.segment_set.folder, segment.first))?;
            remove_if_exists(&segment.path)?;
        }
        if let Some(segment) = segments.last().filter(|segment| segment.last_index() > index) {
            removed += segment.last_index() - index;
            self.truncate_segment(segment, index)?;
        }
        if removed > 0 {
            self.segment_set.update(|list| *list = segments, true);
            sync_folder(&self.segment_set.folder)?;
        }
        Ok(removed)
    }

    fn truncate_segment(&mut self, segment: &Segment, index: u64) -> Result<(), HistoryError> {
        let file = open_writable(&segment.path)?;
        segment.unseal()?;
        remove_if_exists(&index_path(&self.segment_set.folder, segment.first))?;
        let Some(location) = segment.block_location(index)? else {
            return Ok(());
        };
        let block = segment.read_block(&file, location)?;
        let kept: Vec<_> = block.records().take_while(|kept| kept.index <= index).collect();
        let head = kept.last().map_or(GENESIS, |kept| kept.this);
        let previous = kept.first().map_or(GENESIS, |kept| kept.previous);
        let records = kept.iter().map(|kept| (kept.this, kept.body()));
        let bytes = HistoryRecordBlock::from_records(location.first, previous, records)
            .encode(location.offset, &mut self.compressor)
            .map_err(HistoryError::io("compress for", &segment.path))?;
        file.write_all_at(&bytes, location.offset)
            .map_err(HistoryError::io("write", &segment.path))?;
        let end = location.offset + bytes.len() as u64;
        file.set_len(end)
            .and_then(|()| file.sync_all())
            .map_err(HistoryError::io("cut", &segment.path))?;
        segment.update_extent(|extent| {
            extent.locations.retain(|other| other.offset <= location.offset);
            (extent.last, extent.head, extent.bytes) = (index, head, end);
        });
        Ok(())
    }

    /// Reopens the newest segment for appending, unless it is sealed, full or followed by a gap.
    fn reopen_newest_segment(&mut self) -> Result<(), HistoryError> {
        let newest = self.segment_set.segments().pop();
        let Some(segment) = newest.filter(|segment| segment.index_file_if_sealed().is_none())
        else {
            return Ok(());
        };
        let last = segment.last_index();
        let bytes = segment.read_lock_extent().bytes;
        let file = open_writable(&segment.path)?;
        // Sync any data that a crash left unsynced, before appending to this segment or the next
        // segment.
        file.sync_data().map_err(HistoryError::io("sync", &segment.path))?;
        if self.head.is_some_and(|head| head.index == last) && bytes < self.segment_bytes {
            self.durable_to = bytes;
            self.open = Some((segment, file));
        }
        Ok(())
    }

    /// Returns those `entries` that are not stored yet. Fails if an entry is already stored with a
    /// different hash.
    pub(in crate::history) fn filter_new_records(
        &self,
        entries: Vec<RecordToAppend>,
    ) -> Result<Vec<RecordToAppend>, HistoryError> {
        let newest = self.head.map_or(0, |head| head.index);
        if entries.first().is_none_or(|entry| entry.index > newest) {
            return Ok(entries);
        }
        let (old, new): (Vec<_>, Vec<_>) =
            entries.into_iter().partition(|entry| entry.index <= newest);
        for entry in &old {
            self.verify_record_hash(entry.index, &entry.this)?;
        }
        Ok(new)
    }

    /// Appends the records as one block, and returns that block.
    ///
    /// # Errors
    /// [`HistoryError::OutOfOrder`] or [`HistoryError::Forked`] if the records do not follow the
    /// newest one, or an I/O error. After an error other than a full disk, nothing more may be
    /// appended.
    pub(in crate::history) fn append(
        &mut self,
        entries: &[RecordToAppend],
    ) -> Result<Arc<HistoryRecordBlock>, HistoryError> {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else {
            return Err(HistoryError::OutOfOrder { index: 0, expected: 1 });
        };
        self.check_continuity(entries)?;
        if self.open.is_none() {
            self.create_segment(first)?;
        }
        let records = entries.iter().map(|entry| (entry.this, Some(&*entry.canonical)));
        let block = HistoryRecordBlock::from_records(first.index, first.previous, records);
        let Some((segment, file)) = &self.open else {
            return Err(HistoryError::OutOfOrder { index: first.index, expected: 0 });
        };
        let bytes = block
            .encode(self.durable_to, &mut self.compressor)
            .map_err(HistoryError::io("compress for", &segment.path))?;
        let offset = segment.read_lock_extent().bytes;
        file.write_all_at(&bytes, offset).map_err(HistoryError::io("write", &segment.path))?;
        segment.update_extent(|extent| {
            extent.locations.push(BlockLocation { first: first.index, offset });
            extent.bytes = offset + bytes.len() as u64;
            (extent.last, extent.head) = (last.index, last.this);
        });
        self.head = Some(Head { index: last.index, hash: last.this });
        let block = Arc::new(block);
        self.segment_set.cache_block(Arc::clone(&block));
        Ok(block)
    }

    fn check_continuity(&self, entries: &[RecordToAppend]) -> Result<(), HistoryError> {
        let mut head = self.head;
        for entry in entries {
            if let Some(head) = head {
                let expected = head.index + 1;
                if entry.index != expected {
                    return Err(HistoryError::OutOfOrder { index: entry.index, expected });
                }
                if entry.previous != head.hash {
                    return Err(HistoryError::Forked { index: head.index });
                }
            }
            head = Some(Head { index: entry.index, hash: entry.this });
        }
        Ok(())
    }

    fn create_segment(&mut self, entry: &RecordToAppend) -> Result<(), HistoryError> {
        let folder = self.segment_set.folder.clone();
        let path = segment_path(&folder, entry.index);
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path)
            .map_err(HistoryError::io("create", &path))?;
        sync_folder(&folder)?;
        let extent = SegmentMetadata {
            previous: entry.previous,
            last: entry.index - 1,
            head: entry.previous,
            bytes: 0,
            locations: Vec::new(),
            sealed: None,
        };
        let segment = Arc::new(Segment::new(&folder, entry.index, extent));
        self.segment_set.update(|list| list.push(Arc::clone(&segment)), false);
        self.durable_to = 0;
        self.open = Some((segment, file));
        Ok(())
    }

    /// Makes everything appended durable.
    ///
    /// # Errors
    /// An I/O error. The segment must then not be reported as durable.
    pub(in crate::history) fn sync(&mut self) -> Result<(), HistoryError> {
        if let Some((segment, file)) = &self.open {
            let bytes = segment.read_lock_extent().bytes;
            if self.durable_to < bytes {
                file.sync_data().map_err(HistoryError::io("sync", &segment.path))?;
                self.durable_to = bytes;
            }
        }
        Ok(())
    }

    /// Syncs and closes the open segment if it is full, so that it can be sealed. Returns whether
    /// it was closed.
    pub(in crate::history) fn close_if_full(&mut self) -> Result<bool, HistoryError> {
        let full = |(segment, _): &(Arc<Segment>, File)| {
            segment.read_lock_extent().bytes >= self.segment_bytes
        };
        if !self.open.as_ref().is_some_and(full) {
            return Ok(false);
        }
        self.sync()?;
        self.open = None;
        Ok(true)
    }

    /// The size of the open segment in bytes.
    pub(in crate::history) fn open_segment_size(&self) -> u64 {
        self.open.as_ref().map_or(0, |(segment, _)| segment.read_lock_extent().bytes)
    }

    /// The first record that no index file covers.
    pub(in crate::history) fn first_unsealed_record(&self) -> u64 {
        let segments = self.segment_set.segments();
        let unsealed = segments.iter().find(|segment| segment.index_file_if_sealed().is_none());
        let next = || segments.last().map_or(0, |segment| segment.last_index() + 1);
        unsealed.map_or_else(next, |segment| segment.first)
    }

    /// The segments that no longer grow and are not sealed, oldest first.
    pub(in crate::history) fn segments_to_seal(&self) -> Vec<Arc<Segment>> {
        let open = self.open.as_ref().map(|(segment, _)| segment.first);
        let mut segments = self.segment_set.segments();
        segments.retain(|own| Some(own.first) != open && own.index_file_if_sealed().is_none());
        segments
    }
}

fn open_writable(path: &Path) -> Result<File, HistoryError> {
    OpenOptions::new().read(true).write(true).open(path).map_err(HistoryError::io("open", path))
}

pub(in crate::history) fn remove_if_exists(path: &Path) -> Result<(), HistoryError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(HistoryError::io("remove", path)(error))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Loads the segments of the directory, oldest first. Truncates a torn tail and removes temporary
/// files.
fn load_segments(
    folder: &Path,
    opened: &mut OpenReport,
) -> Result<Vec<Arc<Segment>>, HistoryError> {
    remove_temp_files(folder)?;
    let files = list_segment_first_indexes(folder)?;
    retention::remove_orphan_index_files(folder, &list_folder(folder)?, &files)?;
    let mut segments: Vec<Arc<Segment>> = Vec::with_capacity(files.len());
    for (nth, first) in files.iter().enumerate() {
        let tail = nth + 1 == files.len();
        let path = segment_path(folder, *first);
        let bytes = fs::metadata(&path).map_err(HistoryError::io("read", &path))?.len();
        let sealed = IndexFile::open(&index_path(folder, *first), bytes)?;
        let extent = match sealed {
            Some(sealed) => SegmentMetadata {
                previous: sealed.footer.previous,
                last: sealed.footer.last,
                head: sealed.footer.head,
                bytes,
                locations: Vec::new(),
                sealed: Some(Arc::new(sealed)),
            },
            None => scan_and_repair_segment(&path, *first, tail, opened)?,
        };
        let overlap = segments.last().is_some_and(|before| before.last_index() >= *first);
        if overlap {
            return Err(HistoryError::damaged(&path, 0, "the segment before it has its records"));
        }
        if extent.last < *first {
            remove_if_exists(&path)?;
            continue;
        }
        opened.unindexed += usize::from(!tail && extent.sealed.is_none());
        segments.push(Arc::new(Segment::new(folder, *first, extent)));
    }
    Ok(segments)
}

fn scan_and_repair_segment(
    path: &Path,
    first: u64,
    tail: bool,
    opened: &mut OpenReport,
) -> Result<SegmentMetadata, HistoryError> {
    let scan = scan::scan_segment(path, first, tail)?;
    if scan.torn > 0 {
        opened.torn_bytes = scan.torn;
        let file = open_writable(path)?;
        file.set_len(scan.bytes)
            .and_then(|()| file.sync_all())
            .map_err(HistoryError::io("cut", path))?;
    }
    Ok(SegmentMetadata {
        previous: scan.previous,
        last: scan.last,
        head: scan.head,
        bytes: scan.bytes,
        locations: scan.locations,
        sealed: None,
    })
}

/// Returns the index of the first record of each segment file in the directory, sorted.
pub(in crate::history) fn list_segment_first_indexes(
    folder: &Path,
) -> Result<Vec<u64>, HistoryError> {
    let mut firsts = Vec::new();
    for path in list_folder(folder)? {
        let first = path.file_stem().and_then(|stem| stem.to_str()?.parse::<u64>().ok());
        if path.extension().is_some_and(|extension| extension == "seg") {
            firsts.extend(first);
        }
    }
    firsts.sort_unstable();
    Ok(firsts)
}

pub(in crate::history) fn list_folder(folder: &Path) -> Result<Vec<PathBuf>, HistoryError> {
    let entries = fs::read_dir(folder).map_err(HistoryError::io("list", folder))?;
    let paths = entries.map(|entry| entry.map(|entry| entry.path()));
    paths.collect::<Result<_, _>>().map_err(HistoryError::io("list", folder))
}

/// Removes the temporary files that a crash left behind.
fn remove_temp_files(folder: &Path) -> Result<(), HistoryError> {
    let draft = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "tmp");
    list_folder(folder)?
        .iter()
        .filter(|path| draft(path))
        .try_for_each(|path| remove_if_exists(path))
}
