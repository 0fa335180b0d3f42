//! Verifies runs of consecutive links of one hash chain, which may span several files.

use std::path::{Path, PathBuf};
use tiebeam_proto::chain::{GENESIS, Hash};

/// Lines of one file with consecutive record indexes.
struct HashChainSegment {
    path: PathBuf,
    first_line: u64,
    first: u64,
    previous: Hash,
    last: u64,
    this: Hash,
}

/// All lines of a hash chain, grouped into runs of consecutive records.
#[derive(Default)]
pub(super) struct HashChainSegmentCollector {
    runs: Vec<HashChainSegment>,
    /// Whether the next line is in the same file as the one before it.
    same_file: bool,
}

/// A problem with a line: the record index, the file, the line number and a description.
pub(super) type ChainBreak = (u64, PathBuf, u64, String);

/// The range, head and breaks of a hash chain, after its segments from all files were joined.
pub(super) struct HistoryHashChainVerification {
    /// The index of the first record, or 0 if the chain is empty.
    pub(super) from: u64,
    /// The index of the last record.
    pub(super) to: u64,
    /// The hash of the last record.
    pub(super) head: Hash,
    /// The breaks in the chain.
    pub(super) findings: Vec<ChainBreak>,
}

impl HashChainSegmentCollector {
    /// Marks the start of a new file, so that the next line begins a new run of consecutive
    /// records.
    pub(super) fn start_new_segment(&mut self) {
        self.same_file = false;
    }

    /// Appends a line. Returns a description of the problem if it does not follow the previous
    /// line.
    pub(super) fn append_link(
        &mut self,
        (path, line): (&Path, u64),
        index: u64,
        (previous, this): (Hash, Hash),
    ) -> Option<String> {
        if let Some(run) = self.runs.last_mut().filter(|_| self.same_file) {
            if index <= run.last {
                return Some(format!("record {index} comes after record {}", run.last));
            }
            if index == run.last + 1 {
                let follows = previous == run.this;
                (run.last, run.this) = (index, this);
                let wrong = || format!("record {index} does not follow the line before it");
                return (!follows).then(wrong);
            }
        }
        self.same_file = true;
        let path = path.to_owned();
        let first_line = line;
        self.runs.push(HashChainSegment {
            path,
            first_line,
            first: index,
            previous,
            last: index,
            this,
        });
        None
    }

    /// Checks that the lines of all files are one chain.
    pub(super) fn merge_and_verify_segments(mut self) -> HistoryHashChainVerification {
        self.runs.sort_by_key(|run| run.first);
        let mut findings = Vec::new();
        let mut before = None::<&HashChainSegment>;
        for run in &self.runs {
            let wrong = before.map_or_else(
                || check_genesis_link(run),
                |before| check_segments_connect(before, run),
            );
            if let Some((index, what)) = wrong {
                findings.push((index, run.path.clone(), run.first_line, what));
            }
            if before.is_none_or(|before| run.last > before.last) {
                before = Some(run);
            }
        }
        HistoryHashChainVerification {
            from: self.runs.first().map_or(0, |run| run.first),
            to: before.map_or(0, |run| run.last),
            head: before.map_or(GENESIS, |run| run.this),
            findings,
        }
    }
}

fn check_genesis_link(run: &HashChainSegment) -> Option<(u64, String)> {
    let wrong = run.first == 1 && run.previous != GENESIS;
    wrong.then(|| (1, "record 1 does not begin a chain".to_owned()))
}

fn check_segments_connect(
    before: &HashChainSegment,
    run: &HashChainSegment,
) -> Option<(u64, String)> {
    if run.first <= before.last {
        return Some((run.first, format!("record {} has a second line", run.first)));
    }
    if run.first > before.last + 1 {
        let from = before.last + 1;
        let to = run.first - 1;
        return Some((from, format!("the lines of records {from} to {to} are missing before it")));
    }
    let wrong = run.previous != before.this;
    wrong.then(|| (run.first, format!("record {} does not follow {}", run.first, before.last)))
}
