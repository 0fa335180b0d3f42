//! Checksummed snapshot files, each with the complete applied state at an index. The newest two are
//! retained.
//!
//! A file with its final name is always complete. It is written under a temporary name, synced and
//! renamed, and then the directory is synced. The body is opaque. The daemon writes snapshots with
//! [`SnapshotWriter`], and recovery calls [`load_newest_intact`]. The caller decides when a
//! snapshot is due, and compacts the log after [`SnapshotWriter::finish`].
//!
//! ```text
//! 0     head    magic 8 | format 4 | head bytes 4 | index 8 | term 8 | body bytes 8 |
//!               voters 4 | learners 4 | raft ids 8 each | crc32c 4
//! 4096  chunks  of 1 MiB (the last one shorter): crc32c 4 | bytes
//! ```
//!
//! A chunk's checksum is seeded with its number, so that swapped chunks are detected.

use crate::io_traits::{Disk, DiskError, OpenFileHandle, RaftFileOpenMode};
use crate::log_types::RaftLogPosition;
use crate::membership::RaftMembership;
use crate::raft_log::{RaftLogFinding, RaftLogFindingKind};
use std::collections::BTreeSet;

/// Size of a chunk, which is also the unit of a snapshot transfer.
pub const CHUNK_BYTES: usize = 1 << 20;
/// Number of snapshots retained, so that there is a fallback if the newest one is corrupt.
pub const SNAPSHOTS_KEPT: usize = 2;

/// One long sync at the end would hold up the syncs of the log, which shares the disk.
const CHUNKS_PER_SYNC: u32 = 4;

const MAGIC: &[u8; 8] = b"TBSNAPSH";
const FORMAT: u32 = 1;
const HEAD_BYTES: usize = 4096;
const HEAD_FIXED: usize = 48;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SnapshotMeta {
    /// Index and term of the last applied entry.
    pub position: RaftLogPosition,
    /// The members at that index.
    pub membership: RaftMembership,
}

/// A snapshot in memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    pub meta: SnapshotMeta,
    /// The state, opaque to this crate.
    pub body: Vec<u8>,
}

#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The snapshot could not be written. Older ones are untouched.
    #[error("snapshot {path} could not be written")]
    Write {
        /// Path of the file.
        path: String,
        #[source]
        source: DiskError,
    },
    /// The folder or a file could not be read.
    #[error("snapshot {path} could not be read")]
    Read {
        /// Path of the file.
        path: String,
        #[source]
        source: DiskError,
    },
    /// The file's content is not what was written.
    #[error("snapshot {path} is damaged: {reason}")]
    Damaged {
        /// Path of the file.
        path: String,
        /// Describes the check that failed.
        reason: &'static str,
    },
    /// A later software version wrote the snapshot. Recovery does not fall back to an older
    /// snapshot, because the log may have been compacted beyond that snapshot.
    #[error("snapshot {path} has format {found}; this version reads format {FORMAT}")]
    Format {
        /// Path of the file.
        path: String,
        /// The file's format version.
        found: u32,
    },
}

impl SnapshotError {
    /// The finding for a snapshot that is corrupt or unreadable.
    pub fn to_corruption_finding(&self) -> Option<RaftLogFinding> {
        let (path, what) = match self {
            Self::Damaged { path, reason: what } => {
                (path, format!("the snapshot is damaged: {what}"))
            }
            Self::Read { path, source: DiskError::Io { source, .. } } => {
                (path, format!("the disk does not give the snapshot: {source}"))
            }
            _ => return None,
        };
        let kind = RaftLogFindingKind::SnapshotUnreadable;
        Some(RaftLogFinding { kind, path: path.clone(), offset: 0, description: what })
    }
}

/// Path of the snapshot at an index.
pub fn snapshot_path(folder: &str, index: u64) -> String {
    format!("{folder}/snap-{index:020}")
}

/// Writes one snapshot piece by piece, so that a large state needs no second copy.
#[derive(Debug)]
pub struct SnapshotWriter<D: Disk> {
    disk: D,
    folder: String,
    temporary: String,
    file: OpenFileHandle,
    meta: SnapshotMeta,
    body_bytes: u64,
    offset: u64,
    chunk: Vec<u8>,
    chunks: u32,
    is_renamed: bool,
}

impl<D: Disk> Drop for SnapshotWriter<D> {
    /// Deletes an unfinished file, because the disk may be full.
    fn drop(&mut self) {
        if !self.is_renamed {
            self.disk.close(self.file);
            // If the removal fails, the next snapshot removes the file.
            let _ = self.disk.remove(&self.temporary);
        }
    }
}

