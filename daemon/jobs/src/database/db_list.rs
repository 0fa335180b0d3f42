//! `db_list`: lists the databases' names.

use crate::{Job, JobError, Run};
use serde_json::Value;
use tiebeam_core::job::declaration::Declaration;
use tiebeam_databases::config;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "db_list",
        group: "database",
        summary: "List the databases",
        description: "Returns the names of the databases.",
        everyone: true,
        ..Declaration::READ
    },
    run: |run| Box::pin(db_list(run)),
};

async fn db_list(run: Run) -> Result<Value, JobError> {
    Ok(config::databases(&run.state()).into_keys().collect())
}
