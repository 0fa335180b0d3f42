//! The daily `chain.jsonl` files, which have one line per record in chain order.
//!
//! A record's line is in the directory of the UTC day of the record's end time. Lines are
//! append-only. A power loss may corrupt the lines that were written after the last sync. At
//! startup those lines are kept as long as each links to the previous one and the history has the
//! last one's record. The rest is truncated and rewritten. Every record therefore has exactly one
//! line, and nothing is rewritten if only the process exited.

use super::day_directories::{create_private_dir, day_path, list_day_directories};
use super::digest_chain_file::DigestChainFileTail;
use super::unsynced::Unsynced;
use crate::history::{HistoryRecordIndexFields, RecordWithChainLink};
use std::collections::BTreeSet;
use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use tiebeam_proto::chain::{ChainLine, Hash, LINES_NAME};
use tiebeam_proto::proof;
use tiebeam_proto::record::ChainLink;
use tiebeam_proto::time::Time;

/// Maximum length of a valid line, which holds two hashes, an index and a job id.
pub(super) const LINE_BYTES_MAX: usize = 1024;

/// Appends to the `chain.jsonl` files of all days.
pub(super) struct HashChainFileWriter {
    /// Also has the job files, which are synced with their lines.
    pub unsynced: Unsynced,
    folder: PathBuf,
    /// The index of the newest record whose hash chain line has been written.
    pub(super) upto: u64,
    /// The size of the lines of both chains, and the directories that have some.
    pub(super) bytes: u64,
    days: BTreeSet<PathBuf>,
    /// The end time of the last appended record. Pruned records have no time of their own and are
    /// filed under this time.
    ended: i64,
    /// The position of the last line in the `proof.jsonl` files. They lie next to the `chain.jsonl`
    /// files and hold the second hash chain, which covers record digests.
    pub(super) proofs: DigestChainFileTail,
}

impl HashChainFileWriter {
    /// Opens the `chain.jsonl` files in `days`, the day directories in order, and truncates
    /// everything after the last valid line.
    ///
    /// Lines up to record `mark` are trusted. If `mark` is `None`, all lines are trusted. Later
    /// lines, up to record `newest`, are kept only if each links to the previous one and the last
    /// has the hash that `in_history` returns for its record. If the files have no lines, the lines
    /// of all records must be written again.
    pub(super) fn open_and_truncate(
        folder: &Path,
        days: &[PathBuf],
        mark: Option<u64>,
        newest: u64,
        in_history: impl Fn(u64) -> Option<String>,
    ) -> io::Result<HashChainFileWriter> {
        let mut last = 0;
        let mut files = Vec::new();
        for day in days {
            let path = day.join(LINES_NAME);
            if path.exists() {
                let file = OpenOptions::new().read(true).write(true).open(&path)?;
                last = truncate_torn_line(&file)?.max(last);
                files.push(file);
            }
        }
        let mark = mark.unwrap_or(last).min(last);
        let linked = last_valid_chain_line(&files, mark, newest)?;
        let confirmed = linked.filter(|(index, this)| in_history(*index).as_ref() == Some(this));
        let upto = confirmed.map_or(mark, |(index, _)| index);
        files.iter().try_for_each(|file| truncate_lines_after_record(file, upto))?;
        let proofs = DigestChainFileTail::open_and_truncate(days, upto)?;
        let mut writer = HashChainFileWriter {
            folder: folder.to_owned(),
            upto,
            bytes: 0,
            days: BTreeSet::new(),
            ended: 0,
            proofs,
            unsynced: Unsynced::default(),
        };
        writer.measure()?;
        Ok(writer)
    }

    /// Call this after lines were deleted.
    pub(super) fn measure(&mut self) -> io::Result<()> {
        let size = |file: PathBuf| file.metadata().map_or(0, |about| about.len());
        self.days = list_day_directories(&self.folder)?.into_iter().collect();
        self.days.retain(|day| size(day.join(LINES_NAME)) > 0);
        let files =
            self.days.iter().flat_map(|day| [day.join(LINES_NAME), day.join(proof::LINES_NAME)]);
        self.bytes = files.map(size).sum();
        Ok(())
    }

    /// The oldest record that has a line.
    pub(super) fn first_index(&self) -> Option<u64> {
        let span = |day: &PathBuf| repair_and_read_index_range(&day.join(LINES_NAME)).ok()?;
        self.days.iter().filter_map(span).map(|(first, _)| first).min()
    }

    /// The last record before the newest `kept` days. It is 0 if all days are kept.
    pub(super) fn last_before_days(&self, kept: usize) -> io::Result<u64> {
        let Some(day) = self.days.iter().nth_back(kept).filter(|_| kept > 0) else { return Ok(0) };
        let span = match repair_and_read_index_range(&day.join(LINES_NAME)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            span => span?,
        };
        // After the clock was set back, an old day has the newest line.
        Ok(span.map(|(_, last)| last).filter(|last| *last < self.upto).unwrap_or(0))
    }

