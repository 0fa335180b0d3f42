//! The queue of bucket files that this node has to sync, because its disk may differ from the
//! replicated state.

use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_core::bucket_files::{self, BucketFiles};
use tiebeamd_store::keyed_concurrency_limiter::OneTaskPerKeyLimiter;
use tokio::sync::Notify;

pub struct LocalBucketFileSyncQueue {
    files: Mutex<LocalBucketFileSyncState>,
    /// Notified when paths are queued without a change of State.
    pub queued: Notify,
    /// Lets one task at a time work on a path.
    pub paths: Arc<OneTaskPerKeyLimiter>,
    /// Ensures that only one task at a time downloads the content with a given digest.
    pub digests: Arc<OneTaskPerKeyLimiter>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BucketFileSyncFailure {
    /// Neither this node nor any responding member has the file's content.
    Missing,
    Local(String),
}

#[derive(Default)]
pub struct LocalBucketFileSyncState {
    /// The list of bucket files at the last comparison with the replicated state. Each file in it
    /// is either synced, in `queue` or in `failures`. The list is `None` until the node has caught
    /// up.
    listed: Option<BucketFiles>,
    queue: BTreeSet<Arc<str>>,
    /// The paths whose last attempt failed.
    pub failures: BTreeMap<Arc<str>, BucketFileSyncFailure>,
    /// The reason why `files.folder` cannot be used.
    pub folder_error: Option<String>,
    /// The number of firmware images and installed plug-ins that no responding member has.
    pub lost_images: usize,
    /// The folder of the copies that were moved aside, unless it is empty.
    pub set_aside: Option<std::path::PathBuf>,
}

impl Default for LocalBucketFileSyncQueue {
    fn default() -> LocalBucketFileSyncQueue {
        LocalBucketFileSyncQueue {
            files: Mutex::default(),
            queued: Notify::new(),
            paths: OneTaskPerKeyLimiter::new(usize::MAX),
            digests: OneTaskPerKeyLimiter::new(usize::MAX),
        }
    }
}

impl LocalBucketFileSyncQueue {
    pub fn lock(&self) -> MutexGuard<'_, LocalBucketFileSyncState> {
        self.files.lock()
    }

    pub fn queue_paths(&self, paths: impl IntoIterator<Item = Arc<str>>) {
        self.lock().queue.extend(paths);
        self.queued.notify_one();
    }
}

impl LocalBucketFileSyncState {
    /// Queues each bucket file that was added, changed or removed in the replicated state since the
    /// last call.
    pub fn queue_changed_paths(&mut self, state: &State) {
        if let Some(before) = self.listed.replace(state.files.clone()) {
            self.queue.extend(bucket_files::changed_paths(&before, &state.files));
        }
    }

    /// Picks the next queued path that is not being synced. The search starts after `last` and
    /// wraps around, so that every path gets its turn.
    pub fn next_queued_path(&self, last: &str, is_busy: impl Fn(&str) -> bool) -> Option<Arc<str>> {
        let later = self.queue.range::<str, _>((Bound::Excluded(last), Bound::Unbounded));
        later.chain(&self.queue).find(|path| !is_busy(path)).cloned()
    }

    /// Removes a path from the queue. Returns true if the path needs a sync, because it was queued
    /// or its last sync failed.
    pub fn take(&mut self, path: &str) -> bool {
        self.queue.remove(path) || self.failures.contains_key(path)
    }

    pub fn queued_count(&self) -> usize {
        self.queue.len()
    }

    pub fn missing_count(&self) -> usize {
        self.failures.values().filter(|failure| **failure == BucketFileSyncFailure::Missing).count()
    }
}
