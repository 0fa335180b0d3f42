//! The `images` directory: firmware files named by their SHA-256, and marker files that record
//! transfers to BMCs.
//!
//! A transfer writes its own marker first and then checks for the `closed` marker. The code that
//! closes a transfer writes `closed` first and then reads the other markers. At least one side
//! therefore sees the other, and no lock is needed.

use crate::blobs::is_digest;
use crate::durable_file::sync_folder_io;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, SystemTime};
use tiebeam_proto::canonical::hex;

/// The time for which an unreferenced firmware file is retained. It exceeds the duration of any
/// import.
const UNREFERENCED_TTL: Duration = Duration::from_secs(2 * 3600);
/// Lifetime of a transfer marker, which outlasts the longest update.
const MARK_TTL: Duration = Duration::from_secs(2 * 86_400);

#[derive(Clone, Copy, Debug)]
pub enum ImageTransferMarkerKind {
    /// The transfer has started to send bytes.
    Asked,
    /// The transfer has reached the end of the file and is sending the last byte.
    Whole,
    /// The transfer must send no more bytes.
    Closed,
}

/// The firmware images stored on one node. Every method blocks.
#[derive(Debug)]
pub struct ImageStore {
    folder: PathBuf,
    /// Inode and time of the last change, for each file whose hash was checked.
    verified: Mutex<BTreeMap<String, (u64, i64, i64)>>,
    /// The time since which each directory entry has been unreferenced.
    unreferenced_since: Mutex<BTreeMap<String, SystemTime>>,
}

/// A temporary directory for incoming files. Dropping it removes the directory and its contents.
#[derive(Debug)]
pub struct FirmwareStagingDir(pub PathBuf);

impl Drop for FirmwareStagingDir {
    fn drop(&mut self) {
        // The periodic sweep removes any leftovers.
        let _ = fs::remove_dir_all(&self.0);
    }
}

fn file_digest(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?;
    let mut hash = Sha256::new();
    let mut piece = vec![0; 1 << 16];
    while let read @ 1.. = file.read(&mut piece)? {
        hash.update(&piece[..read]);
    }
    Ok(hex(&hash.finalize()))
}

impl ImageStore {
    /// Creates the image store under a data directory. Its own directory is created with the first
    /// file.
    pub fn new(data: &Path) -> ImageStore {
        ImageStore {
            folder: data.join("images"),
            verified: Mutex::default(),
            unreferenced_since: Mutex::default(),
        }
    }

    fn image_path(&self, digest: &str) -> io::Result<PathBuf> {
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
        let to = self.image_path(digest)?;
        let from = staging.0.join(digest);
        if file_digest(&from)? != digest {
            return Err(io::Error::other("the file has another SHA-256"));
        }
        self.unreferenced_since.lock().unwrap_or_else(PoisonError::into_inner).remove(digest);
        File::open(&from)?.sync_all()?;
        fs::rename(from, to).and_then(|()| sync_folder_io(&self.folder))
    }

    /// Whether the file exists and matches its digest. A file is hashed again only after it has
    /// changed.
    pub fn has_intact_image(&self, digest: &str) -> bool {
        let Ok((metadata, path)) =
            self.image_path(digest).and_then(|path| Ok((fs::metadata(&path)?, path)))
        else {
            return false;
        };
        let stamp = (metadata.ino(), metadata.ctime(), metadata.ctime_nsec());
        let verified = || self.verified.lock().unwrap_or_else(PoisonError::into_inner);
        let is_known = verified().get(digest) == Some(&stamp);
        let is_intact = is_known || file_digest(&path).is_ok_and(|found| found == digest);
        if is_intact {
            verified().insert(digest.to_owned(), stamp);
        }
        is_intact
    }

    /// The absolute path of a firmware file, if the file exists on this node and matches its
    /// digest.
    pub fn verified_path(&self, digest: &str) -> Option<PathBuf> {
        std::path::absolute(self.image_path(digest).ok()?)
            .ok()
            .filter(|_| self.has_intact_image(digest))
    }

