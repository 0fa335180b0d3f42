//! Maintains a directory's `bounds.json`. A new bound is durable before any file is deleted under
//! it.

use crate::durable;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use tiebeam_proto::jobfile::bounds::{Bounds, NAME};

/// The bounds of one folder.
pub(super) struct BoundsFile {
    path: PathBuf,
    /// The bounds in force, or about to be.
    pub(super) now: Bounds,
    /// The bounds on disk; `None` while there is no file.
    written: Option<Bounds>,
}

impl BoundsFile {
    /// The bounds of a folder whose files are written anew behind the record `known`. Without a
    /// file nobody knows which older job files went by rule.
    pub(super) fn open(folder: &Path, known: u64) -> BoundsFile {
        let path = folder.join(NAME);
        let written: Option<Bounds> =
            std::fs::read(&path).ok().map(|text| serde_json::from_slice(&text).unwrap_or_default());
        let anew = Bounds { files_from: known + 1, ..Bounds::default() };
        let now =
            Bounds { files_to: known, ..written.filter(|old| old.files_from > 0).unwrap_or(anew) };
        BoundsFile { path, now, written }
    }

    /// Notes that the files up to this record may be missing.
    pub(super) fn give_up(&mut self, index: u64) {
        self.now.files_from = self.now.files_from.max(index + 1);
    }

    /// Notes that these job files are about to go.
    pub(super) fn give_up_files(&mut self, files: &[PathBuf]) -> io::Result<()> {
        let index_of = |path: &PathBuf| {
            let text = std::fs::read_to_string(path).ok()?;
            text.rsplit_once("\nchain: {index: ")?.1.split(',').next()?.parse().ok()
        };
        files.iter().filter_map(index_of).for_each(|index| self.give_up(index));
        self.update()
    }

    /// Writes the file if there is one.
    pub(super) fn update(&mut self) -> io::Result<()> {
        if self.written.is_some() { self.write() } else { Ok(()) }
    }

    /// Writes the file. `files_to` moves with every job and is set back at a start, so that bound
    /// alone needs no sync.
    pub(super) fn write(&mut self) -> io::Result<()> {
        if self.written == Some(self.now) {
            return Ok(());
        }
        let text = format!("{}\n", serde_json::to_string(&self.now)?);
        if self.written.is_none_or(|old| self.now == Bounds { files_to: self.now.files_to, ..old })
        {
            let draft = self.path.with_file_name(".bounds.tmp");
            let mut options = std::fs::OpenOptions::new();
            options.write(true).create(true).truncate(true).mode(0o600);
            options.open(&draft)?.write_all(text.as_bytes())?;
            std::fs::rename(draft, &self.path)?;
        } else {
            durable::replace(&self.path, text.as_bytes(), 0o600).map_err(|error| error.source)?;
        }
        self.written = Some(self.now);
        Ok(())
    }
}