impl<D: Disk> SnapshotWriter<D> {
    /// Begins a snapshot in `folder`, which is created if need be. Leftovers of interrupted
    /// snapshots are deleted.
    pub fn begin(mut disk: D, folder: &str, meta: SnapshotMeta) -> Result<Self, SnapshotError> {
        let temporary = format!("{folder}/writing-{:020}", meta.position.index);
        let failed = |source| SnapshotError::Write { path: temporary.clone(), source };
        disk.create_folder(folder).map_err(failed)?;
        let names = disk.list_files(folder).map_err(failed)?;
        remove_files(&mut disk, folder, names.iter().filter(|name| is_temporary_file_name(name)))
            .map_err(failed)?;
        let file = disk.open(&temporary, RaftFileOpenMode::Create).map_err(failed)?;
        Ok(SnapshotWriter {
            disk,
            folder: folder.to_owned(),
            temporary,
            file,
            meta,
            body_bytes: 0,
            offset: HEAD_BYTES as u64,
            chunk: Vec::with_capacity(CHUNK_BYTES + 4),
            chunks: 0,
            is_renamed: false,
        })
    }

    /// Adds a piece of the body, of any size.
    pub fn append_body(&mut self, mut piece: &[u8]) -> Result<(), SnapshotError> {
        self.body_bytes += piece.len() as u64;
        while !piece.is_empty() {
            let remaining = CHUNK_BYTES - self.chunk.len().saturating_sub(4);
            let (now, later) = piece.split_at(remaining.min(piece.len()));
            if self.chunk.is_empty() {
                self.chunk.extend_from_slice(&[0; 4]);
            }
            self.chunk.extend_from_slice(now);
            piece = later;
            if self.chunk.len() == CHUNK_BYTES + 4 {
                self.write_chunk()?;
            }
        }
        Ok(())
    }

    /// Makes the snapshot durable under its final name and removes all but the newest
    /// [`SNAPSHOTS_KEPT`]. The log may be compacted only after this call, and only up to the older
    /// snapshot's index ([`oldest_retained_index`]).
    pub fn finish(mut self) -> Result<SnapshotMeta, SnapshotError> {
        if !self.chunk.is_empty() {
            self.write_chunk()?;
        }
        let path = snapshot_path(&self.folder, self.meta.position.index);
        self.sync_and_rename(&path).map_err(|source| SnapshotError::Write { path, source })?;
        Ok(std::mem::take(&mut self.meta))
    }

    fn sync_and_rename(&mut self, path: &str) -> Result<(), DiskError> {
        let head = encode_header(&self.meta, self.body_bytes);
        self.disk.write_at(self.file, 0, &head)?;
        self.disk.crash_point("snapshot.sync.before")?;
        self.disk.sync(self.file)?;
        self.disk.close(self.file);
        self.disk.crash_point("snapshot.rename.before")?;
        self.disk.rename(&self.temporary, path)?;
        self.is_renamed = true;
        self.disk.sync_folder(&self.folder)?;
        self.disk.crash_point("snapshot.rename.after")?;
        remove_old_snapshots(&mut self.disk, &self.folder)
    }

    fn write_chunk(&mut self) -> Result<(), SnapshotError> {
        let crc = chunk_crc(self.chunks, &self.chunk[4..]);
        self.chunk[..4].copy_from_slice(&crc.to_le_bytes());
        let failed = |source| SnapshotError::Write { path: self.temporary.clone(), source };
        self.disk.write_at(self.file, self.offset, &self.chunk).map_err(failed)?;
        self.offset += self.chunk.len() as u64;
        self.chunks += 1;
        self.chunk.clear();
        if self.chunks.is_multiple_of(CHUNKS_PER_SYNC) {
            self.disk.sync(self.file).map_err(failed)?;
        }
        Ok(())
    }
}

