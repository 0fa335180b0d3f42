//! The master's control loops, which act without a client request. Each controller has its own
//! file. The loop in this file starts the jobs that are due.
//!
//! Due work is derived from State alone, so a new master continues where the old one stopped.

mod controller_job_runner;
mod cron;
mod deferred_jobs;
pub mod device_probe;
pub mod ldap_check;
pub mod user_sync;

use crate::engine::Engine;
use crate::features;
use crate::local::poll_timer::next_poll;
use cron::CronController;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::task::AbortOnDropHandle;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Polls State and, on the master, starts the jobs that are due. Runs until the node stops.
pub async fn run_controllers(engine: Arc<Engine>) {
    let mut sources = Vec::from_iter(features::ALL.iter().filter_map(|feature| feature.due_jobs()));
    let mut tasks: BTreeMap<(&str, String), AbortOnDropHandle<()>> = BTreeMap::new();
    let mut cron = CronController::default();
    let next_turn = |cron: &CronController| match cron.time_until_due(engine.proposer.wall_now()) {
        Some(until_due) if until_due < POLL_INTERVAL => tokio::time::sleep(until_due),
        _ => next_poll(POLL_INTERVAL),
    };
    while engine.stop.run_until_cancelled(next_turn(&cron)).await.is_some() {
        let state = engine.applied.state();
        if !engine.runs_controllers() {
            tasks.clear();
            cron = CronController::default();
            continue;
        }
        let trusts_clock = engine.cluster.clocks.suspect_offset_us(&state).is_none();
        let now = trusts_clock.then(|| engine.proposer.wall_now());
        let due = sources.iter_mut().flat_map(|source| source(&engine, &state, now));
        let due = BTreeMap::from_iter(due.map(|job| ((job.name, job.key.clone()), job)));
        // A task ends only if it panics, and is then started again.
        tasks.retain(|key, task| due.contains_key(key) && !task.is_finished());
        for (key, job) in due {
            tasks.entry(key).or_insert_with(|| {
                let task = controller_job_runner::repeat_job_until_aborted(engine.clone(), job);
                AbortOnDropHandle::new(tokio::spawn(task))
            });
        }
        if let Some(now) = now {
            deferred_jobs::enqueue_due_jobs(&engine, &state, now).await;
            cron.start_due_runs(&engine, &state, now).await;
        }
    }
}
