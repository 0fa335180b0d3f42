//! `credential_remove`: deletes a credential.

use super::edit::{self, Edited};
use super::params;
use crate::{Job, JobError, Run};
use serde_json::Value;
use tiebeam_core::declaration::{Declaration, Param, ParamType, Params};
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
        params: &[Param::mandatory("name", ParamType::Line, "its name")],
        examples: &[r#"{"name": "bmc-old"}"#],
        state_check: |state, _, params| edit::check(state, params, remove),
        ..edit::DECLARATION
    },
    run: |run| Box::pin(credential_remove(run)),
};

fn remove(registry: &mut Registry, params: &Params) -> Result<Edited, RpcError> {
    let name = params::text(params, "name");
    find(&registry.credentials, ("name", "credential"), name)?;
    registry.credentials.remove(name);
    edit::check_unused(registry)?;
    Ok(Edited::of([name]))
}

async fn credential_remove(run: Run) -> Result<Value, JobError> {
    edit::plan(&run, remove)?;
    run.remove(&path(&["credentials", params::text(run.params(), "name")]))?;
    Ok(Value::Null)
}