impl<D: Disk> std::io::Write for SnapshotWriter<D> {
    fn write(&mut self, piece: &[u8]) -> std::io::Result<usize> {
        self.append_body(piece).map(|()| piece.len()).map_err(std::io::Error::other)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Writes a snapshot whose body is in memory.
pub fn save<D: Disk>(
    disk: D,
    folder: &str,
    meta: SnapshotMeta,
    body: &[u8],
) -> Result<SnapshotMeta, SnapshotError> {
    let mut writer = SnapshotWriter::begin(disk, folder, meta)?;
    writer.append_body(body)?;
    writer.finish()
}

#[derive(Debug, Default)]
pub struct SnapshotLoadResult {
    /// The newest intact snapshot.
    pub snapshot: Option<Snapshot>,
    /// A finding for each newer snapshot that is corrupt or unreadable.
    pub findings: Vec<RaftLogFinding>,
}

/// Loads the newest intact snapshot in `folder`, skipping corrupt and unreadable ones. If none is
/// intact and one had a read error, returns that error, because the read may succeed at the next
/// start.
pub fn load_newest_intact<D: Disk>(
    disk: &mut D,
    folder: &str,
) -> Result<SnapshotLoadResult, SnapshotError> {
    let mut loaded = SnapshotLoadResult::default();
    let mut read_error = None;
    for index in list_snapshot_indices(disk, folder)?.into_iter().rev() {
        match read_and_verify(disk, &snapshot_path(folder, index)) {
            Ok(snapshot) => {
                loaded.snapshot = Some(snapshot);
                return Ok(loaded);
            }
            Err(error) => {
                let Some(finding) = error.to_corruption_finding() else { return Err(error) };
                loaded.findings.push(finding);
                if let SnapshotError::Read { .. } = error {
                    read_error = Some(error);
                }
            }
        }
    }
    read_error.map_or(Ok(loaded), Err)
}

/// The index of the oldest retained snapshot. The log can safely be compacted up to this index.
pub fn oldest_retained_index<D: Disk>(
    disk: &mut D,
    folder: &str,
) -> Result<Option<u64>, SnapshotError> {
    Ok(list_snapshot_indices(disk, folder)?.first().copied())
}

/// Reads one snapshot file and verifies its header and all chunk checksums.
pub fn read_and_verify<D: Disk>(disk: &mut D, path: &str) -> Result<Snapshot, SnapshotError> {
    let failed = |source| SnapshotError::Read { path: path.to_owned(), source };
    let unusable = |why| match why {
        SnapshotDefect::Damaged(what) => {
            SnapshotError::Damaged { path: path.to_owned(), reason: what }
        }
        SnapshotDefect::Format(found) => SnapshotError::Format { path: path.to_owned(), found },
    };
    let file = disk.open(path, RaftFileOpenMode::Read).map_err(failed)?;
    let content = read_and_decode_file(disk, file);
    disk.close(file);
    content.map_err(failed)?.map_err(unusable)
}

enum SnapshotDefect {
    Damaged(&'static str),
    Format(u32),
}

type DecodedSnapshot = Result<Snapshot, SnapshotDefect>;

fn read_and_decode_file<D: Disk>(
    disk: &mut D,
    file: OpenFileHandle,
) -> Result<DecodedSnapshot, DiskError> {
    let file_len = disk.file_len(file)?;
    let mut head = vec![0; HEAD_BYTES];
    if disk.read_at(file, 0, &mut head)? < HEAD_BYTES {
        return Ok(Err(SnapshotDefect::Damaged("it is shorter than a head")));
    }
    let Some((meta, body_bytes)) = decode_header(&head) else {
        return Ok(Err(match format_version(&head) {
            Some(found) if found != FORMAT => SnapshotDefect::Format(found),
            _ => SnapshotDefect::Damaged("its head does not pass"),
        }));
    };
    let chunks = body_bytes.div_ceil(CHUNK_BYTES as u64);
    if file_len != HEAD_BYTES as u64 + body_bytes + 4 * chunks {
        return Ok(Err(SnapshotDefect::Damaged("its length is wrong")));
    }
    let mut body = Vec::with_capacity(body_bytes as usize);
    let mut chunk = Vec::new();
    for number in 0..chunks {
        let left = body_bytes - number * CHUNK_BYTES as u64;
        chunk.resize(left.min(CHUNK_BYTES as u64) as usize + 4, 0);
        let offset = HEAD_BYTES as u64 + number * (CHUNK_BYTES as u64 + 4);
        let read = disk.read_at(file, offset, &mut chunk)?;
        let crc = chunk_crc(number as u32, &chunk[4..]);
        if read < chunk.len() || chunk[..4] != crc.to_le_bytes() {
            return Ok(Err(SnapshotDefect::Damaged("a chunk does not pass")));
        }
        body.extend_from_slice(&chunk[4..]);
    }
    Ok(Ok(Snapshot { meta, body }))
}

fn chunk_crc(number: u32, bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&number.to_le_bytes()), bytes)
}

/// The indices of the snapshots in `folder`, oldest first. The files are not verified.
pub fn list_snapshot_indices<D: Disk>(
    disk: &mut D,
    folder: &str,
) -> Result<Vec<u64>, SnapshotError> {
    let names = disk
        .list_files(folder)
        .map_err(|source| SnapshotError::Read { path: folder.to_owned(), source })?;
    let index = |name: &String| name.strip_prefix("snap-")?.parse().ok();
    let indices: BTreeSet<u64> = names.iter().filter_map(index).collect();
    Ok(indices.into_iter().collect())
}

fn remove_old_snapshots<D: Disk>(disk: &mut D, folder: &str) -> Result<(), DiskError> {
    let names = disk.list_files(folder)?;
    let snapshots = names.iter().filter(|name| name.starts_with("snap-")).count();
    let excess = snapshots.saturating_sub(SNAPSHOTS_KEPT);
    let old = names.iter().filter(|name| name.starts_with("snap-")).take(excess);
    remove_files(disk, folder, old)
}

fn is_temporary_file_name(name: &str) -> bool {
    name.starts_with("writing-")
}

fn remove_files<'a, D: Disk>(
    disk: &mut D,
    folder: &str,
    names: impl Iterator<Item = &'a String>,
) -> Result<(), DiskError> {
    let mut removed = false;
    for name in names {
        disk.remove(&format!("{folder}/{name}"))?;
        removed = true;
    }
    if removed { disk.sync_folder(folder) } else { Ok(()) }
}

