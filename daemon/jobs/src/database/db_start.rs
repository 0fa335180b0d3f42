//! `db_start`: starts a database, and waits until it takes writes.

use super::db_set;
use super::lookup_and_wait::{self, DB_NAME, TIMEOUT};
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::job_declaration::JobDeclaration;
use tiebeam_databases::database_health::{DatabaseHealth, DatabaseRunState};

pub(crate) static JOB: Job = Job {
    declaration: JobDeclaration {
        name: "db_start",
        summary: "Start a database",
        description: "Ends when the database takes writes, at once if it does already. An offline \
            node causes a warning, unless the election needs it.",
        params: &[DB_NAME, TIMEOUT],
        ..lookup_and_wait::ACT
    },
    run: |run| Box::pin(db_start(run)),
};

/// Declines the job for a database that is held or has no data. Returns the database's id.
pub(super) async fn changeable_database_id(run: &Run) -> Result<String, JobError> {
    let health = lookup_and_wait::named_health(run).await?;
    let database = &health.database;
    if database.is_held() || database.failover.is_none() {
        let problems = health.problems(&run.state());
        let why = problems.first().map_or("", String::as_str);
        return Err(JobError::Declined(format!("{}: {why}", database.name)));
    }
    Ok(database.config.id.clone())
}

/// Whether the database takes writes. Fails if another job has stopped it.
pub(super) fn takes_writes(health: &DatabaseHealth) -> Result<bool, JobError> {
    lookup_and_wait::ensure_running_is(health, true)?;
    // An older status may come from a primary that `db_stop` is about to stop.
    let is_current = health.primary().is_none_or(|(_, s)| s.revision >= health.database.revision);
    Ok(is_current && health.run_state() == DatabaseRunState::Running)
}

async fn db_start(run: Run) -> Result<Value, JobError> {
    let id = changeable_database_id(&run).await?;
    let change = json!({"set": {"running": true, "stop_immediately": null}});
    db_set::run_as_child(&run, "start", &id, change).await?;
    let health = lookup_and_wait::wait_until(&run, &id, "started", takes_writes).await?;
    lookup_and_wait::warn_about_offline_nodes(&run, &health);
    Ok(Value::Null)
}
