//! Reads the blocks of one segment file.
//!
//! A segment grows until it is sealed. After that it is immutable, and its index file lists its
//! blocks. Reads use `pread` and need no lock against the writer, because a block enters the block
//! table only after it is completely written. The writer is [`super::writer`].

use super::index::IndexFile;
use super::{index_writer, scan};
use crate::history::HistoryError;
use crate::history::block_format::{HEADER_BYTES, HistoryBlockHeader, HistoryRecordBlock};
use parking_lot::{RwLock, RwLockReadGuard};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tiebeam_proto::chain::Hash;

/// A block's offset and its first record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::history) struct BlockLocation {
    pub(in crate::history) first: u64,
    pub(in crate::history) offset: u64,
}

#[derive(Clone, Debug)]
pub(in crate::history) struct SegmentMetadata {
    /// The chain hash that precedes the first record.
    pub(in crate::history) previous: Hash,
    /// The index of the segment's last record. In an empty segment, it is one less than the index
    /// that the first record will have.
    pub(in crate::history) last: u64,
    /// The hash of the last record.
    pub(in crate::history) head: Hash,
    /// Total size of the completely written blocks.
    pub(in crate::history) bytes: u64,
    /// The location of every block, oldest first. The list is empty once the segment is sealed,
    /// because its index file then holds the locations.
    pub(in crate::history) locations: Vec<BlockLocation>,
    /// The index file, once the segment is sealed.
    pub(in crate::history) sealed: Option<Arc<IndexFile>>,
}

/// A segment of the history.
#[derive(Debug)]
pub(in crate::history) struct Segment {
    /// The index of the first record, which is also the file name.
    pub(in crate::history) first: u64,
    pub(in crate::history) path: PathBuf,
    extent: RwLock<SegmentMetadata>,
}

/// The file of the segment that begins with this record.
pub(in crate::history) fn segment_path(folder: &Path, first: u64) -> PathBuf {
    folder.join(format!("{first:020}.seg"))
}

/// The index file of the segment that begins with this record.
pub(in crate::history) fn index_path(folder: &Path, first: u64) -> PathBuf {
    folder.join(format!("{first:020}.idx"))
}

impl Segment {
    pub(in crate::history) fn new(folder: &Path, first: u64, extent: SegmentMetadata) -> Segment {
        Segment::with_path(segment_path(folder, first), first, extent)
    }

    /// Creates a segment with an explicit path, for a temporary file that is being written.
    pub(in crate::history) fn with_path(
        path: PathBuf,
        first: u64,
        extent: SegmentMetadata,
    ) -> Segment {
        Segment { first, path, extent: RwLock::new(extent) }
    }

    /// Locks the segment's mutable state for reading. Hold the guard only briefly.
    pub(in crate::history) fn read_lock_extent(&self) -> RwLockReadGuard<'_, SegmentMetadata> {
        self.extent.read()
    }

    /// Modifies the segment's mutable state (its size, last record and block locations) under the
    /// write lock.
    pub(in crate::history) fn update_extent<T>(
        &self,
        change: impl FnOnce(&mut SegmentMetadata) -> T,
    ) -> T {
        change(&mut self.extent.write())
    }

    /// Index of the last record.
    pub(in crate::history) fn last_index(&self) -> u64 {
        self.read_lock_extent().last
    }

    /// The index file, if the segment is sealed.
    pub(in crate::history) fn index_file_if_sealed(&self) -> Option<Arc<IndexFile>> {
        self.read_lock_extent().sealed.clone()
    }

    /// Opens the file for reading.
    pub(in crate::history) fn open(&self) -> Result<File, HistoryError> {
        File::open(&self.path).map_err(HistoryError::io("open", &self.path))
    }

    /// The location of the block with this record.
    pub(in crate::history) fn block_location(
        &self,
        index: u64,
    ) -> Result<Option<BlockLocation>, HistoryError> {
        {
            let extent = self.read_lock_extent();
            if index < self.first || index > extent.last {
                return Ok(None);
            }
            if extent.sealed.is_none() {
                let after = extent.locations.partition_point(|place| place.first <= index);
                return Ok(after.checked_sub(1).and_then(|at| extent.locations.get(at)).copied());
            }
        }
        self.verify_or_rebuild_index()?.map_or(Ok(None), |sealed| sealed.block_location(index))
    }

    /// The locations of all blocks, oldest first.
    pub(in crate::history) fn block_locations(&self) -> Result<Vec<BlockLocation>, HistoryError> {
        match self.verify_or_rebuild_index()? {
            Some(sealed) => sealed.block_locations(),
            None => Ok(self.read_lock_extent().locations.clone()),
        }
    }

    /// Reads and decodes the block at `location`.
    pub(in crate::history) fn read_block(
        &self,
        file: &File,
        location: BlockLocation,
    ) -> Result<HistoryRecordBlock, HistoryError> {
        let header = self.read_header(file, location.offset)?;
        if header.first != location.first {
            return Err(HistoryError::damaged(
                &self.path,
                location.offset,
                "another block is here",
            ));
        }
        let mut stored = vec![0; header.stored_bytes as usize];
        file.read_exact_at(&mut stored, location.offset + HEADER_BYTES as u64)
            .map_err(HistoryError::io("read", &self.path))?;
        HistoryRecordBlock::decode(&header, &stored)
            .map_err(|what| HistoryError::damaged(&self.path, location.offset, what))
    }

    fn read_header(&self, file: &File, offset: u64) -> Result<HistoryBlockHeader, HistoryError> {
        let mut bytes = [0; HEADER_BYTES];
        file.read_exact_at(&mut bytes, offset).map_err(HistoryError::io("read", &self.path))?;
        let left = self.read_lock_extent().bytes.saturating_sub(offset);
        HistoryBlockHeader::parse(&bytes)
            .filter(|header| header.size_on_disk() <= left)
            .ok_or_else(|| HistoryError::damaged(&self.path, offset, "no block begins here"))
    }

    /// The index file, if the segment is sealed. Its checksums are verified on first use, and a
    /// corrupt file is rebuilt from the segment.
    pub(in crate::history) fn verify_or_rebuild_index(
        &self,
    ) -> Result<Option<Arc<IndexFile>>, HistoryError> {
        let Some(sealed) = self.index_file_if_sealed() else {
            return Ok(None);
        };
        if sealed.verify_checksums().is_ok() {
            return Ok(Some(sealed));
        }
        tracing::warn!(path = %self.path.display(), "index file damaged; it is made again");
        let scan = scan::scan_segment(&self.path, self.first, false)?;
        let never = std::sync::atomic::AtomicBool::new(false);
        let rebuilt = Arc::new(index_writer::build_index_file(self, &scan.locations, &never)?);
        self.update_extent(|extent| extent.sealed = Some(Arc::clone(&rebuilt)));
        Ok(Some(rebuilt))
    }

    /// Reopens a sealed segment for appending by loading its block table into memory.
    pub(in crate::history) fn unseal(&self) -> Result<(), HistoryError> {
        if self.index_file_if_sealed().is_some() {
            let scan = scan::scan_segment(&self.path, self.first, false)?;
            self.update_extent(|extent| {
                extent.locations = scan.locations;
                extent.sealed = None;
            });
        }
        Ok(())
    }
}
