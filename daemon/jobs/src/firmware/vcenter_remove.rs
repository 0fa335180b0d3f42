//! `vcenter_remove`: unregisters a vCenter.

use super::shared_job_params;
use crate::devices::registry_edit::{self, DeviceRegistryEditSummary};
use crate::framework::params::params;
use crate::{Job, JobError, Run};
use serde_json::Value;
use tiebeam_core::config::path::path;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_proto::RpcError;

params! { struct Args<'a> {
    /// the name of the vCenter
    name: &'a str = mandatory(Line);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "vcenter_remove",
        summary: "Remove a vCenter",
        description: "Fails if the `host` field of a device refers to the vCenter.",
        params: Args::PARAMS,
        examples: &[r#"{"name": "vc1"}"#],
        locks: registry_edit::DECLARATION.locks,
        state_check: |state, _, params| {
            registry_edit::check_edit(state, params, remove_vcenter_entry)
        },
        ..shared_job_params::MODIFY
    },
    run: |run| Box::pin(vcenter_remove(run)),
};

fn remove_vcenter_entry(
    registry: &mut DeviceRegistry,
    params: &Params,
) -> Result<DeviceRegistryEditSummary, RpcError> {
    let name = Args::read(params).name;
    registry.vcenter_as_device("name", name)?;
    registry.vcenters.remove(name);
    registry_edit::check_no_dangling_references(registry)?;
    Ok(DeviceRegistryEditSummary::from_names([name]))
}

async fn vcenter_remove(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    registry_edit::edit_copy_and_track_reads(&run, remove_vcenter_entry)?;
    run.remove_config(&path(&["vcenters", args.name]))?;
    Ok(Value::Null)
}
