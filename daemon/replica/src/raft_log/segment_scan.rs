//! Scans the segments of a log and distinguishes valid entries, a torn tail and corruption.
//!
//! The scan is read-only, and is called by [`super::RaftLogWriter::open`] and [`super::verify`]. A
//! segment's header stores the offset up to which its records are durable (the watermark). An
//! invalid record after the watermark is a torn tail, and one before it is corruption. A segment is
//! fully durable before the next segment's first record is written. That record, the link, stores
//! the earlier segment's end offset and last checksum.

use super::replay::RaftLogReplayState;
use super::segment_format::{
    FORMAT, HEAD_BYTES, HEAD_OFFSETS, RECORD_HEADER, RECORDS_START, RaftLogRecordHeader,
    RaftLogRecordKind, RaftSegmentHeader, RaftSegmentLinkRecord,
};
use super::{RaftLogCorruption, RaftLogCorruptionReason, RaftLogFinding, RaftLogFindingKind};
use crate::io_traits::{Disk, DiskError, OpenFileHandle, RaftFileOpenMode};
use crate::log_types::RaftLogPosition;

/// Bytes read at once.
const WINDOW_BYTES: usize = 1 << 20;
/// A run of this many zeros marks the end of a torn tail. It affects only the reported size of the
/// tail.
const ZERO_RUN_BYTES: usize = 64 << 10;

/// A segment that was read.
#[derive(Debug, Clone)]
pub(crate) struct ScannedRaftLogSegment {
    pub sequence: u64,
    pub path: String,
    pub file_len: u64,
    pub head: RaftSegmentHeader,
    /// Index (0 or 1) of the header sector from which `head` was read.
    pub head_slot: usize,
    /// The end offset of the last valid record. `chain` is that record's checksum.
    pub end: u64,
    pub chain: u32,
    pub max_index: u64,
    /// Whether the segment has any records. A preallocated segment has none.
    pub linked: bool,
}

/// The result of scanning all segments.
#[derive(Debug, Default)]
pub(crate) struct RaftLogScanResult {
    pub replay: RaftLogReplayState,
    pub segments: Vec<ScannedRaftLogSegment>,
    pub spares: Vec<String>,
    pub damage: Option<RaftLogCorruption>,
    pub torn_bytes: u64,
    pub findings: Vec<RaftLogFinding>,
}

/// Path of a segment.
pub(crate) fn segment_path(folder: &str, sequence: u64) -> String {
    format!("{folder}/seg-{sequence:020}")
}

/// Scans the segments in `folder` in order, and stops at the first corruption.
pub(crate) fn scan_segments<D: Disk>(
    disk: &mut D,
    folder: &str,
) -> Result<RaftLogScanResult, DiskError> {
    let mut scan = RaftLogScanResult::default();
    let mut sequences = Vec::new();
    for name in disk.list_files(folder)? {
        if let Some(digits) = name.strip_prefix("seg-") {
            match digits.parse::<u64>() {
                Ok(sequence) => sequences.push(sequence),
                Err(_) => scan.add_note(&format!("{folder}/{name}"), "a name that no segment has"),
            }
        } else if name.starts_with("spare-") {
            scan.spares.push(format!("{folder}/{name}"));
        }
    }
    sequences.sort_unstable();
    for sequence in sequences {
        scan.scan_segment(disk, folder, sequence)?;
        if scan.damage.is_some() {
            break;
        }
    }
    scan.measure_torn_tail(disk)?;
    Ok(scan)
}

impl RaftLogScanResult {
    fn add_note(&mut self, path: &str, description: &str) {
        self.findings.push(RaftLogFinding {
            kind: RaftLogFindingKind::Note,
            path: path.to_owned(),
            offset: 0,
            description: description.to_owned(),
        });
    }

    fn report_damage(&mut self, path: &str, offset: u64, reason: RaftLogCorruptionReason) {
        let damage = RaftLogCorruption {
            path: path.to_owned(),
            offset,
            reason,
            intact_to: self.replay.last_position(),
        };
        self.findings.push(RaftLogFinding {
            kind: RaftLogFindingKind::Damage,
            path: path.to_owned(),
            offset,
            description: damage.to_string(),
        });
        self.damage = Some(damage);
    }

