//! Checks the segments: every checksum, every index file, every link of the chain.
//!
//! Verification only reads files, so it serves both the running daemon (up to the last written
//! record) and the offline check. It reports each corruption with file and offset, and continues
//! with the next segment. Unreadable records do not count as verified.

use super::HistoryError;
use super::block_format::{HistoryBlockRecord, HistoryRecordBlock};
use super::segment::index::IndexFile;
use super::segment::reader::{Segment, index_path, segment_path};
use super::segment::{scan, writer};
use serde::Serialize;
use std::path::{Path, PathBuf};
use tiebeam_proto::chain::{self, Hash, Head};
use tiebeam_proto::proof;
use tiebeam_proto::report::chain;

/// Maximum number of problems that a report lists. Further problems are only counted.
const PROBLEMS_MAX: usize = 100;

/// A corruption found by verification.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct HistoryCorruption {
    /// The file.
    pub path: PathBuf,
    /// A description of the corruption and its position.
    pub what: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct HistoryVerifyReport {
    /// Segments that were read.
    pub segments: u64,
    /// Records whose recomputed hash is correct.
    pub records: u64,
    /// Pruned records, of which only the hash remains.
    pub pruned: u64,
    /// The newest pruned record, or 0 if there is none.
    pub pruned_to: u64,
    /// The first record.
    pub from: u64,
    /// The last record.
    pub to: u64,
    /// The hash of the last record, in text form.
    pub head: String,
    /// The index of the first record in the second hash chain, which covers record digests.
    /// Verification recomputes every link from that record on. 0 if there is no such chain.
    pub computed_from: u64,
    /// Inclusive ranges of missing records.
    pub gaps: Vec<(u64, u64)>,
    /// Bytes of a torn tail, which was never acknowledged and is truncated at the next start.
    pub torn_bytes: u64,
    pub problem_count: u64,
    /// The first problems found, up to `PROBLEMS_MAX`.
    pub problems: Vec<HistoryCorruption>,
}

impl HistoryVerifyReport {
    /// Reports the records that are missing at either end of `floor..=newest` as gaps. Adds no gaps
    /// if corruption was found, because records that seem to be missing may then be present but
    /// unreadable.
    pub fn add_gaps_at_range_ends(&mut self, floor: u64, newest: u64) {
        let floor = floor.max(1);
        self.gaps.retain(|(_, to)| *to >= floor);
        if self.problem_count > 0 || newest < floor {
            return;
        }
        if self.to == 0 {
            self.gaps.push((floor, newest));
            return;
        }
        if self.from > floor {
            self.gaps.insert(0, (floor, self.from - 1));
        }
        if self.to < newest {
            self.gaps.push((self.to + 1, newest));
        }
    }

    /// Reports a problem if the content of a record at or above index `reads_below` was deleted
    /// (pruned). The replicated state allows pruning only below that index.
    pub fn report_premature_pruning(&mut self, folder: &Path, reads_below: u64) {
        if self.pruned_to >= reads_below.max(1) {
            let what = format!(
                "record {} was pruned, but all are kept from {reads_below} on",
                self.pruned_to
            );
            self.add_problem(folder, what);
        }
    }

