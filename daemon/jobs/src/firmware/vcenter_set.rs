//! `vcenter_set`: registers a vCenter.

use super::shared_job_params;
use crate::devices::registry_edit::{self, DeviceRegistryEditSummary};
use crate::devices::shared_params;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::config_path::path;
use tiebeam_core::job_declaration::{JobDeclaration, Param, ParamType, Params};
use tiebeam_devices::device_config::check_name;
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_proto::RpcError;

pub(crate) static JOB: Job = Job {
    declaration: JobDeclaration {
        name: "vcenter_set",
        summary: "Register a vCenter, or change its fields",
        description: "Afterwards, run `vcenter_sync` to match the vCenter's hosts to devices.",
        params: &[
            Param::mandatory("name", ParamType::Line, "a name for the vCenter"),
            Param::optional(
                "address",
                ParamType::Line,
                "the host name or IP address, with an optional port",
            ),
            Param::optional(
                "credential",
                ParamType::Line,
                "a credential stored with credential_set",
            ),
            Param::optional(
                "pin",
                ParamType::Line,
                "the hash of the vCenter's public key, as sha256:… (default: the first key seen)",
            ),
        ],
        examples: &[r#"{"name": "vc1", "address": "vc1.example", "credential": "vc"}"#],
        locks: registry_edit::DECLARATION.locks,
        state_check: |state, _, params| registry_edit::check_edit(state, params, set_vcenter_entry),
        ..shared_job_params::MODIFY
    },
    run: |run| Box::pin(vcenter_set(run)),
};

fn set_vcenter_entry(
    registry: &mut DeviceRegistry,
    params: &Params,
) -> Result<DeviceRegistryEditSummary, RpcError> {
    let name = shared_params::str_param(params, "name");
    let text = |key: &str| Some(params.get(key)?.as_str()?.to_owned());
    check_name("name", name)?;
    let vcenter = registry.vcenters.entry(name.to_owned()).or_default();
    text("address").into_iter().for_each(|address| vcenter.address = address);
    text("credential").into_iter().for_each(|credential| vcenter.credential = credential);
    vcenter.pin = text("pin").or(vcenter.pin.take());
    Ok(DeviceRegistryEditSummary::from_names([name]))
}

async fn vcenter_set(run: Run) -> Result<Value, JobError> {
    let name = shared_params::str_param(run.params(), "name");
    let (registry, _) = registry_edit::edit_copy_and_track_reads(&run, set_vcenter_entry)?;
    let at = path(&["vcenters", name]);
    run.last_change_revision(&at);
    run.set_config(&at, json!(registry.vcenters.get(name)))?;
    Ok(Value::Null)
}