    fn scan_segment<D: Disk>(
        &mut self,
        disk: &mut D,
        folder: &str,
        sequence: u64,
    ) -> Result<(), DiskError> {
        if let Some(before) = self.segments.last()
            && before.sequence + 1 != sequence
        {
            let missing = segment_path(folder, before.sequence + 1);
            self.report_damage(&missing, 0, RaftLogCorruptionReason::SegmentMissing);
            return Ok(());
        }
        let path = segment_path(folder, sequence);
        let file = disk.open(&path, RaftFileOpenMode::Read)?;
        let outcome = self.scan_open_segment(disk, file, &path, sequence);
        disk.close(file);
        outcome
    }

    fn scan_open_segment<D: Disk>(
        &mut self,
        disk: &mut D,
        file: OpenFileHandle,
        path: &str,
        sequence: u64,
    ) -> Result<(), DiskError> {
        let heads = read_segment_headers(disk, file, sequence)?;
        let newest = heads.iter().enumerate().filter_map(|(slot, head)| Some((slot, (*head)?)));
        let Some((head_slot, head)) = newest.max_by_key(|(_, head)| head.stamp) else {
            let reason = match has_unsupported_format(disk, file)? {
                true => RaftLogCorruptionReason::Format,
                false => RaftLogCorruptionReason::HeadsUnreadable,
            };
            self.report_damage(path, 0, reason);
            return Ok(());
        };
        for (slot, head) in heads.iter().enumerate() {
            if head.is_none() {
                self.findings.push(RaftLogFinding {
                    kind: RaftLogFindingKind::HeadUnreadable,
                    path: path.to_owned(),
                    offset: HEAD_OFFSETS[slot],
                    description: "one of two head sectors is unreadable; the other one serves"
                        .to_owned(),
                });
            }
        }
        let file_len = disk.file_len(file)?;
        let mut found = ScannedRaftLogSegment {
            sequence,
            path: path.to_owned(),
            file_len,
            head,
            head_slot,
            end: RECORDS_START,
            chain: 0,
            max_index: 0,
            linked: false,
        };
        let replayed = self.replay_records(disk, file, &mut found)?;
        let lost_durable_data = found.head.durable_to > found.end;
        let end = found.end;
        self.segments.push(found);
        match replayed {
            Err((path, offset, reason)) => self.report_damage(&path, offset, reason),
            Ok(()) if lost_durable_data => {
                self.report_damage(path, end, RaftLogCorruptionReason::RecordInvalid)
            }
            Ok(()) => {}
        }
        Ok(())
    }

    /// Replays the segment's records up to the first invalid one. The inner error reports
    /// corruption that is evident from the records alone, such as a wrong order or a mismatched
    /// link.
    #[allow(clippy::type_complexity)]
    fn replay_records<D: Disk>(
        &mut self,
        disk: &mut D,
        file: OpenFileHandle,
        found: &mut ScannedRaftLogSegment,
    ) -> Result<Result<(), (String, u64, RaftLogCorruptionReason)>, DiskError> {
        let mut window = RaftLogReadBuffer::new(file, found.file_len);
        while let Some(header) = window.bytes_at(disk, found.end, RECORD_HEADER)? {
            let header = RaftLogRecordHeader::decode(header);
            let record_bytes = header.record_len();
            let Some(record) = window.bytes_at(disk, found.end, record_bytes as usize)? else {
                break;
            };
            let Some(kind) = header.verify(found.head.generation, found.chain, record) else {
                break;
            };
            let payload = &record[RECORD_HEADER..];
            if found.linked == (kind == RaftLogRecordKind::Link) {
                let reason = RaftLogCorruptionReason::OutOfOrder;
                return Ok(Err((found.path.clone(), found.end, reason)));
            }
            if kind == RaftLogRecordKind::Link
                && let Err(damage) = self.check_segment_link(RaftSegmentLinkRecord::decode(payload))
            {
                return Ok(Err(damage));
            }
            let position = RaftLogPosition { index: header.index, term: header.term };
            if !self.replay.apply_record(kind, position, payload) {
                let reason = RaftLogCorruptionReason::OutOfOrder;
                return Ok(Err((found.path.clone(), found.end, reason)));
            }
            if let RaftLogRecordKind::Entry(_) | RaftLogRecordKind::Reset = kind {
                found.max_index = found.max_index.max(header.index);
            }
            found.linked = true;
            found.end += record_bytes;
            found.chain = header.crc;
        }
        Ok(Ok(()))
    }

    /// Checks that `link` matches the end of the previously scanned segment.
    fn check_segment_link(
        &self,
        link: Option<RaftSegmentLinkRecord>,
    ) -> Result<(), (String, u64, RaftLogCorruptionReason)> {
        let Some(before) = self.segments.last() else { return Ok(()) };
        let fits = link.is_some_and(|link| {
            before.linked && link.previous_end == before.end && link.previous_chain == before.chain
        });
        if fits {
            return Ok(());
        }
        Err((before.path.clone(), before.end, RaftLogCorruptionReason::RecordInvalid))
    }

