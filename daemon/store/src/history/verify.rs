//! Checks the segments: every checksum, every index file, every link of the chain.
//!
//! It reads files only, so it serves the running daemon (up to what is written) and the offline
//! check alike. It reports all damage that it finds, each with file and place, and goes on with
//! the next segment; what it could not read is not counted as checked.

use super::block::{RecordBlock, StoredRecord};
use super::recover;
use super::segment::{Segment, SegmentExtent, index_path, segment_path};
use super::segment_index::SegmentIndex;
use super::{HistoryError, append};
use serde::Serialize;
use std::path::{Path, PathBuf};
use tiebeam_proto::chain::{self, Hash, Head};
use tiebeam_proto::proof;
use tiebeam_proto::report::chain;

/// Problems that a report lists; it counts them all.
const PROBLEMS_MAX: usize = 100;

/// Something that is not what was written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct HistoryProblem {
    /// The file.
    pub path: PathBuf,
    /// The fault and its position.
    pub what: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct HistoryVerifyReport {
    /// Segments that were read.
    pub segments: u64,
    /// Records whose hash was computed and is right.
    pub records: u64,
    /// Records of which only the hash is left.
    pub pruned: u64,
    /// The newest of them; 0 if there is none.
    pub pruned_to: u64,
    /// The first record.
    pub from: u64,
    /// The last record.
    pub to: u64,
    /// The hash of the last record, in text form.
    pub head: String,
    /// The record from which on every link is computed; 0 if there is no second chain.
    pub computed_from: u64,
    /// Records in between that are not here, from and to.
    pub gaps: Vec<(u64, u64)>,
    /// Bytes of a torn tail: never acknowledged, cut at the next start.
    pub torn_bytes: u64,
    pub problem_count: u64,
    /// The first of them.
    pub problems: Vec<HistoryProblem>,
}

impl HistoryVerifyReport {
    /// Adds what is missing at the ends: the records from `floor` to `newest` are to be here.
    /// Where there is damage, the ends are not known, and the damage is reported already.
    pub fn require_range(&mut self, floor: u64, newest: u64) {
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

    /// Checks that nothing was pruned but what State lets go: records of reads below this index.
    pub fn check_pruning(&mut self, folder: &Path, reads_below: u64) {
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
            self.problems.push(HistoryProblem { path: path.to_owned(), what: what.into() });
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SecondChainBounds {
    /// Its first record; 0 if there is none.
    pub first: u64,
    /// The link that this one follows.
    pub begin: Hash,
    /// The record whose link State knows.
    pub last: u64,
    /// That link.
    pub head: Hash,
}

/// Checks the history in a folder; up to the record `upto`, if that is given.
///
/// # Errors
/// What the operating system said about the folder; everything else is in the report.
pub fn verify_segments(
    folder: &Path,
    upto: Option<u64>,
) -> Result<HistoryVerifyReport, HistoryError> {
    verify_with_lock(folder, VerifyCursor::new(upto, SecondChainBounds::default()), || ())
}

/// As [`verify_segments`], and the record behind `begin` must follow it: where the history was cut,
/// State knows the hash. The second chain must be the one that State has.
///
/// # Errors
/// As [`verify_segments`].
pub fn verify_against_state(
    folder: &Path,
    begin: Head,
    proven: SecondChainBounds,
) -> Result<HistoryVerifyReport, HistoryError> {
    verify_with_lock(
        folder,
        VerifyCursor { begin: Some(begin), ..VerifyCursor::new(None, proven) },
        || (),
    )
}

#[derive(Default)]
pub(super) struct VerifyCursor {
    /// The last record to look at.
    upto: Option<u64>,
    /// The head before the oldest stored record.
    begin: Option<Head>,
    /// The last record that was seen; none behind damage.
    head: Option<Head>,
    proven: SecondChainBounds,
    /// The link of the last record that was seen; none before the second chain, and behind a gap.
    link: Option<Hash>,
}

impl VerifyCursor {
    /// Through everything, or up to this record.
    pub(super) fn new(upto: Option<u64>, proven: SecondChainBounds) -> VerifyCursor {
        VerifyCursor { upto, proven, ..VerifyCursor::default() }
    }

    /// Computes the link of a record in the second chain; says what is wrong with it.
    fn check_second_chain(&mut self, stored: &StoredRecord<'_>) -> Result<(), &'static str> {
        let SecondChainBounds { first, begin, last, head } = self.proven;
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

/// As [`verify_segments`]; what `hold` gives is kept while one segment is read, so that its files
/// stay what they are.
pub(super) fn verify_with_lock<T>(
    folder: &Path,
    mut walk: VerifyCursor,
    lock: impl Fn() -> T,
) -> Result<HistoryVerifyReport, HistoryError> {
    let mut report = HistoryVerifyReport::default();
    let firsts = append::segment_starts(folder)?;
    for (nth, first) in firsts.iter().enumerate() {
        if walk.upto.is_some_and(|upto| *first > upto) {
            break;
        }
        let path = segment_path(folder, *first);
        let _held = lock();
        // Looked for before: a segment that grows may be sealed while it is read.
        let is_sealed = index_path(folder, *first).exists();
        match recover::scan(&path, *first, nth + 1 == firsts.len()) {
            Ok(scan) => {
                report.torn_bytes += if walk.upto.is_none() { scan.torn } else { 0 };
                if is_sealed {
                    check_index(folder, *first, &scan, &mut report);
                }
                check_blocks(folder, *first, scan, &mut walk, &mut report);
            }
            // The segment lay below the floor, and was dropped during the check.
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

fn check_index(
    folder: &Path,
    first: u64,
    scan: &recover::SegmentScan,
    report: &mut HistoryVerifyReport,
) {
    let path = index_path(folder, first);
    let sealed = match SegmentIndex::open(&path, scan.bytes) {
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

fn check_blocks(
    folder: &Path,
    first: u64,
    scan: recover::SegmentScan,
    walk: &mut VerifyCursor,
    report: &mut HistoryVerifyReport,
) {
    report.segments += 1;
    let extent = SegmentExtent {
        previous: scan.previous,
        last: scan.last,
        head: scan.head,
        bytes: scan.bytes,
        locations: Vec::new(),
        sealed: None,
    };
    let segment = Segment::new(folder, first, extent);
    let file = match segment.open() {
        Ok(file) => file,
        Err(error) => return report.add_problem(&segment.path, chain(&error)),
    };
    for location in scan.locations {
        match segment.read_block(&file, location) {
            Ok(block) => check_block(&segment.path, &block, walk, report),
            Err(error) => {
                report.add_problem(&segment.path, chain(&error));
                walk.head = None;
            }
        }
    }
}

fn check_block(
    path: &Path,
    block: &RecordBlock,
    walk: &mut VerifyCursor,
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
        if let Err(what) = walk.check_second_chain(&stored) {
            report.add_problem(path, format!("record {} {what}", stored.index));
        }
        walk.head = Some(Head { index: stored.index, hash: stored.this });
    }
}
