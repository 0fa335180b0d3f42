//! `device_remove`: unregisters devices.

use super::registry_edit::{self, DeviceRegistryEditSummary};
use super::shared_params::{self, DEVICES};
use crate::Job;
use crate::framework::params::{Strings, params};
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_devices::selector::Resolver;
use tiebeam_proto::RpcError;

params! { struct Args<'a> {
    devices: Strings<'a> = DEVICES;
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "device_remove",
        group: "devices",
        summary: "Remove devices from the registry",
        description: "The machines themselves are not affected. Older revisions keep their \
            entries, and `device_import` can restore them. Returns `{removed, summary}`.",
        params: Args::PARAMS,
        examples: &[r#"{"devices": "n[0003-0004]"}"#],
        state_check: |state, _, params| registry_edit::check_edit(state, params, remove_devices),
        ..registry_edit::DECLARATION
    },
    run: |run| Box::pin(registry_edit::apply_and_write_edit(run, "devices", remove_devices)),
};

pub(crate) fn check_not_held_by_job(registry: &DeviceRegistry, name: &str) -> Result<(), RpcError> {
    if registry.devices[name]["held"]["job"].is_string() {
        return Err(RpcError::invalid("devices", format!("a job holds {name}; see device_return")));
    }
    Ok(())
}

fn remove_devices(
    registry: &mut DeviceRegistry,
    params: &Params,
) -> Result<DeviceRegistryEditSummary, RpcError> {
    let names = Resolver::new(&registry.devices)
        .select_device_names(&shared_params::device_selectors(params))?;
    names.iter().try_for_each(|name| check_not_held_by_job(registry, name))?;
    registry.devices.retain(|name, _| !names.contains(name));
    Ok(DeviceRegistryEditSummary::from_names(names))
}
