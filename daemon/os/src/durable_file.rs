//! Durably writes small files: keys, certificates, identity, settings.
//!
//! The sequence is always the same: write a temporary file next to the target, sync the file,
//! rename it, and sync the directory. A partial write is never reported as a success, and the
//! content is opaque to this module. The setup commands and the certificate jobs use this module,
//! while the raft log and the history have their own writers. Every failure is returned as an
//! error, and nothing panics.

use std::{
    fs::{self, DirBuilder, File, OpenOptions, Permissions},
    io::{self, Read, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
};

const SYNC_BYTES: usize = 4 << 20;

/// A small file or its folder could not be written durably.
#[derive(Debug, thiserror::Error)]
#[error("cannot {operation} {}", path.display())]
pub struct DurableFileWriteError {
    /// The failed operation, as a verb.
    pub operation: &'static str,
    /// The file or folder.
    pub path: PathBuf,
    #[source]
    pub source: io::Error,
}

impl DurableFileWriteError {
    /// Whether the target was already there.
    pub fn already_exists(&self) -> bool {
        self.source.kind() == io::ErrorKind::AlreadyExists
    }
}

fn io_error<'a>(
    operation: &'static str,
    path: &'a Path,
) -> impl FnOnce(io::Error) -> DurableFileWriteError + 'a {
    move |source| DurableFileWriteError { operation, path: path.to_owned(), source }
}

/// Creates a directory with exactly `mode`. An existing directory is left unchanged.
///
/// # Errors
/// The directory cannot be created, or a file of that name exists.
pub fn ensure_dir(path: &Path, mode: u32) -> Result<(), DurableFileWriteError> {
    match DirBuilder::new().mode(mode).create(path) {
        Ok(()) => {
            // Set the mode explicitly, because the umask may have cleared bits.
            fs::set_permissions(path, Permissions::from_mode(mode))
                .map_err(io_error("set the mode of", path))?;
            sync_folder(path.parent().unwrap_or(Path::new(".")))
        }
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => Ok(()),
        Err(e) => Err(io_error("make", path)(e)),
    }
}

/// Creates a directory and its missing parents so that every user can enter them.
///
/// # Errors
/// A directory cannot be created.
pub fn create_readable_dirs(path: &Path) -> io::Result<()> {
    let missing = Vec::from_iter(path.ancestors().take_while(|folder| !folder.is_dir()));
    missing
        .into_iter()
        .rev()
        .try_for_each(|folder| ensure_dir(folder, 0o755).map_err(|it| it.source))
}

/// Durably writes a file that must not exist yet.
///
/// # Errors
/// The file exists (see `DurableFileWriteError::already_exists`), or a write, sync or rename
/// failed.
pub fn create_new_file(path: &Path, bytes: &[u8], mode: u32) -> Result<(), DurableFileWriteError> {
    if path.symlink_metadata().is_ok() {
        return Err(io_error("make", path)(io::ErrorKind::AlreadyExists.into()));
    }
    replace_atomically(path, bytes, mode)
}

/// Durably writes a file, replacing any existing one. Readers see either the old or the new
/// content.
///
/// # Errors
/// A write, sync or rename failed. The old file is then unchanged, unless only the final sync of
/// the directory failed.
pub fn replace_atomically(
    path: &Path,
    bytes: &[u8],
    mode: u32,
) -> Result<(), DurableFileWriteError> {
    replace_from(path, bytes, mode)
}

/// As [`replace_atomically`], with the content of a reader.
///
/// # Errors
/// As there.
pub fn replace_from(path: &Path, from: impl Read, mode: u32) -> Result<(), DurableFileWriteError> {
    let temporary = temporary_path(path);
    let written = write_temporary(&temporary, from, mode)
        .and_then(|()| fs::rename(&temporary, path).map_err(io_error("replace", path)));
    if let Err(error) = written {
        // Clean up on a best-effort basis, and report the original error.
        let _ = fs::remove_file(&temporary);
        return Err(error);
    }
    sync_folder(path.parent().unwrap_or(Path::new(".")))
}

fn write_temporary(
    temporary: &Path,
    mut from: impl Read,
    mode: u32,
) -> Result<(), DurableFileWriteError> {
    // Remove any file that already has the temporary name. The name contains this process's pid, so
    // such a file is the leftover of a crashed process that had the same pid.
    let _ = fs::remove_file(temporary);
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(temporary)
        .map_err(io_error("make", temporary))?;
    file.set_permissions(Permissions::from_mode(mode))
        .map_err(io_error("set the mode of", temporary))?;
    // One long sync at the end would hold up the syncs of other files on this disk.
    let mut piece = Vec::new();
    loop {
        piece.clear();
        let read = from.by_ref().take(SYNC_BYTES as u64).read_to_end(&mut piece);
        read.and_then(|_| file.write_all(&piece)).map_err(io_error("write", temporary))?;
        file.sync_all().map_err(io_error("sync", temporary))?;
        if piece.len() < SYNC_BYTES {
            return Ok(());
        }
    }
}

