//! The bytes of a log segment: two head sectors, then records chained by their checksums.
//!
//! Pure encoding and decoding; no file is touched here. [`super`] writes these bytes, and
//! `segment_scan` reads them. All numbers are little endian.
//!
//! ```text
//! 0      head A   magic 8 | format 4 | recycled 4 | generation 8 | sequence 8 | stamp 8 |
//!                 durable_to 8 | zeros | crc32c 4                           (512 bytes)
//! 4096   head B   the same; the valid one with the higher stamp counts
//! 8192   records  crc32c 4 | length 4 | index 8 | term 8 | kind 1 | zeros 3 | payload
//! ```
//!
//! A record's checksum is seeded with the segment's generation (random, and new at every reuse) and
//! the checksum of the previous record. Leftovers in a recycled segment or a discarded tail can
//! therefore never become valid again.

use crate::log_types::{HardState, RaftLogEntryKind};

/// Offsets of the two head sectors. They are in different 4 KiB blocks, so one bad block corrupts
/// only one of them.
pub(crate) const HEAD_OFFSETS: [u64; 2] = [0, 4096];
/// Size of a segment header. It is one sector, which a disk writes atomically.
pub(crate) const HEAD_BYTES: usize = 512;
/// Offset of the first record.
pub(crate) const RECORDS_START: u64 = 8192;
/// Bytes of a record before its payload.
pub(crate) const RECORD_HEADER: usize = 28;
/// Format of segments that this code writes and reads.
pub(crate) const FORMAT: u32 = 1;

const MAGIC: &[u8; 8] = b"TBRAFTLG";

/// The header of a segment, stored in each of its two head sectors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RaftSegmentHeader {
    /// Whether the bytes after the last record may be old data instead of zeros.
    pub recycled: bool,
    /// A random number that changes each time the file is reused.
    pub generation: u64,
    /// Number of the segment, which is in its name too.
    pub sequence: u64,
    /// A counter that is incremented at each write of the header. Of the two header copies, the
    /// copy with the higher stamp is newer.
    pub stamp: u64,
    /// The offset up to which the segment's records were durable when this header was written.
    pub durable_to: u64,
}

impl RaftSegmentHeader {
    pub(crate) fn encode(&self) -> [u8; HEAD_BYTES] {
        let mut out = [0; HEAD_BYTES];
        out[..8].copy_from_slice(MAGIC);
        out[8..12].copy_from_slice(&FORMAT.to_le_bytes());
        out[12..16].copy_from_slice(&u32::from(self.recycled).to_le_bytes());
        out[16..24].copy_from_slice(&self.generation.to_le_bytes());
        out[24..32].copy_from_slice(&self.sequence.to_le_bytes());
        out[32..40].copy_from_slice(&self.stamp.to_le_bytes());
        out[40..48].copy_from_slice(&self.durable_to.to_le_bytes());
        let crc = crc32c::crc32c(&out[..HEAD_BYTES - 4]);
        out[HEAD_BYTES - 4..].copy_from_slice(&crc.to_le_bytes());
        out
    }

    /// Returns the format version of the head in `sector`, or `None` if its checksum or magic is
    /// wrong.
    pub(crate) fn format_version(sector: &[u8; HEAD_BYTES]) -> Option<u32> {
        let crc = crc32c::crc32c(&sector[..HEAD_BYTES - 4]);
        let is_intact = read_u32(sector, HEAD_BYTES - 4) == crc && &sector[..8] == MAGIC;
        is_intact.then(|| read_u32(sector, 8))
    }

