//! Writes the daily `proof.jsonl` files, which have one line per history record. They hold the hash
//! chain over record digests, which stays verifiable after records are pruned. The chain over
//! complete records is in `chain.jsonl`.
//!
//! A record's line is written to the same directory as its line in `chain.jsonl`, and before that
//! line. A crash between the two writes therefore never leaves a line missing from `proof.jsonl`.
//! It leaves an extra line, which is truncated at the next start. A power loss may drop lines.
//! `DigestChainFileTail::last_written_index_if_behind` then returns the record after which both
//! files must be rewritten.

use super::hash_chain_file::{LINE_BYTES_MAX, truncate_lines_after_record, truncate_torn_line};
use crate::history::RecordWithChainLink;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use tiebeam_proto::chain::{Hash, to_text};
use tiebeam_proto::proof::{self, LINES_NAME, ProofLine};

#[derive(Clone, Copy, Default)]
pub(super) struct DigestChainFileTail {
    /// The index and chain link of the newest record that has a line in `proof.jsonl`.
    last: Option<(u64, Hash)>,
}

impl DigestChainFileTail {
    /// Truncates the lines of records above `upto` and finds the last remaining line.
    pub(super) fn open_and_truncate(
        days: &[PathBuf],
        upto: u64,
    ) -> io::Result<DigestChainFileTail> {
        let mut last = None;
        for path in days.iter().map(|day| day.join(LINES_NAME)).filter(|path| path.exists()) {
            let file = OpenOptions::new().read(true).write(true).open(&path)?;
            truncate_torn_line(&file)?;
            truncate_lines_after_record(&file, upto)?;
            last = read_last_link(&file)?.max(last);
        }
        Ok(DigestChainFileTail { last })
    }

    /// Whether any line has been written to `proof.jsonl`.
    pub(super) fn has_lines(&self) -> bool {
        self.last.is_some()
    }

    /// Returns the index of the record up to which `proof.jsonl` is complete, or `None` if that
    /// file lacks no line. The file needs a line for each record from `first`, the first record of
    /// the hash chain over record digests, to `upto`, the last record in `chain.jsonl`.
    pub(super) fn last_written_index_if_behind(&self, upto: u64, first: u64) -> Option<u64> {
        let complete_to = self.last.map_or(0, |(last, _)| last).max(first.saturating_sub(1));
        (first > 0 && complete_to < upto).then_some(complete_to)
    }

    /// Formats the `proof.jsonl` lines of `records`. That file holds the hash chain over record
    /// digests, which starts at record `first` with `begin` as its preceding hash. Earlier records
    /// get no line.
    pub(super) fn format_lines<'a>(
        &mut self,
        records: impl Iterator<Item = &'a RecordWithChainLink>,
        (first, begin): (u64, Hash),
    ) -> String {
        let mut text = String::new();
        for record in records.filter(|record| first > 0 && record.link.index >= first) {
            let index = record.link.index;
            let previous = match self.last {
                Some((last, _)) if last >= index => continue,
                Some((last, link)) if last + 1 == index => Some(link),
                _ => (index == first).then_some(begin),
            };
            let digest = record.canonical.as_deref().map(proof::digest).or(record.digest);
            // A record's link in the hash chain is computed from the previous link and the record's
            // digest. Write no line if either is unknown. A corrupt record has no digest, so
            // neither that record nor any later one gets a line.
            let Some((previous, digest)) = previous.zip(digest) else { continue };
            let line = ProofLine { digest: to_text(&digest), index, previous: to_text(&previous) };
            text.push_str(&line.to_line());
            self.last = Some((index, proof::link(&previous, &digest)));
        }
        text
    }
}

/// The record index and chain link of a file's last line.
fn read_last_link(file: &File) -> io::Result<Option<(u64, Hash)>> {
    let length = file.metadata()?.len();
    let from = length.saturating_sub(LINE_BYTES_MAX as u64);
    let mut tail = vec![0; (length - from) as usize];
    file.read_exact_at(&mut tail, from)?;
    let last = tail.strip_suffix(b"\n").and_then(|lines| lines.rsplit(|b| *b == b'\n').next());
    let line = last.and_then(ProofLine::parse);
    Ok(line.map(|(index, previous, digest)| (index, proof::link(&previous, &digest))))
}
