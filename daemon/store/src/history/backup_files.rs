//! Lists the segment files and their valid lengths, for a backup.
//!
//! This module only reads, and is safe next to a running daemon. Segments are append-only, and each
//! file is held open, so it stays readable if it is deleted or replaced in the meantime.

use super::HistoryError;
use super::segment::reader::{index_path, segment_path};
use super::segment::{scan, writer};
use std::fs::File;
use std::path::Path;

/// An open segment or index file to copy into a backup.
#[derive(Debug)]
pub struct HistoryBackupFile {
    /// The file's name in the history directory.
    pub name: String,
    /// The open file, positioned at its start.
    pub file: File,
    pub bytes: u64,
}

/// Opens the files that hold the records up to the index `upto`, which must be durable. The last
/// file is copied in whole blocks, so the backup may hold a few records after `upto`. Code that
/// reads the backup must therefore be given `upto`, and cannot infer it from the files.
///
/// # Errors
/// An I/O error, for example because retention deleted a segment in the meantime.
pub fn open_backup_files(folder: &Path, upto: u64) -> Result<Vec<HistoryBackupFile>, HistoryError> {
    if upto == 0 {
        return Ok(Vec::new());
    }
    let mut firsts = writer::list_segment_first_indexes(folder)?;
    let growing = firsts.last().copied();
    firsts.retain(|first| *first <= upto);
    let mut files = Vec::new();
    for (nth, first) in firsts.iter().enumerate() {
        let path = segment_path(folder, *first);
        let mut file = open_backup_file(&path)?;
        let last = nth + 1 == firsts.len();
        if last {
            let scan = scan::scan_segment(&path, *first, Some(*first) == growing)?;
            let next = scan.locations.iter().find(|place| place.first > upto);
            file.bytes = next.map_or(scan.bytes, |place| place.offset);
        }
        files.push(file);
        let index = index_path(folder, *first);
        if !last && index.exists() {
            files.push(self::open_backup_file(&index)?);
        }
    }
    Ok(files)
}

fn open_backup_file(path: &Path) -> Result<HistoryBackupFile, HistoryError> {
    let file = File::open(path).map_err(HistoryError::io("open", path))?;
    let bytes = file.metadata().map_err(HistoryError::io("read", path))?.len();
    let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    Ok(HistoryBackupFile { name, file, bytes })
}
