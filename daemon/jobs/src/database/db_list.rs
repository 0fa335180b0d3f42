//! `db_list`: returns an empty list, because this version manages no databases.

use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::job_declaration::JobDeclaration;

pub(crate) static JOB: Job = Job {
    declaration: JobDeclaration {
        name: "db_list",
        group: "database",
        summary: "List the databases",
        description: "Returns an empty list, because this version manages no databases. The job \
            exists because clients written for ConfD call it first.",
        everyone: true,
        ..JobDeclaration::READ
    },
    run: |run| Box::pin(db_list(run)),
};

async fn db_list(_: Run) -> Result<Value, JobError> {
    Ok(json!([]))
}
