//! Corruption cases, each with the bytes that it damages and the allowed outcomes.
//!
//! This module knows the on-disk layout of log, snapshots and history. [`super::flip`] applies the
//! cases to copies of a data directory.

use super::Failure;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// Offsets of a log segment's two headers.
const HEADS: [u64; 2] = [0, 4096];
const RECORDS_START: u64 = 8192;
const RECORD_HEADER: u64 = 28;
/// Offsets of the stamp and of the durable end position within a header.
const STAMP: u64 = 32;
const DURABLE_TO: u64 = 40;

/// One kind of damage.
pub struct CorruptionCase {
    /// Description of the damage.
    pub what: &'static str,
    /// Applies the damage to a data directory.
    pub damage: fn(&Path) -> Result<(), Failure>,
    /// Whether the node may refuse to start, because the damaged data has no other copy.
    pub may_refuse: bool,
    /// Whether `tiebeamd check` must report the damage. False for data that is rebuilt
    /// automatically.
    pub check_must_name: bool,
}

const fn case(
    what: &'static str,
    damage: fn(&Path) -> Result<(), Failure>,
    may_refuse: bool,
    check_must_name: bool,
) -> CorruptionCase {
    CorruptionCase { what, damage, may_refuse, check_must_name }
}

/// All cases, in the order of the report. The unsynced tail of the open history segment is
/// truncated and rebuilt from the log, so damage there counts only depending on timing. A log
/// without its last segment has no corrupt byte, so the node and `check` detect the loss from the
/// history.
pub const CASES: &[CorruptionCase] = &[
    case(
        "log: bit in the last record",
        |data| corrupt_log_record(data, RecordPosition::Last),
        true,
        true,
    ),
    case(
        "log: bit in a middle record",
        |data| corrupt_log_record(data, RecordPosition::Middle),
        true,
        true,
    ),
    case(
        "log: bit in the first record",
        |data| corrupt_log_record(data, RecordPosition::First),
        true,
        true,
    ),
    case("log: bit in the newer head", |data| corrupt_log_headers(data, &[0]), true, false),
    case("log: bit in the older head", |data| corrupt_log_headers(data, &[1]), false, false),
    case("log: bits in both heads", |data| corrupt_log_headers(data, &[0, 1]), true, true),
    case("log: newest segment cut in half", truncate_log, true, true),
    case("log: a segment in between deleted", delete_middle_segment, true, true),
    case("log: newest segment deleted", delete_last_segment, true, true),
    case("snapshot: bit in the newest", |data| corrupt_snapshots(data, 1), false, true),
    case("snapshot: bit in both", |data| corrupt_snapshots(data, 2), true, true),
    case("snapshot: newest deleted", delete_snapshot, false, false),
    case(
        "history: bit in the last block",
        |data| corrupt_history(data, HistoryRegion::LastBlock),
        true,
        false,
    ),
    case(
        "history: bit in the middle, open",
        |data| corrupt_history(data, HistoryRegion::Open),
        true,
        false,
    ),
    case(
        "history: bit in the middle, sealed",
        |data| corrupt_history(data, HistoryRegion::Sealed),
        true,
        true,
    ),
    case("history: bit in an index file", corrupt_history_index, false, false),
    case("history: sealed segment deleted", delete_sealed_history, true, true),
    case("history: open segment deleted", delete_open_history, true, false),
    case("index/ deleted", delete_index, false, false),
    case("index/: random bytes", corrupt_index, false, false),
    case("index/: sled's file cut in half", truncate_index, false, false),
];