    /// Decodes the head in `sector`. Returns `None` if it is invalid or has another format version.
    pub(crate) fn decode(sector: &[u8; HEAD_BYTES]) -> Option<RaftSegmentHeader> {
        if RaftSegmentHeader::format_version(sector)? != FORMAT {
            return None;
        }
        Some(RaftSegmentHeader {
            recycled: read_u32(sector, 12) != 0,
            generation: read_u64(sector, 16),
            sequence: read_u64(sector, 24),
            stamp: read_u64(sector, 32),
            durable_to: read_u64(sector, 40),
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RaftLogRecordKind {
    /// A raft entry.
    Entry(RaftLogEntryKind),
    /// A hard state.
    HardState,
    /// Discards all entries. The log restarts after the record's index and term.
    Reset,
    /// The first record of a segment, which links it to the previous segment.
    Link,
    /// The first record after the log is opened. It contains a random number, on which the
    /// checksums of all later records depend. Leftover records of a torn tail that recovery
    /// discarded can therefore never pass the checksum test again.
    Opened,
}

impl RaftLogRecordKind {
    fn code(self) -> u8 {
        match self {
            RaftLogRecordKind::Entry(RaftLogEntryKind::Normal) => 1,
            RaftLogRecordKind::Entry(RaftLogEntryKind::Conf) => 2,
            RaftLogRecordKind::Entry(RaftLogEntryKind::Empty) => 3,
            RaftLogRecordKind::HardState => 4,
            RaftLogRecordKind::Reset => 5,
            RaftLogRecordKind::Link => 6,
            RaftLogRecordKind::Opened => 7,
        }
    }

    fn from_code(code: u8) -> Option<RaftLogRecordKind> {
        Some(match code {
            1 => RaftLogRecordKind::Entry(RaftLogEntryKind::Normal),
            2 => RaftLogRecordKind::Entry(RaftLogEntryKind::Conf),
            3 => RaftLogRecordKind::Entry(RaftLogEntryKind::Empty),
            4 => RaftLogRecordKind::HardState,
            5 => RaftLogRecordKind::Reset,
            6 => RaftLogRecordKind::Link,
            7 => RaftLogRecordKind::Opened,
            _ => return None,
        })
    }
}

/// The decoded header of a record whose checksum is not verified yet.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RaftLogRecordHeader {
    pub crc: u32,
    pub length: u32,
    pub index: u64,
    pub term: u64,
    kind: u8,
}

impl RaftLogRecordHeader {
    pub(crate) fn decode(bytes: &[u8]) -> RaftLogRecordHeader {
        RaftLogRecordHeader {
            crc: read_u32(bytes, 0),
            length: read_u32(bytes, 4),
            index: read_u64(bytes, 8),
            term: read_u64(bytes, 16),
            kind: bytes[24],
        }
    }

    /// Bytes of the whole record.
    pub(crate) fn record_len(&self) -> u64 {
        RECORD_HEADER as u64 + u64::from(self.length)
    }

    /// Verifies `record` (header and payload) against `chain`, the checksum of the previous record.
    /// Returns the record's kind if it is valid.
    pub(crate) fn verify(
        &self,
        generation: u64,
        chain: u32,
        record: &[u8],
    ) -> Option<RaftLogRecordKind> {
        if chained_checksum(generation, chain, &record[4..]) != self.crc {
            return None;
        }
        RaftLogRecordKind::from_code(self.kind)
    }
}

fn chained_checksum(generation: u64, chain: u32, rest: &[u8]) -> u32 {
    let mut seed = [0; 12];
    seed[..8].copy_from_slice(&generation.to_le_bytes());
    seed[8..].copy_from_slice(&chain.to_le_bytes());
    crc32c::crc32c_append(crc32c::crc32c(&seed), rest)
}

/// Appends records to a buffer and chains their checksums.
pub(crate) struct RaftLogRecordEncoder<'a> {
    pub buffer: &'a mut Vec<u8>,
    pub generation: u64,
    pub chain: u32,
}

impl RaftLogRecordEncoder<'_> {
    pub(crate) fn push_record(
        &mut self,
        kind: RaftLogRecordKind,
        index: u64,
        term: u64,
        payload: &[u8],
    ) {
        let start = self.buffer.len();
        let length = u32::try_from(payload.len()).expect("a payload is far below 4 GiB");
        self.buffer.extend_from_slice(&[0; 4]);
        self.buffer.extend_from_slice(&length.to_le_bytes());
        self.buffer.extend_from_slice(&index.to_le_bytes());
        self.buffer.extend_from_slice(&term.to_le_bytes());
        self.buffer.extend_from_slice(&[kind.code(), 0, 0, 0]);
        self.buffer.extend_from_slice(payload);
        self.chain = chained_checksum(self.generation, self.chain, &self.buffer[start + 4..]);
        self.buffer[start..start + 4].copy_from_slice(&self.chain.to_le_bytes());
    }

    pub(crate) fn push_hard_state(&mut self, hard_state: &HardState) {
        let payload = encode_hard_state(hard_state);
        self.push_record(
            RaftLogRecordKind::HardState,
            hard_state.commit,
            hard_state.term,
            &payload,
        );
    }
}

/// Payload of a `RaftLogRecordKind::Link` record, which ties a segment to the end of the previous
/// segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RaftSegmentLinkRecord {
    /// The end offset of the previous segment, and the checksum of its last record.
    pub previous_end: u64,
    pub previous_chain: u32,
    /// A random number that gives each write of this record a different checksum. Each record's
    /// checksum depends on that of the previous record. If a torn link record were rewritten with
    /// the same bytes, the discarded records after it would therefore become valid again.
    pub nonce: u64,
    /// The hard state at the start of the segment, so that recovery does not need the older
    /// segments.
    pub hard_state: HardState,
}

