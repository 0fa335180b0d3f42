//! Hardens the daemon's process, and checks and locks its data directory.
//!
//! Sets the umask and the core dump limits, checks the data directory's owner and mode, and takes
//! the lock that excludes a second daemon. `main` calls this before anything is opened or started.
//! Every error aborts the start with a message that says how to fix it.

use nix::{
    errno::Errno,
    sys::{
        prctl,
        resource::{Resource, setrlimit},
        stat::{Mode, umask},
    },
    unistd::{AccessFlags, Uid, access},
};
use std::{
    fs::{self, File, OpenOptions, TryLockError},
    io::{self, Read, Seek, SeekFrom, Write},
    os::unix::fs::{MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

/// Mode bits that a data directory must not have: any access for others, and read or write for the
/// group. The group may traverse the directory to reach its unix socket.
pub(super) const FORBIDDEN_MODE_BITS: u32 = 0o067;

#[derive(Debug, thiserror::Error)]
pub enum StartupHardeningError {
    /// The kernel refused to protect this process.
    #[error("cannot {operation} for this process")]
    Process {
        operation: &'static str,
        #[source]
        source: Errno,
    },
    /// The data directory's metadata cannot be read.
    #[error("cannot read the data directory {}", path.display())]
    Unreadable {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// The configured data directory is not a directory.
    #[error("{} is not a directory", path.display())]
    NoFolder { path: PathBuf },
    /// The data folder belongs to another user.
    #[error(
        "the data directory {} belongs to uid {owner}, and the daemon runs as uid {own}: start it \
            as the owner, or chown the directory",
        path.display()
    )]
    Owner {
        path: PathBuf,
        /// The uid of the directory's owner.
        owner: u32,
        /// The daemon's user.
        own: u32,
    },
    /// Others may read or write the data folder.
    #[error(
        "the data directory {} has mode {mode:04o}: others could read keys in it; chmod it to \
            0700, or 0710 to let the socket's group through",
        path.display()
    )]
    OpenToOthers { path: PathBuf, mode: u32 },
    /// The lock file cannot be used.
    #[error("cannot lock the data directory with {}", path.display())]
    Lock {
        /// The lock file.
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// Another daemon holds the data directory's lock.
    #[error("another daemon{holder} uses the data directory {}", path.display())]
    InUse {
        path: PathBuf,
        /// The text ` (process 123)` with the lock holder's pid, or empty if the pid is unknown.
        holder: String,
    },
}

/// Sets umask 077, disables core dumps and huge pages, and hides this process's memory and
/// environment from other processes of the same user. Call this before creating any file.
pub fn harden_process() -> Result<(), StartupHardeningError> {
    let failed = |operation| move |source| StartupHardeningError::Process { operation, source };
    umask(Mode::from_bits_truncate(0o077));
    setrlimit(Resource::RLIMIT_CORE, 0, 0).map_err(failed("set the core limit"))?;
    // Transparent huge pages would inflate 20 MB of used memory to 70 MB resident.
    rustix::thread::disable_transparent_huge_pages(true).map_err(|error| {
        StartupHardeningError::Process {
            operation: "turn huge pages off",
            source: nix::errno::Errno::from_raw(error.raw_os_error()),
        }
    })?;
    prctl::set_dumpable(false).map_err(failed("forbid dumps"))
}

/// An exclusive lock on the data directory. It is released on drop, or by the kernel if the daemon
/// dies.
#[derive(Debug)]
pub struct DataDirLock {
    file: File,
}

impl Drop for DataDirLock {
    /// Unlocks explicitly. Closing the file is not enough, because a forked child process shares
    /// the lock until it calls exec.
    fn drop(&mut self) {
        let _ = self.file.unlock();
    }
}

/// Checks that the data directory belongs to the daemon's user and is closed to others, then locks
/// it.
///
/// The lock is close-on-exec, so the shim processes that supervise commands do not inherit it. A
/// daemon can therefore restart while shims still wait for their commands.
pub fn lock_data_dir(folder: &Path) -> Result<DataDirLock, StartupHardeningError> {
    check_owner_and_mode(folder, Uid::effective().as_raw())?;
    let path = folder.join("lock");
    let failed = |source| StartupHardeningError::Lock { path: path.clone(), source };
    let mut file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(&path)
        .map_err(failed)?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let path = folder.to_path_buf();
            return Err(StartupHardeningError::InUse {
                path,
                holder: describe_lock_holder(&mut file),
            });
        }
        Err(TryLockError::Error(source)) => return Err(failed(source)),
    }
    // Ignore a failed write, as on a full disk. The pid in the lock file is used only in the error
    // message of another process that finds the directory locked.
    let _ = write_pid(&mut file);
    Ok(DataDirLock { file })
}

