//! Finds the backup with which the master begins a new WAL archive, after the last one has ended.

use super::problems::has_job_on_directories;
use crate::features::DueJob;
use serde_json::json;
use tiebeam_core::State;
use tiebeam_databases::health::Health;
use tiebeam_databases::wal_archive_state::backed_up_since_recovery;
use tiebeam_history::cause::Trigger;

const JOB: &str = "db_backup_start";
const RENEW: &str = "renew";

/// The job stays due while it runs. Otherwise its pauses would begin anew after each failure.
pub(super) fn due_backup(state: &State, health: &Health) -> Option<DueJob> {
    let archive = health.wal_archive_to_renew()?;
    let (name, config) = (&health.database.name, &health.database.config);
    let schedules = tiebeam_jobs::backup_schedules(state, name);
    let is_wanted = match schedules.is_empty() {
        // A drill must write nothing into the store of its original.
        true => backed_up_since_recovery(state, &health.database),
        false => schedules.values().any(|schedule| !schedule.paused),
    };
    if !is_wanted || has_job_on_directories(state, name) || has_other_backup(state, name) {
        return None;
    }
    Some(DueJob {
        name: JOB,
        key: format!("{} {}", config.id, health.database.failover.as_ref()?.epoch),
        params: json!({
            "db_name": name,
            "backup_volume_name": archive.volume,
            "level": 0,
            RENEW: true,
        }),
        reason: "no backup can restore the newest commits".to_owned(),
        triggers: vec![Trigger::Event("problem".into(), None)],
        problem: None,
    })
}

fn has_other_backup(state: &State, database: &str) -> bool {
    let mut live = state.running.iter().chain(&state.waiting).map(|job| &state.jobs[job].record);
    live.any(|job| {
        &*job.name == JOB
            && job.parameters.get("db_name").is_some_and(|name| name == database)
            && !job.parameters.contains_key(RENEW)
    })
}