    /// Counts the bytes after the last valid record and reports them as a torn tail.
    fn measure_torn_tail<D: Disk>(&mut self, disk: &mut D) -> Result<(), DiskError> {
        if self.damage.is_some() {
            return Ok(());
        }
        let last = self.segments.iter().rposition(|found| found.linked).unwrap_or(0);
        for found in self.segments.iter().skip(last) {
            // Skip a recycled segment. Its file is not zeroed for reuse, so the bytes after the
            // last valid record may be old records instead of a torn write.
            if found.head.recycled {
                continue;
            }
            let file = disk.open(&found.path, RaftFileOpenMode::Read)?;
            let mut window = RaftLogReadBuffer::new(file, found.file_len);
            let torn = window.torn_tail_len(disk, found.end);
            disk.close(file);
            let torn = torn?;
            if torn > 0 {
                self.torn_bytes += torn;
                self.findings.push(RaftLogFinding {
                    kind: RaftLogFindingKind::TornTail,
                    path: found.path.clone(),
                    offset: found.end,
                    description: format!("{torn} bytes of a write that was never acknowledged"),
                });
            }
        }
        Ok(())
    }
}

fn read_segment_headers<D: Disk>(
    disk: &mut D,
    file: OpenFileHandle,
    sequence: u64,
) -> Result<[Option<RaftSegmentHeader>; 2], DiskError> {
    let mut heads = [None, None];
    for (offset, head) in HEAD_OFFSETS.iter().zip(&mut heads) {
        let mut sector = [0; HEAD_BYTES];
        if disk.read_at(file, *offset, &mut sector)? == HEAD_BYTES {
            *head = RaftSegmentHeader::decode(&sector).filter(|head| head.sequence == sequence);
        }
    }
    Ok(heads)
}

/// Whether the segment has an intact head with an unsupported format version.
fn has_unsupported_format<D: Disk>(disk: &mut D, file: OpenFileHandle) -> Result<bool, DiskError> {
    for offset in HEAD_OFFSETS {
        let mut sector = [0; HEAD_BYTES];
        if disk.read_at(file, offset, &mut sector)? == HEAD_BYTES
            && RaftSegmentHeader::format_version(&sector).is_some_and(|format| format != FORMAT)
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// A read buffer that holds a range of a file.
struct RaftLogReadBuffer {
    file: OpenFileHandle,
    file_len: u64,
    start: u64,
    buffer: Vec<u8>,
}

impl RaftLogReadBuffer {
    fn new(file: OpenFileHandle, file_len: u64) -> RaftLogReadBuffer {
        RaftLogReadBuffer { file, file_len, start: 0, buffer: Vec::new() }
    }

    /// Returns `length` bytes at `offset`, or `None` if the file is too short.
    fn bytes_at<D: Disk>(
        &mut self,
        disk: &mut D,
        offset: u64,
        length: usize,
    ) -> Result<Option<&[u8]>, DiskError> {
        let end = offset + length as u64;
        if end > self.file_len {
            return Ok(None);
        }
        if offset < self.start || end > self.start + self.buffer.len() as u64 {
            let left = usize::try_from(self.file_len - offset).unwrap_or(WINDOW_BYTES);
            self.buffer.resize(length.max(WINDOW_BYTES.min(left)), 0);
            let read = disk.read_at(self.file, offset, &mut self.buffer)?;
            self.buffer.truncate(read);
            self.start = offset;
            if read < length {
                return Ok(None);
            }
        }
        let from = (offset - self.start) as usize;
        Ok(Some(&self.buffer[from..from + length]))
    }

    /// Returns the number of bytes from `offset` through the last non-zero byte before a long run
    /// of zeros.
    fn torn_tail_len<D: Disk>(&mut self, disk: &mut D, offset: u64) -> Result<u64, DiskError> {
        let mut torn = 0;
        let mut at = offset;
        while at < self.file_len {
            let length = (self.file_len - at).min(ZERO_RUN_BYTES as u64) as usize;
            let Some(part) = self.bytes_at(disk, at, length)? else { break };
            let Some(last) = part.iter().rposition(|byte| *byte != 0) else { break };
            torn = at + last as u64 + 1 - offset;
            at += length as u64;
        }
        Ok(torn)
    }
}
