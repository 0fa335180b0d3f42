//! Remembers whether files matched their SHA-256, so that a file is hashed again only after it has
//! changed.

use crate::incoming_file::digest_of;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// A cache of whether files match their SHA-256. The key is a hash of a file's device and inode
/// number. The value is a hash of its ctime, its size, the expected digest and the result of the
/// check. Both have only 64 bits to save memory, because a node has up to 200,000 files.
#[derive(Debug, Default)]
pub struct FileDigestCheckCache(Mutex<BTreeMap<u64, u64>>);

fn hash_of(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

fn inode_key(metadata: &Metadata) -> u64 {
    hash_of((metadata.dev(), metadata.ino()))
}

fn hash_check_result_with_metadata(metadata: &Metadata, digest: &str, is_intact: bool) -> u64 {
    hash_of((metadata.ctime(), metadata.ctime_nsec(), metadata.len(), digest, is_intact))
}

impl FileDigestCheckCache {
    fn lookup(&self, metadata: &Metadata, digest: &str) -> Option<bool> {
        let stored = *self.0.lock().get(&inode_key(metadata))?;
        [true, false]
            .into_iter()
            .find(|it| hash_check_result_with_metadata(metadata, digest, *it) == stored)
    }

    /// The cached result of checking the file against `digest`, or `None` if the file has not been
    /// hashed since it last changed.
    pub fn cached_result(&self, path: &Path, digest: &str) -> Option<bool> {
        self.lookup(&fs::symlink_metadata(path).ok()?, digest)
    }

    /// Whether `path` is a regular file with this SHA-256.
    pub fn is_intact(&self, path: &Path, digest: &str) -> bool {
        let Some(metadata) = fs::symlink_metadata(path).ok().filter(Metadata::is_file) else {
            return false;
        };
        self.lookup(&metadata, digest).unwrap_or_else(|| {
            let Ok(found) = File::open(path).and_then(digest_of) else { return false };
            let is_intact = found == digest;
            self.0.lock().insert(
                inode_key(&metadata),
                hash_check_result_with_metadata(&metadata, digest, is_intact),
            );
            is_intact
        })
    }

    /// Records that a file that was just written matches `digest`, without hashing it again. Call
    /// this after the final rename, because a rename changes the ctime and so invalidates the cache
    /// entry.
    pub fn mark_intact(&self, path: &Path, digest: &str) {
        if let Ok(metadata) = fs::symlink_metadata(path) {
            self.0.lock().insert(
                inode_key(&metadata),
                hash_check_result_with_metadata(&metadata, digest, true),
            );
        }
    }

    /// Clears the cache, so that every file is hashed again. This detects disk corruption, which
    /// does not change a file's metadata.
    pub fn clear_cached_results(&self) {
        self.0.lock().clear();
    }
}
