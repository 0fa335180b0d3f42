//! Manages `<files.folder>/plugins`, which holds each unpacked plug-in version and a working
//! directory for each plug-in job.

use super::plugin_archive::visit_files;
use parking_lot::Mutex;
use std::fs::{self, File, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use tiebeam_core::job::live::parse_job_id;
use tiebeamd_host::plugin::run_folder::remove_run_folder;
use tiebeamd_store::blobs::is_digest;
use tiebeamd_store::durable_file::{create_readable_dirs, sync_folder_io};

const PLUGINS: &str = "plugins";
const RUNS: &str = "runs";
const UNPACKING: &str = "unpacking";

/// Held while a plug-in version is unpacked or removed.
static CHANGE_LOCK: Mutex<()> = Mutex::new(());

/// The directory with the unpacked plug-ins and their jobs' working directories. Its methods do
/// blocking I/O.
#[derive(Clone, Debug)]
pub struct UnpackedPluginsDirectory {
    /// The canonical path of `files.folder`.
    files_folder: PathBuf,
}

fn list_entry_names(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
}

impl UnpackedPluginsDirectory {
    /// Opens the plug-in directory below `files_folder`, and creates it if necessary.
    pub fn open(files_folder: &Path) -> io::Result<UnpackedPluginsDirectory> {
        create_readable_dirs(&files_folder.join(PLUGINS).join(RUNS))?;
        Ok(UnpackedPluginsDirectory { files_folder: files_folder.canonicalize()? })
    }

    /// Opens the plug-in directory without creating it. Returns `None` if no plug-in has run on
    /// this node.
    pub fn open_existing(files_folder: &Path) -> Option<UnpackedPluginsDirectory> {
        let folder = UnpackedPluginsDirectory { files_folder: files_folder.canonicalize().ok()? };
        folder.job_dirs_root().is_dir().then_some(folder)
    }

    pub fn path(&self) -> &Path {
        &self.files_folder
    }

    pub fn unpacked_path(&self, digest: &str) -> PathBuf {
        self.files_folder.join(PLUGINS).join(digest)
    }

    pub fn job_dirs_root(&self) -> PathBuf {
        self.files_folder.join(PLUGINS).join(RUNS)
    }

    pub fn job_dir_path(&self, job: &str) -> PathBuf {
        self.job_dirs_root().join(job)
    }

    pub fn has_job_dirs(&self) -> bool {
        !list_entry_names(&self.job_dirs_root()).is_empty()
    }

    /// Unpacks a plug-in archive into a directory that is named after its digest. The files are
    /// written to a staging directory, which is renamed only when all of them are durable.
    pub fn unpack(&self, archive: impl Read, digest: &str) -> io::Result<()> {
        let _guard = CHANGE_LOCK.lock();
        let target = self.unpacked_path(digest);
        if target.is_dir() {
            return Ok(());
        }
        let staging = self.unpacked_path(UNPACKING);
        // Remove any staging directory that a crash or a failed attempt left behind.
        let _ = fs::remove_dir_all(&staging);
        create_readable_dirs(&staging)?;
        visit_files(archive, |path, mode, content| {
            let path = staging.join(path);
            let folder = path.parent().unwrap_or(&staging);
            create_readable_dirs(folder)?;
            let mut file = File::create_new(&path)?;
            io::copy(content, &mut file)?;
            file.set_permissions(Permissions::from_mode(if mode & 0o100 == 0 {
                0o644
            } else {
                0o755
            }))?;
            file.sync_all().and_then(|()| sync_folder_io(folder))
        })?;
        fs::rename(staging, target)
    }

    /// Removes the plug-in versions that are no longer used, and the working directories of jobs
    /// that have ended.
    pub fn remove_unused(
        &self,
        is_version_used: impl Fn(&str) -> bool,
        is_job_over: impl Fn(&str) -> bool,
    ) -> io::Result<()> {
        let _guard = CHANGE_LOCK.lock();
        let staging = self.unpacked_path(UNPACKING);
        let versions = list_entry_names(&self.files_folder.join(PLUGINS));
        for digest in versions.iter().filter(|name| is_digest(name) && !is_version_used(name)) {
            // Move the plug-in version to the staging path before deleting it. A crash then cannot
            // leave a half-deleted version that looks complete.
            let _ = fs::remove_dir_all(&staging);
            fs::rename(self.unpacked_path(digest), &staging)?;
            fs::remove_dir_all(&staging)?;
        }
        let runs = list_entry_names(&self.job_dirs_root());
        let over = runs.iter().filter(|job| parse_job_id(job).is_some() && is_job_over(job));
        let results = Vec::from_iter(over.map(|job| remove_run_folder(&self.job_dir_path(job))));
        results.into_iter().collect()
    }
}
