//! `device_undefine`: removes a device profile, a program or an advice rule.

use super::device_define::{WHAT_PARAM, definition_section};
use super::registry_edit::{self, DeviceRegistryEditSummary};
use crate::framework::params::params;
use crate::{Job, JobError, Run};
use serde_json::Value;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_devices::registry::{DeviceRegistry, find_entry};
use tiebeam_proto::RpcError;

params! { struct Args<'a> {
    what: &'a str = WHAT_PARAM;
    /// the name of the definition
    name: &'a str = mandatory(Line);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "device_undefine",
        group: "devices",
        summary: "Remove a profile, a program or an advice rule",
        description: "Fails if a device or a profile needs the definition.",
        params: Args::PARAMS,
        examples: &[r#"{"what": "profile", "name": "r750"}"#],
        state_check: |state, _, params| registry_edit::check_edit(state, params, remove_definition),
        ..registry_edit::DECLARATION
    },
    run: |run| Box::pin(device_undefine(run)),
};

async fn device_undefine(run: Run) -> Result<Value, JobError> {
    registry_edit::apply_and_write_edit(
        run.clone(),
        definition_section(run.params())?,
        remove_definition,
    )
    .await
}

fn remove_definition(
    registry: &mut DeviceRegistry,
    params: &Params,
) -> Result<DeviceRegistryEditSummary, RpcError> {
    let args = Args::read(params);
    let name = args.name;
    let entries = registry_edit::section_entries(registry, definition_section(params)?);
    find_entry(entries, ("name", args.what), name)?;
    entries.remove(name);
    registry_edit::check_no_dangling_references(registry)?;
    Ok(DeviceRegistryEditSummary::from_names([name]))
}
