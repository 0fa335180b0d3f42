//! The master's control loops, which act without a client request. Each controller has its own
//! file. The loop in this file starts the jobs that are due.
//!
//! Due work is derived from State alone, so a new master continues where the old one stopped.

mod controller_job_runner;
mod cron;
pub mod database_failover;
mod deferred_jobs;
pub mod device_probe;
mod device_return_to_service;
mod firmware_snapshot_expiry;
mod template_rollout;
mod unconfirmed_change_revert;

use crate::engine::Engine;
use crate::local::poll_timer::next_poll;
use controller_job_runner::ControllerJobRequest;
use cron::CronController;
use device_return_to_service::DeviceReservedByJob;
use firmware_snapshot_expiry::FirmwareSnapshotDeletionDeadline;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::State;
use tiebeam_jobs::templates::due_rollouts::{AutoRolloutTemplateCache, DueTemplateRollout};
use tiebeam_proto::time::Time;
use tokio_util::task::AbortOnDropHandle;
use unconfirmed_change_revert::UnconfirmedChangeDueForRevert;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A job that the master must start by itself, either immediately or at a later time.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum ControllerJobTrigger {
    Return(DeviceReservedByJob),
    Expiry(FirmwareSnapshotDeletionDeadline),
    Revert(UnconfirmedChangeDueForRevert),
    Rollout(DueTemplateRollout),
}

impl ControllerJobTrigger {
    fn list_device_and_snapshot_jobs(state: &State) -> BTreeSet<ControllerJobTrigger> {
        let returns = device_return_to_service::devices_reserved_by_jobs(state)
            .map(ControllerJobTrigger::Return);
        let expiries = firmware_snapshot_expiry::snapshots_with_expiry(state)
            .map(ControllerJobTrigger::Expiry);
        returns.chain(expiries).collect()
    }

    /// Whether the job must be started now. `now` is `None` while the master's wall clock is
    /// suspected to be wrong.
    fn is_due(&self, state: &State, now: Option<Time>) -> bool {
        match self {
            ControllerJobTrigger::Return(device) => device.has_reserving_job_ended(state),
            ControllerJobTrigger::Expiry(snapshot) => {
                now.is_some_and(|now| snapshot.has_expired(now))
            }
            ControllerJobTrigger::Revert(_) | ControllerJobTrigger::Rollout(_) => true,
        }
    }

    fn to_job_request(&self) -> ControllerJobRequest {
        match self {
            ControllerJobTrigger::Return(device) => device.to_device_return_job(),
            ControllerJobTrigger::Expiry(snapshot) => snapshot.to_delete_job(),
            ControllerJobTrigger::Revert(change) => change.to_revert_job(),
            ControllerJobTrigger::Rollout(rollout) => {
                template_rollout::to_template_apply_job(rollout)
            }
        }
    }
}

/// Polls State and, on the master, starts the jobs that are due. Runs until the node stops.
pub async fn run_controllers(engine: Arc<Engine>) {
    let mut due_jobs = BTreeSet::new();
    let mut last_revisions = [None; 2];
    let mut tasks: BTreeMap<ControllerJobTrigger, AbortOnDropHandle<()>> = BTreeMap::new();
    let mut cron = CronController::default();
    let mut templates = AutoRolloutTemplateCache::default();
    let next_turn = |cron: &CronController| match cron.time_until_due(engine.proposer.wall_now()) {
        Some(until_due) if until_due < POLL_INTERVAL => tokio::time::sleep(until_due),
        _ => next_poll(POLL_INTERVAL),
    };
    while engine.stop.run_until_cancelled(next_turn(&cron)).await.is_some() {
        let state = engine.applied.state();
        if !engine.is_master() {
            tasks.clear();
            cron = CronController::default();
            continue;
        }
        let trusts_clock = engine.cluster.clocks.suspect_offset_us(&state).is_none();
        let now = trusts_clock.then(|| engine.proposer.wall_now());
        let revisions = ["devices", "firmware"]
            .map(|name| state.config.get_by_segments(&[name]).map(|node| node.revision()));
        if last_revisions != revisions {
            last_revisions = revisions;
            due_jobs = ControllerJobTrigger::list_device_and_snapshot_jobs(&state);
        }
        templates.refresh(&state);
        let overdue = unconfirmed_change_revert::changes_to_revert(
            &state,
            engine.now_for_expiry(),
            &templates,
        );
        let rollouts = template_rollout::due_rollouts(&engine, &state, &templates).into_iter();
        let urgent = overdue
            .map(ControllerJobTrigger::Revert)
            .chain(rollouts.map(ControllerJobTrigger::Rollout));
        let urgent = BTreeSet::from_iter(urgent);
        // Drop the tasks that are no longer needed or have ended. A task ends only if it panics,
        // and the loop below then starts it again.
        tasks.retain(|due_job, task| {
            (due_jobs.contains(due_job) || urgent.contains(due_job)) && !task.is_finished()
        });
        for due_job in due_jobs.iter().chain(&urgent).filter(|due_job| due_job.is_due(&state, now))
        {
            tasks.entry(due_job.clone()).or_insert_with(|| {
                let task = controller_job_runner::repeat_job_until_aborted(
                    engine.clone(),
                    due_job.to_job_request(),
                );
                AbortOnDropHandle::new(tokio::spawn(task))
            });
        }
        if let Some(now) = now {
            deferred_jobs::enqueue_due_jobs(&engine, &state, now).await;
            cron.start_due_runs(&engine, &state, now).await;
        }
    }
}
