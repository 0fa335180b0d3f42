//! `db_state`: returns a database's state in one word.

use super::database_lookup;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::job::declaration::Declaration;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "db_state",
        summary: "Show whether a database runs",
        description: "Returns `running` if the database takes writes, `startup` if it should but \
            does not, `shutdown` while it stops, and `setup` when it is stopped.",
        ..database_lookup::READ
    },
    run: |run| Box::pin(db_state(run)),
};

async fn db_state(run: Run) -> Result<Value, JobError> {
    Ok(json!(database_lookup::database_handle_from_params(&run)?.health().await?.run_state()))
}
