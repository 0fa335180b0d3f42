//! This node's record of a template's files and their previous versions: `<data>/templates/NAME`.

use super::file_on_disk::{FileHashAndPermissions, read_file};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use tiebeamd_store::durable_file::{ensure_dir, replace_atomically};

/// The folder in the data directory that has one folder for each template.
pub const FOLDER: &str = "templates";
const RECORD_FILE: &str = "record.json";

/// The versions of each file that are no drift. `None` stands for an absent file.
pub(super) type OwnVersions = BTreeMap<PathBuf, Vec<Option<FileHashAndPermissions>>>;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct TemplateInstallRecord {
    pub own: OwnVersions,
    /// Whether the service may run on other files than those on the disk. It is set before the
    /// first rename, so a reload follows even after a power cut.
    pub is_reload_due: bool,
    pub undo: Option<TemplateUndoRecord>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct TemplateUndoRecord {
    /// The job whose installation this takes back.
    pub job: String,
    /// The files before it. The folder has their contents under their SHA-256.
    pub files: BTreeMap<PathBuf, Option<FileHashAndPermissions>>,
    pub own: OwnVersions,
}

/// Only one process at a time has a template's folder.
pub struct LockedTemplateFolder {
    path: PathBuf,
    _lock: File,
}

impl LockedTemplateFolder {
    pub(super) fn lock(path: &Path) -> io::Result<LockedTemplateFolder> {
        for folder in path.parent().into_iter().chain([path]) {
            ensure_dir(folder, 0o700).map_err(|error| error.source)?;
        }
        let lock = File::open(path)?;
        lock.lock()?;
        Ok(LockedTemplateFolder { path: path.to_owned(), _lock: lock })
    }

    /// Returns `None` if there is no such folder, or while a step of a rollout has it.
    pub fn try_lock(path: &Path) -> Option<LockedTemplateFolder> {
        let lock = File::open(path).ok().filter(|lock| lock.try_lock().is_ok())?;
        Some(LockedTemplateFolder { path: path.to_owned(), _lock: lock })
    }

    pub(super) fn read(&self) -> io::Result<TemplateInstallRecord> {
        match fs::read(self.path.join(RECORD_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Ok(TemplateInstallRecord::default())
            }
            bytes => Ok(serde_json::from_slice(&bytes?)?),
        }
    }

    /// Also removes the old contents that the record no longer names.
    pub(super) fn write(&self, record: &TemplateInstallRecord) -> io::Result<()> {
        self.write_file(RECORD_FILE, &serde_json::to_vec(record)?)?;
        let kept = record.undo.iter().flat_map(|undo| undo.files.values().flatten());
        let kept = Vec::from_iter(kept.map(|facts| facts.sha256.as_str()).chain([RECORD_FILE]));
        let entries = fs::read_dir(&self.path)?.flatten();
        let mut unused = entries.filter(|entry| kept.iter().all(|name| entry.file_name() != *name));
        unused.try_for_each(|entry| fs::remove_file(entry.path()))
    }

    pub(super) fn write_file(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        replace_atomically(&self.path.join(name), bytes, 0o600).map_err(|error| error.source)
    }

    pub(super) fn read_previous_content(
        &self,
        facts: &FileHashAndPermissions,
    ) -> io::Result<Vec<u8>> {
        fs::read(self.path.join(&facts.sha256))
    }

    /// The files whose content, owner or mode is not what this node wrote.
    pub fn drifted_paths(&self) -> Vec<PathBuf> {
        let is_own = |path: &Path, versions: &[Option<FileHashAndPermissions>]| {
            read_file(path).is_ok_and(|found| versions.contains(&found.map(|file| file.facts)))
        };
        let files = self.read().unwrap_or_default().own.into_iter();
        files.filter(|(path, versions)| !is_own(path, versions)).map(|(path, _)| path).collect()
    }

    pub fn remove(self) -> io::Result<()> {
        fs::remove_dir_all(&self.path)
    }
}
