//! The format of the blocks in a history segment.
//!
//! A block is a header and a run of records in chain order, compressed with zstd. The header's CRC
//! covers the header and the stored bytes, so a partial block is always detected. This module
//! encodes and decodes blocks, and does no I/O. The segment writer encodes them, and the readers
//! and the verifier decode them. Invalid input is reported as an error and never repaired.
//!
//! ```text
//! "TBH1" | crc32c | first index u64 | count u32 | raw bytes u32 | stored bytes u32 | codec u32
//!        | durable to u64 | previous hash [32] | stored bytes
//! raw: per record: length u32 | this hash [32] | canonical JSON
//! ```
//! All integers are little-endian. `durable to` is the file offset below which everything was
//! synced when the block was written. It distinguishes a torn tail from corruption. A length of
//! `u32::MAX` marks a pruned record, of which only the 32-byte hash remains. A pruned record in the
//! second chain has the length `u32::MAX - 1`, and its 32-byte digest follows. A block with such a
//! record begins with "TBH2".

use std::sync::Arc;
use tiebeam_proto::chain::{self, Hash};
use tiebeam_proto::record::{Archived, ChainLink};

/// Bytes of a block's header.
pub(super) const HEADER_BYTES: usize = 72;

/// The first bytes of every block. The digit after them is the format version.
pub(super) const MAGIC: &[u8; 3] = b"TBH";

/// The format version digits. Version 2 blocks may contain content digests of pruned records, and
/// version 1 blocks do not.
pub(super) const FORMATS: [u8; 2] = [b'1', b'2'];

/// The largest block size that is accepted. One record has at most a few MiB.
const RAW_BYTES_MAX: u32 = 256 << 20;

/// The zstd compression level. Level 3 is 40 % slower than 1 and saves only 4 % on records.
pub(super) const ZSTD_LEVEL: i32 = 1;

/// The codec id of zstd, the only compression that the block format supports.
const CODEC_ZSTD: u32 = 1;

/// The value in a record's length field that marks the record as pruned: its content was deleted,
/// and only its hash remains.
const PRUNED: u32 = u32::MAX;

/// The value in a record's length field that marks the record as pruned (its content was deleted),
/// with the digest of the deleted content stored after the record's hash.
const PRUNED_WITH_DIGEST: u32 = u32::MAX - 1;

/// The size of the length and hash that precede each record inside a block.
pub(super) const RECORD_OVERHEAD: usize = 36;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct HistoryBlockHeader {
    /// Whether the block has format version 2, in which a record whose content was deleted (pruned)
    /// may retain the digest of that content.
    has_digests: bool,
    pub(super) crc: u32,
    pub(super) first: u64,
    pub(super) count: u32,
    pub(super) raw_bytes: u32,
    pub(super) stored_bytes: u32,
    pub(super) durable_to: u64,
    pub(super) previous: Hash,
}

impl HistoryBlockHeader {
    /// Parses a header. Returns `None` if the bytes are not a valid one.
    pub(super) fn parse(bytes: &[u8; HEADER_BYTES]) -> Option<HistoryBlockHeader> {
        let word = |at: usize| u32::from_le_bytes(std::array::from_fn(|i| bytes[at + i]));
        let long = |at: usize| u64::from_le_bytes(std::array::from_fn(|i| bytes[at + i]));
        let header = HistoryBlockHeader {
            has_digests: bytes[3] == FORMATS[1],
            crc: word(4),
            first: long(8),
            count: word(16),
            raw_bytes: word(20),
            stored_bytes: word(24),
            durable_to: long(32),
            previous: std::array::from_fn(|i| bytes[40 + i]),
        };
        let sane = bytes.starts_with(MAGIC)
            && FORMATS.contains(&bytes[3])
            && header.first > 0
            && header.count > 0
            && header.raw_bytes <= RAW_BYTES_MAX
            && header.stored_bytes <= RAW_BYTES_MAX
            && word(28) == CODEC_ZSTD
            // Bound the record count, because the count determines an allocation's size and may
            // come from a peer.
            && u64::from(header.count) * RECORD_OVERHEAD as u64 <= u64::from(header.raw_bytes)
            && header.first.checked_add(u64::from(header.count)).is_some();
        sane.then_some(header)
    }

