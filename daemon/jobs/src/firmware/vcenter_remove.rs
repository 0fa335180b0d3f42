//! `vcenter_remove`: unregisters a vCenter.

use super::options;
use crate::devices::edit::{self, Edited};
use crate::devices::params;
use crate::{Job, JobError, Run};
use serde_json::Value;
use tiebeam_core::declaration::{Declaration, Param, ParamType, Params};
use tiebeam_core::path::path;
use tiebeam_devices::registry::Registry;
use tiebeam_proto::RpcError;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "vcenter_remove",
        summary: "Forget a vCenter",
        description: "A vCenter that the field `host` of a device names is not removed.",
        params: &[Param::mandatory("name", ParamType::Line, "its name")],
        examples: &[r#"{"name": "vc1"}"#],
        locks: edit::DECLARATION.locks,
        state_check: |state, _, params| edit::check(state, params, remove),
        ..options::MODIFY
    },
    run: |run| Box::pin(vcenter_remove(run)),
};

fn remove(registry: &mut Registry, params: &Params) -> Result<Edited, RpcError> {
    let name = params::text(params, "name");
    registry.vcenter("name", name)?;
    registry.vcenters.remove(name);
    edit::check_unused(registry)?;
    Ok(Edited::of([name]))
}

async fn vcenter_remove(run: Run) -> Result<Value, JobError> {
    edit::plan(&run, remove)?;
    run.remove(&path(&["vcenters", params::text(run.params(), "name")]))?;
    Ok(Value::Null)
}
