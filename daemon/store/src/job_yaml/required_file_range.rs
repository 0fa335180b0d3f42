//! Maintains `bounds.json`, which records the range of job files that must exist. A raised lower
//! bound is made durable before the files below it are deleted.

use crate::durable_file;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use tiebeam_proto::jobfile::bounds::{Bounds, NAME};

/// The `bounds.json` of one job file directory, which records the range of job files that must
/// exist.
pub(super) struct JobFileRangeManifest {
    path: PathBuf,
    /// The current bounds, which may not be written yet.
    pub(super) current: Bounds,
    /// The bounds on disk; `None` while there is no file.
    written: Option<Bounds>,
}

impl JobFileRangeManifest {
    /// Loads `bounds.json`, the range of records whose job files must exist. The range is set to
    /// end at record `known`, the last one whose job file is known to be written. Files of later
    /// records may have been lost in a crash, and will be written again. Without `bounds.json` it
    /// is unknown which older job files retention has deleted, so the range starts empty.
    pub(super) fn open(folder: &Path, known: u64) -> JobFileRangeManifest {
        let path = folder.join(NAME);
        let written: Option<Bounds> =
            std::fs::read(&path).ok().map(|text| serde_json::from_slice(&text).unwrap_or_default());
        let initial = Bounds { files_from: known + 1, ..Bounds::default() };
        let now = Bounds {
            files_to: known,
            ..written.filter(|old| old.files_from > 0).unwrap_or(initial)
        };
        JobFileRangeManifest { path, current: now, written }
    }

    /// Raises the lower bound, so that verification accepts missing job files up to record `index`.
    pub(super) fn raise_lower_bound(&mut self, index: u64) {
        self.current.files_from = self.current.files_from.max(index + 1);
    }

    /// Raises the lower bound above the record indexes of these job files, so that verification
    /// accepts their absence. Call this before deleting the files.
    pub(super) fn raise_lower_bound_past_files(&mut self, files: &[PathBuf]) -> io::Result<()> {
        let index_of = |path: &PathBuf| {
            let text = std::fs::read_to_string(path).ok()?;
            text.rsplit_once("\nchain: {index: ")?.1.split(',').next()?.parse().ok()
        };
        files.iter().filter_map(index_of).for_each(|index| self.raise_lower_bound(index));
        self.write_if_present()
    }

    /// Writes `bounds.json` only if it already exists.
    pub(super) fn write_if_present(&mut self) -> io::Result<()> {
        if self.written.is_some() { self.write() } else { Ok(()) }
    }

    /// Writes `bounds.json` if the bounds have changed. The file is not synced if only the upper
    /// bound `files_to` changed, because that bound advances with every job and is reset at startup
    /// anyway.
    pub(super) fn write(&mut self) -> io::Result<()> {
        if self.written == Some(self.current) {
            return Ok(());
        }
        let text = format!("{}\n", serde_json::to_string(&self.current)?);
        if self
            .written
            .is_none_or(|old| self.current == Bounds { files_to: self.current.files_to, ..old })
        {
            let draft = self.path.with_file_name(".bounds.tmp");
            let mut options = std::fs::OpenOptions::new();
            options.write(true).create(true).truncate(true).mode(0o600);
            options.open(&draft)?.write_all(text.as_bytes())?;
            std::fs::rename(draft, &self.path)?;
        } else {
            durable_file::replace_atomically(&self.path, text.as_bytes(), 0o600)
                .map_err(|error| error.source)?;
        }
        self.written = Some(self.current);
        Ok(())
    }
}
