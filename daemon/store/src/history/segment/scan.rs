//! Scans a segment file that has no index file, and distinguishes a torn tail from corruption.
//!
//! Only the last segment may end in an invalid block. Valid blocks may still follow that block,
//! because the disk reorders writes. Each block header stores the offset up to which the file was
//! synced. If a later block's header shows that the invalid block had been synced, the file is
//! reported as corrupt. Otherwise nothing from the invalid block on was acknowledged as durable,
//! and the tail is truncated. This runs when the history is opened.

use super::reader::{BlockLocation, SegmentMetadata};
use crate::history::HistoryError;
use crate::history::block_format::{
    FORMATS, HEADER_BYTES, HistoryBlockHeader, HistoryRecordBlock, MAGIC,
};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use tiebeam_proto::chain::{GENESIS, Hash};

#[derive(Debug)]
pub(in crate::history) struct ScanResult {
    pub(in crate::history) locations: Vec<BlockLocation>,
    /// The chain hash that precedes the first record.
    pub(in crate::history) previous: Hash,
    /// The index of the segment's last record. In an empty segment, it is one less than the index
    /// that the first record will have.
    pub(in crate::history) last: u64,
    pub(in crate::history) head: Hash,
    /// Bytes of valid blocks from the start.
    pub(in crate::history) bytes: u64,
    /// Bytes after the valid blocks, which must be truncated.
    pub(in crate::history) torn: u64,
}

impl ScanResult {
    /// Converts the scan result into the metadata of an unsealed segment: its size, last record and
    /// block locations.
    pub(in crate::history) fn into_extent(self) -> SegmentMetadata {
        let ScanResult { locations, previous, last, head, bytes, .. } = self;
        SegmentMetadata { previous, last, head, bytes, locations, sealed: None }
    }
}

/// Reads every block of the file. `tail` says whether the file may end in a torn tail.
pub(in crate::history) fn scan_segment(
    path: &Path,
    first: u64,
    tail: bool,
) -> Result<ScanResult, HistoryError> {
    let mut window = BufferedReader::open(path)?;
    let length = window.length;
    let mut scan = ScanResult {
        locations: Vec::new(),
        previous: GENESIS,
        last: first.saturating_sub(1),
        head: GENESIS,
        bytes: 0,
        torn: 0,
    };
    let mut newest = None;
    while scan.bytes < length {
        let Some((header, _)) = window.read_valid_block(scan.bytes)? else {
            break;
        };
        if header.first != scan.last + 1 {
            let reason = format!("record {} follows {}", header.first, scan.last);
            return Err(HistoryError::damaged(path, scan.bytes, reason));
        }
        if scan.locations.is_empty() {
            scan.previous = header.previous;
        }
        scan.locations.push(BlockLocation { first: header.first, offset: scan.bytes });
        scan.last = header.last_record_index();
        scan.bytes += header.size_on_disk();
        newest = Some(header);
    }
    if let Some(newest) = &newest {
        let at = scan.bytes - newest.size_on_disk();
        let Some((header, stored)) = window.read_valid_block(at)? else {
            return Err(HistoryError::damaged(path, at, "the block is another one now"));
        };
        let block = HistoryRecordBlock::decode(&header, stored);
        scan.head = block.map_err(|what| HistoryError::damaged(path, at, what))?.last_record_hash();
    }
    scan.torn = length - scan.bytes;
    if scan.torn > 0 {
        reject_unless_torn_tail(&mut window, scan.bytes, tail)?;
    }
    Ok(scan)
}

/// Bytes that are read at once.
const WINDOW_BYTES: usize = 1 << 20;

/// A buffered reader for a segment file. It reads large chunks, because a block can be as small as
/// one record and one system call per block would be slow.
struct BufferedReader<'a> {
    file: File,
    path: &'a Path,
    length: u64,
    /// The offset of `bytes` in the file.
    begin: u64,
    bytes: Vec<u8>,
}