/// Size of a link record's payload.
pub(crate) const LINK_BYTES: usize = 44;
/// Bytes of a hard state's payload.
pub(crate) const HARD_STATE_BYTES: usize = 24;

impl RaftSegmentLinkRecord {
    pub(crate) fn encode(&self) -> [u8; LINK_BYTES] {
        let mut out = [0; LINK_BYTES];
        out[..8].copy_from_slice(&self.previous_end.to_le_bytes());
        out[8..12].copy_from_slice(&self.previous_chain.to_le_bytes());
        out[12..20].copy_from_slice(&self.nonce.to_le_bytes());
        out[20..].copy_from_slice(&encode_hard_state(&self.hard_state));
        out
    }

    pub(crate) fn decode(payload: &[u8]) -> Option<RaftSegmentLinkRecord> {
        if payload.len() != LINK_BYTES {
            return None;
        }
        Some(RaftSegmentLinkRecord {
            previous_end: read_u64(payload, 0),
            previous_chain: read_u32(payload, 8),
            nonce: read_u64(payload, 12),
            hard_state: decode_hard_state(&payload[20..])?,
        })
    }
}

pub(crate) fn encode_hard_state(hard_state: &HardState) -> [u8; HARD_STATE_BYTES] {
    let mut out = [0; HARD_STATE_BYTES];
    out[..8].copy_from_slice(&hard_state.term.to_le_bytes());
    out[8..16].copy_from_slice(&hard_state.vote.to_le_bytes());
    out[16..].copy_from_slice(&hard_state.commit.to_le_bytes());
    out
}

pub(crate) fn decode_hard_state(payload: &[u8]) -> Option<HardState> {
    (payload.len() == HARD_STATE_BYTES).then(|| HardState {
        term: read_u64(payload, 0),
        vote: read_u64(payload, 8),
        commit: read_u64(payload, 16),
    })
}

/// Reads a little-endian `u32` at offset `at`. The caller must have checked the length.
pub(crate) fn read_u32(bytes: &[u8], at: usize) -> u32 {
    let mut number = [0; 4];
    number.copy_from_slice(&bytes[at..at + 4]);
    u32::from_le_bytes(number)
}

/// Reads a little-endian `u64` at offset `at`. The caller must have checked the length.
pub(crate) fn read_u64(bytes: &[u8], at: usize) -> u64 {
    let mut number = [0; 8];
    number.copy_from_slice(&bytes[at..at + 8]);
    u64::from_le_bytes(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_head_round_trips_and_any_flipped_bit_invalidates_it() {
        let head = RaftSegmentHeader {
            recycled: true,
            generation: 7,
            sequence: 3,
            stamp: 9,
            durable_to: 8192,
        };
        let sector = head.encode();
        assert_eq!(RaftSegmentHeader::decode(&sector), Some(head));
        for bit in 0..HEAD_BYTES * 8 {
            let mut rotten = sector;
            rotten[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(RaftSegmentHeader::decode(&rotten), None, "bit {bit}");
        }
    }

    #[test]
    fn a_record_is_valid_only_in_its_generation_and_behind_its_predecessor() {
        let mut buffer = Vec::new();
        let mut encoder = RaftLogRecordEncoder { buffer: &mut buffer, generation: 5, chain: 11 };
        encoder.push_record(RaftLogRecordKind::Entry(RaftLogEntryKind::Normal), 3, 2, b"payload");
        assert_eq!(encoder.chain, read_u32(&buffer, 0));
        let header = RaftLogRecordHeader::decode(&buffer);
        assert_eq!(header.record_len(), buffer.len() as u64);
        let entry = Some(RaftLogRecordKind::Entry(RaftLogEntryKind::Normal));
        assert_eq!(header.verify(5, 11, &buffer), entry);
        assert_eq!(header.verify(6, 11, &buffer), None);
        assert_eq!(header.verify(5, 12, &buffer), None);
        for bit in 0..buffer.len() * 8 {
            let mut rotten = buffer.clone();
            rotten[bit / 8] ^= 1 << (bit % 8);
            let header = RaftLogRecordHeader::decode(&rotten);
            assert_eq!(header.verify(5, 11, &rotten), None, "bit {bit}");
        }
    }

    #[test]
    fn zeros_are_not_a_valid_record() {
        for generation in 0..100 {
            let header = RaftLogRecordHeader::decode(&[0; RECORD_HEADER]);
            assert_eq!(header.verify(generation, 0, &[0; RECORD_HEADER]), None);
        }
    }
}
