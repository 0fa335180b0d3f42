//! `schedule_list`: lists the schedules with their next and last runs.

use super::cron_pattern::CronPattern;
use super::schedule_config::{self, ScheduleConfig, all_schedules};
use crate::framework::params::params;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::job::declaration::Declaration;

params! { struct Args {
    /// also return `start_within_s` and `deadline_s` (default: false)
    details: bool = optional(Bool);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "schedule_list",
        summary: "List your schedules, or all of them for `exaadm`",
        description: "Returns `[{name, cron, zone, job, params, user, paused, next, last}]`. \
            `next` is the next due time in UTC. `last` is the newest run, as `{job, due, \
            outcome}`.",
        params: Args::PARAMS,
        ..schedule_config::READ
    },
    run: |run| Box::pin(schedule_list(run)),
};

async fn schedule_list(run: Run) -> Result<Value, JobError> {
    let state = run.state();
    let mut visible = all_schedules(&state);
    visible.retain(|(_, schedule)| schedule.is_visible_to_caller(&run));
    let mut paused = Vec::from_iter(visible.iter().map(|(name, _)| name.as_str()));
    paused.retain(|name| state.recovery.paused_schedules.contains(*name));
    if !paused.is_empty() {
        run.warn(format!("a restore has paused {}", paused.join(", ")));
    }
    Ok(visible.iter().map(|(name, schedule)| describe_schedule(&run, name, schedule)).collect())
}

fn describe_schedule(run: &Run, name: &str, schedule: &ScheduleConfig) -> Value {
    let cursor = run.state().schedule_cursors.get(name).cloned().unwrap_or_default();
    let zones = |zone: &str| run.clock().time_zone(zone);
    let pattern = CronPattern::parse(&schedule.cron, &schedule.zone, &zones).ok();
    let after = cursor.after.max(run.clock().now());
    let mut row = json!({
        "name": name,
        "cron": schedule.cron,
        "zone": schedule.zone,
        "job": schedule.job,
        "params": schedule.params_without_secrets(),
        "user": schedule.user,
        "paused": schedule.paused,
        "next": pattern.filter(|_| !schedule.paused).and_then(|pattern| pattern.next_after(after)),
        "last": cursor.last,
    });
    if Args::read(run.params()).details {
        row["start_within_s"] = json!(schedule.start_within_s);
        row["deadline_s"] = json!(schedule.deadline_s);
    }
    row
}
