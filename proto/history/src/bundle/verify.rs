//! Verifies a support bundle: the form of every line, the hash chain over its records, and the
//! signed checkpoints.
//!
//! The file is read twice. The first pass finds the checkpoints, so the second pass needs to keep
//! only the chain hashes that they sign. Memory use therefore does not grow with the number of
//! records.

use super::{BundleHeader, BundleTrailer};
use crate::checkpoint_verification::{SignedCheckpointVerifier, SignedTo};
use crate::export_line::{HistoryExportLine, HistoryExportLineType, type_and_time};
use serde_json::Value;
use std::io::{self, BufRead, Read, Seek};
use tiebeam_proto::chain::{self, Hash};
use tiebeam_proto::checkpoint::SignedCheckpoint;
use tiebeam_proto::time::Time;
use tiebeam_proto::{canonical, proof};

/// The most problems that a report lists. All are counted.
const PROBLEMS_MAX: usize = 100;

/// The longest line that is read. It is the size of the largest block of a history.
const LINE_BYTES_MAX: u64 = 256 << 20;

/// A sign of corruption or tampering that verification found in a support bundle.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BundleProblem {
    /// The line, counted from 1. It is 0 for a problem with a checkpoint.
    pub line: u64,
    /// The record, if the problem has one.
    pub index: Option<u64>,
    pub what: String,
}

/// The result of [`verify_bundle`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BundleReport {
    pub header: BundleHeader,
    /// The lines of records, including pruned ones.
    pub records: u64,
    pub pruned: u64,
    /// The records whose outputs are left out.
    pub erased: u64,
    /// The earliest and the latest time of a record.
    pub period: Option<(Time, Time)>,
    /// The last record's hash in the hash chain over record digests, in text form.
    pub head: String,
    pub signed_to: Option<SignedTo>,
    pub problem_count: u64,
    /// The first problems found, up to `PROBLEMS_MAX`.
    pub problems: Vec<BundleProblem>,
}

impl BundleReport {
    fn add_problem(&mut self, line: u64, index: Option<u64>, what: impl Into<String>) {
        self.problem_count += 1;
        if self.problems.len() < PROBLEMS_MAX {
            self.problems.push(BundleProblem { line, index, what: what.into() });
        }
    }
}

/// Verifies a support bundle. `known` are signed checkpoints that the caller stored outside the
/// cluster, and that therefore serve as trust anchors.
///
/// # Errors
/// Fails if the input cannot be read. All other problems are listed in the report.
pub fn verify_bundle(
    input: &mut (impl BufRead + Seek),
    known: &[SignedCheckpoint],
) -> io::Result<BundleReport> {
    let mut report = BundleReport::default();
    let mut line = Vec::new();
    read_line(input, &mut line)?;
    match BundleHeader::parse(&line) {
        Ok(header) => report.header = header,
        Err(what) => {
            report.add_problem(1, None, what);
            return Ok(report);
        }
    }
    let records_start = input.stream_position()?;
    let mut checkpoints = Vec::new();
    while read_line(input, &mut line)? {
        checkpoints.extend(checkpoints_in_line(&line));
    }
    input.seek(io::SeekFrom::Start(records_start))?;
    let mut check =
        SupportBundleLineVerifier::new(report, SignedCheckpointVerifier::new(checkpoints, known));
    while read_line(input, &mut line)? {
        check.check_line(&line);
    }
    Ok(check.finish())
}

/// Reads the next line with its newline. Returns false at the end of the input.
fn read_line(input: &mut impl BufRead, line: &mut Vec<u8>) -> io::Result<bool> {
    line.clear();
    Ok(Read::take(input, LINE_BYTES_MAX).read_until(b'\n', line)? > 0)
}

fn checkpoints_in_line(line: &[u8]) -> Vec<SignedCheckpoint> {
    if memchr::memmem::find(line, br#""signatures""#).is_none() {
        return Vec::new();
    }
    match serde_json::from_slice::<BundleTrailer>(line) {
        Ok(trailer) => trailer.checkpoints,
        Err(_) => {
            let record = HistoryExportLine::parse(line).and_then(|line| line.canonical());
            Vec::from_iter(record.and_then(SignedCheckpoint::from_record))
        }
    }
}

/// Checks the lines after the first one, in order.
struct SupportBundleLineVerifier {
    report: BundleReport,
    checkpoints: SignedCheckpointVerifier,
    /// The number of the line that was read last.
    line: u64,
    next_index: u64,
    link: Hash,
    /// The line and the index of the last pruned record.
    last_pruned: Option<(u64, u64)>,
    has_trailer: bool,
}

