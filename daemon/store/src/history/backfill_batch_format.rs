//! The format of the record batches that nodes send each other.
//!
//! A batch is a contiguous run of records, with the hash that precedes the first one. On the wire
//! it is a version byte and one block in the segment format, which is compressed, has a checksum,
//! and can carry a pruned record as only its hash. Two nodes store the same records in different
//! blocks, so a batch is built from records, regardless of the sender's block boundaries. A batch's
//! size is checked before it is decompressed. The receiver verifies the records
//! ([`super::backfill`]). The checksum only distinguishes a corrupted transfer from a peer with
//! different records.

use super::HistoryError;
use super::block_format::{
    FullOrPrunedRecord, HEADER_BYTES, HistoryBlockHeader, HistoryRecordBlock, ZSTD_LEVEL,
};
use super::lookup::History;
use tiebeam_proto::chain::{GENESIS, Hash};

/// Maximum bytes of records in one batch, not counting its last record.
pub const BATCH_BYTES: usize = 1 << 20;

/// Maximum uncompressed size of a received batch: [`BATCH_BYTES`] plus the largest record, plus a
/// margin. A record has the parameters and twice the diff of its log entry.
const BATCH_RAW_BYTES_MAX: u32 = 96 << 20;

/// The version of the batch format.
const VERSION: u8 = 1;

/// Consecutive history records that one node sends to another to fill a gap in its history.
#[derive(Debug)]
pub struct HistoryBackfillBatch(pub(super) HistoryRecordBlock);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The sender has none of the records that were asked for.
    #[error("it is empty")]
    Empty,
    /// The batch has a format that this version does not know.
    #[error("it has the form {0}, and this version knows {VERSION}")]
    Version(u8),
    /// The batch is truncated, too large or corrupt.
    #[error("{0}")]
    Broken(&'static str),
}

impl HistoryBackfillBatch {
    /// Reads a batch.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn decode(bytes: &[u8]) -> Result<HistoryBackfillBatch, DecodeError> {
        let (version, block) = bytes.split_first().ok_or(DecodeError::Empty)?;
        if *version != VERSION {
            return Err(DecodeError::Version(*version));
        }
        let (head, stored) = block
            .split_first_chunk::<HEADER_BYTES>()
            .ok_or(DecodeError::Broken("it is cut off"))?;
        let header =
            HistoryBlockHeader::parse(head).ok_or(DecodeError::Broken("no block begins it"))?;
        if header.raw_bytes > BATCH_RAW_BYTES_MAX {
            return Err(DecodeError::Broken("it is larger than a parcel may be"));
        }
        HistoryRecordBlock::decode(&header, stored)
            .map(HistoryBackfillBatch)
            .map_err(DecodeError::Broken)
    }

    /// The bytes for the wire.
    ///
    /// # Errors
    /// Fails only if zstd runs out of memory.
    pub fn encode(&self) -> std::io::Result<Vec<u8>> {
        let mut compressor = zstd::bulk::Compressor::new(ZSTD_LEVEL)?;
        let block = self.0.encode(0, &mut compressor)?;
        Ok([&[VERSION][..], &block].concat())
    }

    /// The index of the first record.
    pub fn first_index(&self) -> u64 {
        self.0.first
    }

    /// The index of the last record.
    pub fn last_index(&self) -> u64 {
        self.0.last_record_index()
    }
}

impl History {
    /// Encodes the newest records of `from..=to` that fit into one batch, for a peer that backfills
    /// a gap. Returns no bytes if record `to` is missing here, in which case another node may have
    /// it.
    ///
    /// # Errors
    /// Fails on corruption or an I/O error.
    pub fn encode_backfill_batch(&self, from: u64, to: u64) -> Result<Vec<u8>, HistoryError> {
        let from = from.max(self.shared.floor()).max(1);
        let mut next = to;
        let mut bytes = 0;
        let mut previous = GENESIS;
        let mut newest_first: Vec<(Hash, Option<Vec<u8>>, Option<Hash>)> = Vec::new();
        while next >= from && bytes < BATCH_BYTES {
            let Some(block) = self.shared.segment_set.block_for_record(next)? else {
                break;
            };
            let wanted = (from.max(block.first)..=next).rev();
            for stored in wanted.filter_map(|index| block.stored_record(index)) {
                if bytes >= BATCH_BYTES {
                    break;
                }
                bytes += stored.this.len() + stored.canonical.map_or(0, <[u8]>::len);
                newest_first.push((stored.this, stored.canonical.map(Vec::from), stored.digest));
                (next, previous) = (stored.index - 1, stored.previous);
            }
        }
        if newest_first.is_empty() {
            return Ok(Vec::new());
        }
        let records = newest_first.iter().rev().map(|(this, bytes, digest)| {
            (
                *this,
                bytes
                    .as_deref()
                    .map_or(FullOrPrunedRecord::Pruned(*digest), FullOrPrunedRecord::Full),
            )
        });
        let batch =
            HistoryBackfillBatch(HistoryRecordBlock::from_records(next + 1, previous, records));
        batch.encode().map_err(HistoryError::io("compress from", self.folder()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch() -> HistoryBackfillBatch {
        HistoryBackfillBatch(HistoryRecordBlock::from_records(
            7,
            [9; 32],
            [([1; 32], Some(&b"{\"a\":1}"[..])), ([2; 32], None)],
        ))
    }

    #[test]
    fn batch_round_trip_preserves_pruned_records() {
        let batch = HistoryBackfillBatch::decode(&batch().encode().unwrap()).unwrap();
        assert_eq!((batch.first_index(), batch.last_index()), (7, 8));
        let records: Vec<_> =
            batch.0.records().map(|stored| (stored.previous[0], stored.canonical)).collect();
        assert_eq!(records, [(9, Some(&b"{\"a\":1}"[..])), (1, None)]);
    }

    #[test]
    fn an_incomplete_batch_is_refused() {
        let encoded = batch().encode().unwrap();
        assert_eq!(HistoryBackfillBatch::decode(&[]).unwrap_err(), DecodeError::Empty);
        assert_eq!(HistoryBackfillBatch::decode(&[2, 0]).unwrap_err(), DecodeError::Version(2));
        for cut in 1..encoded.len() {
            assert!(HistoryBackfillBatch::decode(&encoded[..cut]).is_err(), "{cut}");
        }
        for bit in 8..encoded.len() * 8 {
            let mut bytes = encoded.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(HistoryBackfillBatch::decode(&bytes).is_err(), "bit {bit}");
        }
        assert!(HistoryBackfillBatch::decode(&[&encoded[..], &[0]].concat()).is_err());
    }
}
