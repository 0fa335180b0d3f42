//! Registers the systems that `device_discover` found as devices.

use super::device_discover;
use crate::{JobError, Run};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use tiebeam_core::config::path::path;
use tiebeam_core::config::tree::merge_patch;
use tiebeam_devices::config::check_name;
use tiebeam_devices::hostlist::compress_names;
use tiebeam_devices::network_address::ValidatedNetworkAddress;
use tiebeam_devices::probe_protocol::BmcComputerSystem;
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_devices::selector::Resolver;

/// The output of `device_discover`.
#[derive(Serialize, Deserialize)]
pub(super) struct DeviceDiscoveryOutput {
    pub summary: String,
    pub systems: Vec<DiscoveredRedfishSystem>,
    /// The names of the newly registered devices, as a compressed host list.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub added: Option<String>,
    /// The scanned addresses grouped by result, and the reasons for failures.
    #[serde(flatten)]
    pub addresses: Map<String, Value>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct DiscoveredRedfishSystem {
    /// The address of the BMC.
    pub address: String,
    pub pin: Option<String>,
    /// The credential that the BMC has accepted.
    pub credential: Option<String>,
    /// The name under which the system is registered.
    pub device: Option<String>,
    #[serde(flatten)]
    pub details: BmcComputerSystem,
}

/// Registers each discovered system that is not a device yet.
pub(super) fn register_discovered_systems(
    run: &Run,
    output: &mut DeviceDiscoveryOutput,
) -> Result<(), JobError> {
    let args = device_discover::Args::read(run.params());
    run.depend_on(&path(&["devices"]));
    let mut registry = DeviceRegistry::from_config(&run.state().config);
    let rows = output.systems.clone();
    let mut added = Vec::new();
    let stored = registry.devices.clone();
    let taken = Resolver::new(&stored);
    for (at, row) in rows.iter().enumerate().filter(|(_, row)| row.device.is_none()) {
        let has_neighbours = rows.iter().filter(|other| other.address == row.address).count() > 1;
        let system = row.details.system.as_deref().filter(|_| has_neighbours);
        let name = expand_name_template(args.names.unwrap_or("bmc-{ip}"), row, system);
        if check_name("names", &name).is_err()
            || taken.canonical_name(&name).is_some()
            || added.contains(&name)
        {
            run.warn(format!(
                "{:?} is not added: the name {name:.80} is taken, or is none",
                row.address
            ));
            continue;
        }
        let bmc = json!({
            "kind": "redfish",
            "address": row.address,
            "credential": row.credential,
            "system": system,
        });
        let entry = json!({
            "profile": args.profile,
            "bmc": bmc,
            "pins": {"bmc": row.pin},
            "is": row.details.is,
        });
        let entry = merge_patch(None, &entry);
        run.set_config(&path(&["devices", &name]), entry.clone())?;
        registry.devices.insert(name.clone(), entry);
        output.systems[at].device = Some(name.clone());
        added.push(name);
    }
    output.summary = format!("{}; added {}", output.summary, added.len());
    if !added.is_empty() {
        output.added = Some(compress_names(added.iter().map(String::as_str)));
    }
    Ok(registry.validate()?)
}

/// Builds a device name from the template. A placeholder that the BMC's data cannot fill is left
/// in, which makes the name invalid.
fn expand_name_template(
    template: &str,
    row: &DiscoveredRedfishSystem,
    system: Option<&str>,
) -> String {
    let address = ValidatedNetworkAddress::parse(&row.address).unwrap_or_default();
    let name = template.replace("{ip}", &address.host.replace(':', "-"));
    let name = name.replace("{serial}", row.details.is.serial.as_deref().unwrap_or("{serial}"));
    system.map_or(name.clone(), |system| format!("{name}-{system}"))
}