impl<'a> BufferedReader<'a> {
    fn open(path: &'a Path) -> Result<BufferedReader<'a>, HistoryError> {
        let file = File::open(path).map_err(HistoryError::io("open", path))?;
        let length = file.metadata().map_err(HistoryError::io("read", path))?.len();
        Ok(BufferedReader { file, path, length, begin: 0, bytes: Vec::new() })
    }

    /// Returns `count` bytes at `offset`, or `None` if the file is too short.
    fn read(&mut self, offset: u64, count: usize) -> Result<Option<&[u8]>, HistoryError> {
        if self.length.saturating_sub(offset) < count as u64 {
            return Ok(None);
        }
        let inside = |window: &Self| {
            let from = usize::try_from(offset.checked_sub(window.begin)?).ok()?;
            let to = from.checked_add(count)?;
            (to <= window.bytes.len()).then_some(from..to)
        };
        if inside(self).is_none() {
            let left = self.length - offset;
            let size = usize::try_from(left).unwrap_or(usize::MAX).min(count.max(WINDOW_BYTES));
            self.bytes.resize(size, 0);
            self.begin = offset;
            let read = self.file.read_exact_at(&mut self.bytes, offset);
            read.map_err(HistoryError::io("read", self.path))?;
        }
        Ok(inside(self).and_then(|range| self.bytes.get(range)))
    }

    /// Header and stored bytes at this offset, if a valid block begins there.
    fn read_valid_block(
        &mut self,
        offset: u64,
    ) -> Result<Option<(HistoryBlockHeader, &[u8])>, HistoryError> {
        let head = self.read(offset, HEADER_BYTES)?.and_then(|bytes| bytes.first_chunk());
        let Some(header) = head.and_then(HistoryBlockHeader::parse) else {
            return Ok(None);
        };
        let stored = self.read(offset + HEADER_BYTES as u64, header.stored_bytes as usize)?;
        Ok(stored.filter(|stored| header.matches_payload(stored)).map(|stored| (header, stored)))
    }
}

/// Checks the bytes after the last valid block. Fails if they are corruption rather than a torn
/// tail.
fn reject_unless_torn_tail(
    window: &mut BufferedReader,
    from: u64,
    tail: bool,
) -> Result<(), HistoryError> {
    let path = window.path;
    let damage = |what: &str| Err(HistoryError::damaged(path, from, what));
    if let Some(format) = unknown_block_format(&window.file, from) {
        let reason = format!("a block has format {format}, which this version does not read");
        return Err(HistoryError::damaged(path, from, reason));
    }
    if !tail {
        return damage("a block in a finished segment is not what was written");
    }
    let mut rest = vec![0; (window.length - from) as usize];
    window.file.read_exact_at(&mut rest, from).map_err(HistoryError::io("read", path))?;
    let mut at = 1;
    while let Some(found) = rest.get(at..).and_then(find_block_magic) {
        at += found;
        if let Some((header, _)) = window.read_valid_block(from + at as u64)? {
            if header.durable_to > from {
                return damage("a block that had been synced is not what was written");
            }
            at += header.size_on_disk() as usize;
        } else {
            at += 1;
        }
    }
    Ok(())
}

/// The format of the block at `offset`, if the block was written in a format that this version does
/// not know.
fn unknown_block_format(file: &File, offset: u64) -> Option<char> {
    let mut begin = [0; MAGIC.len() + 1];
    file.read_exact_at(&mut begin, offset).ok()?;
    let (format, name) = begin.split_last()?;
    // A format byte that differs from a known format in only one bit may be the result of a bit
    // flip. Treat it as corruption, not as an unknown format.
    let is_other = FORMATS.iter().all(|own| (format ^ own).count_ones() > 1);
    let is_named = name == MAGIC && format.is_ascii_alphanumeric();
    (is_named && is_other).then(|| char::from(*format))
}

fn find_block_magic(bytes: &[u8]) -> Option<usize> {
    bytes.windows(MAGIC.len()).position(|window| window == MAGIC)
}
