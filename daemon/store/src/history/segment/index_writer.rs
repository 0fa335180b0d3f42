//! Seals a segment: reads it once, checking every block, and writes its index file beside it.
//!
//! The index file is written under a temporary name, synced and renamed, so it is either complete
//! or absent. Building reads only the segment, so the same code handles a full segment, an
//! interrupted seal and a lost index file. Sealing runs on its own thread.

use super::index::{Footer, IndexFile, SECTIONS, SectionKind, SectionSpan};
use super::reader::{BlockLocation, Segment, index_path};
use crate::durable_file;
use crate::history::{HistoryError, block_summary};
use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use tiebeam_history::index_fields::{HistoryRecordIndexFields, HistoryRecordType};

/// Records per run, the unit in which an index file summarizes records. A run's summary is about 12
/// KiB and takes one read.
const RUN_RECORDS: usize = 512;

/// Builds and writes the index file of a segment that no longer grows.
///
/// # Errors
/// Fails on an I/O error or a corrupt block, or with `Interrupted` once `stop` is set.
pub(in crate::history) fn build_index_file(
    segment: &Segment,
    locations: &[BlockLocation],
    stop: &AtomicBool,
) -> Result<IndexFile, HistoryError> {
    let folder = segment.path.parent().unwrap_or(Path::new("."));
    let path = index_path(folder, segment.first);
    let draft = path.with_extension(format!("{:?}.tmp", std::thread::current().id()));
    write_index_file(segment, locations, &draft, 0, stop)?;
    fs::rename(&draft, &path).map_err(HistoryError::io("rename", &draft))?;
    sync_folder(folder)?;
    let bytes = segment.read_lock_extent().bytes;
    IndexFile::open(&path, bytes)?
        .ok_or_else(|| HistoryError::damaged(&path, 0, "it does not read back"))
}

/// Syncs a directory, so that its entries are durable.
pub(in crate::history) fn sync_folder(folder: &Path) -> Result<(), HistoryError> {
    durable_file::sync_folder_io(folder).map_err(HistoryError::io("sync", folder))
}

/// Writes and syncs a segment's index file at the temporary path `draft`, and removes the file on
/// failure. A pruned record has lost its timestamp, so it is indexed under the time of the
/// preceding record. Pruned records at the segment's start have no such predecessor and are indexed
/// under `since_us`.
pub(in crate::history) fn write_index_file(
    segment: &Segment,
    locations: &[BlockLocation],
    draft: &Path,
    since_us: i64,
    stop: &AtomicBool,
) -> Result<(), HistoryError> {
    let result = write_sections(segment, locations, draft, since_us, stop);
    if result.is_err() {
        // Report the first error. A leftover temporary file is removed at the next start.
        let _ = fs::remove_file(draft);
    }
    result
}

fn write_sections(
    segment: &Segment,
    locations: &[BlockLocation],
    draft: &Path,
    since_us: i64,
    stop: &AtomicBool,
) -> Result<(), HistoryError> {
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(draft)
        .map_err(HistoryError::io("create", draft))?;
    let mut out = IndexWriter { out: BufWriter::new(file), at: 0, span: SectionSpan::default() };
    let mut tables = IndexBuilder { newest_us: since_us, ..IndexBuilder::default() };
    write_block_summaries(segment, locations, stop, &mut tables, &mut |outline| out.put(outline))?;
    let put = |out: &mut IndexWriter, bytes: &[u8]| {
        out.put(bytes).map_err(HistoryError::io("write", draft))
    };
    let mut spans = [SectionSpan::default(); SECTIONS];
    spans[SectionKind::Summaries as usize] = out.end_section();
    for (section, bytes) in tables.encode_sections(locations) {
        put(&mut out, &bytes)?;
        spans[section as usize] = out.end_section();
    }
    let footer = tables.build_footer(segment, spans);
    put(&mut out, &footer.encode())?;
    let file = out.out.into_inner().map_err(|error| error.into_error());
    file.and_then(|file| file.sync_all()).map_err(HistoryError::io("sync", draft))
}

/// Writes an index file and tracks the span of the current section.
struct IndexWriter {
    out: BufWriter<File>,
    at: u64,
    span: SectionSpan,
}

