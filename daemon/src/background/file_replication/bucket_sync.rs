//! Brings this node's disk in line with State's list of bucket files, one path at a time.
//!
//! A path is up to date when the store has its bytes and `files.folder` has its copy, or when it is
//! not listed and has no copy.

use super::fetch::{self, FILE_ROUTE, FileStoreError};
use crate::cluster::lock;
use crate::engine::Engine;
use crate::engine::pending_files::FileSyncFailure;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tiebeam_core::State;
use tiebeam_core::bucket_files::{self, BucketFile, FileContent, PLUGIN_BUCKET, SECTION};
use tiebeamd_store::bucket_folder::BucketFolder;

const CONCURRENT_PATHS_MAX: usize = 4;
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Held while State is read and names in `files.folder` are changed accordingly. A slow task can
/// therefore not undo what a newer State has asked for.
static FOLDER_LOCK: Mutex<()> = Mutex::new(());

pub fn bucket_folder(engine: &Engine) -> Option<BucketFolder> {
    engine.settings.load().files.folder.as_deref().map(BucketFolder::below)
}

/// Whether a file has a copy in `files.folder`.
pub(super) fn has_copy(path: &str) -> bool {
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
    folder: &BucketFolder,
    bucket: &str,
) -> io::Result<()> {
    let mut result = Ok(());
    folder.visit_copies(bucket, &mut |path| {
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
        folder.set_buckets(&buckets)
    });
    engine.pending_files.lock().folder_error = result.as_ref().err().map(ToString::to_string);
    result
}

fn listed_content(engine: &Engine, path: &str) -> Option<FileContent> {
    engine.applied.state().files.get(path).map(BucketFile::content)
}

fn write_copy(
    engine: &Engine,
    folder: &BucketFolder,
    path: &str,
    content: FileContent,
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
    if listed_content(engine, path) == Some(content) {
        folder.place_copy(&staged, path)?;
        engine.file_store.verified.note_written(&target, &digest);
    }
    Ok(())
}

fn remove_copy(engine: &Engine, folder: &BucketFolder, path: &str) -> io::Result<()> {
    let _guard = lock(&FOLDER_LOCK);
    let is_ours = folder.has_bucket(bucket_files::bucket_of(path));
    match listed_content(engine, path) {
        None if is_ours => folder.remove_copy(path),
        _ => Ok(()),
    }
}

async fn update_disk(engine: &Arc<Engine>, path: &Arc<str>) -> Result<(), FileStoreError> {
    let content = listed_content(engine, path);
    if let Some(content) = content {
        fetch::ensure_stored(engine, content, FILE_ROUTE, None).await?;
    }
    let Some(folder) = bucket_folder(engine).filter(|_| has_copy(path)) else { return Ok(()) };
    let engine = engine.clone();
    let path = path.clone();
    let updated = tokio::task::spawn_blocking(move || match content {
        Some(content) => write_copy(&engine, &folder, &path, content),
        None => remove_copy(&engine, &folder, &path),
    });
    updated.await.map_err(io::Error::from).flatten().map_err(FileStoreError::Write)
}

/// Does the pending work for a path. It must not be cancelled, because the path has left the queue.
pub async fn sync_path(engine: Arc<Engine>, path: Arc<str>) {
    let _permit = engine.pending_files.paths.acquire(&path).await;
    let is_pending = {
        let mut pending = engine.pending_files.lock();
        pending.follow_state(&engine.applied.state());
        pending.take(&path)
    };
    if !is_pending {
        return;
    }
    let failure = update_disk(&engine, &path).await.err().map(|error| match error {
        FileStoreError::Missing => FileSyncFailure::Missing,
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

fn buckets_revision(state: &State) -> Option<u64> {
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
        let newest = buckets_revision(&engine.applied.state());
        if std::mem::replace(&mut revision, newest) != newest {
            let engine = engine.clone();
            // `problems` reports an error.
            let _ = tokio::task::spawn_blocking(move || sync_bucket_directories(&engine)).await;
        }
        {
            let mut pending = engine.pending_files.lock();
            pending.follow_state(&engine.applied.state());
            while busy.len() < CONCURRENT_PATHS_MAX
                && let Some(path) = pending.next_queued(&last, |path| busy.contains(path))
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
