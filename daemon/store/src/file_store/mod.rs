//! A content-addressed store for firmware images and the files of buckets, in `<data>/images`. The
//! replicated state refers to each file by its SHA-256.

mod bmc_transfer_markers;
mod digest_check_cache;

pub use bmc_transfer_markers::FirmwareTransferMarkerKind;
pub use digest_check_cache::FileDigestCheckCache;

use crate::blobs::is_digest;
use crate::crash_point::crash_point;
use crate::durable_file::{ensure_dir, sync_folder_io};
use crate::incoming_file::{HashingTempFile, digest_of};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fs::{self, DirEntry, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

pub const FOLDER: &str = "images";
/// The directory in [`FOLDER`] for files that are still arriving.
const INCOMING: &str = "incoming";

/// This node's content-addressed store of firmware images and bucket files. Every method does
/// blocking I/O.
#[derive(Debug)]
pub struct ContentAddressedFileStore {
    folder: PathBuf,
    pub verified: FileDigestCheckCache,
    /// The time since which each directory entry has been unreferenced.
    unreferenced_since: Mutex<BTreeMap<String, SystemTime>>,
    renames: AtomicU64,
    synced_renames: Mutex<u64>,
}

#[derive(Debug)]
pub struct FileStoreCommitReceipt {
    digest: String,
    is_new: bool,
    /// The time at which the file was moved into the store. Garbage collection spares the file for
    /// a grace period from this time, even if nothing references it.
    time: SystemTime,
}

/// A temporary directory for incoming files. Dropping it removes the directory and its contents.
#[derive(Debug)]
pub struct FirmwareStagingDir(pub PathBuf);

impl Drop for FirmwareStagingDir {
    fn drop(&mut self) {
        // Ignore a failure, because the periodic garbage collection removes a leftover directory.
        let _ = fs::remove_dir_all(&self.0);
    }
}

pub(crate) fn read_dir_ignoring_errors(folder: &Path) -> impl Iterator<Item = DirEntry> + use<> {
    folder.read_dir().into_iter().flatten().flatten()
}

fn is_older_than(since: SystemTime, age: Duration, now: SystemTime) -> bool {
    now.duration_since(since).is_ok_and(|elapsed| elapsed > age)
}

impl ContentAddressedFileStore {
    /// Creates the store under a data directory. Its own directory is created with the first file.
    pub fn new(data: &Path) -> ContentAddressedFileStore {
        ContentAddressedFileStore {
            folder: data.join(FOLDER),
            verified: FileDigestCheckCache::default(),
            unreferenced_since: Mutex::default(),
            renames: AtomicU64::new(0),
            synced_renames: Mutex::default(),
        }
    }

    fn file_path(&self, digest: &str) -> io::Result<PathBuf> {
        is_digest(digest)
            .then(|| self.folder.join(digest))
            .ok_or_else(|| io::Error::other("no digest"))
    }

    /// Creates a staging directory.
    pub fn create_staging_dir(&self, name: &str) -> io::Result<FirmwareStagingDir> {
        let path = self.folder.join(format!("inbox-{name}"));
        fs::create_dir_all(&path)?;
        self.folder.parent().map_or(Ok(()), sync_folder_io).and(Ok(FirmwareStagingDir(path)))
    }

    /// Durably moves the file named `digest` from a staging directory into the store, after
    /// verifying its SHA-256.
    pub fn commit_staged(&self, staging: &FirmwareStagingDir, digest: &str) -> io::Result<()> {
        let from = staging.0.join(self.file_path(digest).map(|_| digest)?);
        let file = File::open(&from)?;
        if digest_of(&file)? != digest {
            return Err(io::Error::other("the file has another SHA-256"));
        }
        file.sync_all().and_then(|()| self.rename_into_store(&from, digest.to_owned())).map(drop)
    }

    pub fn begin_receive(&self) -> io::Result<HashingTempFile> {
        let incoming = self.folder.join(INCOMING);
        if !incoming.is_dir() {
            ensure_dir(&self.folder, 0o700).map_err(|error| error.source)?;
            ensure_dir(&incoming, 0o700).map_err(|error| error.source)?;
        }
        HashingTempFile::create_in(&incoming)
    }

    /// Syncs a received file and renames it into the store, with the SHA-256 of its content as its
    /// name.
    pub fn commit(&self, incoming: HashingTempFile) -> io::Result<FileStoreCommitReceipt> {
        incoming.sync()?;
        crash_point("file.store.before");
        self.rename_into_store(incoming.path(), incoming.digest())
    }

    /// Reverts the `commit` call that returned `receipt`, by deleting the file that it added. The
    /// file is kept if the store already had it before that call, or if someone has since committed
    /// it again or postponed its garbage collection. In those cases another job may need the file.
    pub fn undo_commit(&self, receipt: &FileStoreCommitReceipt) -> io::Result<()> {
        let unreferenced = self.unreferenced_since.lock();
        match receipt.is_new && unreferenced.get(&receipt.digest) == Some(&receipt.time) {
            true => fs::remove_file(self.file_path(&receipt.digest)?),
            false => Ok(()),
        }
    }

    fn rename_into_store(&self, from: &Path, digest: String) -> io::Result<FileStoreCommitReceipt> {
        let to = self.file_path(&digest)?;
        let mut unreferenced = self.unreferenced_since.lock();
        let receipt =
            FileStoreCommitReceipt { digest, is_new: !to.exists(), time: SystemTime::now() };
        unreferenced.insert(receipt.digest.clone(), receipt.time);
        fs::rename(from, &to)?;
        drop(unreferenced);
        self.verified.mark_intact(&to, &receipt.digest);
        self.sync_rename().and(Ok(receipt))
    }

    /// All renames that happen during one sync of the folder share the next one.
    fn sync_rename(&self) -> io::Result<()> {
        let own = self.renames.fetch_add(1, Ordering::SeqCst) + 1;
        let mut synced = self.synced_renames.lock();
        if *synced < own {
            let all = self.renames.load(Ordering::SeqCst);
            sync_folder_io(&self.folder)?;
            *synced = all;
        }
        Ok(())
    }

    pub fn put(&self, bytes: &[u8]) -> io::Result<FileStoreCommitReceipt> {
        let mut file = self.begin_receive()?;
        file.append(bytes).and_then(|()| self.commit(file))
    }

    /// Removes the partial files that the previous daemon process left behind. Call this before any
    /// transfer begins.
    pub fn remove_incoming_files(&self) -> io::Result<()> {
        read_dir_ignoring_errors(&self.folder.join(INCOMING))
            .try_for_each(|entry| fs::remove_file(entry.path()))
    }

    /// Restarts the grace period after which an unreferenced file is deleted. Call this if a job is
    /// about to reference the file.
    pub fn postpone_garbage_collection(&self, digest: &str) {
        self.unreferenced_since.lock().remove(digest);
    }

    pub fn file_size(&self, digest: &str) -> Option<u64> {
        fs::metadata(self.file_path(digest).ok()?).ok().map(|metadata| metadata.len())
    }

    /// Whether the file exists and matches its digest.
    pub fn has_intact_file(&self, digest: &str) -> bool {
        self.file_path(digest).is_ok_and(|path| self.verified.is_intact(&path, digest))
    }

    fn cached_digest_check_result(&self, digest: &str) -> Option<bool> {
        self.verified.cached_result(&self.file_path(digest).ok()?, digest)
    }

    pub fn needs_hashing(&self, digest: &str) -> bool {
        self.file_size(digest).is_some() && self.cached_digest_check_result(digest).is_none()
    }

    pub fn is_known_to_be_damaged(&self, digest: &str) -> bool {
        self.cached_digest_check_result(digest) == Some(false)
    }

    /// The absolute path of a file, if the file exists on this node and matches its digest.
    pub fn verified_path(&self, digest: &str) -> Option<PathBuf> {
        std::path::absolute(self.file_path(digest).ok()?)
            .ok()
            .filter(|_| self.has_intact_file(digest))
    }

    pub fn open(&self, digest: &str) -> io::Result<File> {
        File::open(self.file_path(digest)?)
    }

    /// Reads up to `max_bytes` bytes of a file, starting at `offset`.
    pub fn read_chunk(&self, digest: &str, offset: u64, max_bytes: u64) -> io::Result<Vec<u8>> {
        if self.is_known_to_be_damaged(digest) {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let file = self.open(digest)?;
        let mut piece =
            vec![0; file.metadata()?.len().saturating_sub(offset).min(max_bytes) as usize];
        file.read_exact_at(&mut piece, offset).and(Ok(piece))
    }

    /// Removes expired marker files of BMC transfers, and stored files that have been unreferenced
    /// for `grace`.
    pub fn remove_unreferenced_files(
        &self,
        is_referenced: impl Fn(&str) -> bool,
        grace: Duration,
        now: SystemTime,
    ) -> io::Result<()> {
        let is_kept = |name: &String| {
            [INCOMING, bmc_transfer_markers::FOLDER].contains(&&**name) || is_referenced(name)
        };
        let names = read_dir_ignoring_errors(&self.folder)
            .filter_map(|entry| entry.file_name().into_string().ok());
        let names = Vec::from_iter(names.filter(|name| !is_kept(name)));
        let mut unreferenced = self.unreferenced_since.lock();
        let before = std::mem::take(&mut *unreferenced);
        let since = |name: &String| before.get(name).copied().unwrap_or(now);
        unreferenced.extend(names.iter().map(|name| (name.clone(), since(name))));
        drop(unreferenced);
        for name in names {
            // Hold the lock until the file is deleted. Otherwise an upload of the same content
            // could find the file and rely on it just before the deletion.
            let unreferenced = self.unreferenced_since.lock();
            match unreferenced.get(&name).filter(|since| is_older_than(**since, grace, now)) {
                None => {}
                Some(_) if is_digest(&name) => fs::remove_file(self.folder.join(name))?,
                Some(_) => fs::remove_dir_all(self.folder.join(name))?,
            }
        }
        self.remove_expired_marks(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::durable_file::scratch::ScratchFolder;

    const HOUR: Duration = Duration::from_secs(3600);

    fn store_with_one_file(folder: &ScratchFolder) -> (ContentAddressedFileStore, String) {
        let store = ContentAddressedFileStore::new(folder.path());
        let digest = digest_of(&b"image"[..]).unwrap();
        let staging = store.create_staging_dir("a").unwrap();
        fs::write(staging.0.join(&digest), "other").unwrap();
        assert!(store.commit_staged(&staging, &digest).is_err());
        fs::write(staging.0.join(&digest), "image").unwrap();
        store.commit_staged(&staging, &digest).unwrap();
        (store, digest)
    }

    #[test]
    fn a_file_is_removed_after_its_grace_period() {
        let folder = ScratchFolder::new();
        let (store, digest) = store_with_one_file(&folder);
        let now = SystemTime::now();
        for (hours, is_named, stays) in
            [(0, false, true), (5, true, true), (6, false, true), (9, false, false)]
        {
            store.remove_unreferenced_files(|_| is_named, 2 * HOUR, now + hours * HOUR).unwrap();
            assert_eq!(store.has_intact_file(&digest), stays, "after {hours} h");
        }
    }

    #[test]
    fn a_damaged_file_is_hashed_once_and_given_to_nobody() {
        let folder = ScratchFolder::new();
        let (store, digest) = store_with_one_file(&folder);
        fs::write(store.file_path(&digest).unwrap(), "damaged").unwrap();
        assert!(store.needs_hashing(&digest));
        assert!(!store.has_intact_file(&digest));
        assert!(!store.needs_hashing(&digest));
        assert!(store.read_chunk(&digest, 0, 10).is_err());
    }

    #[test]
    fn a_file_that_is_uploaded_again_gets_a_new_grace_period() {
        let folder = ScratchFolder::new();
        let (store, digest) = store_with_one_file(&folder);
        let now = SystemTime::now();
        store.remove_unreferenced_files(|_| false, 2 * HOUR, now).unwrap();
        store.postpone_garbage_collection(&digest);
        store.remove_unreferenced_files(|_| false, 2 * HOUR, now + 3 * HOUR).unwrap();
        assert!(store.has_intact_file(&digest));
    }
}
