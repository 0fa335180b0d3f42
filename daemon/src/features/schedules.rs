//! The problems and metrics of schedules. `controllers::cron` starts their runs.

use super::{AddProblem, Feature};
use crate::engine::Engine;
use crate::engine::gauges::Gauges;
use tiebeam_core::State;
use tiebeam_core::schedules::REVOKED_TOKEN;
use tiebeam_history::timeline::Problem;
use tiebeam_jobs::framework::environment::TaskKind;
use tiebeam_proto::phrases::RESTORE;

pub struct Schedules;

impl Feature for Schedules {
    fn problems(&self, engine: &Engine, state: &State, add: AddProblem<'_>) {
        for why in engine.background_task_errors.errors_of_kind(TaskKind::TimeZone).values() {
            add(Problem::new("time_zone", format!("{why}: install tzdata")));
        }
        let section = state.config.children(&[tiebeam_core::schedules::SECTION]);
        let revoked = section.filter(|(_, it)| it.string_field(REVOKED_TOKEN).is_some());
        let names = Vec::from_iter(revoked.map(|(name, _)| &**name));
        if !names.is_empty() {
            let text = |which: String| {
                format!(
                    "a revoked token has saved these schedules, which are paused: {which}. Read \
                     each, and then pause, resume or remove it"
                )
            };
            let problem = Problem::new("schedule_revoked", text(format!("{} in all", names.len())));
            add(problem.for_administrators(text(names.join(", "))));
        }
        // Report only a count. Every user can read the health problems, so they must not reveal the
        // names of schedules.
        match state.failing_schedule_count() {
            0 => {}
            1 => add(Problem::new(
                "schedule",
                "the last run of a schedule did not end ok: see schedule_list".into(),
            )),
            count => {
                add(Problem::new(
                    "schedule",
                    format!("the last runs of {count} schedules did not end ok: see schedule_list"),
                ));
            }
        }
        if let count @ 1.. = state.recovery.paused_schedules.len() {
            let remedy = "See schedule_list, and run schedule_resume or schedule_pause for each";
            add(Problem::new(
                "schedule_paused",
                format!("schedules that a {RESTORE} has paused: {count}. {remedy}"),
            ));
        }
    }

    fn metrics(&self, _: &Engine, state: &State, gauges: &mut Gauges) {
        gauges.count("schedules", "Schedules, paused ones too", state.schedule_cursors.len());
        let failing = state.failing_schedule_count();
        gauges.count("schedules_failing", "Schedules whose last run did not end ok", failing);
    }
}
