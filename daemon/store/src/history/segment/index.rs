//! Reads the index file of a sealed segment, which has sorted tables by user, job and time.
//!
//! The file is written once by [`super::index_writer`] and never changes. Only its footer
//! stays in memory, about 300 bytes per segment. Tables are searched on disk. The file holds only
//! derived data, and is rebuilt from the segment if it is missing or corrupt.
//!
//! ```text
//! block summaries | runs | locations | terms | jobs | addenda | revisions | footer
//! ```
//! Table rows have a fixed size and begin with a big-endian key, so that byte order equals numeric
//! order. `terms` maps a name, user, node or outcome to the runs that contain it. A run is one
//! block summary of about 512 records.

use super::reader::BlockLocation;
use crate::history::HistoryError;
use crate::history::block_summary::VarintReader;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use tiebeam_history::index_fields::JobId;
use tiebeam_proto::chain::Hash;

/// The magic bytes at the end of an index file. The digit is the format version.
const MAGIC: &[u8; 4] = b"TBX1";

/// Bytes of the footer.
pub(in crate::history) const FOOTER_BYTES: usize = 4 + 4 + 10 * 8 + 64 + SECTIONS * 20;

/// The number of sections in the file.
pub(in crate::history) const SECTIONS: usize = 7;

/// The sections of an index file, in file order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::history) enum SectionKind {
    /// The block summaries, one after the other. Each holds the searchable fields of a group of
    /// consecutive records.
    Summaries,
    /// One row per block summary: its first record, offset, length and record count.
    Runs,
    /// One row per block of the segment: the index of its first record, and its offset in the
    /// segment file.
    Locations,
    /// For each search term, the numbers of the rows in `Runs` whose records contain the term.
    Terms,
    /// One row per job: node id, sequence number and record index.
    Jobs,
    /// One row per addendum, a record that adds a late result or note to a finished job. The row
    /// holds the job's node id and sequence number, and the addendum's record index.
    Addenda,
    /// One row per config revision: the revision and its record index.
    Revisions,
}

impl SectionKind {
    /// The size of a row, or 1 for a section without fixed-size rows.
    pub(in crate::history) const fn row_bytes(self) -> usize {
        match self {
            SectionKind::Summaries | SectionKind::Terms => 1,
            SectionKind::Runs => 24,
            SectionKind::Locations | SectionKind::Revisions => 16,
            SectionKind::Jobs | SectionKind::Addenda => 20,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::history) struct SectionSpan {
    pub(in crate::history) offset: u64,
    pub(in crate::history) bytes: u64,
    pub(in crate::history) crc: u32,
}

/// The footer of an index file, which stays in memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::history) struct Footer {
    pub(in crate::history) first: u64,
    pub(in crate::history) last: u64,
    pub(in crate::history) segment_bytes: u64,
    /// The earliest and latest end time of the segment's records.
    pub(in crate::history) times: (i64, i64),
    /// The lowest and highest config revision that the segment's jobs created, or `(u64::MAX, 0)`
    /// if they created none.
    pub(in crate::history) revisions: (u64, u64),
    /// The lowest and highest job sequence number among the segment's job records and addenda.
    pub(in crate::history) sequences: (u64, u64),
    /// The number of records of read-only jobs that the segment still holds in full, or `None` if
    /// they were not counted.
    pub(in crate::history) reads: Option<u64>,
    pub(in crate::history) previous: Hash,
    pub(in crate::history) head: Hash,
    pub(in crate::history) spans: [SectionSpan; SECTIONS],
}

impl Footer {
    pub(in crate::history) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(FOOTER_BYTES);
        let numbers = [
            self.first,
            self.last,
            self.segment_bytes,
            self.times.0 as u64,
            self.times.1 as u64,
            self.revisions.0,
            self.revisions.1,
            self.sequences.0,
            self.sequences.1,
            self.reads.map_or(0, |reads| reads + 1),
        ];
        numbers.iter().for_each(|number| bytes.extend_from_slice(&number.to_be_bytes()));
        bytes.extend_from_slice(&self.previous);
        bytes.extend_from_slice(&self.head);
        for span in &self.spans {
            bytes.extend_from_slice(&span.offset.to_be_bytes());
            bytes.extend_from_slice(&span.bytes.to_be_bytes());
            bytes.extend_from_slice(&span.crc.to_be_bytes());
        }
        bytes.extend_from_slice(&crc32c::crc32c(&bytes).to_be_bytes());
        bytes.extend_from_slice(MAGIC);
        bytes
    }

