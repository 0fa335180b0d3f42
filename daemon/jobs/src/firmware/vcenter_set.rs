//! `vcenter_set`: registers a vCenter.

use super::shared_job_params;
use crate::devices::registry_edit::{self, DeviceRegistryEditSummary};
use crate::framework::params::params;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::config::path::path;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_devices::config::check_name;
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_proto::RpcError;

params! { struct Args<'a> {
    /// a name for the vCenter
    name: &'a str = mandatory(Line);
    /// the host name or IP address, with an optional port
    address: Option<&'a str> = optional(Line);
    /// a credential stored with credential_set
    credential: Option<&'a str> = optional(Line);
    /// the hash of the vCenter's public key, as sha256:… (default: the first key seen)
    pin: Option<&'a str> = optional(Line);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "vcenter_set",
        summary: "Register a vCenter, or change its fields",
        description: "Afterwards, run `vcenter_sync` to match the vCenter's hosts to devices.",
        params: Args::PARAMS,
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
    let name = Args::read(params).name;
    let args = Args::read(params);
    check_name("name", name)?;
    let vcenter = registry.vcenters.entry(name.to_owned()).or_default();
    args.address.map(str::to_owned).into_iter().for_each(|address| vcenter.address = address);
    args.credential
        .map(str::to_owned)
        .into_iter()
        .for_each(|credential| vcenter.credential = credential);
    vcenter.pin = args.pin.map(str::to_owned).or(vcenter.pin.take());
    Ok(DeviceRegistryEditSummary::from_names([name]))
}

async fn vcenter_set(run: Run) -> Result<Value, JobError> {
    let name = Args::read(run.params()).name;
    let (registry, _) = registry_edit::edit_copy_and_track_reads(&run, set_vcenter_entry)?;
    let at = path(&["vcenters", name]);
    run.depend_on(&at);
    run.set_config(&at, json!(registry.vcenters.get(name)))?;
    Ok(Value::Null)
}
