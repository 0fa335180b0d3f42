//! Periodically compares the bucket files on this node's disk with the list in the replicated
//! state, and queues those that differ for `bucket_sync`. The scan covers both the file store and
//! the copies in `files.folder`.
//!
//! Sizes are compared first, so that missing files are fetched at once after a start. A file is
//! hashed once after a start, after each change, and once a day.

use super::bucket_sync::{self, bucket_folder, needs_bucket_directory_copy};
use crate::engine::Engine;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tiebeam_core::State;
use tiebeam_core::bucket_files::{self, ReplicatedBucketFileMetadata};
use tiebeamd_store::bucket_mirror_directory::LocalBucketMirrorDirectory;

const SCAN_INTERVAL: Duration = Duration::from_secs(3);
/// The pause between scans grows by this much per file, so that scanning many files does not keep
/// an idle node busy.
const SCAN_INTERVAL_PER_FILE: Duration = Duration::from_millis(2);
const REHASH_INTERVAL: Duration = Duration::from_secs(86_400);

fn queue_mismatched_files(
    engine: &Engine,
    state: &State,
    is_right: impl Fn(&str, &ReplicatedBucketFileMetadata) -> bool,
) {
    for (path, file) in state.files.iter().take_while(|_| !engine.stop.is_cancelled()) {
        if !is_right(path, file) {
            engine.pending_files.queue_paths([path.clone()]);
        }
    }
}

fn queue_orphaned_copies(engine: &Engine, state: &State, folder: &LocalBucketMirrorDirectory) {
    for (bucket, _) in bucket_files::configured_buckets(&state.config) {
        folder.for_each_copy(&bucket, &mut |path| {
            if !state.files.contains_key(path) {
                engine.pending_files.queue_paths([path.into()]);
            }
        });
    }
}

fn scan(engine: &Engine) {
    let is_usable = bucket_sync::sync_bucket_directories(engine).is_ok();
    let folder = bucket_folder(engine).filter(|_| is_usable);
    let state = engine.applied.state();
    let failed = {
        let mut pending = engine.pending_files.lock();
        pending.queue_changed_paths(&engine.applied.state());
        Vec::from_iter(pending.failures.keys().cloned())
    };
    engine.pending_files.queue_paths(failed);
    let store = &engine.file_store;
    let copy = |path: &str| {
        folder
            .as_ref()
            .filter(|_| needs_bucket_directory_copy(path))
            .map(|it| it.path_of_copy(path))
    };
    queue_mismatched_files(engine, &state, |path, file| {
        store.file_size(&file.sha256.to_string()) == Some(file.bytes)
            && copy(path).is_none_or(|copy| copy.metadata().is_ok_and(|it| it.len() == file.bytes))
    });
    if let Some(folder) = &folder {
        queue_orphaned_copies(engine, &state, folder);
    }
    queue_mismatched_files(engine, &state, |path, file| {
        let digest = file.sha256.to_string();
        store.has_intact_file(&digest)
            && copy(path).is_none_or(|copy| store.verified.is_intact(&copy, &digest))
    });
}

/// Removes the partly transferred files that the previous daemon process left behind. Call this
/// before the node accepts requests.
pub fn remove_unfinished_transfers(engine: &Engine) {
    let copies = bucket_folder(engine).map_or(Ok(()), |folder| folder.remove_incoming_files());
    if let Err(error) = engine.file_store.remove_incoming_files().and(copies) {
        tracing::warn!(%error, "cannot remove unfinished files");
    }
}

pub async fn run_bucket_scan(engine: Arc<Engine>) {
    if !bucket_sync::wait_until_caught_up(&engine).await {
        return;
    }
    let mut rehashed = Instant::now();
    loop {
        if rehashed.elapsed() > REHASH_INTERVAL {
            engine.file_store.verified.clear_cached_results();
            rehashed = Instant::now();
        }
        let scanner = engine.clone();
        let scanned = tokio::task::spawn_blocking(move || scan(&scanner));
        engine.stop.run_until_cancelled(scanned).await;
        let files = u32::try_from(engine.applied.state().files.len()).unwrap_or(u32::MAX);
        if !engine.sleep_unless_stopped(SCAN_INTERVAL + SCAN_INTERVAL_PER_FILE * files).await {
            return;
        }
    }
}
