//! Remembers which files matched their SHA-256, so that a file is hashed again only after it has
//! changed.

use crate::incoming_file::digest_of;
use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// For each inode, a fingerprint of its last change and its digest. Both are 64-bit hashes, because
/// a node has up to 200,000 such files.
#[derive(Debug, Default)]
pub struct VerifiedFiles(Mutex<BTreeMap<u64, u64>>);

fn hash_of(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

fn inode_and_fingerprint(metadata: &Metadata, digest: &str) -> (u64, u64) {
    let change = (metadata.ctime(), metadata.ctime_nsec(), metadata.len());
    (hash_of((metadata.dev(), metadata.ino())), hash_of((change, digest)))
}

impl VerifiedFiles {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether `path` is a regular file with this SHA-256.
    pub fn is_intact(&self, path: &Path, digest: &str) -> bool {
        let Some(metadata) = fs::symlink_metadata(path).ok().filter(Metadata::is_file) else {
            return false;
        };
        let (inode, fingerprint) = inode_and_fingerprint(&metadata, digest);
        if self.lock().get(&inode) == Some(&fingerprint) {
            return true;
        }
        let is_intact = File::open(path).and_then(digest_of).is_ok_and(|found| found == digest);
        if is_intact {
            self.lock().insert(inode, fingerprint);
        }
        is_intact
    }

    /// Notes a file that was just written. Call it after the rename, which counts as a change.
    pub fn note_written(&self, path: &Path, digest: &str) {
        if let Ok(metadata) = fs::symlink_metadata(path) {
            let (inode, fingerprint) = inode_and_fingerprint(&metadata, digest);
            self.lock().insert(inode, fingerprint);
        }
    }

    /// Has every file hashed again, which finds damage by the disk itself.
    pub fn forget_all(&self) {
        self.lock().clear();
    }
}
