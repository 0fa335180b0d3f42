//! `firmware_snapshot_delete`: forgets a snapshot.

use super::{firmware_snapshot_create, options, stored};
use crate::devices::given;
use crate::{Job, JobError, Run};
use serde_json::Value;
use tiebeam_core::declaration::{Declaration, Param, Type};
use tiebeam_core::path::path;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "firmware_snapshot_delete",
        summary: "Forget a snapshot of firmware versions",
        description: "The snapshot's images stay.",
        params: &[Param::must("name", Type::Line, "the snapshot")],
        examples: &[r#"{"name": "october"}"#],
        locks: |state, params| (firmware_snapshot_create::JOB.declaration.locks)(state, params),
        state_check: |state, _, params| stored::snapshot(state, params, "name").map(drop),
        ..options::MODIFY
    },
    run: |run| Box::pin(firmware_snapshot_delete(run)),
};

async fn firmware_snapshot_delete(run: Run) -> Result<Value, JobError> {
    stored::snapshot(&run.state(), run.params(), "name")?;
    run.remove(&path(&["firmware", "snapshots", given::text(run.params(), "name")]))
        .and(Ok(Value::Null))
}
