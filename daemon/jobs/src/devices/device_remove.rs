//! `device_remove`: unregisters devices.

use super::edit::{self, Edited};
use super::params::{self, DEVICES};
use crate::Job;
use tiebeam_core::declaration::{Declaration, Params};
use tiebeam_devices::registry::Registry;
use tiebeam_devices::select::Selector;
use tiebeam_proto::RpcError;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "device_remove",
        group: "devices",
        summary: "Take devices out of the registry",
        description: "Nothing is done to the machines. Older revisions keep their entries, and \
                      device_import can bring those back. Returns `{removed, summary}`.",
        params: &[DEVICES],
        examples: &[r#"{"devices": "n[0003-0004]"}"#],
        state_check: |state, _, params| edit::check(state, params, remove),
        ..edit::DECLARATION
    },
    run: |run| Box::pin(edit::run(run, "devices", remove)),
};

fn remove(registry: &mut Registry, params: &Params) -> Result<Edited, RpcError> {
    let names = Selector::new(&registry.devices).choose(&params::selectors(params))?;
    if let Some(name) = names.iter().find(|name| registry.devices[*name]["held"]["job"].is_string())
    {
        return Err(RpcError::invalid("devices", format!("a job holds {name}; see device_return")));
    }
    registry.devices.retain(|name, _| !names.contains(name));
    Ok(Edited::of(names))
}
