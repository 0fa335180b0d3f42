//! Registers the systems that `device_discover` found as devices.

use crate::{JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::path::path;
use tiebeam_core::tree::merge_patch;
use tiebeam_devices::address::Address;
use tiebeam_devices::device_config::check_name;
use tiebeam_devices::hostlist::fold;
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_devices::select::DeviceSelector;

/// Registers each system in a discovery's output that is not a device yet.
pub(super) fn register_systems(run: &Run, output: &mut Value) -> Result<(), JobError> {
    run.revision_at(&path(&["devices"]));
    let mut registry = DeviceRegistry::from_config(&run.state().config);
    let rows = output["systems"].as_array().cloned().unwrap_or_default();
    let mut added = Vec::new();
    let stored = registry.devices.clone();
    let taken = DeviceSelector::new(&stored);
    for (at, row) in rows.iter().enumerate().filter(|(_, row)| row["device"].is_null()) {
        let has_neighbours =
            rows.iter().filter(|other| other["address"] == row["address"]).count() > 1;
        let system = row["system"].as_str().filter(|_| has_neighbours);
        let name = device_name(run.str_param("names").unwrap_or("bmc-{ip}"), row, system);
        if check_name("names", &name).is_err()
            || taken.canonical_name(&name).is_some()
            || added.contains(&name)
        {
            run.warn(format!(
                "{} is not added: the name {name:.80} is taken, or is none",
                row["address"]
            ));
            continue;
        }
        let is = Value::from_iter(
            ["maker", "model", "serial", "uuid"].map(|key| (key, row[key].clone())),
        );
        let bmc = json!({
            "kind": "redfish",
            "address": row["address"],
            "credential": row["credential"],
            "system": system,
        });
        let entry = json!({
            "profile": run.str_param("profile"),
            "bmc": bmc,
            "pins": {"bmc": row["pin"]},
            "is": is,
        });
        let entry = merge_patch(None, &entry);
        run.set(&path(&["devices", &name]), entry.clone())?;
        registry.devices.insert(name.clone(), entry);
        output["systems"][at]["device"] = json!(name);
        added.push(name);
    }
    output["summary"] =
        json!(format!("{}; added {}", output["summary"].as_str().unwrap_or_default(), added.len()));
    if !added.is_empty() {
        output["added"] = json!(fold(added.iter().map(String::as_str)));
    }
    Ok(registry.validate()?)
}

/// Builds a device name from the template. A placeholder that the BMC's data cannot fill is left
/// in, which makes the name invalid.
fn device_name(template: &str, row: &Value, system: Option<&str>) -> String {
    let address = Address::parse(row["address"].as_str().unwrap_or_default()).unwrap_or_default();
    let name = template.replace("{ip}", &address.host.replace(':', "-"));
    let name = name.replace("{serial}", row["serial"].as_str().unwrap_or("{serial}"));
    system.map_or(name.clone(), |system| format!("{name}-{system}"))
}
