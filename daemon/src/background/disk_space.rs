//! Measures the free disk space once a second, and reacts when the reserve had to be released.

use crate::engine::Engine;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const MEASURE_EVERY: Duration = Duration::from_secs(1);
/// Pause before a snapshot that could not be written is tried again.
const SNAPSHOT_AGAIN: Duration = Duration::from_secs(10);

/// Runs until the node stops.
pub async fn watch(engine: Arc<Engine>) {
    loop {
        let disk = engine.settings.load().disk.clone();
        let given_back = engine.space.measure(&disk);
        engine.metrics.short_of_room.store(!engine.space.is_enough(), Ordering::Relaxed);
        let missing = engine.metrics.snapshot_missing.tried();
        if given_back || missing.is_some_and(|ago| ago >= SNAPSHOT_AGAIN) {
            // The log before a snapshot can go.
            engine.proposer.take_snapshot();
        }
        if given_back {
            // A node with free disk space should be the master.
            engine.proposer.transfer(None);
        }
        tokio::select! {
            () = tokio::time::sleep(MEASURE_EVERY) => {}
            () = engine.stop.cancelled() => return,
        }
    }
}