    fn decode(bytes: &[u8; FOOTER_BYTES]) -> Option<Footer> {
        let u64_at = |at: usize| u64::from_be_bytes(std::array::from_fn(|i| bytes[at + i]));
        let u32_at = |at: usize| u32::from_be_bytes(std::array::from_fn(|i| bytes[at + i]));
        let body = FOOTER_BYTES - 8;
        if !bytes.ends_with(MAGIC) || u32_at(body) != crc32c::crc32c(&bytes[..body]) {
            return None;
        }
        Some(Footer {
            first: u64_at(0),
            last: u64_at(8),
            segment_bytes: u64_at(16),
            times: (u64_at(24) as i64, u64_at(32) as i64),
            revisions: (u64_at(40), u64_at(48)),
            sequences: (u64_at(56), u64_at(64)),
            reads: u64_at(72).checked_sub(1),
            previous: std::array::from_fn(|i| bytes[80 + i]),
            head: std::array::from_fn(|i| bytes[112 + i]),
            spans: std::array::from_fn(|nth| {
                let at = 144 + nth * 20;
                SectionSpan { offset: u64_at(at), bytes: u64_at(at + 8), crc: u32_at(at + 16) }
            }),
        })
    }
}

/// An index file.
#[derive(Debug)]
pub(in crate::history) struct IndexFile {
    path: PathBuf,
    pub(in crate::history) footer: Footer,
    /// Whether the checksums of all sections have been verified.
    verified: AtomicBool,
}

/// The location of one block summary in the file.
pub(in crate::history) struct SummaryLocation {
    pub(in crate::history) first: u64,
    offset: u64,
    bytes: u32,
}

impl IndexFile {
    /// Opens an index file. Returns `None` if the file is missing or does not match the segment.
    pub(in crate::history) fn open(
        path: &Path,
        segment_bytes: u64,
    ) -> Result<Option<IndexFile>, HistoryError> {
        let file = match File::open(path) {
            Ok(file) => file,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(HistoryError::io("open", path)(error)),
        };
        let length = file.metadata().map_err(HistoryError::io("read", path))?.len();
        let Some(at) = length.checked_sub(FOOTER_BYTES as u64) else {
            return Ok(None);
        };
        let mut bytes = [0; FOOTER_BYTES];
        file.read_exact_at(&mut bytes, at).map_err(HistoryError::io("read", path))?;
        let footer = Footer::decode(&bytes).filter(|footer| footer.segment_bytes == segment_bytes);
        let verified = AtomicBool::new(false);
        Ok(footer.map(|footer| IndexFile { path: path.to_owned(), footer, verified }))
    }

    /// Bytes of the file.
    pub(in crate::history) fn file_size(&self) -> u64 {
        self.footer.spans.iter().map(|span| span.bytes).sum::<u64>() + FOOTER_BYTES as u64
    }

    fn open_file(&self) -> Result<File, HistoryError> {
        File::open(&self.path).map_err(HistoryError::io("open", &self.path))
    }

    /// Compares every section with its checksum, the first time it is called.
    pub(in crate::history) fn verify_checksums(&self) -> Result<(), HistoryError> {
        if self.verified.load(Ordering::Relaxed) {
            return Ok(());
        }
        let file = self.open_file()?;
        let mut buffer = vec![0; 64 << 10];
        for span in &self.footer.spans {
            let mut at = span.offset;
            let mut crc = 0;
            let end = span.offset.saturating_add(span.bytes);
            while at < end {
                let part = buffer.len().min((end - at) as usize);
                file.read_exact_at(&mut buffer[..part], at)
                    .map_err(HistoryError::io("read", &self.path))?;
                crc = crc32c::crc32c_append(crc, &buffer[..part]);
                at += part as u64;
            }
            if crc != span.crc {
                return Err(self.corruption_error(span.offset));
            }
        }
        self.verified.store(true, Ordering::Relaxed);
        Ok(())
    }

    fn corruption_error(&self, offset: u64) -> HistoryError {
        HistoryError::damaged(&self.path, offset, "the index file is not what was written")
    }

    fn section_span(&self, section: SectionKind) -> SectionSpan {
        self.footer.spans.get(section as usize).copied().unwrap_or_default()
    }

    fn row_count(&self, section: SectionKind) -> u64 {
        self.section_span(section).bytes / section.row_bytes() as u64
    }

    fn read_row<const N: usize>(
        &self,
        file: &File,
        section: SectionKind,
        nth: u64,
    ) -> Result<[u8; N], HistoryError> {
        let mut row = [0; N];
        let at = self.section_span(section).offset + nth * section.row_bytes() as u64;
        file.read_exact_at(&mut row, at).map_err(HistoryError::io("read", &self.path))?;
        Ok(row)
    }

