//! `db_start`: starts a database, and waits until it takes writes.

use super::database_lookup::{self, DB_NAME, TIMEOUT};
use super::db_set;
use crate::framework::params::params;
use crate::shared::database_handle::database_accepts_writes;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::job::declaration::Declaration;

params! { struct Args<'a> {
    db_name: &'a str = DB_NAME;
    timeout: Option<i64> = TIMEOUT;
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "db_start",
        summary: "Start a database",
        description: "Ends when the database takes writes, at once if it does already. An offline \
            node causes a warning, unless the election needs it.",
        params: Args::PARAMS,
        runs_on_full_disk: true,
        ..database_lookup::ACT
    },
    run: |run| Box::pin(db_start(run)),
};

async fn db_start(run: Run) -> Result<Value, JobError> {
    let database = database_lookup::database_handle_from_params(&run)?;
    database_lookup::ensure_initialized_and_not_held(&database).await?;
    let change = json!({"set": {"running": true, "stop_immediately": null}});
    db_set::run_db_set_job(&database, "start", change).await?;
    let health = database.wait_until("started", database_accepts_writes).await?;
    database_lookup::warn_about_offline_nodes(&run, &health);
    Ok(Value::Null)
}
