//! Stores the complete outputs of commands in `<data>/blobs/`, named by their SHA-256.
//!
//! This module owns the directory: file names, chunked reads, receiving blobs from peers, and the
//! order of changes to blobs and their references. The command runner moves an output into the
//! store. The daemon replicates the blob, repairs lost copies, and deletes the blob together with
//! its jobs. A job's record names the blob and the nodes that hold it, but the history's hash chain
//! can be verified without the blob.
//!
//! Each blob has a references file `<digest>.jobs` (see `job_references`), which is durable before
//! the blob gets its final name. One lock guards changes to both files. A crash therefore leaves no
//! unreferenced blob, and a blob is not deleted while a new job adds a reference. A blob without a
//! references file, such as a blob from a backup, is never deleted.

pub mod job_references;

use crate::durable_file::{self, DurableFileWriteError};
use crate::incoming_file::{HashingTempFile, digest_of};
use crate::keyed_concurrency_limiter::{KeyedLimiterGuard, OneTaskPerKeyLimiter};
use job_references::JobsReferencingBlob;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The size of a chunk that is sent to another node.
pub const PIECE_BYTES: usize = 1 << 20;
/// The maximum size of a blob, which is the most output that a command may ask to keep.
pub const BYTES_MAX: u64 = 1 << 30;
/// The suffix of the file that lists a blob's jobs.
const REFS_SUFFIX: &str = ".jobs";

/// The maximum number of blobs that are fetched at once. Each fetch checks the free disk space only
/// between chunks, so this limit bounds how much they can write between two checks.
const FETCHES_MAX: usize = 2;