    /// The number of rows in the sorted section whose key is at most `key`, found by binary search.
    fn count_rows_up_to_key<const N: usize>(
        &self,
        file: &File,
        section: SectionKind,
        key: &[u8],
    ) -> Result<u64, HistoryError> {
        let mut low = 0;
        let mut high = self.row_count(section);
        while low < high {
            let middle = low + (high - low) / 2;
            if self.read_row::<N>(file, section, middle)?[..key.len()] <= *key {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        Ok(low)
    }

    fn read_section(&self, section: SectionKind) -> Result<Vec<u8>, HistoryError> {
        let span = self.section_span(section);
        let mut bytes = vec![0; span.bytes as usize];
        self.open_file()?
            .read_exact_at(&mut bytes, span.offset)
            .map_err(HistoryError::io("read", &self.path))?;
        Ok(bytes)
    }

    /// The location of the block with this record.
    pub(in crate::history) fn block_location(
        &self,
        index: u64,
    ) -> Result<Option<BlockLocation>, HistoryError> {
        let file = self.open_file()?;
        let after =
            self.count_rows_up_to_key::<16>(&file, SectionKind::Locations, &index.to_be_bytes())?;
        let row =
            after.checked_sub(1).map(|nth| self.read_row::<16>(&file, SectionKind::Locations, nth));
        Ok(row
            .transpose()?
            .map(|row| BlockLocation { first: u64_at(&row, 0), offset: u64_at(&row, 8) }))
    }

    /// The locations of all blocks, oldest first.
    pub(in crate::history) fn block_locations(&self) -> Result<Vec<BlockLocation>, HistoryError> {
        let bytes = self.read_section(SectionKind::Locations)?;
        let place = |row: &[u8]| BlockLocation { first: u64_at(row, 0), offset: u64_at(row, 8) };
        Ok(bytes.chunks_exact(16).map(place).collect())
    }

    /// The record indexes for job `id` in the jobs section or the addenda section, oldest first.
    pub(in crate::history) fn job_record_indexes(
        &self,
        section: SectionKind,
        id: JobId,
    ) -> Result<Vec<u64>, HistoryError> {
        let (low, high) = self.footer.sequences;
        if id.sequence < low || id.sequence > high {
            return Ok(Vec::new());
        }
        let file = self.open_file()?;
        let mut key = id.node.to_be_bytes().to_vec();
        key.extend_from_slice(&id.sequence.to_be_bytes());
        let mut nth = self.count_rows_up_to_key::<20>(&file, section, &key)?;
        let mut found = Vec::new();
        while let Some(before) = nth.checked_sub(1) {
            let row = self.read_row::<20>(&file, section, before)?;
            if !row.starts_with(&key) {
                break;
            }
            found.push(u64_at(&row, 12));
            nth = before;
        }
        found.reverse();
        Ok(found)
    }

    /// The highest config revision up to `revision`, and the index of its record.
    pub(in crate::history) fn revision_at_most(
        &self,
        revision: u64,
    ) -> Result<Option<(u64, u64)>, HistoryError> {
        if revision < self.footer.revisions.0 {
            return Ok(None);
        }
        let file = self.open_file()?;
        let after = self.count_rows_up_to_key::<16>(
            &file,
            SectionKind::Revisions,
            &revision.to_be_bytes(),
        )?;
        let row =
            after.checked_sub(1).map(|nth| self.read_row::<16>(&file, SectionKind::Revisions, nth));
        Ok(row.transpose()?.map(|row| (u64_at(&row, 0), u64_at(&row, 8))))
    }

    /// Reads the terms section, so that the caller can look up several terms in it.
    pub(in crate::history) fn read_search_terms_section(&self) -> Result<Vec<u8>, HistoryError> {
        self.read_section(SectionKind::Terms)
    }

    /// Reads the locations of the index file's summaries, oldest first. Each summary covers one
    /// group of consecutive records (a run).
    pub(in crate::history) fn read_summary_locations(
        &self,
    ) -> Result<Vec<SummaryLocation>, HistoryError> {
        let bytes = self.read_section(SectionKind::Runs)?;
        let run = |row: &[u8]| SummaryLocation {
            first: u64_at(row, 0),
            offset: u64_at(row, 8),
            bytes: (u64_at(row, 16) >> 32) as u32,
        };
        Ok(bytes.chunks_exact(24).map(run).collect())
    }

    /// Reads the encoded block summary at the location `run`.
    pub(in crate::history) fn read_summary(
        &self,
        file: &File,
        run: &SummaryLocation,
    ) -> Result<Vec<u8>, HistoryError> {
        let mut bytes = vec![0; run.bytes as usize];
        file.read_exact_at(
            &mut bytes,
            self.section_span(SectionKind::Summaries).offset + run.offset,
        )
        .map_err(HistoryError::io("read", &self.path))?;
        Ok(bytes)
    }

    /// Opens the file for use with `read_summary`.
    pub(in crate::history) fn open_for_summaries(&self) -> Result<File, HistoryError> {
        self.open_file()
    }
}

/// Reads the big-endian number at offset `at` of a row.
fn u64_at(row: &[u8], at: usize) -> u64 {
    let bytes = row.get(at..at + 8).and_then(|bytes| bytes.try_into().ok());
    bytes.map_or(0, u64::from_be_bytes)
}

/// Looks up a search term, and returns the numbers of the runs (groups of consecutive records) that
/// contain it, oldest first.
pub(in crate::history) fn lookup_posting_list(terms: &[u8], term: &[u8]) -> Vec<usize> {
    let mut reader = VarintReader(terms);
    while let (Some(key), Some(packed)) =
        (reader.read_length_prefixed(), reader.read_length_prefixed())
    {
        if key == term {
            return decode_posting_list(packed);
        }
    }
    Vec::new()
}

fn decode_posting_list(packed: &[u8]) -> Vec<usize> {
    let mut reader = VarintReader(packed);
    let mut runs = Vec::new();
    let mut at = 0;
    while let Some(step) = reader.read_varint() {
        at += step as usize;
        runs.push(at);
    }
    runs
}
