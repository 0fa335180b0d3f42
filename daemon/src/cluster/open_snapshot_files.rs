//! Keeps snapshot files open while peers fetch them, so that a download can finish after newer
//! snapshots have replaced the file.

use crate::local::raft_disk::FilesystemRaftDisk;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tiebeam_replica::recovery::SNAPSHOT_FOLDER;
use tiebeam_replica::snapshot::{self, snapshot_path};

/// A file stays open this long after its last read. A deleted file uses disk space until then.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Open snapshot files by index, each with the time of its last request.
#[derive(Default)]
pub struct OpenSnapshotFileCache(Mutex<BTreeMap<u64, (Arc<File>, Instant)>>);

impl OpenSnapshotFileCache {
    /// Returns the open file of the snapshot at `index`, and opens `path` if there is none.
    ///
    /// # Errors
    /// The snapshot is not open, and `path` cannot be opened.
    pub fn get_or_open(&self, index: u64, path: &Path) -> io::Result<Arc<File>> {
        let mut files = self.0.lock();
        let file = match files.get(&index) {
            Some((file, _)) => file.clone(),
            None => Arc::new(File::open(path)?),
        };
        files.insert(index, (file.clone(), Instant::now()));
        Ok(file)
    }

    /// Whether the snapshot at `index` is open for a peer's download.
    pub fn is_open(&self, index: u64) -> bool {
        self.0.lock().contains_key(&index)
    }

    /// Closes the files that have not been requested within `idle_timeout`.
    pub fn close_unused(&self, idle_timeout: Duration) {
        self.0.lock().retain(|_, (_, last_used)| last_used.elapsed() < idle_timeout);
    }
}

/// Whether the raft snapshot at `index` exists but is corrupt or unreadable. The caller replaces a
/// corrupt newest snapshot with a fresh one. A peer would otherwise download the same corrupt file
/// again and again.
pub fn is_snapshot_corrupt(data: &Path, index: u64) -> bool {
    let read = snapshot::read_and_verify(
        &mut FilesystemRaftDisk::new(data),
        &snapshot_path(SNAPSHOT_FOLDER, index),
    );
    read.is_err_and(|error| error.to_corruption_finding().is_some())
}

/// Whether there is no newer snapshot than the one at `index`.
pub fn is_newest_snapshot(data: &Path, index: u64) -> bool {
    let all = snapshot::list_snapshot_indices(&mut FilesystemRaftDisk::new(data), SNAPSHOT_FOLDER);
    all.is_ok_and(|all| all.last() == Some(&index))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::FileExt;
    use tiebeam_replica::RaftLogPosition;
    use tiebeam_replica::snapshot::SnapshotMeta;
    use tiebeamd_store::durable_file::scratch::ScratchFolder;

    #[test]
    fn corrupt_snapshot_is_detected() {
        let folder = ScratchFolder::new();
        let mark = RaftLogPosition { index: 7, term: 1 };
        let data = folder.path();
        let meta = SnapshotMeta { position: mark, ..SnapshotMeta::default() };
        snapshot::save(FilesystemRaftDisk::new(data), SNAPSHOT_FOLDER, meta.clone(), b"state")
            .expect("saved");
        assert!(!is_snapshot_corrupt(data, 7));
        let path = data.join(snapshot_path(SNAPSHOT_FOLDER, 7));
        let mut bytes = std::fs::read(&path).expect("read");
        *bytes.last_mut().expect("a byte") ^= 1;
        std::fs::write(&path, bytes).expect("written");
        assert!(is_snapshot_corrupt(data, 7));
        assert!(!is_snapshot_corrupt(data, 8), "it is not there");
        assert!(is_newest_snapshot(data, 7) && !is_newest_snapshot(data, 6));
        // A directory in place of the file simulates a read error such as a bad sector.
        std::fs::create_dir(data.join(snapshot_path(SNAPSHOT_FOLDER, 9))).expect("made");
        assert!(is_snapshot_corrupt(data, 9));
        snapshot::save(FilesystemRaftDisk::new(data), SNAPSHOT_FOLDER, meta, b"state")
            .expect("saved");
        let load =
            || snapshot::load_newest_intact(&mut FilesystemRaftDisk::new(data), SNAPSHOT_FOLDER);
        let loaded = load().expect("an older one serves");
        assert_eq!(
            (loaded.snapshot.map(|one| one.meta.position), loaded.findings.len()),
            (Some(mark), 1)
        );
        std::fs::remove_file(path).expect("removed");
        assert!(load().is_err(), "it may be given with the next start");
    }

    #[test]
    fn a_snapshot_that_is_being_fetched_can_be_read_to_its_end() {
        let folder = ScratchFolder::new();
        let snapshots = OpenSnapshotFileCache::default();
        let path = folder.path().join("snap-7");
        std::fs::write(&path, b"piece").expect("written");
        assert!(snapshots.get_or_open(7, &path).is_ok());
        std::fs::remove_file(&path).expect("a newer one took its place");
        snapshots.close_unused(IDLE_TIMEOUT);
        let mut piece = [0; 5];
        snapshots
            .get_or_open(7, &path)
            .and_then(|file| file.read_exact_at(&mut piece, 0))
            .expect("read");
        assert_eq!(&piece, b"piece");
        snapshots.close_unused(Duration::ZERO);
        assert!(snapshots.get_or_open(7, &path).is_err(), "nobody fetches it any more");
    }
}