impl IndexWriter {
    fn put(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        self.span.crc = crc32c::crc32c_append(self.span.crc, bytes);
        self.at += bytes.len() as u64;
        self.span.bytes += bytes.len() as u64;
        self.out.write_all(bytes)
    }

    /// Ends the current section and returns its span.
    fn end_section(&mut self) -> SectionSpan {
        std::mem::replace(&mut self.span, SectionSpan { offset: self.at, ..SectionSpan::default() })
    }
}

/// Accumulates all sections except the block summaries while a segment is read.
#[derive(Default)]
struct IndexBuilder {
    runs: Vec<u8>,
    run_count: u64,
    summary_bytes: u64,
    /// For each search term, the last run of records that contains the term, and the delta-encoded
    /// numbers of all such runs.
    terms: BTreeMap<Vec<u8>, (Option<u64>, Vec<u8>)>,
    jobs: Vec<(u32, u64, u64)>,
    addenda: Vec<(u32, u64, u64)>,
    revisions: Vec<(u64, u64)>,
    times: Option<(i64, i64)>,
    reads: u64,
    /// The end time of the latest record read so far.
    newest_us: i64,
}

fn write_block_summaries(
    segment: &Segment,
    locations: &[BlockLocation],
    stop: &AtomicBool,
    tables: &mut IndexBuilder,
    put: &mut dyn FnMut(&[u8]) -> std::io::Result<()>,
) -> Result<(), HistoryError> {
    let file = segment.open()?;
    let mut run: Vec<HistoryRecordIndexFields> = Vec::with_capacity(RUN_RECORDS);
    let mut first = segment.first;
    for (at, location) in locations.iter().enumerate() {
        if stop.load(Ordering::Relaxed) {
            let source = std::io::ErrorKind::Interrupted.into();
            return Err(HistoryError::io("index", &segment.path)(source));
        }
        let block = segment.read_block(&file, *location)?;
        run.extend(block.records().map(|stored| tables.extract_fields(stored.canonical)));
        if run.len() >= RUN_RECORDS || at + 1 == locations.len() {
            let summary = tables.index_consecutive_records(first, &run);
            put(&summary).map_err(HistoryError::io("write", &segment.path))?;
            first += run.len() as u64;
            run.clear();
        }
    }
    Ok(())
}

impl IndexBuilder {
    /// Extracts a record's index fields, and counts the records of read-only jobs. A pruned record
    /// has lost its timestamp, so it is indexed under the time of the preceding record.
    fn extract_fields(&mut self, canonical: Option<&[u8]>) -> HistoryRecordIndexFields {
        let fields = canonical.map_or_else(
            || HistoryRecordIndexFields::for_pruned_record(self.newest_us),
            HistoryRecordIndexFields::from_json,
        );
        if fields.ended > 0 {
            self.newest_us = fields.ended;
        }
        self.reads += u64::from(fields.is_read_job());
        fields
    }

    /// Indexes a run of consecutive records and returns the run's encoded summary.
    fn index_consecutive_records(
        &mut self,
        first: u64,
        run: &[HistoryRecordIndexFields],
    ) -> Vec<u8> {
        for (index, fields) in (first..).zip(run) {
            match fields.subject {
                HistoryRecordType::Job(id) => self.jobs.push((id.node, id.sequence, index)),
                HistoryRecordType::Addendum(id) => self.addenda.push((id.node, id.sequence, index)),
                HistoryRecordType::Audit | HistoryRecordType::Tree | HistoryRecordType::Other => {}
            }
            self.revisions.extend(fields.revision.map(|revision| (revision, index)));
            let ended = fields.end_time_by_master_clock();
            let (low, high) = self.times.unwrap_or((ended, ended));
            self.times = Some((low.min(ended), high.max(ended)));
            for term in search_terms(fields) {
                self.add_term(term);
            }
        }
        self.add_term(HAS_EVENT_TERMS.to_vec());
        let summary = block_summary::encode_summary(first, run.iter());
        self.runs.extend_from_slice(&first.to_be_bytes());
        self.runs.extend_from_slice(&self.summary_bytes.to_be_bytes());
        self.runs.extend_from_slice(&(summary.len() as u32).to_be_bytes());
        self.runs.extend_from_slice(&(run.len() as u32).to_be_bytes());
        self.run_count += 1;
        self.summary_bytes += summary.len() as u64;
        summary
    }