fn encode_header(meta: &SnapshotMeta, body_bytes: u64) -> Vec<u8> {
    let mut head = Vec::with_capacity(HEAD_BYTES);
    let ids = meta.membership.voters.iter().chain(&meta.membership.learners);
    let head_bytes = HEAD_FIXED + 8 * ids.clone().count() + 4;
    head.extend_from_slice(MAGIC);
    head.extend_from_slice(&FORMAT.to_le_bytes());
    head.extend_from_slice(&(head_bytes as u32).to_le_bytes());
    head.extend_from_slice(&meta.position.index.to_le_bytes());
    head.extend_from_slice(&meta.position.term.to_le_bytes());
    head.extend_from_slice(&body_bytes.to_le_bytes());
    head.extend_from_slice(&(meta.membership.voters.len() as u32).to_le_bytes());
    head.extend_from_slice(&(meta.membership.learners.len() as u32).to_le_bytes());
    for id in ids {
        head.extend_from_slice(&id.to_le_bytes());
    }
    head.extend_from_slice(&crc32c::crc32c(&head).to_le_bytes());
    assert!(head.len() <= HEAD_BYTES, "7 voters and 64 learners fit into the head");
    head.resize(HEAD_BYTES, 0);
    head
}

/// Returns the format version of an intact head. In every format, the head starts with the magic,
/// the version and its own length, and ends with its checksum.
fn format_version(head: &[u8]) -> Option<u32> {
    let word = |at: usize| Some(u32::from_le_bytes(head.get(at..at + 4)?.try_into().ok()?));
    let crc_at = (word(12)? as usize).checked_sub(4)?;
    let is_intact = head.get(..8)? == MAGIC && word(crc_at)? == crc32c::crc32c(head.get(..crc_at)?);
    if is_intact { word(8) } else { None }
}