    fn to_bytes(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        let mut put = |at: usize, value: &[u8]| bytes[at..at + value.len()].copy_from_slice(value);
        put(0, MAGIC);
        put(3, &[FORMATS[usize::from(self.has_digests)]]);
        put(4, &self.crc.to_le_bytes());
        put(8, &self.first.to_le_bytes());
        put(16, &self.count.to_le_bytes());
        put(20, &self.raw_bytes.to_le_bytes());
        put(24, &self.stored_bytes.to_le_bytes());
        put(28, &CODEC_ZSTD.to_le_bytes());
        put(32, &self.durable_to.to_le_bytes());
        put(40, &self.previous);
        bytes
    }

    fn checksum(&self, stored: &[u8]) -> u32 {
        crc32c::crc32c_append(crc32c::crc32c(&self.to_bytes()[8..]), stored)
    }

    /// Encodes this header for a copy of the block that is written at `offset` in another file. A
    /// header stores the offset up to which its file is known to be synced, and the new header sets
    /// that field to `offset`.
    pub(super) fn encode_for_relocated_block(
        &self,
        offset: u64,
        stored: &[u8],
    ) -> [u8; HEADER_BYTES] {
        let mut header = HistoryBlockHeader { durable_to: offset, ..self.clone() };
        header.crc = header.checksum(stored);
        header.to_bytes()
    }

    /// Whether the stored bytes match the header's length and checksum.
    pub(super) fn matches_payload(&self, stored: &[u8]) -> bool {
        stored.len() == self.stored_bytes as usize && self.checksum(stored) == self.crc
    }

    /// Index of the last record.
    pub(super) fn last_record_index(&self) -> u64 {
        self.first + u64::from(self.count) - 1
    }

    /// The size of the block in the file: the header plus the compressed records.
    pub(super) fn size_on_disk(&self) -> u64 {
        HEADER_BYTES as u64 + u64::from(self.stored_bytes)
    }
}

/// A decoded block.
#[derive(Debug)]
pub(super) struct HistoryRecordBlock {
    pub(super) first: u64,
    previous: Hash,
    raw: Vec<u8>,
    /// The offset of each record's length in `raw`.
    starts: Vec<u32>,
    has_digests: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FullOrPrunedRecord<'a> {
    /// The record's canonical JSON.
    Full(&'a [u8]),
    /// A record whose content was deleted, with the digest of that content if it was kept. The
    /// digest is kept for records that belong to the history's hash chain over record digests, so
    /// that this chain can still be verified.
    Pruned(Option<Hash>),
}

impl<'a> FullOrPrunedRecord<'a> {
    /// The canonical JSON, unless the record was pruned.
    pub fn canonical_json(self) -> Option<&'a [u8]> {
        match self {
            FullOrPrunedRecord::Full(canonical) => Some(canonical),
            FullOrPrunedRecord::Pruned(_) => None,
        }
    }
}

impl<'a> From<Option<&'a [u8]>> for FullOrPrunedRecord<'a> {
    fn from(canonical: Option<&'a [u8]>) -> FullOrPrunedRecord<'a> {
        canonical.map_or(FullOrPrunedRecord::Pruned(None), FullOrPrunedRecord::Full)
    }
}

/// A record as it is stored in a block.
pub(super) struct HistoryBlockRecord<'a> {
    pub(super) index: u64,
    pub(super) previous: Hash,
    pub(super) this: Hash,
    /// The canonical JSON, or `None` if the record was pruned.
    pub(super) canonical: Option<&'a [u8]>,
    /// The digest of the deleted content, if the record was pruned and its digest was retained.
    pub(super) digest: Option<Hash>,
}

impl<'a> HistoryBlockRecord<'a> {
    /// The record's JSON, or only its digest if the record was pruned.
    pub(super) fn body(&self) -> FullOrPrunedRecord<'a> {
        self.canonical.map_or(FullOrPrunedRecord::Pruned(self.digest), FullOrPrunedRecord::Full)
    }

    /// Converts to an `Archived` record. Returns `None` if the record was pruned.
    pub(super) fn to_archived(&self) -> Option<Archived> {
        self.canonical
            .map(|bytes| Archived { link: self.chain_link(), canonical: Arc::from(bytes) })
    }

    /// The record's index, its own hash and its predecessor's hash.
    pub(super) fn chain_link(&self) -> ChainLink {
        ChainLink {
            index: self.index,
            previous: chain::to_text(&self.previous),
            this: chain::to_text(&self.this),
        }
    }
}

