//! `db_reset`: replaces the data of a stopped database by an empty database.

use super::database_lookup::{self, DB_NAME, TIMEOUT};
use super::new_data::{self, SeedNode};
use crate::data_volumes::VolumeRequester;
use crate::database_handle::DatabaseHandle;
use crate::{Job, JobError, Run};
use serde_json::Value;
use tiebeam_core::job_declaration::JobDeclaration;
use tiebeam_databases::node_requests::{FirstInstanceOptions, VolumeOperation};

pub(crate) static JOB: Job = Job {
    declaration: JobDeclaration {
        name: "db_reset",
        summary: "Empty a stopped database",
        description: "Nodes, port, parameters and the password that Tiebeam last gave to `admin` \
            stay, and the database stays stopped. Each instance keeps its old data directory for \
            7 days.",
        params: &[DB_NAME, TIMEOUT],
        ..new_data::DECLARATION
    },
    run: |run| Box::pin(db_reset(run)),
};

async fn plan_reset(database: &DatabaseHandle<'_>) -> Result<SeedNode, JobError> {
    let health = database_lookup::changeable_health(database).await?;
    database_lookup::ensure_stopped(&health, "db_reset")?;
    SeedNode::choose(database, &health)
}

async fn db_reset(run: Run) -> Result<Value, JobError> {
    let database = database_lookup::named_database(&run)?;
    let seed = run.memoize_across_reruns("plan", plan_reset(&database)).await?;
    let resolved = database_lookup::find_database(&run.state(), run.params())?;
    let version = resolved.config.version;
    let options = FirstInstanceOptions::for_database(&resolved, run.job_id(), version);
    let create = VolumeOperation::CreateInstance(options);
    VolumeRequester::for_database(&run, &resolved).run_command("initdb", seed.node, create).await?;
    seed.install(&database, 1, version).await?;
    Ok(Value::Null)
}
