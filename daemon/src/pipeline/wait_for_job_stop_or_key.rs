//! Async waits that jobs and commands share: for a missing cluster key to arrive, and for a job to
//! be stopped.

use crate::engine::Engine;
use crate::local::keys::{ClusterKeyRingHandle, KeyManagementError};
use std::time::Duration;
use tiebeam_executor::job_function_driver;

/// Timeout for a missing cluster key to arrive.
const KEY_WAIT: Duration = Duration::from_secs(10);

/// Waits up to `KEY_WAIT` for the cluster key that decrypts `sealed`. A node that was offline
/// during a key rotation has to fetch the new key before it can decrypt a command or a job's
/// parameters.
pub async fn wait_for_cluster_key(keys: &ClusterKeyRingHandle, sealed: &str) {
    let until = tokio::time::Instant::now() + KEY_WAIT;
    while let Err(KeyManagementError::UnknownKey(_)) = keys.open(sealed)
        && tokio::time::Instant::now() < until
    {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Resolves when the job must stop its commands and child jobs, for example after a cancel or at
/// its deadline.
pub async fn wait_for_job_stop(engine: &Engine, sequence: u64) {
    let mut due = engine.applied.watch_due_work_while_jobs_run();
    loop {
        let state = engine.applied.state();
        let clock_us = engine.applied.cluster_time_us();
        if job_function_driver::should_stop_commands(&state, sequence, clock_us) {
            return;
        }
        let deadline_us = state.jobs.get(&sequence).map_or(0, |job| job.deadline_us);
        let left = Duration::from_micros(deadline_us.saturating_sub(clock_us));
        tokio::select! {
            _ = due.changed() => {}
            () = tokio::time::sleep(left) => {}
        }
    }
}
