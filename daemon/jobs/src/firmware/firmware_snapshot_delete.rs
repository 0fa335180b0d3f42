//! `firmware_snapshot_delete`: deletes a firmware snapshot.

use super::{firmware_snapshot_create, image_and_plan_lookup, shared_job_params};
use crate::framework::params::params;
use crate::{Job, JobError, Run};
use serde_json::Value;
use tiebeam_core::config::path::path;
use tiebeam_core::job::declaration::Declaration;

params! { struct Args<'a> {
    /// the name of the snapshot
    name: &'a str = mandatory(Line);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "firmware_snapshot_delete",
        summary: "Delete a snapshot of firmware versions",
        description: "The images that the snapshot refers to are kept.",
        params: Args::PARAMS,
        examples: &[r#"{"name": "october"}"#],
        locks: |state, params| (firmware_snapshot_create::JOB.declaration.locks)(state, params),
        state_check: |state, _, params| {
            image_and_plan_lookup::find_snapshot(state, params, Args::name).map(drop)
        },
        ..shared_job_params::MODIFY
    },
    run: |run| Box::pin(firmware_snapshot_delete(run)),
};

async fn firmware_snapshot_delete(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    image_and_plan_lookup::find_snapshot(&run.state(), run.params(), Args::name)?;
    run.remove_config(&path(&["firmware", "snapshots", args.name]))?;
    Ok(Value::Null)
}