impl HistoryRecordBlock {
    /// Builds a block of consecutive records. `first` is the index of the first record, and
    /// `previous` is the hash of the record before it. A body of `None` means a pruned record.
    pub(super) fn from_records<'a, B: Into<FullOrPrunedRecord<'a>>>(
        first: u64,
        previous: Hash,
        records: impl IntoIterator<Item = (Hash, B)>,
    ) -> HistoryRecordBlock {
        let raw = Vec::new();
        let starts = Vec::new();
        let has_digests = false;
        let mut block = HistoryRecordBlock { first, previous, raw, starts, has_digests };
        for (this, body) in records {
            assert!(block.raw.len() < RAW_BYTES_MAX as usize, "a block is over its limit");
            block.starts.push(block.raw.len() as u32);
            let digest;
            let (length, rest): (u32, &[u8]) = match body.into() {
                FullOrPrunedRecord::Full(canonical) => (canonical.len() as u32, canonical),
                FullOrPrunedRecord::Pruned(None) => (PRUNED, &[]),
                FullOrPrunedRecord::Pruned(Some(left)) => {
                    digest = left;
                    (PRUNED_WITH_DIGEST, &digest)
                }
            };
            block.has_digests |= length == PRUNED_WITH_DIGEST;
            block.raw.extend_from_slice(&length.to_le_bytes());
            block.raw.extend_from_slice(&this);
            block.raw.extend_from_slice(rest);
        }
        block
    }

    /// Compresses the block and prepends its header.
    ///
    /// # Errors
    /// zstd fails, which happens only when memory is exhausted.
    pub(super) fn encode(
        &self,
        durable_to: u64,
        compressor: &mut zstd::bulk::Compressor<'_>,
    ) -> std::io::Result<Vec<u8>> {
        let stored = compressor.compress(&self.raw)?;
        let mut header = HistoryBlockHeader {
            has_digests: self.has_digests,
            crc: 0,
            first: self.first,
            count: self.starts.len() as u32,
            raw_bytes: self.raw.len() as u32,
            stored_bytes: stored.len() as u32,
            durable_to,
            previous: self.previous,
        };
        header.crc = header.checksum(&stored);
        let mut bytes = header.to_bytes().to_vec();
        bytes.extend_from_slice(&stored);
        Ok(bytes)
    }

    /// Decodes a block. The error describes the corruption.
    pub(super) fn decode(
        header: &HistoryBlockHeader,
        stored: &[u8],
    ) -> Result<HistoryRecordBlock, &'static str> {
        if !header.matches_payload(stored) {
            return Err("the checksum of a block does not match");
        }
        let raw = zstd::bulk::decompress(stored, header.raw_bytes as usize)
            .map_err(|_| "a block does not decompress")?;
        let mut starts = Vec::with_capacity(header.count as usize);
        let mut at = 0;
        while at < raw.len() {
            starts.push(at as u32);
            let (_, body) = parse_record(&raw[at..]).ok_or("a record runs over its block's end")?;
            at += RECORD_OVERHEAD
                + match body {
                    FullOrPrunedRecord::Full(canonical) => canonical.len(),
                    FullOrPrunedRecord::Pruned(digest) => digest.map_or(0, |digest| digest.len()),
                };
        }
        if starts.len() != header.count as usize {
            return Err("a block holds another number of records than it says");
        }
        let first = header.first;
        let previous = header.previous;
        let has_digests = header.has_digests;
        Ok(HistoryRecordBlock { first, previous, raw, starts, has_digests })
    }

    /// Index of the last record.
    pub(super) fn last_record_index(&self) -> u64 {
        self.first + self.starts.len() as u64 - 1
    }

    /// The approximate size in memory.
    pub(super) fn memory_bytes(&self) -> usize {
        self.raw.len() + 4 * self.starts.len()
    }

    /// The hash of the last record.
    pub(super) fn last_record_hash(&self) -> Hash {
        self.stored_record(self.last_record_index()).map_or(self.previous, |record| record.this)
    }

    /// The record with this index, if it is in this block.
    pub(super) fn stored_record(&self, index: u64) -> Option<HistoryBlockRecord<'_>> {
        let nth = usize::try_from(index.checked_sub(self.first)?).ok()?;
        let at =
            |nth: usize| self.raw.get(*self.starts.get(nth)? as usize..).and_then(parse_record);
        let (this, body) = at(nth)?;
        let previous = match nth.checked_sub(1) {
            None => self.previous,
            Some(before) => at(before)?.0,
        };
        let digest = if let FullOrPrunedRecord::Pruned(digest) = body { digest } else { None };
        Some(HistoryBlockRecord { index, previous, this, canonical: body.canonical_json(), digest })
    }

    /// All records, oldest first.
    pub(super) fn records(&self) -> impl DoubleEndedIterator<Item = HistoryBlockRecord<'_>> {
        (self.first..=self.last_record_index()).filter_map(|index| self.stored_record(index))
    }
}

