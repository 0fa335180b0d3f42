//! Synchronizes this node's disk with the list of bucket files in the replicated state, one path at
//! a time.
//!
//! A listed path is up to date when the file store has its content and the directory `files.folder`
//! has a copy for local programs. An unlisted path is up to date when it has no such copy.

use super::fetch::{self, FILE_ROUTE, FetchError};
use super::found_copies;
use crate::engine::Engine;
use crate::engine::bucket_sync_queue::BucketFileSyncFailure;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::State;
use tiebeam_core::bucket_files::{
    self, FileDigestAndSize, PLUGIN_BUCKET, ReplicatedBucketFileMetadata, SECTION,
};
use tiebeamd_store::bucket_mirror_directory::LocalBucketMirrorDirectory;

const CONCURRENT_PATHS_MAX: usize = 4;
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A task holds this lock while it reads the replicated state and then creates or removes entries
/// in `files.folder`. A slow task therefore cannot undo a change that was made for a newer state.
static FOLDER_LOCK: Mutex<()> = Mutex::new(());

pub fn bucket_folder(engine: &Engine) -> Option<LocalBucketMirrorDirectory> {
    engine.settings.load().files.folder.as_deref().map(LocalBucketMirrorDirectory::in_files_folder)
}

/// Whether the bucket file at `path` should have a copy in `files.folder`. Only plug-in archives
/// get none.
pub(super) fn needs_bucket_directory_copy(path: &str) -> bool {
    bucket_files::bucket_of(path) != PLUGIN_BUCKET
}

/// Waits until this node has caught up with the log. Returns false if the node stops first. Syncing
/// against an outdated state would remove the copies of newer files.
pub(super) async fn wait_until_caught_up(engine: &Engine) -> bool {
    while !engine.cluster.is_caught_up() {
        if !engine.sleep_unless_stopped(CATCH_UP_POLL_INTERVAL).await {
            return false;
        }
    }
    true
}

/// Removes the files in a bucket's directory that the replicated state does not list, or lists with
/// other content. Called before the directory becomes public, because such files may be left over
/// from an earlier, private bucket with the same name.
fn remove_outdated_copies(
    engine: &Engine,
    state: &State,
    folder: &LocalBucketMirrorDirectory,
    bucket: &str,
) -> io::Result<()> {
    let mut result = Ok(());
    folder.for_each_copy(bucket, &mut |path| {
        if result.is_ok() && !found_copies::is_current(engine, state, folder, path) {
            result = folder.remove_copy(path);
        }
    });
    result
}

/// Creates and removes the buckets' directories, and sets their permissions. This function does
/// blocking I/O.
pub(super) fn sync_bucket_directories(engine: &Engine) -> io::Result<()> {
    let _guard = FOLDER_LOCK.lock();
    let state = engine.applied.state();
    let names = bucket_files::configured_buckets(&state.config).into_iter().map(|(name, _)| name);
    let buckets = Vec::from_iter(names.map(|name| (name.clone(), state.is_public_bucket(&name))));
    let result: io::Result<()> = bucket_folder(engine).map_or(Ok(()), |folder| {
        found_copies::set_unknown_aside(engine, &folder)?;
        for (name, is_public) in &buckets {
            if *is_public && folder.has_private_bucket(name) {
                remove_outdated_copies(engine, &state, &folder, name)?;
            }
        }
        folder.reconcile_bucket_directories(&buckets)?;
        // The folder may be new. It must count as checked before it gets its first copy.
        found_copies::set_unknown_aside(engine, &folder)?;
        let set_aside = folder.set_aside_folder();
        let has_entries = set_aside.read_dir().is_ok_and(|mut all| all.next().is_some());
        engine.pending_files.lock().set_aside = has_entries.then_some(set_aside);
        Ok(())
    });
    engine.pending_files.lock().folder_error = result.as_ref().err().map(ToString::to_string);
    result
}

fn expected_digest_and_size(engine: &Engine, path: &str) -> Option<FileDigestAndSize> {
    engine.applied.state().files.get(path).map(ReplicatedBucketFileMetadata::content)
}

fn write_bucket_directory_copy(
    engine: &Engine,
    folder: &LocalBucketMirrorDirectory,
    path: &str,
    content: FileDigestAndSize,
) -> io::Result<()> {
    let digest = content.sha256.to_string();
    let target = folder.path_of_copy(path);
    let has_same_size = target.metadata().is_ok_and(|found| found.len() == content.bytes);
    if has_same_size && engine.file_store.verified.is_intact(&target, &digest) {
        return Ok(());
    }
    if !folder.has_bucket(bucket_files::bucket_of(path)) {
        sync_bucket_directories(engine)?;
    }
    if !engine.space.has_room_for(
        &folder.path_of_copy(""),
        content.bytes,
        &engine.settings.load().disk,
    ) {
        return Err(io::Error::other("the disk of files.folder is nearly full"));
    }
    let staged = folder.stage_copy(engine.file_store.open(&digest)?)?;
    let _guard = FOLDER_LOCK.lock();
    found_copies::set_unknown_aside(engine, folder)?;
    // Install the copy only if the replicated state still lists the file with this content. If the
    // file has changed meanwhile, that change has queued the path for another sync.
    if expected_digest_and_size(engine, path) == Some(content) {
        folder.rename_staged_copy(&staged, path)?;
        engine.file_store.verified.mark_intact(&target, &digest);
    }
    Ok(())
}

fn remove_copy(engine: &Engine, folder: &LocalBucketMirrorDirectory, path: &str) -> io::Result<()> {
    let _guard = FOLDER_LOCK.lock();
    found_copies::set_unknown_aside(engine, folder)?;
    let is_ours = folder.has_bucket(bucket_files::bucket_of(path));
    match expected_digest_and_size(engine, path) {
        None if is_ours => folder.remove_copy(path),
        _ => Ok(()),
    }
}

async fn fetch_or_remove_file(engine: &Arc<Engine>, path: &Arc<str>) -> Result<(), FetchError> {
    let content = expected_digest_and_size(engine, path);
    let folder = bucket_folder(engine).filter(|_| needs_bucket_directory_copy(path));
    if let Some((folder, content)) = folder.clone().zip(content) {
        let engine = engine.clone();
        let path = path.clone();
        let take_back = move || found_copies::take_back(&engine, &folder, &path, content);
        // After a failure the file is fetched from another node.
        let _ = tokio::task::spawn_blocking(take_back).await;
    }
    if let Some(content) = content {
        fetch::fetch_file_if_missing(engine, content, FILE_ROUTE, None).await?;
    }
    let Some(folder) = folder else {
        return Ok(());
    };
    let engine = engine.clone();
    let path = path.clone();
    let updated = tokio::task::spawn_blocking(move || match content {
        Some(content) => write_bucket_directory_copy(&engine, &folder, &path, content),
        None => remove_copy(&engine, &folder, &path),
    });
    updated.await.map_err(io::Error::from).flatten().map_err(FetchError::Write)
}

/// Fetches, copies or removes the bucket file at `path`, if the path is queued for syncing or its
/// last sync failed. The returned future must not be cancelled. It takes the path out of the queue
/// before doing the work, so a cancellation would leave the file neither synced nor queued.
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
        FetchError::Missing => BucketFileSyncFailure::Missing,
        other => BucketFileSyncFailure::Local(other.to_string()),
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

/// Syncs the queued bucket files to this node's disk until the node stops.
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
            // The result can be ignored. An error is stored in `folder_error` and reported as a
            // health problem.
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
