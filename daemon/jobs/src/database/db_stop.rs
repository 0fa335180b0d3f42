//! `db_stop`: stops a database, and waits until no instance can acknowledge a commit.

use super::database_lookup::{self, DB_NAME, TIMEOUT};
use super::db_set;
use crate::database_handle::ensure_running_is;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::job_declaration::{JobDeclaration, Param, ParamType};
use tiebeam_databases::agent_protocol::InstanceRole;
use tiebeam_databases::database_health::{DatabaseHealth, DatabaseRunState};

pub(crate) static JOB: Job = Job {
    declaration: JobDeclaration {
        name: "db_stop",
        summary: "Stop a database",
        description: "Stops the primary and then the standbys, which ends all sessions and \
            empties unlogged tables. An offline node causes a warning, unless its instance could \
            still acknowledge commits. Then the job waits for it.",
        params: &[
            DB_NAME,
            TIMEOUT,
            Param::optional(
                "force",
                ParamType::Bool,
                "skip the checkpoint; the next start replays the WAL (default: false)",
            ),
        ],
        ..database_lookup::ACT
    },
    run: |run| Box::pin(db_stop(run)),
};

fn has_stopped(health: &DatabaseHealth) -> Result<bool, JobError> {
    ensure_running_is(health, false)?;
    let is_settled = |node: &u32| {
        health.has_stopped(*node)
            || matches!(health.role(*node), InstanceRole::Offline | InstanceRole::Failed)
    };
    Ok(health.run_state() == DatabaseRunState::Setup && health.instances.keys().all(is_settled))
}

async fn db_stop(run: Run) -> Result<Value, JobError> {
    let database = database_lookup::named_database(&run)?;
    database_lookup::changeable_health(&database).await?;
    let immediately = run.bool_param("force", false).then_some(true);
    let change = json!({"set": {"running": false, "stop_immediately": immediately}});
    db_set::run_as_child(&database, "stop", change).await?;
    let health = database.wait_until("stopped", has_stopped).await?;
    database_lookup::warn_about_offline_nodes(&run, &health);
    Ok(Value::Null)
}