/// Searches the data directory, and one level below, for a file that belongs to another user and
/// that this process cannot both read and write. Returns the file and its owner's uid. Such files
/// appear when an operator runs a restore or repair as root, although the daemon runs as an
/// unprivileged user.
pub fn find_inaccessible_file(folder: &Path) -> Option<(PathBuf, u32)> {
    let entries = |folder: &Path| {
        let entries = fs::read_dir(folder).into_iter().flatten().flatten();
        entries.map(|entry| entry.path()).filter(|path| !path.ends_with("lost+found"))
    };
    let below = entries(folder).flat_map(|path| entries(&path).chain([path]));
    [folder.to_owned()].into_iter().chain(below).find_map(|path| {
        let owner = fs::symlink_metadata(&path).ok()?.uid();
        let is_usable = access(&path, AccessFlags::R_OK | AccessFlags::W_OK).is_ok();
        (owner != Uid::effective().as_raw() && !is_usable).then_some((path, owner))
    })
}

/// Whether a directory is empty or missing. A new file system's `lost+found` is ignored.
///
/// # Errors
/// The folder cannot be read.
pub fn is_empty_dir(folder: &Path) -> io::Result<bool> {
    let entries = match std::fs::read_dir(folder) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(true),
        Err(error) => return Err(error),
    };
    for entry in entries {
        if entry?.file_name() != "lost+found" {
            return Ok(false);
        }
    }
    Ok(true)
}

fn check_owner_and_mode(folder: &Path, own: u32) -> Result<(), StartupHardeningError> {
    let path = folder.to_path_buf();
    let found = match fs::metadata(folder) {
        Ok(found) => found,
        Err(source) => return Err(StartupHardeningError::Unreadable { path, source }),
    };
    if !found.is_dir() {
        return Err(StartupHardeningError::NoFolder { path });
    }
    if found.uid() != own {
        return Err(StartupHardeningError::Owner { path, owner: found.uid(), own });
    }
    let mode = found.mode() & 0o7777;
    if mode & FORBIDDEN_MODE_BITS != 0 {
        return Err(StartupHardeningError::OpenToOthers { path, mode });
    }
    Ok(())
}

/// Writes this process's id into the lock file, so that a second daemon can name it in its error.
fn write_pid(file: &mut File) -> io::Result<()> {
    file.set_len(0)?;
    file.seek(SeekFrom::Start(0))?;
    writeln!(file, "{}", std::process::id())
}

fn describe_lock_holder(file: &mut File) -> String {
    let mut text = String::new();
    match file.take(16).read_to_string(&mut text).map(|_| text.trim().parse::<u32>()) {
        Ok(Ok(process)) => format!(" (process {process})"),
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn folder(name: &str, mode: u32) -> PathBuf {
        let path = std::env::temp_dir().join(format!("tiebeam-{name}-{}", std::process::id()));
        let _ = fs::remove_dir_all(&path);
        fs::create_dir(&path).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        path
    }

    #[test]
    fn second_daemon_cannot_lock_the_data_dir() {
        let path = folder("lock", 0o700);
        let lock = lock_data_dir(&path).unwrap();
        let second = lock_data_dir(&path).unwrap_err();
        assert!(matches!(second, StartupHardeningError::InUse { .. }), "{second}");
        assert!(second.to_string().contains(&std::process::id().to_string()), "{second}");
        drop(lock);
        drop(lock_data_dir(&path).unwrap());
        fs::remove_dir_all(&path).unwrap();
    }

    #[test]
    fn lock_is_acquired_on_a_full_disk() {
        let path = folder("full", 0o700);
        std::os::unix::fs::symlink("/dev/full", path.join("lock")).unwrap();
        drop(lock_data_dir(&path).unwrap());
        fs::remove_dir_all(&path).unwrap();
    }

    #[test]
    fn data_dir_with_wrong_owner_or_mode_is_refused() {
        let own = Uid::effective().as_raw();
        for (mode, fits) in [(0o700, true), (0o710, true), (0o750, false), (0o701, false)] {
            let path = folder("mode", mode);
            assert_eq!(check_owner_and_mode(&path, own).is_ok(), fits, "{mode:o}");
            fs::remove_dir_all(&path).unwrap();
        }
        let path = folder("owner", 0o700);
        assert!(matches!(
            check_owner_and_mode(&path, own + 1),
            Err(StartupHardeningError::Owner { .. })
        ));
        assert!(matches!(
            check_owner_and_mode(&path.join("no"), own),
            Err(StartupHardeningError::Unreadable { .. })
        ));
        fs::write(path.join("file"), "").unwrap();
        assert!(matches!(
            check_owner_and_mode(&path.join("file"), own),
            Err(StartupHardeningError::NoFolder { .. })
        ));
        fs::remove_dir_all(&path).unwrap();
    }
}
