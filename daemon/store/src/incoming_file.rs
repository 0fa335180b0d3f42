//! A temporary file that is hashed while its bytes arrive from a client or another node.
//!
//! The SHA-256 implementation comes from the `ring` crate, which is about twice as fast as the
//! `sha2` crate on processors without SHA instructions.

use ring::digest::{Context, SHA256};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use tiebeam_proto::canonical::hex;

/// A guard that deletes a temporary file when the guard is dropped. To keep the file, rename it
/// first.
#[derive(Debug)]
pub struct TempFileGuard(PathBuf);

impl TempFileGuard {
    /// Creates a file with a new name in `folder`. The name begins with a dot.
    pub fn create_in(folder: &Path) -> io::Result<(TempFileGuard, File)> {
        static NUMBER: AtomicU64 = AtomicU64::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        TempFileGuard::create(folder.join(format!(".incoming.{}.{number}", std::process::id())))
    }

    fn create(path: PathBuf) -> io::Result<(TempFileGuard, File)> {
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path)?;
        Ok((TempFileGuard(path), file))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for TempFileGuard {
    fn drop(&mut self) {
        // Ignore a failure. Either the file was renamed, or the next daemon start removes it.
        let _ = fs::remove_file(&self.0);
    }
}

pub struct HashingTempFile {
    path: TempFileGuard,
    file: File,
    bytes: u64,
    hash: Context,
}

impl std::fmt::Debug for HashingTempFile {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{} bytes in {}", self.bytes, self.path().display())
    }
}

impl HashingTempFile {
    pub fn create_in(folder: &Path) -> io::Result<HashingTempFile> {
        TempFileGuard::create_in(folder).map(HashingTempFile::new)
    }

    pub fn create(path: PathBuf) -> io::Result<HashingTempFile> {
        TempFileGuard::create(path).map(HashingTempFile::new)
    }

    fn new((path, file): (TempFileGuard, File)) -> HashingTempFile {
        HashingTempFile { path, file, bytes: 0, hash: Context::new(&SHA256) }
    }

    pub fn append(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.file.write_all(chunk)?;
        self.hash.update(chunk);
        self.bytes += chunk.len() as u64;
        Ok(())
    }

    pub fn path(&self) -> &Path {
        self.path.path()
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The SHA-256 of the bytes so far, in hex.
    pub fn digest(&self) -> String {
        hex(self.hash.clone().finish().as_ref())
    }

    pub fn sync(&self) -> io::Result<()> {
        self.file.sync_all()
    }
}

/// The SHA-256 of everything that `reader` has, in hex.
pub fn digest_of(mut reader: impl Read) -> io::Result<String> {
    let mut hash = Context::new(&SHA256);
    let mut chunk = vec![0; 1 << 16];
    while let read @ 1.. = reader.read(&mut chunk)? {
        hash.update(&chunk[..read]);
    }
    Ok(hex(hash.finish().as_ref()))
}
