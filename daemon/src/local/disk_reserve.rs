//! `<data>/reserve`: a file that reserves disk space, so that a node with a full disk can still
//! finish its jobs.
//!
//! This module creates and removes the file, and [`crate::local::disk_space`] decides when. The
//! space is allocated with `fallocate` instead of being written, which costs neither time nor wear.
//! A sparse copy of the file reserves nothing, and is recreated. There is no reserve on file
//! systems that cannot preallocate. The file is never read.

use rustix::fs::{FallocateFlags, fallocate};
use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The file's name below the data folder.
pub const FILE: &str = "reserve";

/// The unit of `st_blocks` in bytes. It is independent of the file system's block size.
const BLOCK: u64 = 512;

/// The file that reserves disk space in a data directory.
#[derive(Debug)]
pub struct DiskReserveFile {
    path: PathBuf,
    held: u64,
}

impl DiskReserveFile {
    /// Inspects the existing reserve file of a data directory, if there is one.
    pub fn open(data: &Path) -> DiskReserveFile {
        let path = data.join(FILE);
        let held = size_if_fully_allocated(&path);
        DiskReserveFile { path, held }
    }

    /// The number of reserved bytes.
    pub fn bytes(&self) -> u64 {
        self.held
    }

    /// Resizes the reserve to `bytes`. 0 releases it.
    ///
    /// # Errors
    /// An I/O error. The reserve is then empty, or unchanged if the file could not be removed.
    pub fn resize(&mut self, bytes: u64) -> io::Result<()> {
        self.resize_with_allocator(bytes, preallocate_file)
    }

    fn resize_with_allocator(&mut self, bytes: u64, allocate: AllocateFileFn) -> io::Result<()> {
        if bytes == self.held {
            return Ok(());
        }
        match fs::remove_file(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => self.held = 0,
        }
        if bytes == 0 {
            return Ok(());
        }
        let allocated = allocate(&self.path, bytes);
        self.held = size_if_fully_allocated(&self.path);
        if self.held < bytes {
            let _ = fs::remove_file(&self.path);
            self.held = 0;
            // Some file systems report success without allocating anything.
            return allocated.and(Err(io::ErrorKind::Unsupported.into()));
        }
        allocated
    }
}

/// Creates a file with this many bytes allocated.
type AllocateFileFn = fn(&Path, u64) -> io::Result<()>;

fn preallocate_file(path: &Path, bytes: u64) -> io::Result<()> {
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    Ok(fallocate(&file, FallocateFlags::empty(), 0, bytes)?)
}

/// The file's size if it is fully allocated, or 0 if it is sparse or missing.
fn size_if_fully_allocated(path: &Path) -> u64 {
    let metadata = fs::symlink_metadata(path).ok().filter(fs::Metadata::is_file);
    metadata.filter(|facts| facts.blocks() * BLOCK >= facts.len()).map_or(0, |facts| facts.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use tiebeamd_store::durable_file::scratch::ScratchFolder;

    #[test]
    fn reserve_is_allocated_and_recreated_if_sparse() {
        let folder = ScratchFolder::new();
        let path = folder.path().join(FILE);
        let mut reserve = DiskReserveFile::open(folder.path());
        assert_eq!(reserve.bytes(), 0);
        for bytes in [1 << 20, 3 << 20, 2 << 20] {
            reserve.resize(bytes).unwrap();
            let facts = fs::metadata(&path).unwrap();
            assert_eq!((reserve.bytes(), facts.len()), (bytes, bytes));
            assert!(facts.blocks() * BLOCK >= bytes);
            assert_eq!(facts.mode() & 0o7777, 0o600);
        }
        assert_eq!(DiskReserveFile::open(folder.path()).bytes(), 2 << 20);
        // Simulate a sparse copy of the file.
        fs::remove_file(&path).unwrap();
        fs::File::create(&path).unwrap().set_len(2 << 20).unwrap();
        let mut reserve = DiskReserveFile::open(folder.path());
        assert_eq!(reserve.bytes(), 0);
        reserve.resize(1 << 20).unwrap();
        assert_eq!(DiskReserveFile::open(folder.path()).bytes(), 1 << 20);
        reserve.resize(0).unwrap();
        assert!(!path.exists());
    }

    #[test]
    fn allocation_that_leaves_a_sparse_file_is_an_error() {
        let folder = ScratchFolder::new();
        let mut reserve = DiskReserveFile::open(folder.path());
        let extend_sparse = |path: &Path, bytes: u64| fs::File::create(path)?.set_len(bytes);
        let error = reserve.resize_with_allocator(1 << 20, extend_sparse).unwrap_err();
        assert_eq!((error.kind(), reserve.bytes()), (io::ErrorKind::Unsupported, 0));
        assert!(!folder.path().join(FILE).exists());
    }
}