fn decode_header(head: &[u8]) -> Option<(SnapshotMeta, u64)> {
    let word = |at: usize| Some(u32::from_le_bytes(head.get(at..at + 4)?.try_into().ok()?));
    let long = |at: usize| Some(u64::from_le_bytes(head.get(at..at + 8)?.try_into().ok()?));
    let head_bytes = word(12)? as usize;
    if format_version(head)? != FORMAT {
        return None;
    }
    let voters = word(40)? as usize;
    let learners = word(44)? as usize;
    if HEAD_FIXED + 8 * (voters + learners) + 4 != head_bytes {
        return None;
    }
    let ids = |from: usize, count: usize| -> Option<BTreeSet<u64>> {
        (from..from + count).map(|nth| long(HEAD_FIXED + 8 * nth)).collect()
    };
    let membership = RaftMembership { voters: ids(0, voters)?, learners: ids(voters, learners)? };
    let position = RaftLogPosition { index: long(16)?, term: long(24)? };
    Some((SnapshotMeta { position, membership }, long(32)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io_traits::memory_disk::{MemDisk, SimulatedCrashMode};

    fn meta(index: u64) -> SnapshotMeta {
        let membership = RaftMembership {
            voters: BTreeSet::from([65_537, 131_073]),
            learners: BTreeSet::from([196_609]),
        };
        SnapshotMeta { position: RaftLogPosition { index, term: 3 }, membership }
    }

    fn body(bytes: usize) -> Vec<u8> {
        (0..bytes).map(|nth| (nth * 7 + nth / 1000) as u8).collect()
    }

    #[test]
    fn a_snapshot_survives_a_power_cut_and_two_are_kept() {
        let disk = MemDisk::new();
        for (index, bytes) in [(5, 0), (9, CHUNK_BYTES), (12, 2 * CHUNK_BYTES + 17)] {
            save(disk.clone(), "snapshots", meta(index), &body(bytes)).unwrap();
        }
        disk.crash_and_restart(SimulatedCrashMode::LoseAll);
        let loaded = load_newest_intact(&mut disk.clone(), "snapshots").unwrap();
        let snapshot = loaded.snapshot.unwrap();
        assert_eq!(snapshot, Snapshot { meta: meta(12), body: body(2 * CHUNK_BYTES + 17) });
        assert_eq!(oldest_retained_index(&mut disk.clone(), "snapshots").unwrap(), Some(9));
    }

    #[test]
    fn a_corrupt_snapshot_is_reported_and_the_older_one_is_loaded() {
        for offset in [0, 20, 4096, 4096 + 77, 4096 + 4 + CHUNK_BYTES as u64 + 1] {
            let disk = MemDisk::new();
            save(disk.clone(), "snapshots", meta(5), &body(100)).unwrap();
            save(disk.clone(), "snapshots", meta(9), &body(CHUNK_BYTES + 100)).unwrap();
            assert!(disk.flip_bit(&snapshot_path("snapshots", 9), offset, 6));
            let loaded = load_newest_intact(&mut disk.clone(), "snapshots").unwrap();
            assert_eq!(loaded.snapshot.map(|one| one.meta.position.index), Some(5));
            assert_eq!(loaded.findings.len(), 1);
            assert_eq!(loaded.findings[0].kind, RaftLogFindingKind::SnapshotUnreadable);
        }
    }

    #[test]
    fn a_snapshot_of_a_later_format_is_an_error_without_fallback() {
        let disk = MemDisk::new();
        save(disk.clone(), "snapshots", meta(5), &body(100)).unwrap();
        save(disk.clone(), "snapshots", meta(9), &body(100)).unwrap();
        let mut head = encode_header(&meta(9), 100);
        head[8] = 2;
        let crc_at = HEAD_FIXED + 8 * 3;
        let crc = crc32c::crc32c(&head[..crc_at]).to_le_bytes();
        head[crc_at..crc_at + 4].copy_from_slice(&crc);
        let path = snapshot_path("snapshots", 9);
        let rest = disk.file_content(&path).unwrap().split_off(HEAD_BYTES);
        disk.put_file(&path, &[head, rest].concat());
        let error = load_newest_intact(&mut disk.clone(), "snapshots").unwrap_err().to_string();
        assert!(error.ends_with("has format 2; this version reads format 1"), "{error}");
    }

    #[test]
    fn unfinished_files_are_removed_after_a_full_disk_or_a_crash() {
        let disk = MemDisk::new();
        let left_over = || disk.paths().into_iter().any(|path| path.contains("writing-"));
        disk.set_capacity(Some(2 * CHUNK_BYTES as u64));
        save(disk.clone(), "snapshots", meta(5), &body(3 * CHUNK_BYTES)).unwrap_err();
        assert!(!left_over(), "{:?}", disk.paths());
        disk.set_capacity(None);
        disk.crash_after_mutations(4);
        save(disk.clone(), "snapshots", meta(6), &body(3 * CHUNK_BYTES)).unwrap_err();
        disk.crash_and_restart(SimulatedCrashMode::KeepAll);
        assert!(left_over(), "the stop came while it was written");
        disk.set_capacity(Some(4 * CHUNK_BYTES as u64));
        save(disk.clone(), "snapshots", meta(7), &body(3 * CHUNK_BYTES)).unwrap();
    }

    #[test]
    fn a_crash_at_any_call_leaves_the_old_or_new_snapshot_intact() {
        for calls in 0..12 {
            for stop in [
                SimulatedCrashMode::LoseAll,
                SimulatedCrashMode::KeepAll,
                SimulatedCrashMode::Random(calls),
            ] {
                let disk = MemDisk::new();
                save(disk.clone(), "snapshots", meta(5), &body(100)).unwrap();
                disk.crash_after_mutations(calls);
                let saved = save(disk.clone(), "snapshots", meta(9), &body(3000)).is_ok();
                disk.crash_and_restart(stop);
                let loaded = load_newest_intact(&mut disk.clone(), "snapshots").unwrap();
                assert!(loaded.findings.is_empty(), "{:?}", loaded.findings);
                let index = loaded.snapshot.map(|one| one.meta.position.index);
                assert!(index == Some(9) || (index == Some(5) && !saved), "{index:?}");
            }
        }
    }
}
