//! Detects manual changes (drift) of the files that templates wrote on this node. It also deletes
//! this node's records of templates that have been removed.

use crate::cluster::lock;
use crate::engine::Engine;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tiebeam_core::templates::{SECTION, rollout_lock};
use tiebeamd_host::managed_files::install_record::{FOLDER, LockedTemplateInstallRecordDir};

const SCAN_INTERVAL: Duration = Duration::from_secs(10);

static DRIFTED_FILES: Mutex<BTreeMap<String, Vec<String>>> = Mutex::new(BTreeMap::new());

/// The paths that the last scan found changed, by template.
pub fn drifted_files() -> BTreeMap<String, Vec<String>> {
    lock(&DRIFTED_FILES).clone()
}

fn scan(engine: &Engine) -> BTreeMap<String, Vec<String>> {
    let mut drifted = BTreeMap::new();
    for entry in engine.data.join(FOLDER).read_dir().into_iter().flatten().flatten() {
        let Some(folder) = LockedTemplateInstallRecordDir::try_lock(&entry.path()) else {
            continue;
        };
        let name = entry.file_name().to_string_lossy().into_owned();
        let state = engine.applied.state();
        if state.config.get_by_segments(&[SECTION, &name]).is_some() {
            let paths =
                Vec::from_iter(folder.drifted_paths().iter().map(|it| it.display().to_string()));
            drifted.extend((!paths.is_empty()).then_some((name, paths)));
        } else if !state.has_lock_conflict(&[rollout_lock(&name)]) {
            // Ignore a failed removal, because the next scan tries again.
            let _ = folder.remove();
        }
    }
    drifted
}

pub async fn run_drift_scan(engine: Arc<Engine>) {
    while engine.wait_for_next_poll(SCAN_INTERVAL).await {
        if !engine.cluster.is_caught_up() {
            continue;
        }
        let scanner = engine.clone();
        let scanned = tokio::task::spawn_blocking(move || scan(&scanner));
        if let Some(Ok(found)) = engine.stop.run_until_cancelled(scanned).await {
            *lock(&DRIFTED_FILES) = found;
        }
    }
}
