//! `credential_remove`: forgets a login.

use super::edit::{self, Edited};
use super::given;
use crate::{Job, JobError, Run};
use serde_json::Value;
use tiebeam_core::declaration::{Declaration, Param, Params, Type};
use tiebeam_core::path::path;
use tiebeam_devices::registry::{Registry, find};
use tiebeam_proto::RpcError;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "credential_remove",
        group: "devices",
        summary: "Forget a login for BMCs, ssh or programs",
        description: "A credential that a device, profile or program names is not removed. No \
                      rollback brings a secret back.",
        params: &[Param::must("name", Type::Line, "its name")],
        examples: &[r#"{"name": "bmc-old"}"#],
        state_check: |state, _, params| edit::check(state, params, remove),
        ..edit::DECLARATION
    },
    run: |run| Box::pin(credential_remove(run)),
};

fn remove(registry: &mut Registry, params: &Params) -> Result<Edited, RpcError> {
    let name = given::text(params, "name");
    find(&registry.credentials, ("name", "credential"), name)?;
    registry.credentials.remove(name);
    edit::check_unused(registry).and(Ok(Edited::of([name])))
}

async fn credential_remove(run: Run) -> Result<Value, JobError> {
    edit::plan(&run, remove)?;
    run.remove(&path(&["credentials", given::text(run.params(), "name")]))?;
    Ok(Value::Null)
}
