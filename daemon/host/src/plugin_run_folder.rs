//! The private folder of one run of a plug-in: its `HOME`, its `TMPDIR` and its result.
//!
//! The folder itself stays the daemon's, so the program can write the result file but cannot
//! replace it. The shim keeps that file open, and so never follows a link.

use crate::command_spec::OsAccount;
use crate::sandbox::Sandbox;
use nix::unistd::getuid;
use std::fs::{self, File, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use tiebeam_proto::plugin::RESULT_BYTES_MAX;
use zeroize::Zeroizing;

/// Removes the folder when it is dropped.
pub(crate) struct PluginRunFolder {
    path: PathBuf,
    result: File,
}

fn create_folder(path: &Path, mode: u32) -> io::Result<()> {
    fs::create_dir(path).and_then(|()| fs::set_permissions(path, Permissions::from_mode(mode)))
}

/// Removes a run's folder, also if the program has made directories in it read-only.
pub fn remove_run_folder(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        // Root needs no rights, and so never changes a mode in a program's folder.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied && !getuid().is_root() => {
            let mut folders = vec![path.to_owned()];
            while let Some(folder) = folders.pop() {
                fs::set_permissions(&folder, Permissions::from_mode(0o700))?;
                let entries = fs::read_dir(folder)?.flatten();
                let below = entries.filter(|entry| entry.file_type().is_ok_and(|it| it.is_dir()));
                folders.extend(below.map(|entry| entry.path()));
            }
            fs::remove_dir_all(path)
        }
        result => result,
    }
}

impl PluginRunFolder {
    pub fn create(sandbox: &Sandbox, account: &OsAccount) -> io::Result<PluginRunFolder> {
        // A restored cluster may use a job's id again.
        let _ = remove_run_folder(&sandbox.run_folder);
        create_folder(&sandbox.run_folder, 0o711)?;
        let result =
            File::options().read(true).write(true).create_new(true).open(sandbox.result_file())?;
        let folder = PluginRunFolder { path: sandbox.run_folder.clone(), result };
        create_folder(&sandbox.home(), 0o700)?;
        create_folder(&sandbox.temporary_folder(), 0o700)?;
        if account.change {
            for path in [sandbox.home(), sandbox.temporary_folder(), sandbox.result_file()] {
                chown(path, Some(account.uid), Some(account.gid))?;
            }
        }
        Ok(folder)
    }

    /// Reads one byte more than a result may have.
    pub fn read_result(&self) -> io::Result<Zeroizing<Vec<u8>>> {
        let mut bytes = Zeroizing::new(Vec::new());
        (&self.result).take(RESULT_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
        Ok(bytes)
    }
}

impl Drop for PluginRunFolder {
    fn drop(&mut self) {
        // The daemon removes a leftover later.
        let _ = remove_run_folder(&self.path);
    }
}
