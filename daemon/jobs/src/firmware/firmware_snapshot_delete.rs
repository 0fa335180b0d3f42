//! `firmware_snapshot_delete`: deletes a firmware snapshot.

use super::{firmware_snapshot_create, options, references};
use crate::devices::params;
use crate::{Job, JobError, Run};
use serde_json::Value;
use tiebeam_core::declaration::{Declaration, Param, ParamType};
use tiebeam_core::path::path;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "firmware_snapshot_delete",
        summary: "Delete a snapshot of firmware versions",
        description: "The images that the snapshot refers to are kept.",
        params: &[Param::mandatory("name", ParamType::Line, "the name of the snapshot")],
        examples: &[r#"{"name": "october"}"#],
        locks: |state, params| (firmware_snapshot_create::JOB.declaration.locks)(state, params),
        state_check: |state, _, params| references::find_snapshot(state, params, "name").map(drop),
        ..options::MODIFY
    },
    run: |run| Box::pin(firmware_snapshot_delete(run)),
};

async fn firmware_snapshot_delete(run: Run) -> Result<Value, JobError> {
    references::find_snapshot(&run.state(), run.params(), "name")?;
    run.remove(&path(&["firmware", "snapshots", params::text(run.params(), "name")]))?;
    Ok(Value::Null)
}
