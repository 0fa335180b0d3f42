//! `vcenter_remove`: unregisters a vCenter.

use super::options;
use crate::devices::params;
use crate::devices::registry_edit::{self, EditSummary};
use crate::{Job, JobError, Run};
use serde_json::Value;
use tiebeam_core::declaration::{Declaration, Param, ParamType, Params};
use tiebeam_core::path::path;
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_proto::RpcError;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "vcenter_remove",
        summary: "Remove a vCenter",
        description: "Fails if the `host` field of a device refers to the vCenter.",
        params: &[Param::mandatory("name", ParamType::Line, "the name of the vCenter")],
        examples: &[r#"{"name": "vc1"}"#],
        locks: registry_edit::DECLARATION.locks,
        state_check: |state, _, params| registry_edit::check_edit(state, params, remove),
        ..options::MODIFY
    },
    run: |run| Box::pin(vcenter_remove(run)),
};

fn remove(registry: &mut DeviceRegistry, params: &Params) -> Result<EditSummary, RpcError> {
    let name = params::text(params, "name");
    registry.vcenter_device("name", name)?;
    registry.vcenters.remove(name);
    registry_edit::check_unused(registry)?;
    Ok(EditSummary::from_names([name]))
}

async fn vcenter_remove(run: Run) -> Result<Value, JobError> {
    registry_edit::plan_edit(&run, remove)?;
    run.remove(&path(&["vcenters", params::text(run.params(), "name")]))?;
    Ok(Value::Null)
}
