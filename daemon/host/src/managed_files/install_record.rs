//! This node's record of a template's files and their previous versions: `<data>/templates/NAME`.

use super::target_file_io::{ManagedFileFingerprint, read_file};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use tiebeamd_store::durable_file::{ensure_dir, replace_atomically};

/// The folder in the data directory that has one folder for each template.
pub const FOLDER: &str = "templates";
const RECORD_FILE: &str = "record.json";

/// For each managed file, the versions that this node expects on disk. Any other version counts as
/// drift. `None` stands for an absent file.
pub(super) type OwnVersions = BTreeMap<PathBuf, Vec<Option<ManagedFileFingerprint>>>;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct TemplateInstallRecord {
    pub own: OwnVersions,
    /// Whether the service needs a reload, because it may have loaded other versions than those on
    /// disk. The flag is saved before the first file is replaced, so the reload happens even after
    /// a power cut.
    pub is_reload_due: bool,
    pub undo: Option<TemplateUndoRecord>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct TemplateUndoRecord {
    /// The id of the job whose installation this record can undo.
    pub job: String,
    /// The version of each file before the installation, or `None` if it did not exist. The
    /// template's folder stores each old content in a file named after its SHA-256.
    pub files: BTreeMap<PathBuf, Option<ManagedFileFingerprint>>,
    pub own: OwnVersions,
}

/// The folder with a template's record and previous file contents, exclusively locked until this
/// value is dropped.
pub struct LockedTemplateInstallRecordDir {
    path: PathBuf,
    _lock: File,
}

impl LockedTemplateInstallRecordDir {
    pub(super) fn lock(path: &Path) -> io::Result<LockedTemplateInstallRecordDir> {
        for folder in path.parent().into_iter().chain([path]) {
            ensure_dir(folder, 0o700).map_err(|error| error.source)?;
        }
        let lock = File::open(path)?;
        lock.lock()?;
        Ok(LockedTemplateInstallRecordDir { path: path.to_owned(), _lock: lock })
    }

    /// Locks the folder without waiting. Returns `None` if it does not exist, or if a rollout step
    /// holds the lock.
    pub fn try_lock(path: &Path) -> Option<LockedTemplateInstallRecordDir> {
        let lock = File::open(path).ok().filter(|lock| lock.try_lock().is_ok())?;
        Some(LockedTemplateInstallRecordDir { path: path.to_owned(), _lock: lock })
    }

    pub(super) fn read(&self) -> io::Result<TemplateInstallRecord> {
        match fs::read(self.path.join(RECORD_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Ok(TemplateInstallRecord::default())
            }
            bytes => Ok(serde_json::from_slice(&bytes?)?),
        }
    }

    /// Writes the record, and deletes the saved file contents that it no longer refers to.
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
        facts: &ManagedFileFingerprint,
    ) -> io::Result<Vec<u8>> {
        fs::read(self.path.join(&facts.sha256))
    }

    /// The files whose content, owner or mode is not what this node wrote.
    pub fn drifted_paths(&self) -> Vec<PathBuf> {
        let is_own = |path: &Path, versions: &[Option<ManagedFileFingerprint>]| {
            read_file(path).is_ok_and(|found| versions.contains(&found.map(|file| file.facts)))
        };
        let files = self.read().unwrap_or_default().own.into_iter();
        files.filter(|(path, versions)| !is_own(path, versions)).map(|(path, _)| path).collect()
    }

    pub fn remove(self) -> io::Result<()> {
        fs::remove_dir_all(&self.path)
    }
}
