//! Measures the free disk space once a second. When the disk is almost full, the daemon frees space
//! by releasing a file that it preallocated as an emergency reserve. This loop then requests a raft
//! snapshot, so that the log can be compacted, and transfers leadership to another node.

use crate::engine::Engine;
use crate::local::poll_timer::next_poll;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const MEASURE_EVERY: Duration = Duration::from_secs(1);
/// Delay before a failed snapshot is retried.
const SNAPSHOT_RETRY_DELAY: Duration = Duration::from_secs(10);

/// Monitors the free disk space until the node stops.
pub async fn monitor_disk_space(engine: Arc<Engine>) {
    loop {
        let disk = engine.settings.load().disk.clone();
        let reserve_released = engine.space.measure_and_adjust_reserve(&disk);
        engine.metrics.low_disk_space.store(!engine.space.has_enough_space(), Ordering::Relaxed);
        let missing = engine.metrics.snapshot_missing.time_since_failure();
        if reserve_released || missing.is_some_and(|ago| ago >= SNAPSHOT_RETRY_DELAY) {
            // Request a raft snapshot, so that the log can be compacted to free disk space.
            engine.proposer.request_snapshot();
        }
        if reserve_released {
            // Transfer leadership, because the master should be a node with free disk space.
            engine.proposer.transfer_leadership(None);
        }
        tokio::select! {
            () = next_poll(MEASURE_EVERY) => {}
            () = engine.stop.cancelled() => return,
        }
    }
}
