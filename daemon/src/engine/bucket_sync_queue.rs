//! The paths of bucket files for which this node's disk may differ from State.

use crate::cluster::lock;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard};
use tiebeam_core::State;
use tiebeam_core::bucket_files::{self, BucketFiles};
use tiebeamd_store::keyed_limiter::KeyedLimiter;
use tokio::sync::Notify;

pub struct BucketSyncQueue {
    files: Mutex<BucketSyncQueueState>,
    /// Notified when paths are queued without a change of State.
    pub queued: Notify,
    /// Lets one task at a time work on a path.
    pub paths: Arc<KeyedLimiter>,
    /// Lets one task at a time fetch a digest.
    pub digests: Arc<KeyedLimiter>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileSyncFailure {
    /// Neither this node nor one that answers has the bytes.
    Missing,
    Local(String),
}

#[derive(Default)]
pub struct BucketSyncQueueState {
    /// The list that the disk and the other fields together account for. `None` until the node has
    /// caught up.
    listed: Option<BucketFiles>,
    queue: BTreeSet<Arc<str>>,
    /// The paths whose last attempt failed.
    pub failures: BTreeMap<Arc<str>, FileSyncFailure>,
    /// The reason why `files.folder` cannot be used.
    pub folder_error: Option<String>,
}

impl Default for BucketSyncQueue {
    fn default() -> BucketSyncQueue {
        BucketSyncQueue {
            files: Mutex::default(),
            queued: Notify::new(),
            paths: KeyedLimiter::new(usize::MAX),
            digests: KeyedLimiter::new(usize::MAX),
        }
    }
}

impl BucketSyncQueue {
    pub fn lock(&self) -> MutexGuard<'_, BucketSyncQueueState> {
        lock(&self.files)
    }

    pub fn queue_paths(&self, paths: impl IntoIterator<Item = Arc<str>>) {
        self.lock().queue.extend(paths);
        self.queued.notify_one();
    }
}

impl BucketSyncQueueState {
    /// Queues the paths that changed since the last call.
    pub fn queue_changed_paths(&mut self, state: &State) {
        if let Some(before) = self.listed.replace(state.files.clone()) {
            self.queue.extend(bucket_files::changed_paths(&before, &state.files));
        }
    }

    /// The first queued path after `last`, or else the first of all.
    pub fn next_queued_path(&self, last: &str, is_busy: impl Fn(&str) -> bool) -> Option<Arc<str>> {
        let later = self.queue.range::<str, _>((Bound::Excluded(last), Bound::Unbounded));
        later.chain(&self.queue).find(|path| !is_busy(path)).cloned()
    }

    /// Takes a path out of the queue, and returns whether there is work to do for it.
    pub fn take(&mut self, path: &str) -> bool {
        self.queue.remove(path) || self.failures.contains_key(path)
    }

    pub fn queued_count(&self) -> usize {
        self.queue.len()
    }

    pub fn missing_count(&self) -> usize {
        self.failures.values().filter(|failure| **failure == FileSyncFailure::Missing).count()
    }
}