impl SupportBundleLineVerifier {
    fn new(
        report: BundleReport,
        mut checkpoints: SignedCheckpointVerifier,
    ) -> SupportBundleLineVerifier {
        let link = chain::from_text(&report.header.previous).unwrap_or_default();
        let next_index = report.header.from;
        checkpoints.add_link(next_index.saturating_sub(1), &link);
        let last_pruned = None;
        SupportBundleLineVerifier {
            report,
            checkpoints,
            line: 1,
            next_index,
            link,
            last_pruned,
            has_trailer: false,
        }
    }

    fn add_problem(&mut self, index: Option<u64>, what: impl Into<String>) {
        self.report.add_problem(self.line, index, what);
    }

    fn check_line(&mut self, bytes: &[u8]) {
        self.line += 1;
        if self.has_trailer {
            return self.add_problem(None, "it comes after the bundle's last line");
        }
        if bytes.len() as u64 >= LINE_BYTES_MAX {
            return self.add_problem(None, "it is longer than any line of a bundle");
        }
        match HistoryExportLine::parse(bytes) {
            Some(line) => self.check_record(&line),
            None if serde_json::from_slice::<BundleTrailer>(bytes).is_ok() => {
                self.has_trailer = true;
            }
            None if bytes.ends_with(b"\n") => self.add_problem(None, "it is no line of a bundle"),
            // The line has no newline, so the file is truncated. `finish` reports the truncation.
            None => {}
        }
    }

    fn check_record(&mut self, line: &HistoryExportLine<'_>) {
        let index = line.index;
        if index != self.next_index {
            let expected = self.next_index;
            self.add_problem(
                Some(expected),
                format!("it has record {index} in place of {expected}"),
            );
        }
        self.next_index = index.saturating_add(1);
        self.report.records += 1;
        let stated = line.digest.and_then(chain::from_text);
        let digest = match (line.record, stated) {
            (Some(record), _) => {
                let digest = self.check_content(line, record.get());
                if stated != Some(digest) {
                    self.add_problem(Some(index), format!("record {index} was edited"));
                }
                digest
            }
            (None, Some(digest))
                if line.kind == HistoryExportLineType::Pruned && line.time.is_none() =>
            {
                self.report.pruned += 1;
                self.last_pruned = Some((self.line, index));
                digest
            }
            (None, _) => {
                return self.add_problem(Some(index), format!("record {index} was removed"));
            }
        };
        self.link = proof::link(&self.link, &digest);
        self.checkpoints.add_link(index, &self.link);
    }

    /// Checks that the line's `type` and `time` match the record that the line contains, and
    /// returns the record's digest.
    fn check_content(&mut self, line: &HistoryExportLine<'_>, record: &str) -> Hash {
        let index = line.index;
        let (kind, time) = type_and_time(record);
        if kind != line.kind || Some(time) != line.time {
            self.add_problem(
                Some(index),
                format!("`type` or `time` is not that of record {index}"),
            );
        }
        let (earliest, latest) = self.report.period.unwrap_or((time, time));
        self.report.period = Some((earliest.min(time), latest.max(time)));
        // A `salt` field marks a record whose command output can be erased later. The digest of
        // such a record is computed by parsing its JSON, replacing the output by a hash, and
        // serializing the result. Parsing drops one of two duplicate keys, so a forger could add a
        // duplicate key that a person sees but the digest does not cover. Requiring canonical JSON
        // rules that out.
        let is_parsed = record.contains(r#""salt":"#);
        if is_parsed || record.contains(r#""erasable":"#) {
            let parsed: Value = serde_json::from_str(record).unwrap_or_default();
            self.report.erased += u64::from(proof::is_erased(&parsed));
            if !parsed.is_null() && canonical::to_vec(&parsed) != record.as_bytes() {
                self.add_problem(Some(index), format!("record {index} is not canonical JSON"));
            }
        }
        proof::digest(record.as_bytes())
    }

    fn finish(mut self) -> BundleReport {
        let BundleHeader { from, to, .. } = self.report.header;
        let last = self.next_index.saturating_sub(1);
        if !self.has_trailer {
            self.add_problem(Some(last), format!("the file is cut after record {last} of {to}"));
        } else if last != to {
            self.add_problem(Some(last), format!("the last record is {last}, and must be {to}"));
        }
        let checked = self.checkpoints.verify(from..=last, Some(&self.report.header.cluster));
        for (index, what) in checked.problems {
            self.report.add_problem(0, Some(index), what);
        }
        if let Some(((line, index), reads_from)) = self.last_pruned.zip(checked.reads_from)
            && index >= reads_from
        {
            let what = format!("record {index} is left out, but all are kept from {reads_from} on");
            self.report.add_problem(line, Some(index), what);
        }
        self.report.signed_to = checked.signed_to;
        self.report.head = chain::to_text(&self.link);
        self.report
    }
}