/// Returns the files in a directory with this prefix and suffix, sorted by name.
fn files(folder: &Path, begin: &str, end: &str) -> Result<Vec<PathBuf>, Failure> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name.starts_with(begin) && name.ends_with(end) {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

fn newest(folder: &Path, begin: &str, end: &str) -> Result<PathBuf, Failure> {
    let found = files(folder, begin, end)?.pop();
    found.ok_or_else(|| format!("{} has no {begin}*{end}", folder.display()).into())
}

/// Counts the snapshots, excluding the one that `init` created.
///
/// # Errors
/// The folder cannot be read.
pub fn snapshot_count(data: &Path) -> Result<usize, Failure> {
    let made_later = |path: &&PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        name.trim_start_matches("snap-").parse::<u64>().is_ok_and(|index| index > 10)
    };
    Ok(files(&data.join("snapshots"), "snap-", "")?.iter().filter(made_later).count())
}

/// Whether the log still has its very first segment.
pub fn has_first_log_segment(data: &Path) -> bool {
    data.join("log/seg-00000000000000000001").exists()
}

/// Whether an empty segment follows the newest one with records. False if compaction removes a file
/// while it is read.
pub fn has_preallocated_segment(data: &Path) -> bool {
    let Ok((used, _)) = log_records(data) else { return false };
    newest(&data.join("log"), "seg-", "").is_ok_and(|last| last != used)
}

/// Whether there are two snapshots behind the first one, a log segment with records between two
/// others, a sealed history segment and an open one.
///
/// # Errors
/// The folder cannot be read.
pub fn is_complete(data: &Path) -> Result<bool, Failure> {
    let history = data.join("history");
    let segments = files(&history, "", ".seg")?;
    let sealed = files(&history, "", ".idx")?;
    Ok(snapshot_count(data)? >= 2
        && middle_segment(data).is_ok()
        && !sealed.is_empty()
        && segments.len() > sealed.len()
        && fs::metadata(segments.last().ok_or("no segment")?)?.len() > 1 << 20)
}

fn open(path: &Path) -> Result<File, Failure> {
    Ok(File::options().read(true).write(true).open(path)?)
}

/// Flips one bit of the byte at offset `at`.
fn flip(path: &Path, at: u64) -> Result<(), Failure> {
    let file = open(path)?;
    let mut byte = [0];
    file.read_exact_at(&mut byte, at)?;
    file.write_all_at(&[byte[0] ^ 0x10], at)?;
    Ok(())
}

fn truncate_to_half(path: &Path) -> Result<(), Failure> {
    let file = open(path)?;
    let half = file.metadata()?.len() / 2;
    Ok(file.set_len(half)?)
}

fn read_u64(file: &File, at: u64) -> Result<u64, Failure> {
    let mut bytes = [0; 8];
    file.read_exact_at(&mut bytes, at)?;
    Ok(u64::from_le_bytes(bytes))
}

/// Which of a segment's two head sectors is the newer one.
fn newer_head(file: &File) -> Result<usize, Failure> {
    Ok(usize::from(read_u64(file, HEADS[1] + STAMP)? > read_u64(file, HEADS[0] + STAMP)?))
}

/// Returns the log segments that have records, oldest first, each with the records' offsets.
fn used_log_segments(data: &Path) -> Result<Vec<(PathBuf, Vec<u64>)>, Failure> {
    let mut used = Vec::new();
    for path in files(&data.join("log"), "seg-", "")? {
        let file = open(&path)?;
        let end = read_u64(&file, HEADS[newer_head(&file)?] + DURABLE_TO)?;
        let mut at = RECORDS_START;
        let mut records = Vec::new();
        while at + RECORD_HEADER <= end {
            records.push(at);
            let length = read_u64(&file, at)? >> 32;
            at += RECORD_HEADER + length;
        }
        // The first record only links the segment to the previous one.
        if records.len() > 3 {
            used.push((path, records));
        }
    }
    Ok(used)
}

/// Returns the newest log segment that has records, and their offsets.
fn log_records(data: &Path) -> Result<(PathBuf, Vec<u64>), Failure> {
    Ok(used_log_segments(data)?.pop().ok_or("the log has no records")?)
}

enum RecordPosition {
    First,
    Middle,
    Last,
}