/// Parses the record at the start of these bytes into its hash and its body.
fn parse_record(raw: &[u8]) -> Option<(Hash, FullOrPrunedRecord<'_>)> {
    let (length, rest) = raw.split_first_chunk::<4>()?;
    let (this, rest) = rest.split_first_chunk::<32>()?;
    let body = match u32::from_le_bytes(*length) {
        PRUNED => FullOrPrunedRecord::Pruned(None),
        PRUNED_WITH_DIGEST => FullOrPrunedRecord::Pruned(Some(*rest.first_chunk::<32>()?)),
        length => FullOrPrunedRecord::Full(rest.get(..length as usize)?),
    };
    Some((*this, body))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded() -> Vec<u8> {
        let records = [([1; 32], Some(&b"{\"a\":1}"[..])), ([2; 32], None), ([3; 32], Some(b"{}"))];
        let mut compressor = zstd::bulk::Compressor::new(ZSTD_LEVEL).unwrap();
        HistoryRecordBlock::from_records(7, [9; 32], records).encode(5, &mut compressor).unwrap()
    }

    fn decoded(bytes: &[u8]) -> Result<HistoryRecordBlock, &'static str> {
        let (head, stored) = bytes.split_first_chunk::<HEADER_BYTES>().ok_or("short")?;
        HistoryRecordBlock::decode(&HistoryBlockHeader::parse(head).ok_or("no header")?, stored)
    }

    #[test]
    fn a_block_gives_its_records_with_their_links() {
        let block = decoded(&encoded()).unwrap();
        assert_eq!(
            (block.first, block.last_record_index(), block.last_record_hash()),
            (7, 9, [3; 32])
        );
        let kept: Vec<_> = block.records().map(|k| (k.index, k.previous[0], k.canonical)).collect();
        assert_eq!(kept, [(7, 9, Some(&b"{\"a\":1}"[..])), (8, 1, None), (9, 2, Some(b"{}"))]);
        assert!(block.stored_record(6).is_none() && block.stored_record(10).is_none());
    }

    #[test]
    fn a_pruned_record_leaves_its_digest_in_a_block_of_the_next_format() {
        let records = [
            ([1; 32], FullOrPrunedRecord::Pruned(Some([5; 32]))),
            ([2; 32], FullOrPrunedRecord::Pruned(None)),
            ([3; 32], FullOrPrunedRecord::Full(b"{}")),
        ];
        let mut compressor = zstd::bulk::Compressor::new(ZSTD_LEVEL).unwrap();
        let bytes = HistoryRecordBlock::from_records(7, [9; 32], records)
            .encode(5, &mut compressor)
            .unwrap();
        assert!(bytes.starts_with(b"TBH2") && encoded().starts_with(b"TBH1"));
        let block = decoded(&bytes).unwrap();
        let kept: Vec<_> = block.records().map(|kept| (kept.digest, kept.canonical)).collect();
        assert_eq!(kept, [(Some([5; 32]), None), (None, None), (None, Some(&b"{}"[..]))]);
        assert_eq!(block.last_record_hash(), [3; 32]);
    }

    #[test]
    fn a_block_has_no_more_records_than_its_bytes_can_hold() {
        let claims = |count: u32| {
            let first = 1;
            let raw_bytes = 3 * RECORD_OVERHEAD as u32;
            let previous = [0; 32];
            let header = HistoryBlockHeader {
                has_digests: false,
                crc: 0,
                first,
                count,
                raw_bytes,
                stored_bytes: 0,
                durable_to: 0,
                previous,
            };
            HistoryBlockHeader::parse(&header.to_bytes()).is_some()
        };
        assert!(claims(3) && !claims(4) && !claims(u32::MAX));
    }

    #[test]
    fn every_flipped_bit_is_detected() {
        let intact = encoded();
        for bit in 0..intact.len() * 8 {
            let mut bytes = intact.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(decoded(&bytes).is_err(), "bit {bit}");
        }
    }
}
