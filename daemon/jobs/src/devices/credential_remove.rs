//! `credential_remove`: deletes a credential.

use super::registry_edit::{self, DeviceRegistryEditSummary};
use crate::framework::params::params;
use crate::{Job, JobError, Run};
use serde_json::Value;
use tiebeam_core::config::path::path;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_devices::registry::{DeviceRegistry, find_entry};
use tiebeam_proto::RpcError;

params! { struct Args<'a> {
    /// the name of the credential
    name: &'a str = mandatory(Line);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "credential_remove",
        group: "devices",
        summary: "Delete a credential for BMCs, ssh or programs",
        description: "Fails if a device, profile or program refers to the credential. A rollback \
            cannot restore the secret.",
        params: Args::PARAMS,
        examples: &[r#"{"name": "bmc-old"}"#],
        state_check: |state, _, params| registry_edit::check_edit(state, params, remove_credential),
        ..registry_edit::DECLARATION
    },
    run: |run| Box::pin(credential_remove(run)),
};

fn remove_credential(
    registry: &mut DeviceRegistry,
    params: &Params,
) -> Result<DeviceRegistryEditSummary, RpcError> {
    let name = Args::read(params).name;
    find_entry(&registry.credentials, ("name", "credential"), name)?;
    registry.credentials.remove(name);
    registry_edit::check_no_dangling_references(registry)?;
    Ok(DeviceRegistryEditSummary::from_names([name]))
}

async fn credential_remove(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    registry_edit::edit_copy_and_track_reads(&run, remove_credential)?;
    run.remove_config(&path(&["credentials", args.name]))?;
    Ok(Value::Null)
}