    /// Reads up to `max_bytes` bytes of a file, starting at `offset`.
    pub fn read_chunk(&self, digest: &str, offset: u64, max_bytes: u64) -> io::Result<Vec<u8>> {
        let file = File::open(self.image_path(digest)?)?;
        let mut piece =
            vec![0; file.metadata()?.len().saturating_sub(offset).min(max_bytes) as usize];
        file.read_exact_at(&mut piece, offset).and(Ok(piece))
    }

    fn mark_path(&self, attempt: &str, mark: ImageTransferMarkerKind) -> PathBuf {
        self.folder.join("given").join(format!("{attempt}.{mark:?}").to_lowercase())
    }

    /// Durably creates the marker file for one stage of a transfer attempt, so that the node still
    /// knows after a restart that it sent bytes of the image.
    pub fn write_transfer_mark(
        &self,
        attempt: &str,
        mark: ImageTransferMarkerKind,
    ) -> io::Result<()> {
        let given = self.folder.join("given");
        if !given.exists() {
            fs::create_dir_all(&given).and_then(|()| sync_folder_io(&self.folder))?;
        }
        File::create(self.mark_path(attempt, mark)).and_then(|_| sync_folder_io(&given))
    }

    /// Whether the marker file for this stage of a transfer attempt exists.
    pub fn has_transfer_mark(
        &self,
        attempt: &str,
        mark: ImageTransferMarkerKind,
    ) -> io::Result<bool> {
        self.mark_path(attempt, mark).try_exists()
    }

    /// Removes expired markers, and entries that have been absent from `referenced` for
    /// `UNREFERENCED_TTL`.
    pub fn remove_expired_files(
        &self,
        referenced: &BTreeSet<String>,
        now: SystemTime,
    ) -> io::Result<()> {
        let entries = |folder: &Path| folder.read_dir().into_iter().flatten().flatten();
        let is_expired =
            |since: SystemTime, age| now.duration_since(since).is_ok_and(|was| was > age);
        let mut unreferenced =
            self.unreferenced_since.lock().unwrap_or_else(PoisonError::into_inner);
        let before = std::mem::take(&mut *unreferenced);
        for entry in entries(&self.folder) {
            let name = entry.file_name().to_string_lossy().into_owned();
            let since = before.get(&name).copied().unwrap_or(now);
            match () {
                () if name == "given" || referenced.contains(&name) => {}
                () if !is_expired(since, UNREFERENCED_TTL) => {
                    unreferenced.insert(name, since);
                }
                () if is_digest(&name) => fs::remove_file(entry.path())?,
                () => fs::remove_dir_all(entry.path())?,
            }
        }
        for mark in entries(&self.folder.join("given")) {
            if is_expired(mark.metadata()?.modified()?, MARK_TTL) {
                fs::remove_file(mark.path())?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::durable_file::scratch::ScratchFolder;

    #[test]
    fn file_is_removed_after_two_hours_unreferenced() {
        let folder = ScratchFolder::new();
        let now = SystemTime::now();
        let image_store = ImageStore::new(folder.path());
        let digest = hex(&Sha256::digest("image"));
        let inbox = image_store.create_staging_dir("a").unwrap();
        fs::write(inbox.0.join(&digest), "other").unwrap();
        assert!(image_store.commit_staged(&inbox, &digest).is_err());
        fs::write(inbox.0.join(&digest), "image").unwrap();
        image_store.commit_staged(&inbox, &digest).unwrap();
        for (hours, is_named, stays) in
            [(0, false, true), (5, true, true), (6, false, true), (9, false, false)]
        {
            let named = BTreeSet::from_iter(is_named.then(|| digest.clone()));
            image_store
                .remove_expired_files(&named, now + Duration::from_secs(hours * 3600))
                .unwrap();
            assert_eq!(image_store.has_intact_image(&digest), stays, "after {hours} h");
        }
    }
}
