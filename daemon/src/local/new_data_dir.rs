//! Prepares the data directory of a new node.

use super::hardening::{FORBIDDEN_MODE_BITS, is_empty_dir};
use super::{keys, node_identity, settings};
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use tiebeam_replica::recovery::{LOG_FOLDER, SNAPSHOT_FOLDER};
use tiebeamd_store::durable_file::{self, sync_folder_io};

/// This file names the folder whose copies of buckets this data directory has made.
pub const CHECKED_COPIES: &str = "checked-copies";
/// This file exists from the start of `init` or `restore` to its end.
const MARKER: &str = "creating";
/// What those commands write, apart from the identity.
const PARTS: [&str; 8] = [
    keys::FOLDER,
    LOG_FOLDER,
    SNAPSHOT_FOLDER,
    settings::FILE,
    "history",
    "index",
    "blobs",
    tiebeamd_store::file_store::FOLDER,
];

/// Gives the directory a mode that `run` accepts, and notes that it has made no copies of buckets.
///
/// # Errors
/// The directory cannot be written.
pub fn prepare(data: &Path) -> io::Result<()> {
    let mode = fs::metadata(data)?.permissions().mode();
    if mode & FORBIDDEN_MODE_BITS != 0
        && fs::set_permissions(data, Permissions::from_mode(mode & !FORBIDDEN_MODE_BITS)).is_err()
    {
        let data = data.display();
        eprintln!("tiebeamd: before the start, give {data} to the daemon's user, with mode 0710");
    }
    durable_file::replace_atomically(&data.join(CHECKED_COPIES), b"", 0o600).map_err(|it| it.source)
}

/// Whether the directory is missing, is empty, or has only the work of an unfinished command.
///
/// # Errors
/// The directory cannot be read.
pub fn is_unused(data: &Path) -> io::Result<bool> {
    // A node that has run has a file `lock`, even if it has lost its identity.
    let has_node = data.join(node_identity::FILE).exists() || data.join("lock").exists();
    Ok(is_empty_dir(data)? || data.join(MARKER).exists() && !has_node)
}

/// Names the first files of a directory that should be empty, because `ls` hides some.
pub fn describe_content(data: &Path) -> String {
    let names = fs::read_dir(data).into_iter().flatten().flatten().map(|it| it.file_name());
    let mut names = Vec::from_iter(names.filter(|name| name != "lost+found"));
    names.sort_unstable();
    let shown = Vec::from_iter(names.iter().take(3).map(|name| name.to_string_lossy())).join(", ");
    let more = if names.len() > 3 { " and more" } else { "" };
    format!("{} is not empty, it contains {shown}{more}", data.display())
}

/// An `init` or `restore` that has begun. Until it finishes, either command may start over.
pub struct Creation {
    marker: PathBuf,
    _lock: File,
}

impl Creation {
    /// Removes what an unfinished command has left in a directory that [`is_unused`].
    ///
    /// # Errors
    /// Another command uses the directory, or it cannot be written.
    pub fn begin(data: &Path) -> io::Result<Creation> {
        durable_file::ensure_dir(data, 0o700).map_err(|error| error.source)?;
        let lock = File::open(data)?;
        if matches!(lock.try_lock(), Err(fs::TryLockError::WouldBlock)) || !is_unused(data)? {
            return Err(io::Error::other("another command makes a node in it"));
        }
        let marker = data.join(MARKER);
        fs::write(&marker, "An init or restore began here and has not ended: run it again.\n")?;
        sync_folder_io(data)?;
        for part in PARTS.map(|name| data.join(name)).into_iter().filter(|part| part.exists()) {
            if part.is_dir() { fs::remove_dir_all(part) } else { fs::remove_file(part) }?;
        }
        prepare(data)?;
        Ok(Creation { marker, _lock: lock })
    }

    /// Call this when the identity is written. From then on a marker that stays means nothing.
    pub fn finish(self) {
        let _ = fs::remove_file(self.marker);
    }
}
