//! Brings this node's disk in line with State's list of bucket files, one path at a time.
//!
//! A path is up to date when the store has its bytes and `files.folder` has its copy, or when it is
//! not listed and has no copy.

use super::fetch::{self, FILE_ROUTE, FileReplicationError};
use crate::cluster::lock;
use crate::engine::Engine;
use crate::engine::bucket_sync_queue::FileSyncFailure;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tiebeam_core::State;
use tiebeam_core::bucket_files::{self, BucketFile, FileDigestAndSize, PLUGIN_BUCKET, SECTION};
use tiebeamd_store::bucket_folder::BucketCopyDirectory;

const CONCURRENT_PATHS_MAX: usize = 4;
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Held while State is read and names in `files.folder` are changed accordingly. A slow task can
/// therefore not undo what a newer State has asked for.
static FOLDER_LOCK: Mutex<()> = Mutex::new(());

pub fn bucket_folder(engine: &Engine) -> Option<BucketCopyDirectory> {
    engine.settings.load().files.folder.as_deref().map(BucketCopyDirectory::in_files_folder)
}

/// Whether a file has a copy in `files.folder`.
pub(super) fn needs_folder_copy(path: &str) -> bool {
    bucket_files::bucket_of(path) != PLUGIN_BUCKET
}

/// Returns when this node has caught up, or false if it stops first. An older State would remove
/// the copies of newer files.
pub(super) async fn wait_until_caught_up(engine: &Engine) -> bool {
    while !engine.cluster.is_caught_up() {
        if !engine.sleep_unless_stopped(CATCH_UP_POLL_INTERVAL).await {
            return false;
        }
    }
    true
}

/// Removes the copies that State does not list with these bytes. They may belong to an earlier,
/// private bucket of that name.
fn remove_outdated_copies(
    engine: &Engine,
    state: &State,
    folder: &BucketCopyDirectory,
    bucket: &str,
) -> io::Result<()> {
    let mut result = Ok(());
    folder.for_each_copy(bucket, &mut |path| {
        let is_current = state.files.get(path).is_some_and(|file| {
            engine.file_store.verified.is_intact(&folder.copy_path(path), &file.sha256.to_string())
        });
        if !is_current && result.is_ok() {
            result = folder.remove_copy(path);
        }
    });
    result
}

/// Creates and removes the buckets' directories, and sets their modes. It blocks.
pub(super) fn sync_bucket_directories(engine: &Engine) -> io::Result<()> {
    let _guard = lock(&FOLDER_LOCK);
    let state = engine.applied.state();
    let names = bucket_files::configured_buckets(&state.config).into_iter().map(|(name, _)| name);
    let buckets = Vec::from_iter(names.map(|name| (name.clone(), state.is_public_bucket(&name))));
    let result = bucket_folder(engine).map_or(Ok(()), |folder| {
        for (name, is_public) in &buckets {
            if *is_public && folder.has_private_bucket(name) {
                remove_outdated_copies(engine, &state, &folder, name)?;
            }
        }
        folder.reconcile_bucket_directories(&buckets)
    });
    engine.pending_files.lock().folder_error = result.as_ref().err().map(ToString::to_string);
    result
}

fn expected_file_content(engine: &Engine, path: &str) -> Option<FileDigestAndSize> {
    engine.applied.state().files.get(path).map(BucketFile::content)
}

fn write_folder_copy(
    engine: &Engine,
    folder: &BucketCopyDirectory,
    path: &str,
    content: FileDigestAndSize,
) -> io::Result<()> {
    let digest = content.sha256.to_string();
    let target = folder.copy_path(path);
    let has_same_size = target.metadata().is_ok_and(|found| found.len() == content.bytes);
    if has_same_size && engine.file_store.verified.is_intact(&target, &digest) {
        return Ok(());
    }
    if !folder.has_bucket(bucket_files::bucket_of(path)) {
        sync_bucket_directories(engine)?;
    }
    if !engine.space.has_room_for(
        &folder.copy_path(""),
        content.bytes,
        &engine.settings.load().disk,
    ) {
        return Err(io::Error::other("the disk of files.folder is nearly full"));
    }
    let staged = folder.stage_copy(engine.file_store.open(&digest)?)?;
    let _guard = lock(&FOLDER_LOCK);
    // If the file has changed meanwhile, its path is queued again.
    if expected_file_content(engine, path) == Some(content) {
        folder.rename_staged_copy(&staged, path)?;
        engine.file_store.verified.mark_intact(&target, &digest);
    }
    Ok(())
}

