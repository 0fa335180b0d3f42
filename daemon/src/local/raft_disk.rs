//! Implements the replica's disk trait with files in the data directory.
//!
//! Files have mode 0600 and directories 0700. Only a write to a full disk is retried. Any other
//! error is returned, and the caller must stop.

use std::collections::BTreeMap;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tiebeam_replica::io_traits::{Disk, DiskError, OpenFileHandle, RaftFileOpenMode, Rng};
use tiebeamd_store::durable_file;

/// A write to a full disk is retried for this long. That gives the disk monitor, which runs every
/// second, time to free space by deleting the reserve file.
const DISK_FULL_WAIT: Duration = Duration::from_secs(3);
const DISK_FULL_RETRY: Duration = Duration::from_millis(100);

/// A `Disk` that is backed by the files under one directory.
pub struct FilesystemRaftDisk {
    root: PathBuf,
    open: BTreeMap<OpenFileHandle, (String, File)>,
    last_id: u64,
}

impl Clone for FilesystemRaftDisk {
    /// Returns a disk for the same root directory with no open files. A file handle is valid only
    /// with the `FilesystemRaftDisk` value that opened the file.
    fn clone(&self) -> FilesystemRaftDisk {
        FilesystemRaftDisk::new(&self.root)
    }
}

impl FilesystemRaftDisk {
    /// Creates a disk whose paths are relative to the directory `root`.
    pub fn new(root: &Path) -> FilesystemRaftDisk {
        FilesystemRaftDisk { root: root.to_owned(), open: BTreeMap::new(), last_id: 0 }
    }

    fn file_by_id(&self, id: OpenFileHandle) -> &(String, File) {
        self.open.get(&id).expect("a file handle is used only while it is open")
    }
}

fn disk_error(operation: &'static str, path: &str, source: io::Error) -> DiskError {
    let path = path.to_owned();
    match source.kind() {
        io::ErrorKind::NotFound => DiskError::NotFound { path },
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => DiskError::NoSpace { path },
        _ => DiskError::Io { operation, path, source },
    }
}

impl Disk for FilesystemRaftDisk {
    fn list_files(&mut self, folder: &str) -> Result<Vec<String>, DiskError> {
        let entries = match std::fs::read_dir(self.root.join(folder)) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(disk_error("list", folder, error)),
        };
        let mut names = Vec::new();
        for entry in entries {
            let entry = entry.map_err(|error| disk_error("list", folder, error))?;
            names.push(entry.file_name().to_string_lossy().into_owned());
        }
        names.sort();
        Ok(names)
    }

    fn create_folder(&mut self, folder: &str) -> Result<(), DiskError> {
        let path = self.root.join(folder);
        match DirBuilder::new().mode(0o700).create(&path) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Ok(()),
            Err(error) => return Err(disk_error("create", folder, error)),
        }
        let parent = path.parent().unwrap_or(&self.root);
        durable_file::sync_folder_io(parent).map_err(|error| disk_error("sync", folder, error))
    }

    fn open(&mut self, path: &str, mode: RaftFileOpenMode) -> Result<OpenFileHandle, DiskError> {
        let mut options = OpenOptions::new();
        options.read(true).mode(0o600);
        match mode {
            RaftFileOpenMode::Read => {}
            RaftFileOpenMode::Write => {
                options.write(true);
            }
            RaftFileOpenMode::Create => {
                options.write(true).create(true).truncate(true);
            }
        }
        let opened = options.open(self.root.join(path));
        let file = opened.map_err(|error| disk_error("open", path, error))?;
        self.last_id += 1;
        let id = OpenFileHandle(self.last_id);
        self.open.insert(id, (path.to_owned(), file));
        Ok(id)
    }

    fn close(&mut self, file: OpenFileHandle) {
        self.open.remove(&file);
    }

    fn file_len(&mut self, file: OpenFileHandle) -> Result<u64, DiskError> {
        let (path, file) = self.file_by_id(file);
        file.metadata()
            .map(|metadata| metadata.len())
            .map_err(|error| disk_error("measure", path, error))
    }

    fn read_at(
        &mut self,
        file: OpenFileHandle,
        offset: u64,
        buffer: &mut [u8],
    ) -> Result<usize, DiskError> {
        let (path, file) = self.file_by_id(file);
        let mut done = 0;
        while done < buffer.len() {
            let at = offset + done as u64;
            match file.read_at(&mut buffer[done..], at) {
                Ok(0) => break,
                Ok(read) => done += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(disk_error("read", path, error)),
            }
        }
        Ok(done)
    }

    fn write_at(
        &mut self,
        file: OpenFileHandle,
        offset: u64,
        bytes: &[u8],
    ) -> Result<(), DiskError> {
        let (path, file) = self.file_by_id(file);
        let until = Instant::now() + DISK_FULL_WAIT;
        loop {
            match file.write_all_at(bytes, offset).map_err(|error| disk_error("write", path, error))
            {
                Err(DiskError::NoSpace { .. }) if Instant::now() < until => {
                    std::thread::sleep(DISK_FULL_RETRY);
                }
                written => return written,
            }
        }
    }

    fn set_len(&mut self, file: OpenFileHandle, len: u64) -> Result<(), DiskError> {
        let (path, file) = self.file_by_id(file);
        file.set_len(len).map_err(|error| disk_error("resize", path, error))
    }

    fn sync(&mut self, file: OpenFileHandle) -> Result<(), DiskError> {
        let (path, file) = self.file_by_id(file);
        file.sync_data().map_err(|error| disk_error("sync", path, error))
    }

    fn sync_folder(&mut self, folder: &str) -> Result<(), DiskError> {
        let synced = durable_file::sync_folder_io(&self.root.join(folder));
        synced.map_err(|error| disk_error("sync", folder, error))
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        let renamed = std::fs::rename(self.root.join(from), self.root.join(to));
        renamed.map_err(|error| disk_error("rename", from, error))
    }

    fn remove(&mut self, path: &str) -> Result<(), DiskError> {
        std::fs::remove_file(self.root.join(path))
            .map_err(|error| disk_error("remove", path, error))
    }

    fn crash_point(&mut self, point: &'static str) -> Result<(), DiskError> {
        tiebeamd_host::crash_point(point);
        Ok(())
    }
}

/// The operating system's random numbers.
pub struct SystemRng;

impl Rng for SystemRng {
    fn next_u64(&mut self) -> u64 {
        let bytes = crate::local::keys::cluster_key::random_bytes::<8>();
        u64::from_le_bytes(bytes.expect("the operating system gives random bytes"))
    }
}