fn corrupt_log_record(data: &Path, which: RecordPosition) -> Result<(), Failure> {
    let (path, records) = log_records(data)?;
    let at = match which {
        RecordPosition::First => records[1],
        RecordPosition::Middle => records[records.len() / 2],
        RecordPosition::Last => records[records.len() - 1],
    };
    // Corrupt the index field, which every record has.
    flip(&path, at + 9)
}

/// Damages the newer (0) or the older (1) head of the newest segment.
fn corrupt_log_headers(data: &Path, which: &[usize]) -> Result<(), Failure> {
    let (path, _) = log_records(data)?;
    let newer = newer_head(&open(&path)?)?;
    which.iter().try_for_each(|older| flip(&path, HEADS[newer ^ older] + 17))
}

fn truncate_log(data: &Path) -> Result<(), Failure> {
    let (path, records) = log_records(data)?;
    Ok(open(&path)?.set_len(records[records.len() / 2])?)
}

/// Returns a log segment with records that is neither the first nor the last file.
fn middle_segment(data: &Path) -> Result<PathBuf, Failure> {
    let all = files(&data.join("log"), "seg-", "")?;
    let mut used = used_log_segments(data)?.into_iter().map(|(path, _)| path);
    let middle = used.find(|path| all.first() < Some(path) && Some(path) < all.last());
    Ok(middle.ok_or("no log segment in between has records")?)
}

fn delete_middle_segment(data: &Path) -> Result<(), Failure> {
    Ok(fs::remove_file(middle_segment(data)?)?)
}

fn delete_last_segment(data: &Path) -> Result<(), Failure> {
    Ok(fs::remove_file(log_records(data)?.0)?)
}

fn corrupt_snapshots(data: &Path, count: usize) -> Result<(), Failure> {
    for path in files(&data.join("snapshots"), "snap-", "")?.iter().rev().take(count) {
        // Aim at the middle of the body. The middle of a small file is padding after the header.
        flip(path, fs::metadata(path)?.len().midpoint(4096))?;
    }
    Ok(())
}

fn delete_snapshot(data: &Path) -> Result<(), Failure> {
    Ok(fs::remove_file(newest(&data.join("snapshots"), "snap-", "")?)?)
}

enum HistoryRegion {
    LastBlock,
    Open,
    Sealed,
}

fn corrupt_history(data: &Path, place: HistoryRegion) -> Result<(), Failure> {
    let folder = data.join("history");
    let path = match place {
        HistoryRegion::LastBlock | HistoryRegion::Open => newest(&folder, "", ".seg")?,
        HistoryRegion::Sealed => newest(&folder, "", ".idx")?.with_extension("seg"),
    };
    let bytes = fs::metadata(&path)?.len();
    let at = match place {
        HistoryRegion::LastBlock => bytes - 40,
        HistoryRegion::Open | HistoryRegion::Sealed => bytes / 2,
    };
    flip(&path, at)
}

fn corrupt_history_index(data: &Path) -> Result<(), Failure> {
    let path = newest(&data.join("history"), "", ".idx")?;
    flip(&path, fs::metadata(&path)?.len() / 2)
}

fn delete_sealed_history(data: &Path) -> Result<(), Failure> {
    let index = newest(&data.join("history"), "", ".idx")?;
    fs::remove_file(index.with_extension("seg"))?;
    Ok(fs::remove_file(index)?)
}

fn delete_open_history(data: &Path) -> Result<(), Failure> {
    Ok(fs::remove_file(newest(&data.join("history"), "", ".seg")?)?)
}

fn delete_index(data: &Path) -> Result<(), Failure> {
    Ok(fs::remove_dir_all(data.join("index"))?)
}

fn corrupt_index(data: &Path) -> Result<(), Failure> {
    let path = data.join("index/db");
    let bytes = fs::metadata(&path)?.len();
    let noise = super::SplitMixRng::new(bytes).text(4096);
    Ok(open(&path)?.write_all_at(noise.as_bytes(), bytes / 3)?)
}

fn truncate_index(data: &Path) -> Result<(), Failure> {
    truncate_to_half(&data.join("index/db"))
}