fn remove_copy(engine: &Engine, folder: &BucketCopyDirectory, path: &str) -> io::Result<()> {
    let _guard = lock(&FOLDER_LOCK);
    let is_ours = folder.has_bucket(bucket_files::bucket_of(path));
    match expected_file_content(engine, path) {
        None if is_ours => folder.remove_copy(path),
        _ => Ok(()),
    }
}

async fn fetch_or_remove_file(
    engine: &Arc<Engine>,
    path: &Arc<str>,
) -> Result<(), FileReplicationError> {
    let content = expected_file_content(engine, path);
    if let Some(content) = content {
        fetch::fetch_file_if_missing(engine, content, FILE_ROUTE, None).await?;
    }
    let Some(folder) = bucket_folder(engine).filter(|_| needs_folder_copy(path)) else {
        return Ok(());
    };
    let engine = engine.clone();
    let path = path.clone();
    let updated = tokio::task::spawn_blocking(move || match content {
        Some(content) => write_folder_copy(&engine, &folder, &path, content),
        None => remove_copy(&engine, &folder, &path),
    });
    updated.await.map_err(io::Error::from).flatten().map_err(FileReplicationError::Write)
}

/// Does the pending work for a path. It must not be cancelled, because the path has left the queue.
pub async fn sync_path(engine: Arc<Engine>, path: Arc<str>) {
    let _permit = engine.pending_files.paths.acquire(&path).await;
    let is_pending = {
        let mut pending = engine.pending_files.lock();
        pending.queue_changed_paths(&engine.applied.state());
        pending.take(&path)
    };
    if !is_pending {
        return;
    }
    let failure = fetch_or_remove_file(&engine, &path).await.err().map(|error| match error {
        FileReplicationError::Missing => FileSyncFailure::Missing,
        other => FileSyncFailure::Local(other.to_string()),
    });
    let mut pending = engine.pending_files.lock();
    let before = pending.failures.remove(&path);
    if let Some(failure) = failure {
        if before.as_ref() != Some(&failure) {
            tracing::warn!(%path, ?failure, "this node has no copy of a file");
        }
        pending.failures.insert(path, failure);
    }
}

fn buckets_section_revision(state: &State) -> Option<u64> {
    state.config.get_by_segments(&[SECTION]).map(|section| section.revision())
}

/// Works through the queued paths until the node stops.
pub async fn run_bucket_sync(engine: Arc<Engine>) {
    if !wait_until_caught_up(&engine).await {
        return;
    }
    let mut changes = engine.applied.watch_file_changes();
    let mut revision = None;
    let mut running = FuturesUnordered::new();
    let mut busy = BTreeSet::<Arc<str>>::new();
    let mut last: Arc<str> = Arc::from("");
    loop {
        let newest = buckets_section_revision(&engine.applied.state());
        if std::mem::replace(&mut revision, newest) != newest {
            let engine = engine.clone();
            // `problems` reports an error.
            let _ = tokio::task::spawn_blocking(move || sync_bucket_directories(&engine)).await;
        }
        {
            let mut pending = engine.pending_files.lock();
            pending.queue_changed_paths(&engine.applied.state());
            while busy.len() < CONCURRENT_PATHS_MAX
                && let Some(path) = pending.next_queued_path(&last, |path| busy.contains(path))
            {
                last = path.clone();
                busy.insert(path.clone());
                let task = tokio::spawn(sync_path(engine.clone(), path.clone()));
                running.push(async move { (path, task.await) });
            }
        }
        tokio::select! {
            () = engine.stop.cancelled() => return,
            _ = changes.changed() => {}
            () = engine.pending_files.queued.notified() => {}
            Some((path, _)) = running.next() => drop(busy.remove(&path)),
        }
    }
}
