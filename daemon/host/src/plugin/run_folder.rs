//! The private folder of one run of a plug-in: its `HOME`, its `TMPDIR` and its result file.
//!
//! The folder itself belongs to the daemon's OS user, so a program that runs as another user can
//! write the result file but cannot replace it. The shim (the program's supervisor process) opens
//! the result file before the program starts and later reads from that descriptor. It therefore
//! never follows a symbolic link that the program created.

use super::sandbox::SandboxSpec;
use crate::command::spec::OsAccount;
use nix::unistd::getuid;
use std::fs::{self, File, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use tiebeam_proto::plugin::RESULT_BYTES_MAX;
use zeroize::Zeroizing;

/// The private folder of one plug-in run. Dropping this value removes the folder.
pub(crate) struct RunFolder {
    path: PathBuf,
    result: File,
}

fn create_folder(path: &Path, mode: u32) -> io::Result<()> {
    fs::create_dir(path).and_then(|()| fs::set_permissions(path, Permissions::from_mode(mode)))
}

/// Removes a run's folder, also if the program has made directories in it read-only.
pub fn remove_run_folder(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        // Make the directories writable and try again. A process that runs as root skips this step,
        // because permissions do not restrict root. It would also be unsafe for root to change
        // modes in a folder that the plug-in controls.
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

impl RunFolder {
    pub fn create(sandbox: &SandboxSpec, account: &OsAccount) -> io::Result<RunFolder> {
        // Remove any old folder at this path. The path contains the job's id, and a cluster that
        // was restored from a backup may reuse ids.
        let _ = remove_run_folder(&sandbox.run_folder);
        create_folder(&sandbox.run_folder, 0o711)?;
        let result =
            File::options().read(true).write(true).create_new(true).open(sandbox.result_file())?;
        let folder = RunFolder { path: sandbox.run_folder.clone(), result };
        create_folder(&sandbox.home(), 0o700)?;
        create_folder(&sandbox.temporary_folder(), 0o700)?;
        if account.change {
            for path in [sandbox.home(), sandbox.temporary_folder(), sandbox.result_file()] {
                chown(path, Some(account.uid), Some(account.gid))?;
            }
        }
        Ok(folder)
    }

    /// Reads the result file, up to one byte beyond the size limit, so that the caller can detect
    /// an oversized result.
    pub fn read_result(&self) -> io::Result<Zeroizing<Vec<u8>>> {
        let mut bytes = Zeroizing::new(Vec::new());
        (&self.result).take(RESULT_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
        Ok(bytes)
    }
}

impl Drop for RunFolder {
    fn drop(&mut self) {
        // Ignore errors, because the daemon later removes any run folder that is left.
        let _ = remove_run_folder(&self.path);
    }
}