    /// Truncates `chain.jsonl` at the first record whose line is missing from `proof.jsonl`, so
    /// that the lines of both files are written again from there. `first` is the first record that
    /// `proof.jsonl` covers.
    pub(super) fn truncate_to_match_digest_chain(&mut self, first: u64) -> io::Result<()> {
        let Some(complete_to) = self.proofs.last_written_index_if_behind(self.upto, first) else {
            return Ok(());
        };
        let days = list_day_directories(&self.folder)?;
        for path in days.iter().map(|day| day.join(LINES_NAME)).filter(|path| path.exists()) {
            truncate_lines_after_record(
                &OpenOptions::new().read(true).write(true).open(&path)?,
                complete_to,
            )?;
        }
        self.upto = complete_to;
        self.measure()
    }

    /// Appends one hash chain line for each of `records`, oldest first. `proof` is the start of the
    /// second hash chain (`proof.jsonl`): the index of its first record, and the hash that precedes
    /// that record.
    pub(super) fn append(
        &mut self,
        records: &[RecordWithChainLink],
        proof: (u64, Hash),
    ) -> io::Result<()> {
        let mut dated = Vec::with_capacity(records.len());
        for record in records {
            let fields = record.index_fields();
            if record.canonical.is_some() || self.ended == 0 {
                self.ended = fields.ended;
            }
            dated.push((Time(self.ended).date(), record, fields));
        }
        for group in dated.chunk_by(|one, other| one.0 == other.0) {
            let Some((day, ..)) = group.first() else { continue };
            let day = day_path(&self.folder, *day);
            self.unsynced.add(day.join(LINES_NAME));
            self.unsynced.add(day.join(proof::LINES_NAME));
            let mut proofs = self.proofs;
            let lines = proofs.format_lines(group.iter().map(|(_, record, _)| *record), proof);
            append_to_file(&day, proof::LINES_NAME, &lines)?;
            self.proofs = proofs;
            self.bytes += lines.len() as u64;
            let lines = group.iter().map(|(_, record, fields)| format_line(&record.link, fields));
            let lines = String::from_iter(lines);
            append_to_file(&day, LINES_NAME, &lines)?;
            self.bytes += lines.len() as u64;
            self.days.insert(day);
            self.upto = group.last().map_or(self.upto, |(_, record, _)| record.link.index);
        }
        Ok(())
    }
}

pub(super) fn append_to_file(folder: &Path, name: &str, text: &str) -> io::Result<()> {
    if text.is_empty() {
        return Ok(());
    }
    create_private_dir(folder)?;
    let path = folder.join(name);
    let mut file = OpenOptions::new().append(true).create(true).mode(0o600).open(&path)?;
    let before = file.metadata()?.len();
    file.write_all(text.as_bytes()).inspect_err(|_| {
        // Undo a partial write, because the retry appends the same lines again.
        let _ = file.set_len(before);
    })
}

/// The record index in a line of `chain.jsonl` or `proof.jsonl`.
fn parse_record_index(line: &[u8]) -> Option<u64> {
    #[derive(serde::Deserialize)]
    struct Numbered {
        index: u64,
    }
    serde_json::from_slice::<Numbered>(line).ok().map(|line| line.index)
}

/// Truncates the lines of records above `upto`.
pub(super) fn truncate_lines_after_record(file: &File, upto: u64) -> io::Result<()> {
    let length = file.metadata()?.len();
    let end = offset_after_record_line(file, length, upto)?;
    if end < length { file.set_len(end) } else { Ok(()) }
}

/// The daily directories of job files that can be deleted once the records up to index `cut` are
/// dropped. A directory is retained if deleting its `chain.jsonl` would leave a hole in the
/// remaining hash chain. That can happen if the clock went back and a later record was filed under
/// an earlier day.
pub(super) fn expired_day_directories(folder: &Path, cut: u64) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for day in list_day_directories(folder)? {
        let path = day.join(LINES_NAME);
        let span = if path.exists() { repair_and_read_index_range(&path)? } else { None };
        found.push((day, span));
    }
    let retained = found.iter().filter_map(|(_, span)| span.filter(|(_, last)| *last > cut));
    let below = retained.map(|(first, _)| first).min().map_or(cut + 1, |first| first.min(cut + 1));
    // A day's directory without lines in `chain.jsonl` also counts as expired. Such a directory
    // exists if all its jobs ended after midnight, because a job's file is stored under the day of
    // submission, and its line under the day on which the job ended.
    let is_expired = |span: &Option<(u64, u64)>| span.is_none_or(|(_, last)| last < below);
    let newest = found.iter().rposition(|(_, span)| span.is_some() && is_expired(span));
    found.truncate(newest.map_or(0, |at| at + 1));
    found.retain(|(_, span)| is_expired(span));
    Ok(found.into_iter().map(|(day, _)| day).collect())
}