fn temporary_path(path: &Path) -> PathBuf {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    path.with_file_name(format!(".{name}.{}.new", std::process::id()))
}

/// Deletes the temporary files of interrupted writes. No other process may write in the folder.
///
/// # Errors
/// The last file that cannot be deleted. The others are still tried.
pub fn remove_drafts(folder: &Path) -> Result<(), DurableFileWriteError> {
    let mut result = Ok(());
    for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with('.') && name.ends_with(".new") {
            let path = entry.path();
            result = std::fs::remove_file(&path).map_err(io_error("delete", &path)).and(result);
        }
    }
    result
}

/// Syncs a directory, which makes its entries durable.
///
/// # Errors
/// The folder cannot be opened or synced.
pub fn sync_folder(path: &Path) -> Result<(), DurableFileWriteError> {
    sync_folder_io(path).map_err(io_error("sync", path))
}

/// Like [`sync_folder`], but returns the plain I/O error for callers with their own error type.
///
/// # Errors
/// The directory cannot be opened or synced.
pub fn sync_folder_io(path: &Path) -> io::Result<()> {
    let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
    File::open(path)?.sync_all()
}

#[cfg(any(test, feature = "fixture"))]
pub mod scratch {
    //! Folders for tests: one per test, removed at its end.

    use std::{
        path::{Path, PathBuf},
        sync::atomic::{AtomicU32, Ordering},
    };

    /// A temporary directory (mode 0700) that is removed on drop.
    pub struct ScratchFolder(PathBuf);

    impl Default for ScratchFolder {
        fn default() -> ScratchFolder {
            ScratchFolder::new()
        }
    }

    impl ScratchFolder {
        /// A new, empty folder.
        pub fn new() -> ScratchFolder {
            static NUMBER: AtomicU32 = AtomicU32::new(0);
            let number = NUMBER.fetch_add(1, Ordering::Relaxed);
            let path =
                std::env::temp_dir().join(format!("tiebeam-test-{}-{number}", std::process::id()));
            let _ = std::fs::remove_dir_all(&path);
            super::ensure_dir(&path, 0o700).expect("a test folder");
            ScratchFolder(path)
        }

        /// The directory's path.
        pub fn path(&self) -> &Path {
            &self.0
        }
    }

    impl Drop for ScratchFolder {
        fn drop(&mut self) {
            // A thread of the code under test can still create a file during the removal.
            let is_refilled =
                |error: std::io::Error| error.kind() == std::io::ErrorKind::DirectoryNotEmpty;
            while std::fs::remove_dir_all(&self.0).is_err_and(is_refilled) {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{scratch::ScratchFolder, *};

    #[test]
    fn a_scratch_folder_goes_although_a_thread_still_writes_to_it() {
        for _ in 0..20 {
            let folder = ScratchFolder::new();
            let path = folder.path().to_owned();
            let (started, has_started) = std::sync::mpsc::sync_channel(1);
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    for number in 0..2000 {
                        let _ = fs::write(path.join(number.to_string()), "");
                        let _ = started.try_send(());
                    }
                });
                has_started.recv().expect("a first file");
                drop(folder);
            });
            assert!(!path.exists());
        }
    }

    fn names(folder: &Path) -> Vec<String> {
        fs::read_dir(folder)
            .expect("folder")
            .map(|entry| entry.expect("entry").file_name().to_string_lossy().into_owned())
            .collect()
    }

    #[test]
    fn replace_sets_the_mode_and_leaves_no_temp_file() {
        let folder = ScratchFolder::new();
        let path = folder.path().join("file");
        create_new_file(&path, b"one", 0o600).expect("written");
        assert!(create_new_file(&path, b"two", 0o600).is_err_and(|e| e.already_exists()));
        replace_atomically(&path, b"two", 0o640).expect("replaced");
        assert_eq!(fs::read(&path).expect("read"), b"two");
        let mode = fs::metadata(&path).expect("metadata").permissions().mode();
        assert_eq!(mode & 0o7777, 0o640);
        assert_eq!(names(folder.path()), ["file"]);
    }

    #[test]
    fn a_failed_replacement_keeps_the_old_file() {
        let folder = ScratchFolder::new();
        let path = folder.path().join("target");
        ensure_dir(&path, 0o700).expect("a folder in the way");
        fs::write(path.join("x"), b"").expect("not empty");
        let error =
            replace_atomically(&path, b"new", 0o600).expect_err("a folder cannot be replaced");
        assert_eq!((error.operation, error.path.as_path()), ("replace", path.as_path()));
        assert_eq!(names(folder.path()), ["target"]);
    }
}
