//! Starts the runs of schedules when they are due.

use crate::engine::Engine;
use crate::engine::background_task_errors::TaskLastErrorHandle;
use crate::local::wall_clock::time_zone;
use crate::pipeline::scheduled_run::submit_due_scheduled_run;
use futures_util::future::join_all;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::schedules::RewindSchedulesProposal;
use tiebeam_core::{Body, State};
use tiebeam_jobs::framework::environment::TaskKind;
use tiebeam_jobs::schedules::due_runs::ScheduleDueTimeCache;
use tiebeam_proto::time::Time;

#[derive(Default)]
pub(super) struct CronController {
    timer: ScheduleDueTimeCache,
    /// Set while this node's time zone database lacks the zone of a schedule. The handle keeps that
    /// error listed as a health problem until it is dropped.
    zone_problem: Option<TaskLastErrorHandle>,
}

impl CronController {
    pub async fn start_due_runs(&mut self, engine: &Arc<Engine>, state: &State, now: Time) {
        self.timer.refresh(state, &time_zone);
        if !self.timer.lacks_time_zone() {
            self.zone_problem = None;
        } else if self.zone_problem.is_none() {
            let slot =
                engine.background_task_errors.register_task(TaskKind::TimeZone, String::new());
            slot.set_error(
                "a schedule does not run, because the master lacks its time zone".into(),
            );
            self.zone_problem = Some(slot);
        }
        if self.timer.needs_cursor_rewind(now) {
            // Each schedule has a cursor, the time up to which its runs have been handled. The wall
            // clock was set back, so some cursors now lie hours in the future and would hold up
            // their schedules. Reset those cursors to the current time. If the proposal is lost,
            // the next poll repeats it.
            let _ =
                engine.proposer.propose(Body::RewindSchedules(RewindSchedulesProposal {})).await;
        }
        let runs = self.timer.due_runs(state, now, &time_zone);
        if !runs.is_empty() {
            tiebeamd_host::crash_point("controller.cron");
            join_all(runs.into_iter().map(|run| submit_due_scheduled_run(engine, run))).await;
            self.timer.refresh(&engine.applied.state(), &time_zone);
        }
    }

    /// The time until the next scheduled run is due, or `None` if no run lies in the future.
    pub fn time_until_due(&self, now: Time) -> Option<Duration> {
        let remaining_us = self.timer.earliest_due()?.0.checked_sub(now.0)?;
        u64::try_from(remaining_us).ok().map(Duration::from_micros)
    }
}