/// The record indexes of a file's first and last line, or `None` if it has no lines.
fn repair_and_read_index_range(path: &Path) -> io::Result<Option<(u64, u64)>> {
    let file = OpenOptions::new().read(true).write(true).open(path)?;
    let last = truncate_torn_line(&file)?;
    let mut line = Vec::new();
    BufReader::new(&file).take(LINE_BYTES_MAX as u64).read_until(b'\n', &mut line)?;
    Ok(ChainLine::parse(line.trim_ascii_end()).map(|first| (first.index, last)))
}

/// Follows the hash chain lines after record `mark`, stopping at the first broken link or after
/// record `newest`. Returns the record index and hash of the last valid line.
fn last_valid_chain_line(
    files: &[File],
    mark: u64,
    newest: u64,
) -> io::Result<Option<(u64, String)>> {
    let mut last: Option<(u64, String)> = None;
    for file in files {
        let mut from = file;
        from.seek(SeekFrom::Start(offset_after_record_line(file, file.metadata()?.len(), mark)?))?;
        let mut lines = BufReader::new(from);
        let mut line = Vec::new();
        while lines.by_ref().take(LINE_BYTES_MAX as u64).read_until(b'\n', &mut line)? > 0 {
            let Some(read) = ChainLine::parse(line.trim_ascii_end()) else { return Ok(last) };
            let follows = match &last {
                None => read.index == mark + 1,
                Some((index, this)) => read.index == index + 1 && read.previous == *this,
            };
            if !follows || read.index > newest {
                return Ok(last);
            }
            last = Some((read.index, read.this));
            line.clear();
        }
    }
    Ok(last)
}

/// Formats a record's line for `chain.jsonl`. The line has no job id if the record's content, which
/// holds the id, was already deleted (pruned).
fn format_line(link: &ChainLink, fields: &HistoryRecordIndexFields) -> String {
    let line = ChainLine {
        index: link.index,
        kind: fields.chain_line_kind().to_owned(),
        job: fields.job_or_addendum_id().map(|id| id.to_string()),
        previous: link.previous.clone(),
        this: link.this.clone(),
    };
    line.to_line()
}

/// Truncates an unterminated last line. Returns the record index of the last complete line, or 0 if
/// there is none.
pub(super) fn truncate_torn_line(file: &File) -> io::Result<u64> {
    let length = file.metadata()?.len();
    let from = length.saturating_sub(2 * LINE_BYTES_MAX as u64);
    let mut tail = vec![0; (length - from) as usize];
    file.read_exact_at(&mut tail, from)?;
    let end = tail.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
    if end < tail.len() {
        file.set_len(from + end as u64)?;
        tail.truncate(end);
    }
    let last = tail.strip_suffix(b"\n").and_then(|lines| lines.rsplit(|b| *b == b'\n').next());
    Ok(last.and_then(parse_record_index).unwrap_or(0))
}

/// The offset after the line of record `upto`. Lines are sorted, so this is a binary search.
fn offset_after_record_line(file: &File, length: u64, upto: u64) -> io::Result<u64> {
    let mut low = 0;
    let mut high = length;
    while low < high {
        let middle = low + (high - low) / 2;
        let start =
            if middle == low { Some(low) } else { offset_after_newline(file, middle - 1, high)? };
        let Some(start) = start.filter(|start| *start < high) else {
            high = middle;
            continue;
        };
        let end = offset_after_newline(file, start, length)?.unwrap_or(length);
        let mut bytes = vec![0; (end - start) as usize];
        file.read_exact_at(&mut bytes, start)?;
        let index = parse_record_index(bytes.trim_ascii_end()).unwrap_or(u64::MAX);
        if index > upto {
            high = start;
        } else {
            low = end;
        }
    }
    Ok(low)
}

/// The offset after the first newline in `from..end`, if there is one.
fn offset_after_newline(file: &File, from: u64, end: u64) -> io::Result<Option<u64>> {
    let mut at = from;
    let mut buffer = [0; LINE_BYTES_MAX];
    while at < end {
        let part = buffer.len().min((end - at) as usize);
        file.read_exact_at(&mut buffer[..part], at)?;
        if let Some(found) = buffer[..part].iter().position(|byte| *byte == b'\n') {
            return Ok(Some(at + found as u64 + 1));
        }
        at += part as u64;
    }
    Ok(None)
}