/// An error of the blob store.
#[derive(Debug, thiserror::Error)]
pub enum BlobError {
    /// The name is not a valid digest.
    #[error("that is no digest")]
    InvalidDigest,
    /// The received bytes do not match the digest.
    #[error("what came has another digest: {0}")]
    DigestMismatch(String),
    /// The disk failed.
    #[error("cannot {operation} {}", .path.display())]
    Io {
        /// The failed operation, as a verb.
        operation: &'static str,
        /// The file or folder.
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

impl From<DurableFileWriteError> for BlobError {
    fn from(DurableFileWriteError { operation, path, source }: DurableFileWriteError) -> BlobError {
        BlobError::Io { operation, path, source }
    }
}

fn io_error(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> BlobError + use<> {
    let path = path.to_owned();
    move |source| BlobError::Io { operation, path, source }
}

/// The blob store of a data directory. Clones share their state.
#[derive(Clone, Debug)]
pub struct CommandOutputBlobStore {
    folder: PathBuf,
    shared: Arc<BlobStoreState>,
    fetch_limit: Arc<OneTaskPerKeyLimiter>,
}

#[derive(Debug, Default)]
struct BlobStoreState {
    /// Held while a blob is renamed or deleted, or its references change.
    change_lock: Mutex<()>,
    /// The digests of local command outputs that had too few replicas when their command ended.
    under_replicated: Mutex<BTreeSet<String>>,
}

/// Whether this is the name of a blob: a SHA-256 in lower case hex.
pub fn is_digest(name: &str) -> bool {
    name.len() == 64 && name.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

impl CommandOutputBlobStore {
    /// Creates the store for `<data>/blobs`. Create only one store per directory and clone it,
    /// because the clones share a lock.
    pub fn new(data: &Path) -> CommandOutputBlobStore {
        let fetch_limit = OneTaskPerKeyLimiter::new(FETCHES_MAX);
        CommandOutputBlobStore { folder: data.join("blobs"), shared: Arc::default(), fetch_limit }
    }

    /// Waits until no other task is fetching this blob and fewer than `FETCHES_MAX` fetches are
    /// running.
    pub async fn acquire_fetch_permit(&self, digest: &str) -> KeyedLimiterGuard {
        self.fetch_limit.acquire(digest).await
    }

    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Marks a blob as under-replicated, so that it is repaired soon.
    pub fn mark_under_replicated(&self, digest: &str) {
        self.shared.under_replicated.lock().insert(digest.to_owned());
    }

    /// Takes the digests that were marked as under-replicated since the last call.
    pub fn take_under_replicated(&self) -> BTreeSet<String> {
        std::mem::take(&mut self.shared.under_replicated.lock())
    }

    fn blob_path(&self, digest: &str) -> Result<PathBuf, BlobError> {
        is_digest(digest).then(|| self.folder.join(digest)).ok_or(BlobError::InvalidDigest)
    }

    /// The size of a blob in bytes, if it is stored on this node.
    pub fn blob_size(&self, digest: &str) -> Option<u64> {
        let found = fs::metadata(self.blob_path(digest).ok()?).ok()?;
        found.is_file().then_some(found.len())
    }

    /// Reads a chunk of a blob from offset `at`. The last chunk is shorter than [`PIECE_BYTES`].
    ///
    /// # Errors
    /// The blob is missing or cannot be read.
    pub fn read_chunk(&self, digest: &str, at: u64) -> Result<Vec<u8>, BlobError> {
        let path = self.blob_path(digest)?;
        let file = File::open(&path).map_err(io_error("open", &path))?;
        let mut piece = vec![0; PIECE_BYTES];
        let mut read = 0;
        while let Some(rest) = piece.get_mut(read..).filter(|rest| !rest.is_empty()) {
            match file.read_at(rest, at + read as u64).map_err(io_error("read", &path))? {
                0 => break,
                more => read += more,
            }
        }
        piece.truncate(read);
        Ok(piece)
    }

    /// The digests of all stored blobs, sorted.
    ///
    /// # Errors
    /// The folder cannot be read.
    pub fn list_digests(&self) -> Result<Vec<String>, BlobError> {
        let mut names = self.file_names()?;
        names.retain(|name| self.blob_size(name).is_some());
        names.sort_unstable();
        Ok(names)
    }

    fn file_names(&self) -> Result<Vec<String>, BlobError> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.folder).map_err(io_error("list", &self.folder))? {
            let name = entry.map_err(io_error("list", &self.folder))?.file_name();
            names.extend(name.into_string().ok());
        }
        Ok(names)
    }

    /// Removes the temporary files of interrupted transfers.
    ///
    /// # Errors
    /// The disk failed.
    pub fn remove_temp_files(&self) -> Result<(), BlobError> {
        for name in self.file_names()?.iter().filter(|name| name.starts_with('.')) {
            let path = self.folder.join(name);
            fs::remove_file(&path).map_err(io_error("remove", &path))?;
        }
        Ok(())
    }

    fn refs_path(&self, digest: &str) -> Result<PathBuf, BlobError> {
        Ok(self.blob_path(digest)?.with_extension(&REFS_SUFFIX[1..]))
    }

    /// The digests that have a references file but no blob, because the process crashed before the
    /// blob was renamed into place.
    ///
    /// # Errors
    /// The folder cannot be read.
    pub fn list_orphaned_refs(&self) -> Result<Vec<String>, BlobError> {
        let names = self.file_names()?;
        let marked = names.iter().filter_map(|name| name.strip_suffix(REFS_SUFFIX));
        let alone = marked.filter(|digest| is_digest(digest) && self.blob_size(digest).is_none());
        Ok(alone.map(str::to_owned).collect())
    }

    /// Reads the job references of a blob. They are empty if the file is missing.
    ///
    /// # Errors
    /// The disk failed.
    pub fn read_refs(&self, digest: &str) -> Result<JobsReferencingBlob, BlobError> {
        let path = self.refs_path(digest)?;
        match fs::read_to_string(&path) {
            Ok(text) => Ok(JobsReferencingBlob::parse(&text)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Ok(JobsReferencingBlob::default())
            }
            Err(error) => Err(io_error("read", &path)(error)),
        }
    }

    /// Durably adds job references to a blob, and returns all its references.
    ///
    /// # Errors
    /// The disk failed.
    pub fn add_refs(
        &self,
        digest: &str,
        refs: &JobsReferencingBlob,
    ) -> Result<JobsReferencingBlob, BlobError> {
        let _lock = self.shared.change_lock.lock();
        self.add_refs_locked(digest, refs)
    }

    /// Like `add_refs`, for callers that already hold the lock.
    fn add_refs_locked(
        &self,
        digest: &str,
        refs: &JobsReferencingBlob,
    ) -> Result<JobsReferencingBlob, BlobError> {
        let path = self.refs_path(digest)?;
        let mut all = self.read_refs(digest)?;
        let new = all.refs_only_in(refs);
        if new.is_empty() {
            return Ok(all);
        }
        all.merge(new);
        // Replace the file instead of appending to it. If an append's sync failed, a retry would
        // read the new references from the page cache and wrongly take them for durable.
        durable_file::replace_atomically(&path, all.to_text().as_bytes(), 0o600)?;
        Ok(all)
    }

    /// Compacts a blob's references file. The ids of archived jobs are replaced by a single line,
    /// which stands for all history records up to the index `head`.
    ///
    /// # Errors
    /// The disk failed.
    pub fn compact_refs(
        &self,
        digest: &str,
        is_archived: impl Fn(&str) -> bool,
        head: u64,
    ) -> Result<(), BlobError> {
        let _lock = self.shared.change_lock.lock();
        let path = self.refs_path(digest)?;
        let refs = self.read_refs(digest)?;
        let folded = refs.clone().collapse_archived_jobs(is_archived, head);
        if folded == refs {
            return Ok(());
        }
        Ok(durable_file::replace_atomically(&path, folded.to_text().as_bytes(), 0o600)?)
    }

    /// Adds job references if the blob is stored here. Returns all its references, or `None` if the
    /// blob is missing.
    ///
    /// # Errors
    /// The disk failed.
    pub fn add_refs_if_present(
        &self,
        digest: &str,
        refs: &JobsReferencingBlob,
    ) -> Result<Option<JobsReferencingBlob>, BlobError> {
        let _lock = self.shared.change_lock.lock();
        self.blob_size(digest).map(|_| self.add_refs_locked(digest, refs)).transpose()
    }

    /// Moves a command's output file into the store, unless it was already moved. Returns whether
    /// the blob is stored. The caller must have synced the file.
    ///
    /// # Errors
    /// The disk failed.
    pub fn move_in_command_output(
        &self,
        digest: &str,
        job: &str,
        source: &Path,
    ) -> Result<bool, BlobError> {
        let _lock = self.shared.change_lock.lock();
        if fs::metadata(source).is_ok_and(|found| found.is_file()) {
            self.add_refs_locked(digest, &JobsReferencingBlob::for_job(job))?;
            let target = self.blob_path(digest)?;
            fs::rename(source, &target).map_err(io_error("move to the blobs", source))?;
            self.sync_directory()?;
        }
        Ok(self.blob_size(digest).is_some())
    }

    /// Deletes a blob and then its references file, unless the references differ from `refs`.
    /// Returns whether the blob was deleted.
    ///
    /// # Errors
    /// The disk failed.
    pub fn remove_if_refs_unchanged(
        &self,
        digest: &str,
        refs: &JobsReferencingBlob,
    ) -> Result<bool, BlobError> {
        let _lock = self.shared.change_lock.lock();
        if self.read_refs(digest)? != *refs {
            return Ok(false);
        }
        for path in [self.blob_path(digest)?, self.refs_path(digest)?] {
            match fs::remove_file(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(io_error("remove", &path)(error));
                }
                _ => {}
            }
        }
        self.sync_directory().map(|()| true)
    }

    /// Removes a blob if its content does not match its digest, so that an intact copy can replace
    /// it. Returns whether the blob was removed.
    ///
    /// # Errors
    /// The disk failed.
    pub fn remove_if_corrupt(&self, digest: &str) -> Result<bool, BlobError> {
        let path = self.blob_path(digest)?;
        let file = File::open(&path).map_err(io_error("open", &path))?;
        if digest_of(&file).map_err(io_error("read", &path))? == digest {
            return Ok(false);
        }
        let _lock = self.shared.change_lock.lock();
        let same = |one: &fs::Metadata, other: &fs::Metadata| {
            (one.dev(), one.ino()) == (other.dev(), other.ino())
        };
        let verified = file.metadata().map_err(io_error("look at", &path))?;
        // The file was hashed without the lock, so an intact copy may have replaced it since.
        // Delete the file only if it is still the one that was hashed.
        if !fs::metadata(&path).is_ok_and(|now| same(&now, &verified)) {
            return Ok(false);
        }
        tracing::error!(digest, "an output is not what its name says: it is removed");
        fs::remove_file(&path).map_err(io_error("remove", &path))?;
        self.sync_directory().map(|()| true)
    }

    /// Begins to receive a blob.
    ///
    /// # Errors
    /// The disk failed.
    pub fn begin_receive(&self) -> Result<HashingTempFile, BlobError> {
        HashingTempFile::create_in(&self.folder).map_err(io_error("make a file in", &self.folder))
    }

    /// Verifies the digest, stores the references, and then gives the blob its final name.
    ///
    /// # Errors
    /// The content does not match the digest, or the disk failed.
    pub fn verify_and_commit(
        &self,
        incoming: HashingTempFile,
        digest: &str,
        refs: &JobsReferencingBlob,
    ) -> Result<(), BlobError> {
        let target = self.blob_path(digest)?;
        if incoming.digest() != digest {
            return Err(BlobError::DigestMismatch(incoming.digest()));
        }
        incoming.sync().map_err(io_error("sync", incoming.path()))?;
        let _lock = self.shared.change_lock.lock();
        self.add_refs_locked(digest, refs)?;
        fs::rename(incoming.path(), target).map_err(io_error("rename", incoming.path()))?;
        self.sync_directory()
    }

    fn sync_directory(&self) -> Result<(), BlobError> {
        Ok(durable_file::sync_folder(&self.folder)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::durable_file::scratch::ScratchFolder;
    use sha2::{Digest, Sha256};
    use std::io::Write;
    use tiebeam_proto::canonical;

    fn digest_of(bytes: &[u8]) -> String {
        canonical::hex(&Sha256::digest(bytes))
    }

    #[test]
    fn a_blob_is_stored_only_if_its_digest_matches() {
        let folder = ScratchFolder::new();
        fs::create_dir(folder.path().join("blobs")).unwrap();
        let blobs = CommandOutputBlobStore::new(folder.path());
        let content = vec![7; PIECE_BYTES + 5];
        let digest = digest_of(&content);
        let mut corrupt = blobs.begin_receive().unwrap();
        corrupt.append(&content[1..]).unwrap();
        assert!(matches!(
            blobs.verify_and_commit(corrupt, &digest, &JobsReferencingBlob::default()),
            Err(BlobError::DigestMismatch(_))
        ));
        let mut cut = blobs.begin_receive().unwrap();
        cut.append(&content[..9]).unwrap();
        drop(cut);
        assert_eq!(blobs.file_names().unwrap(), Vec::<String>::new(), "nothing is left of either");

        let mut one = blobs.begin_receive().unwrap();
        let mut other = blobs.begin_receive().unwrap();
        for piece in content.chunks(1_000) {
            one.append(piece).unwrap();
            other.append(piece).unwrap();
        }
        blobs.verify_and_commit(one, &digest, &JobsReferencingBlob::default()).unwrap();
        blobs.verify_and_commit(other, &digest, &JobsReferencingBlob::default()).unwrap();
        assert_eq!(blobs.list_digests().unwrap(), std::slice::from_ref(&digest));
        assert_eq!(blobs.blob_size(&digest), Some(content.len() as u64));
        let first = blobs.read_chunk(&digest, 0).unwrap();
        let second = blobs.read_chunk(&digest, first.len() as u64).unwrap();
        assert_eq!((first.len(), second.len()), (PIECE_BYTES, 5));
        assert!(blobs.read_chunk(&digest, content.len() as u64).unwrap().is_empty());
        assert!(!blobs.remove_if_corrupt(&digest).unwrap());
        fs::write(folder.path().join("blobs").join(&digest), &content[1..]).unwrap();
        assert!(blobs.remove_if_corrupt(&digest).unwrap() && blobs.blob_size(&digest).is_none());
    }

    fn store() -> (ScratchFolder, CommandOutputBlobStore) {
        let folder = ScratchFolder::new();
        fs::create_dir(folder.path().join("blobs")).unwrap();
        let blobs = CommandOutputBlobStore::new(folder.path());
        (folder, blobs)
    }

    fn receive(blobs: &CommandOutputBlobStore, bytes: &[u8], refs: &JobsReferencingBlob) -> String {
        let digest = digest_of(bytes);
        let mut incoming = blobs.begin_receive().unwrap();
        incoming.append(bytes).unwrap();
        blobs.verify_and_commit(incoming, &digest, refs).unwrap();
        digest
    }

    #[test]
    fn refs_are_added_compacted_and_removed() {
        let (folder, blobs) = store();
        let digest = receive(&blobs, b"x", &JobsReferencingBlob::default());
        assert!(blobs.read_refs(&digest).unwrap().is_empty());
        for job in ["11.1", "12.9", "11.1"] {
            blobs.add_refs(&digest, &JobsReferencingBlob::for_job(job)).unwrap();
        }
        let path = folder.path().join(format!("blobs/{digest}.jobs"));
        let mut torn = std::fs::OpenOptions::new().append(true).open(&path).unwrap();
        torn.write_all(b"13.").unwrap();
        let all = blobs.add_refs(&digest, &JobsReferencingBlob::for_job("13.4")).unwrap();
        assert_eq!(all.job_ids(), ["11.1", "12.9", "13.4"]);
        assert_eq!(blobs.read_refs(&digest).unwrap(), all);
        assert_eq!(blobs.list_digests().unwrap().len(), 1, "the jobs are no blob");
        blobs.compact_refs(&digest, |job| job != "13.4", 77).unwrap();
        let folded = blobs.read_refs(&digest).unwrap();
        assert_eq!(folded, JobsReferencingBlob::parse("13.4\nrecords 77"));
        fs::write(folder.path().join("blobs/.unfinished"), "").unwrap();
        blobs.remove_temp_files().unwrap();
        assert!(blobs.remove_if_refs_unchanged(&digest, &folded).unwrap());
        assert!(blobs.file_names().unwrap().is_empty());
        assert!(
            blobs.remove_if_refs_unchanged(&digest, &JobsReferencingBlob::default()).is_ok(),
            "it had gone"
        );
    }

    #[test]
    fn a_new_reference_prevents_removal() {
        let (_folder, blobs) = store();
        let digest = receive(&blobs, b"x", &JobsReferencingBlob::for_job("11.1"));
        let old = blobs.read_refs(&digest).unwrap();
        // The old job's record is dropped. Before the blob is removed, a new job produces the same
        // output.
        assert!(
            blobs
                .add_refs_if_present(&digest, &JobsReferencingBlob::for_job("11.8"))
                .unwrap()
                .is_some()
        );
        assert!(!blobs.remove_if_refs_unchanged(&digest, &old).unwrap());
        assert!(blobs.blob_size(&digest).is_some());
        assert!(
            blobs.remove_if_refs_unchanged(&digest, &blobs.read_refs(&digest).unwrap()).unwrap()
        );
        let gone =
            blobs.add_refs_if_present(&digest, &JobsReferencingBlob::for_job("11.9")).unwrap();
        assert_eq!(gone, None, "it is to be fetched");
        assert!(blobs.file_names().unwrap().is_empty(), "nothing is noted of what is not here");
    }

    #[test]
    fn refs_are_written_before_the_blob_is_renamed() {
        let (folder, blobs) = store();
        let own = folder.path().join("output");
        fs::write(&own, "x").unwrap();
        let digest = digest_of(b"x");
        // A directory blocks the rename. This leaves the same state as a crash just before it.
        fs::create_dir_all(folder.path().join(format!("blobs/{digest}/taken"))).unwrap();
        assert!(blobs.move_in_command_output(&digest, "11.3", &own).is_err());
        let mut incoming = blobs.begin_receive().unwrap();
        incoming.append(b"x").unwrap();
        assert!(
            blobs
                .verify_and_commit(incoming, &digest, &JobsReferencingBlob::for_job("11.4"))
                .is_err()
        );
        let refs = JobsReferencingBlob::parse("11.3\n11.4");
        assert_eq!(blobs.read_refs(&digest).unwrap(), refs);
        assert_eq!(blobs.list_orphaned_refs().unwrap(), std::slice::from_ref(&digest));
        fs::remove_dir_all(folder.path().join(format!("blobs/{digest}"))).unwrap();
        assert!(blobs.move_in_command_output(&digest, "11.3", &own).unwrap() && !own.exists());
        assert!(
            blobs.move_in_command_output(&digest, "11.3", &own).unwrap(),
            "it was moved before"
        );
        assert_eq!(
            (blobs.list_orphaned_refs().unwrap().len(), blobs.blob_size(&digest)),
            (0, Some(1))
        );
        assert_eq!(blobs.read_refs(&digest).unwrap(), refs);
    }

    #[test]
    fn invalid_digests_are_rejected() {
        let folder = ScratchFolder::new();
        let blobs = CommandOutputBlobStore::new(folder.path());
        let upper = "AB".repeat(32);
        for name in ["", "..", "../identity", "/etc/passwd", "ab", upper.as_str()] {
            assert!(matches!(blobs.read_chunk(name, 0), Err(BlobError::InvalidDigest)), "{name}");
            assert!(matches!(blobs.blob_path(name), Err(BlobError::InvalidDigest)), "{name}");
            assert!(blobs.blob_size(name).is_none() && blobs.read_refs(name).is_err(), "{name}");
        }
    }
}
