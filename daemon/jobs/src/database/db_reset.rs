//! `db_reset`: replaces the data of a stopped database by an empty database.

use super::database_lookup::{self, DB_NAME, TIMEOUT, database_name};
use crate::data_volumes::VolumeRequester;
use crate::database_handle::DatabaseHandle;
use crate::{Job, JobError, Run};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tiebeam_core::database_failover::DatabaseFailoverStep;
use tiebeam_core::job_declaration::JobDeclaration;
use tiebeam_core::path_lock::JobPathLock;
use tiebeam_databases::database_config::directories_lock_path;
use tiebeam_databases::database_health::DatabaseHealth;
use tiebeam_databases::node_requests::{FirstInstanceOptions, VolumeOperation};

pub(crate) static JOB: Job = Job {
    declaration: JobDeclaration {
        name: "db_reset",
        summary: "Empty a stopped database",
        description: "Nodes, port, parameters and the password that Tiebeam last gave to `admin` \
            stay, and the database stays stopped. Each instance keeps its old data directory for \
            7 days.",
        params: &[DB_NAME, TIMEOUT],
        locks: |_, params| vec![JobPathLock::write(directories_lock_path(database_name(params)))],
        ..database_lookup::CHANGE
    },
    run: |run| Box::pin(db_reset(run)),
};

#[derive(Serialize, Deserialize)]
struct DatabaseResetPlan {
    /// The epoch in which the database was found stopped.
    epoch: u32,
    /// The node that gets the empty data directory.
    node: u32,
}

async fn plan_reset(database: &DatabaseHandle<'_>) -> Result<DatabaseResetPlan, JobError> {
    let health = database_lookup::changeable_health(database).await?;
    database_lookup::ensure_stopped(&health, "db_reset")?;
    let mut active = health.database.config.active.iter().copied();
    let Some(node) = active.find(|node| health.has_stopped(*node)) else {
        let why = database.describe(&health);
        return Err(JobError::Declined(format!("no active node can take the new data: {why}")));
    };
    let epoch = health.database.failover.as_ref().map_or(0, |state| state.epoch);
    Ok(DatabaseResetPlan { epoch, node })
}

async fn db_reset(run: Run) -> Result<Value, JobError> {
    let database = database_lookup::named_database(&run)?;
    let plan = run.memoize_across_reruns("plan", plan_reset(&database)).await?;
    let resolved = database_lookup::find_database(&run.state(), run.params())?;
    let job = run.job_id();
    let create = VolumeOperation::CreateInstance(FirstInstanceOptions {
        directory: resolved.directory_name(),
        job: job.clone(),
        version: resolved.config.version,
        database: resolved.name.clone(),
        admin_password: None,
        parameters: resolved.tuning_parameters(),
    });
    VolumeRequester::for_database(&run, &resolved).run_command("initdb", plan.node, create).await?;
    let seeded = DatabaseFailoverStep::Seeded { node: plan.node, timeline: 1, job: job.clone() };
    database.propose_step(plan.epoch, seeded).await?;
    let has_new_data = |health: &DatabaseHealth| {
        let state = health.database.failover.as_ref().filter(|state| state.seed == job);
        let started = || JobError::Conflict(format!("another job has started {}", database.name));
        let base = state.ok_or_else(started)?.base;
        Ok(health.status(plan.node).is_some_and(|status| status.data_base == base))
    };
    database.wait_until("taken its new data", has_new_data).await?;
    Ok(Value::Null)
}
