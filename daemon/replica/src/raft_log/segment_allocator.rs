//! Preallocates segments, either by filling a new file with zeros or by recycling a compacted
//! segment.
//!
//! A segment is created as `spare-…` and renamed to `seg-…` only when both copies of its header are
//! durable. A `seg-…` file without a readable header is therefore always corrupt, and never the
//! result of a crash. Only the log writer uses this module.

use super::segment_format::{HEAD_BYTES, HEAD_OFFSETS, RECORDS_START, RaftSegmentHeader};
use super::segment_scan::segment_path;
use crate::io_traits::{Disk, DiskError, OpenFileHandle, RaftFileOpenMode, Rng};
use std::collections::VecDeque;
use std::ops::Range;

/// Bytes of zeros that one preallocation step writes and syncs. A batch that arrives meanwhile
/// waits for one step, about a millisecond.
const FILL_BYTES: usize = 1 << 20;
/// The buffer for one write of zeros. It is small because Linux caches a file in folios (groups of
/// pages) as large as the writes, and ext4 walks all blocks of a folio at each later append and
/// sync.
static ZEROS: [u8; 16 << 10] = [0; _];
/// Maximum number of compacted segment files that are kept for reuse (spares). Further ones are
/// deleted.
const SPARES_MAX: usize = 2;

/// A segment file whose headers are written, but which has no records yet.
#[derive(Debug)]
pub(crate) struct PreallocatedRaftSegment {
    pub file: OpenFileHandle,
    pub path: String,
    pub sequence: u64,
    pub file_len: u64,
    pub head: RaftSegmentHeader,
    pub head_slot: usize,
}

#[derive(Debug)]
struct PartlyZeroedSegmentFile {
    file: OpenFileHandle,
    path: String,
    filled: u64,
}

/// Creates and recycles segment files.
#[derive(Debug)]
pub(crate) struct RaftSegmentAllocator {
    folder: String,
    segment_bytes: u64,
    spares: Vec<String>,
    filling: Option<PartlyZeroedSegmentFile>,
    /// Preallocated segments that hold no records yet, in sequence order. There is normally at most
    /// one. Startup finds two if a crash tore the first record of a segment, which leaves that
    /// segment empty, after the next segment had been preallocated.
    ready: VecDeque<PreallocatedRaftSegment>,
    next_sequence: u64,
}

impl RaftSegmentAllocator {
    pub(crate) fn new(
        folder: &str,
        segment_bytes: u64,
        next_sequence: u64,
    ) -> RaftSegmentAllocator {
        RaftSegmentAllocator {
            folder: folder.to_owned(),
            segment_bytes,
            spares: Vec::new(),
            filling: None,
            ready: VecDeque::new(),
            next_sequence,
        }
    }

    /// Queues an empty segment that was preallocated before the node restarted.
    pub(crate) fn adopt_prepared_segment(&mut self, prepared: PreallocatedRaftSegment) {
        self.ready.push_back(prepared);
    }

    /// Takes over the unused segment files (`spare-…`) found at startup. Keeps up to `SPARES_MAX`
    /// files of full segment size for reuse, and deletes the rest.
    pub(crate) fn adopt_spare_files<D: Disk>(
        &mut self,
        disk: &mut D,
        spares: Vec<String>,
    ) -> Result<(), DiskError> {
        for path in spares {
            let file = disk.open(&path, RaftFileOpenMode::Read)?;
            let len = disk.file_len(file);
            disk.close(file);
            if len? == self.segment_bytes && self.spares.len() < SPARES_MAX {
                self.spares.push(path);
            } else {
                disk.remove(&path)?;
            }
        }
        Ok(())
    }

    /// Does one bounded step of preparing the next segment. Returns false once the segment is
    /// ready.
    pub(crate) fn preallocate_step<D: Disk>(
        &mut self,
        disk: &mut D,
        rng: &mut dyn Rng,
    ) -> Result<bool, DiskError> {
        if !self.ready.is_empty() {
            return Ok(false);
        }
        if let Some(path) = self.spares.pop() {
            let file = disk.open(&path, RaftFileOpenMode::Write)?;
            self.turn_spare_into_segment(disk, rng, file, &path, true)?;
            return Ok(false);
        }
        let mut filling = match self.filling.take() {
            Some(filling) => filling,
            None => self.create_spare_file(disk)?,
        };
        let left = self.segment_bytes - filling.filled;
        let chunk_len = left.min(FILL_BYTES as u64);
        let filled = write_zeros(disk, filling.file, filling.filled..filling.filled + chunk_len)
            .and_then(|()| disk.sync(filling.file));
        if let Err(error) = filled {
            // Delete the file, because its content is unknown after a failed sync, and because a
            // full disk needs the space for other data. The next call starts a new file.
            disk.close(filling.file);
            let _ = disk.remove(&filling.path);
            return Err(error);
        }
        filling.filled += chunk_len;
        if filling.filled < self.segment_bytes {
            self.filling = Some(filling);
            return Ok(true);
        }
        self.turn_spare_into_segment(disk, rng, filling.file, &filling.path, false)?;
        Ok(false)
    }