    fn add_problem(&mut self, path: &Path, what: impl Into<String>) {
        self.problem_count += 1;
        if self.problems.len() < PROBLEMS_MAX {
            self.problems.push(HistoryCorruption { path: path.to_owned(), what: what.into() });
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistoryDigestChainBounds {
    /// The index of the first record in the second hash chain, which covers record digests. It is 0
    /// if there is no such chain.
    pub first: u64,
    /// The chain hash that precedes record `first`.
    pub begin: Hash,
    /// The index of the newest record in the second hash chain, according to the replicated state.
    pub last: u64,
    /// The value of the hash chain over record digests at record `last`.
    pub head: Hash,
}

/// Verifies the history in `folder`, up to record `upto` if given.
///
/// # Errors
/// Fails if the directory cannot be read. All other problems are listed in the report.
pub fn verify_segments(
    folder: &Path,
    upto: Option<u64>,
) -> Result<HistoryVerifyReport, HistoryError> {
    verify_segments_with_lock(
        folder,
        HistoryVerifyCursor::new(upto, HistoryDigestChainBounds::default()),
        || (),
    )
}

/// Like [`verify_segments`], but also checks the history against the replicated state. `begin` is
/// the index and hash of the last record that retention has dropped, and the oldest retained record
/// must link to that hash. `proven` gives the expected start and end of the second hash chain,
/// which covers record digests.
///
/// # Errors
/// As [`verify_segments`].
pub fn verify_against_state(
    folder: &Path,
    begin: Head,
    proven: HistoryDigestChainBounds,
) -> Result<HistoryVerifyReport, HistoryError> {
    verify_segments_with_lock(
        folder,
        HistoryVerifyCursor { begin: Some(begin), ..HistoryVerifyCursor::new(None, proven) },
        || (),
    )
}

#[derive(Default)]
pub(super) struct HistoryVerifyCursor {
    /// The last record to verify.
    upto: Option<u64>,
    /// The hash chain head that precedes the oldest stored record.
    begin: Option<Head>,
    /// The last record visited, or `None` after corruption.
    head: Option<Head>,
    proven: HistoryDigestChainBounds,
    /// The last visited record's hash in the second hash chain, which covers record digests. `None`
    /// before that chain starts and after a gap.
    link: Option<Hash>,
}

impl HistoryVerifyCursor {
    /// Creates a cursor that verifies all records, or those up to `upto`.
    pub(super) fn new(upto: Option<u64>, proven: HistoryDigestChainBounds) -> HistoryVerifyCursor {
        HistoryVerifyCursor { upto, proven, ..HistoryVerifyCursor::default() }
    }

    /// Computes and checks a record's link in the second hash chain, which covers record digests.
    /// The error describes the inconsistency that was found.
    fn check_digest_chain_link(
        &mut self,
        stored: &HistoryBlockRecord<'_>,
    ) -> Result<(), &'static str> {
        let HistoryDigestChainBounds { first, begin, last, head } = self.proven;
        if first == 0 || stored.index < first {
            return Ok(());
        }
        let follows = self.head.is_some_and(|head| head.index + 1 == stored.index);
        let previous = match stored.index == first {
            true => Some(begin),
            false => self.link.filter(|_| follows),
        };
        let digest = stored.canonical.map(proof::digest).or(stored.digest);
        self.link = previous.zip(digest).map(|(previous, digest)| proof::link(&previous, &digest));
        match self.link {
            _ if digest.is_none() => Err("was pruned without its digest"),
            Some(link) if stored.index == last && link != head => {
                Err("has another link in the second chain than State knows")
            }
            _ => Ok(()),
        }
    }
}

/// Like [`verify_segments`], but holds the guard that `lock` returns while reading each segment, so
/// that its files are not replaced.
pub(super) fn verify_segments_with_lock<T>(
    folder: &Path,
    mut walk: HistoryVerifyCursor,
    lock: impl Fn() -> T,
) -> Result<HistoryVerifyReport, HistoryError> {
    let mut report = HistoryVerifyReport::default();
    let firsts = writer::list_segment_first_indexes(folder)?;
    for (nth, first) in firsts.iter().enumerate() {
        if walk.upto.is_some_and(|upto| *first > upto) {
            break;
        }
        let path = segment_path(folder, *first);
        let _held = lock();
        // Check whether the index file exists before scanning the segment. A segment that grows and
        // gets its index file during the scan would otherwise be compared with an index that covers
        // more than was scanned.
        let is_sealed = index_path(folder, *first).exists();
        match scan::scan_segment(&path, *first, nth + 1 == firsts.len()) {
            Ok(scan) => {
                report.torn_bytes += if walk.upto.is_none() { scan.torn } else { 0 };
                if is_sealed {
                    verify_index_file(folder, *first, &scan, &mut report);
                }
                verify_segment_blocks(folder, *first, scan, &mut walk, &mut report);
            }
            // The segment was below the retention floor and was dropped during the check.
            Err(_) if report.from == 0 && !path.exists() => {}
            Err(error) => {
                report.add_problem(&path, chain(&error));
                walk.head = None;
            }
        }
    }
    report.computed_from = walk.proven.first;
    let last = walk.head.unwrap_or(Head::EMPTY);
    (report.to, report.head) = (last.index, chain::to_text(&last.hash));
    Ok(report)
}

fn verify_index_file(
    folder: &Path,
    first: u64,
    scan: &scan::ScanResult,
    report: &mut HistoryVerifyReport,
) {
    let path = index_path(folder, first);
    let sealed = match IndexFile::open(&path, scan.bytes) {
        Ok(Some(sealed)) => sealed,
        Ok(None) if path.exists() => {
            return report.add_problem(&path, "the index file does not fit its segment");
        }
        Ok(None) => return,
        Err(error) => return report.add_problem(&path, chain(&error)),
    };
    if let Err(error) = sealed.verify_checksums() {
        return report.add_problem(&path, chain(&error));
    }
    let footer = &sealed.footer;
    let in_footer = (footer.first, footer.last, footer.previous, footer.head);
    let scanned = (first, scan.last, scan.previous, scan.head);
    if in_footer != scanned
        || !sealed.block_locations().is_ok_and(|places| places == scan.locations)
    {
        report.add_problem(&path, "the index file says something else than its segment");
    }
}

fn verify_segment_blocks(
    folder: &Path,
    first: u64,
    scan: scan::ScanResult,
    walk: &mut HistoryVerifyCursor,
    report: &mut HistoryVerifyReport,
) {
    report.segments += 1;
    let locations = scan.locations.clone();
    let segment = Segment::new(folder, first, scan.into_extent());
    let file = match segment.open() {
        Ok(file) => file,
        Err(error) => return report.add_problem(&segment.path, chain(&error)),
    };
    for location in locations {
        match segment.read_block(&file, location) {
            Ok(block) => verify_block_hashes(&segment.path, &block, walk, report),
            Err(error) => {
                report.add_problem(&segment.path, chain(&error));
                walk.head = None;
            }
        }
    }
}

fn verify_block_hashes(
    path: &Path,
    block: &HistoryRecordBlock,
    walk: &mut HistoryVerifyCursor,
    report: &mut HistoryVerifyReport,
) {
    let upto = walk.upto;
    for stored in block.records().filter(|stored| upto.is_none_or(|upto| stored.index <= upto)) {
        let begins = walk.begin.is_some_and(|begin| begin.index + 1 == stored.index);
        if begins && walk.begin.is_some_and(|begin| begin.hash != stored.previous) {
            report
                .add_problem(path, format!("record {} does not follow what was cut", stored.index));
        }
        match walk.head {
            None if report.from == 0 => report.from = stored.index,
            Some(before) if before.index + 1 < stored.index => {
                report.gaps.push((before.index + 1, stored.index - 1));
            }
            Some(before) if before.hash != stored.previous => {
                let what =
                    format!("record {} does not follow record {}", stored.index, before.index);
                report.add_problem(path, what);
            }
            None | Some(_) => {}
        }
        match stored.canonical {
            None => (report.pruned, report.pruned_to) = (report.pruned + 1, stored.index),
            Some(bytes) if chain::hash(&stored.previous, bytes) == stored.this => {
                report.records += 1
            }
            Some(_) => {
                report.add_problem(path, format!("record {} has not its hash", stored.index));
            }
        }
        if let Err(what) = walk.check_digest_chain_link(&stored) {
            report.add_problem(path, format!("record {} {what}", stored.index));
        }
        walk.head = Some(Head { index: stored.index, hash: stored.this });
    }
}
