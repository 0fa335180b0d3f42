//! Deletes the stored files and unpacked plug-ins that the replicated state no longer references.

use super::with_file_store;
use crate::engine::Engine;
use crate::engine::record_lookup::is_job_archived;
use crate::local::plugin_folder::UnpackedPluginsDirectory;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tiebeam_core::file_digest::FileDigest;
use tiebeam_core::plugins::plugin_archives;
use tiebeam_core::{ConfigTree, State};
use tiebeam_devices::firmware::image::images_from_config;

const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
/// The time for which a stored file is kept although the replicated state does not reference it. An
/// import or upload stores its file before adding the reference, so this time exceeds the duration
/// of any import or upload.
const GRACE: Duration = Duration::from_secs(2 * 3600);
/// The shorter time for which a stored file without a reference in the replicated state is kept on
/// a nearly full disk. The delay protects uploads that have stored their file but not yet added the
/// reference. It can be short here, because a node with a nearly full disk accepts no new files.
const GRACE_ON_FULL_DISK: Duration = Duration::from_secs(600);

/// The current configuration, and those that running jobs began with.
fn configs_in_use(state: &State) -> impl Iterator<Item = &ConfigTree> {
    std::iter::once(&state.config).chain(state.bases.values().map(|(_, base)| base))
}

/// The sorted digests of all bucket files, firmware images and plug-in archives that the replicated
/// state references.
fn referenced_digests(state: &State) -> Vec<FileDigest> {
    let archives = configs_in_use(state).flat_map(plugin_archives).map(|archive| archive.sha256);
    let images = configs_in_use(state).flat_map(images_from_config);
    let images = images.filter_map(|(_, image)| FileDigest::parse(&image.file.sha256));
    let mut digests =
        Vec::from_iter(state.files.values().map(|file| file.sha256).chain(images).chain(archives));
    digests.sort_unstable();
    digests
}

/// Deletes unused plug-in versions, and the working directories of jobs that have moved to the
/// history. No version is deleted while any job's working directory exists, because that job may
/// still be running one of the versions.
fn remove_unused_plugins(engine: &Engine) -> std::io::Result<()> {
    let folder = engine
        .settings
        .load()
        .files
        .folder
        .as_deref()
        .and_then(UnpackedPluginsDirectory::open_existing);
    let Some(folder) = folder else { return Ok(()) };
    let is_version_used = |name: &str| {
        let state = engine.applied.state();
        let mut archives = configs_in_use(&state).flat_map(plugin_archives);
        archives.any(|archive| archive.sha256.to_string() == name) || folder.has_job_dirs()
    };
    folder.remove_unused(is_version_used, |job| is_job_archived(&engine.applied.state(), job))
}

pub async fn run_file_garbage_collection(engine: Arc<Engine>) {
    while engine.sleep_unless_stopped(SWEEP_INTERVAL).await {
        // Delete nothing without a master. This node's state may then be outdated, and a file that
        // looks unreferenced may have just been added to a bucket.
        if !engine.cluster.is_caught_up() || engine.cluster.online_leader().is_none() {
            continue;
        }
        let state = engine.applied.state();
        let grace = if engine.space.has_enough_space() { GRACE } else { GRACE_ON_FULL_DISK };
        let sweeper = engine.clone();
        let swept = with_file_store(&engine, move |store| {
            let referenced = referenced_digests(&state);
            let is_referenced = |name: &str| {
                FileDigest::parse(name).is_some_and(|one| referenced.binary_search(&one).is_ok())
            };
            store.remove_unreferenced_files(is_referenced, grace, SystemTime::now())?;
            remove_unused_plugins(&sweeper)
        });
        if let Err(error) = swept.await {
            tracing::warn!(%error, "cannot clean up the stored files");
        }
    }
}