    /// Returns the next segment. If none is ready, creates one immediately without zero-filling it,
    /// which makes writes to it slower.
    pub(crate) fn take_next_segment<D: Disk>(
        &mut self,
        disk: &mut D,
        rng: &mut dyn Rng,
    ) -> Result<PreallocatedRaftSegment, DiskError> {
        if self.ready.is_empty() {
            if let Some(path) = self.spares.pop() {
                let file = disk.open(&path, RaftFileOpenMode::Write)?;
                self.turn_spare_into_segment(disk, rng, file, &path, true)?;
            } else {
                let filling = match self.filling.take() {
                    Some(filling) => filling,
                    None => self.create_spare_file(disk)?,
                };
                self.turn_spare_into_segment(disk, rng, filling.file, &filling.path, false)?;
            }
        }
        let path = segment_path(&self.folder, self.next_sequence);
        self.ready.pop_front().ok_or(DiskError::NotFound { path })
    }

    /// Creates the first segment of a new log and zero-fills it immediately.
    pub(crate) fn create_first_segment<D: Disk>(
        &mut self,
        disk: &mut D,
        rng: &mut dyn Rng,
        bytes: u64,
    ) -> Result<PreallocatedRaftSegment, DiskError> {
        let filling = self.create_spare_file(disk)?;
        write_zeros(disk, filling.file, 0..bytes)?;
        self.turn_spare_into_segment(disk, rng, filling.file, &filling.path, false)?;
        self.take_next_segment(disk, rng)
    }

    /// Recycles or removes a segment whose entries are no longer needed. Segments must be dropped
    /// durably, one at a time and oldest first, so that the remaining ones have no gap. The file
    /// may be missing if an earlier call dropped it and then failed to sync the directory.
    pub(crate) fn recycle_or_remove<D: Disk>(
        &mut self,
        disk: &mut D,
        path: &str,
        sequence: u64,
        file_len: u64,
    ) -> Result<(), DiskError> {
        let is_spare = file_len == self.segment_bytes && self.spares.len() < SPARES_MAX;
        let spare = format!("{}/spare-{sequence:020}", self.folder);
        let result = if is_spare { disk.rename(path, &spare) } else { disk.remove(path) };
        let was_there = match result {
            Ok(()) => true,
            Err(DiskError::NotFound { .. }) => false,
            Err(other) => return Err(other),
        };
        disk.sync_folder(&self.folder)?;
        if is_spare && was_there {
            self.spares.push(spare);
        }
        Ok(())
    }

    fn create_spare_file<D: Disk>(
        &mut self,
        disk: &mut D,
    ) -> Result<PartlyZeroedSegmentFile, DiskError> {
        let path = format!("{}/spare-filling", self.folder);
        let file = disk.open(&path, RaftFileOpenMode::Create)?;
        Ok(PartlyZeroedSegmentFile { file, path, filled: 0 })
    }

    fn turn_spare_into_segment<D: Disk>(
        &mut self,
        disk: &mut D,
        rng: &mut dyn Rng,
        file: OpenFileHandle,
        path: &str,
        recycled: bool,
    ) -> Result<(), DiskError> {
        let sequence = self.next_sequence;
        let head = RaftSegmentHeader {
            recycled,
            generation: rng.next_u64(),
            sequence,
            stamp: 1,
            durable_to: RECORDS_START,
        };
        let mut start = vec![0; RECORDS_START as usize];
        for offset in HEAD_OFFSETS {
            start[offset as usize..offset as usize + HEAD_BYTES].copy_from_slice(&head.encode());
        }
        disk.write_at(file, 0, &start)?;
        disk.sync(file)?;
        let segment = segment_path(&self.folder, sequence);
        disk.crash_point("log.segment.before")?;
        disk.rename(path, &segment)?;
        disk.sync_folder(&self.folder)?;
        let file_len = disk.file_len(file)?;
        let path = segment;
        self.ready.push_back(PreallocatedRaftSegment {
            file,
            path,
            sequence,
            file_len,
            head,
            head_slot: 0,
        });
        self.next_sequence += 1;
        Ok(())
    }
}

fn write_zeros<D: Disk>(
    disk: &mut D,
    file: OpenFileHandle,
    range: Range<u64>,
) -> Result<(), DiskError> {
    let end = range.end;
    range
        .step_by(ZEROS.len())
        .try_for_each(|at| disk.write_at(file, at, &ZEROS[..ZEROS.len().min((end - at) as usize)]))
}
