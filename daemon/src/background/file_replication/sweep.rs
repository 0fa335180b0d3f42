//! Deletes the stored files that State no longer names.

use super::with_file_store;
use crate::engine::Engine;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tiebeam_core::State;
use tiebeam_core::file_digest::FileDigest;
use tiebeam_devices::firmware::image::images_from_config;

const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
/// The time for which an unreferenced file stays. It exceeds the duration of any import or upload.
const GRACE: Duration = Duration::from_secs(2 * 3600);
/// The grace on a nearly full disk. Such a node takes no new files, so only an upload that was
/// about to end can still need one.
const GRACE_ON_FULL_DISK: Duration = Duration::from_secs(600);

/// The digests that State names, sorted.
fn referenced_digests(state: &State) -> Vec<FileDigest> {
    let configs = std::iter::once(&state.config).chain(state.bases.values().map(|(_, base)| base));
    let images = configs.flat_map(images_from_config);
    let images = images.filter_map(|(_, image)| FileDigest::parse(&image.file.sha256));
    let mut digests = Vec::from_iter(state.files.values().map(|file| file.sha256).chain(images));
    digests.sort_unstable();
    digests
}

pub async fn run_file_sweep(engine: Arc<Engine>) {
    while engine.sleep_unless_stopped(SWEEP_INTERVAL).await {
        // A node without a master may not know yet that one of its files has been listed.
        if !engine.cluster.is_caught_up() || engine.cluster.online_leader().is_none() {
            continue;
        }
        let state = engine.applied.state();
        let grace = if engine.space.has_enough_space() { GRACE } else { GRACE_ON_FULL_DISK };
        let swept = with_file_store(&engine, move |store| {
            let referenced = referenced_digests(&state);
            let is_referenced = |name: &str| {
                FileDigest::parse(name).is_some_and(|one| referenced.binary_search(&one).is_ok())
            };
            store.remove_expired_files(is_referenced, grace, SystemTime::now())
        });
        if let Err(error) = swept.await {
            tracing::warn!(%error, "cannot clean up the stored files");
        }
    }
}