    fn add_term(&mut self, term: Vec<u8>) {
        let (last, packed) = self.terms.entry(term).or_default();
        if *last != Some(self.run_count) {
            block_summary::put_varint(packed, self.run_count - last.unwrap_or(0));
            *last = Some(self.run_count);
        }
    }

    fn encode_sections(
        &mut self,
        locations: &[BlockLocation],
    ) -> [(SectionKind, Vec<u8>); SECTIONS - 1] {
        let place = |place: &BlockLocation| {
            [place.first.to_be_bytes(), place.offset.to_be_bytes()].concat()
        };
        let mut terms = Vec::new();
        for (term, (_, packed)) in &self.terms {
            block_summary::put_length_prefixed(&mut terms, term);
            block_summary::put_length_prefixed(&mut terms, packed);
        }
        self.revisions.sort_unstable();
        let pair = |(a, b): &(u64, u64)| [a.to_be_bytes(), b.to_be_bytes()].concat();
        [
            (SectionKind::Runs, std::mem::take(&mut self.runs)),
            (SectionKind::Locations, locations.iter().flat_map(place).collect()),
            (SectionKind::Terms, terms),
            (SectionKind::Jobs, encode_job_rows(&mut self.jobs)),
            (SectionKind::Addenda, encode_job_rows(&mut self.addenda)),
            (SectionKind::Revisions, self.revisions.iter().flat_map(pair).collect()),
        ]
    }

    fn build_footer(&self, segment: &Segment, spans: [SectionSpan; SECTIONS]) -> Footer {
        let extent = segment.read_lock_extent();
        let numbers = || self.jobs.iter().chain(&self.addenda).map(|(_, sequence, _)| *sequence);
        let first = self.revisions.first();
        let last = self.revisions.last();
        Footer {
            first: segment.first,
            last: extent.last,
            segment_bytes: extent.bytes,
            times: self.times.unwrap_or_default(),
            revisions: first.zip(last).map_or((u64::MAX, 0), |(low, high)| (low.0, high.0)),
            reads: Some(self.reads),
            sequences: (numbers().min().unwrap_or(u64::MAX), numbers().max().unwrap_or(0)),
            previous: extent.previous,
            head: extent.head,
            spans,
        }
    }
}

fn encode_job_rows(jobs: &mut [(u32, u64, u64)]) -> Vec<u8> {
    jobs.sort_unstable();
    let mut rows = Vec::with_capacity(jobs.len() * SectionKind::Jobs.row_bytes());
    for (node, sequence, index) in jobs.iter() {
        rows.extend_from_slice(&node.to_be_bytes());
        rows.extend_from_slice(&sequence.to_be_bytes());
        rows.extend_from_slice(&index.to_be_bytes());
    }
    rows
}

/// The search terms of a record. Each term is a letter for the field, followed by the value.
fn search_terms(fields: &HistoryRecordIndexFields) -> impl Iterator<Item = Vec<u8>> {
    let text =
        |field: u8, text: &str| (!text.is_empty()).then(|| encode_term(field, text.as_bytes()));
    let outcome = fields.outcome.map(|outcome| encode_term(b'o', outcome.name().as_bytes()));
    let nodes = fields.nodes.iter().map(|node| encode_term(b'd', &node.to_be_bytes()));
    let texts = [text(b'n', &fields.name), text(b'u', &fields.user), text(b'e', &fields.event)];
    texts.into_iter().flatten().chain(text(b't', &fields.team)).chain(outcome).chain(nodes)
}

/// A search term that only marks an index file as having event names among its terms. Index files
/// of older daemon versions lack the marker, so a search cannot use them to look up events by name.
pub(in crate::history) const HAS_EVENT_TERMS: &[u8] = b"e";

/// Encodes a search term. `field` is `n` for name, `u` for user, `t` for team, `d` for node, `o`
/// for outcome or `e` for event.
pub(in crate::history) fn encode_term(field: u8, value: &[u8]) -> Vec<u8> {
    let mut term = Vec::with_capacity(1 + value.len());
    term.push(field);
    term.extend_from_slice(value);
    term
}
