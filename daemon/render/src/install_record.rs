//! This node's record of a template's files and their previous versions: `<data>/templates/NAME`.

use super::render::READABLE_BY_OTHERS;
use super::server;
use super::target_file_io::{FileVersion, Fingerprint, Xattrs, read_file};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use tiebeam_os::durable_file::{ensure_dir, replace_atomically};
use tiebeam_proto::canonical;

/// The folder in the data directory that has one folder for each template.
pub const FOLDER: &str = "templates";
const RECORD_FILE: &str = "record.json";
const PROVEN_MAX: usize = 32;

/// For each managed file, the versions that this node expects on disk. Any other version counts as
/// drift. `None` stands for an absent file.
pub(crate) type OwnVersions = BTreeMap<PathBuf, Vec<Option<Fingerprint>>>;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct InstallRecord {
    pub own: OwnVersions,
    /// Whether the service needs a reload, because it may have loaded other versions than those on
    /// disk. The flag is saved before the first file is replaced, so the reload happens even after
    /// a power cut.
    pub is_reload_due: bool,
    pub undo: Option<UndoRecord>,
    /// A file that an older daemon took over has no entry.
    pub originals: BTreeMap<PathBuf, Original>,
    /// Whether a version in `own` has a secret. An older daemon did not record that.
    pub has_secret: Option<bool>,
    pub last_failure: Option<Failure>,
    /// The files that have left the template. They cannot drift, and need no `force` to come back.
    pub former: OwnVersions,
    /// The digests of the sets of files that have passed `reload` and `verify` here, oldest first.
    pub proven: Vec<String>,
    pub server: server::Record,
}

/// What was at a path when the template took it over.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Original {
    /// `None` if the template created the file.
    pub facts: Option<Fingerprint>,
    pub xattrs: Option<Xattrs>,
    /// The revision whose rollout took the path over.
    pub revision: u64,
}

/// A failed installation. It is kept because a node that cuts itself off cannot report in time.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Failure {
    pub job: String,
    pub error: String,
}

pub(crate) fn digest(value: &impl Serialize) -> String {
    canonical::hex(&canonical::digest(&serde_json::json!(value)))
}

impl InstallRecord {
    pub fn prove_own(&mut self) {
        let files = digest(&self.own);
        self.proven.retain(|it| *it != files);
        self.proven.push(files);
        self.proven.drain(..self.proven.len().saturating_sub(PROVEN_MAX));
    }

    pub fn replace_own(&mut self, own: OwnVersions) {
        self.former.append(&mut self.own);
        self.former.retain(|path, _| !own.contains_key(path) && path.exists());
        self.own = own;
    }

    pub fn may_have_secret(&self) -> bool {
        let mut versions = self.own.values().flatten().flatten();
        self.has_secret.unwrap_or_else(|| versions.any(|it| it.mode & READABLE_BY_OTHERS == 0))
    }
}

pub(crate) fn read(folder: &Path) -> io::Result<InstallRecord> {
    match fs::read(folder.join(RECORD_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(InstallRecord::default()),
        bytes => Ok(serde_json::from_slice(&bytes?)?),
    }
}

/// The files that this node has written for a template.
pub fn owned_paths(folder: &Path) -> Vec<PathBuf> {
    read(folder).unwrap_or_default().own.into_keys().collect()
}

pub(crate) fn read_saved_version(
    folder: &Path,
    facts: &Fingerprint,
    xattrs: Option<&Xattrs>,
) -> io::Result<FileVersion> {
    let content = fs::read(folder.join(&facts.sha256))?;
    Ok(FileVersion { content, facts: facts.clone(), xattrs: xattrs.cloned() })
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct UndoRecord {
    /// The id of the job whose installation this record can undo.
    pub job: String,
    /// The version of each file before the installation, or `None` if it did not exist. The
    /// template's folder stores each old content in a file named after its SHA-256.
    pub files: BTreeMap<PathBuf, Option<Fingerprint>>,
    pub xattrs: BTreeMap<PathBuf, Xattrs>,
    pub own: OwnVersions,
    pub originals: BTreeMap<PathBuf, Original>,
    pub has_secret: Option<bool>,
}

/// The folder with a template's record and previous file contents, exclusively locked until this
/// value is dropped.
pub struct LockedRecords {
    path: PathBuf,
    _lock: File,
}

/// Creates the folder and its parent if they are missing.
pub(crate) fn open_folder(path: &Path) -> io::Result<File> {
    for folder in path.parent().into_iter().chain([path]) {
        ensure_dir(folder, 0o700).map_err(|error| error.source)?;
    }
    File::open(path)
}

impl LockedRecords {
    pub(crate) fn lock(path: &Path) -> io::Result<LockedRecords> {
        let lock = open_folder(path)?;
        lock.lock()?;
        Ok(LockedRecords { path: path.to_owned(), _lock: lock })
    }

    /// Locks the folder without waiting. Returns `None` if it does not exist, or if a rollout step
    /// holds the lock.
    pub fn try_lock(path: &Path) -> Option<LockedRecords> {
        let lock = File::open(path).ok().filter(|lock| lock.try_lock().is_ok())?;
        Some(LockedRecords { path: path.to_owned(), _lock: lock })
    }

    /// Writes the record, and deletes the saved file contents that it no longer refers to.
    pub(crate) fn write(&self, record: &InstallRecord) -> io::Result<()> {
        self.write_file(RECORD_FILE, &serde_json::to_vec(record)?)?;
        let previous = record.undo.iter().flat_map(|undo| undo.files.values().flatten());
        let originals = record.undo.iter().flat_map(|undo| undo.originals.values());
        let originals = originals.chain(record.originals.values());
        let kept = previous.chain(originals.flat_map(|original| &original.facts));
        let kept = Vec::from_iter(kept.map(|facts| facts.sha256.as_str()).chain([RECORD_FILE]));
        let entries = fs::read_dir(&self.path)?.flatten();
        let mut unused = entries.filter(|entry| kept.iter().all(|name| entry.file_name() != *name));
        unused.try_for_each(|entry| fs::remove_file(entry.path()))
    }

    pub(crate) fn write_file(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        replace_atomically(&self.path.join(name), bytes, 0o600).map_err(|error| error.source)
    }

    /// The files whose content, owner or mode is not what this node wrote.
    pub fn drifted_paths(&self) -> Vec<PathBuf> {
        let is_own = |path: &Path, versions: &[Option<Fingerprint>]| {
            read_file(path).is_ok_and(|found| versions.contains(&found.map(|file| file.facts)))
        };
        let files = read(&self.path).unwrap_or_default().own.into_iter();
        files.filter(|(path, versions)| !is_own(path, versions)).map(|(path, _)| path).collect()
    }

    /// Drops all but the hashes by which the files are recognized if the node is selected again.
    pub fn release_files(&self) -> io::Result<()> {
        let mut record = read(&self.path)?;
        if record.own.is_empty() && record.undo.is_none() {
            return Ok(());
        }
        record.replace_own(OwnVersions::new());
        self.write(&InstallRecord { former: record.former, ..Default::default() })
    }

    pub fn remove(self) -> io::Result<()> {
        fs::remove_dir_all(&self.path)
    }
}
