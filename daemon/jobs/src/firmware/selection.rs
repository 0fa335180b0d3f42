//! Chooses the packages of a catalog. A maker's catalog covers all its models and all parts
//! that they can have, so the registered machines' own inventories decide.

use super::inventory;
use crate::{JobError, Run};
use std::collections::BTreeMap;
use tiebeam_devices::entry::{Device, MachineIdentity, Protocol};
use tiebeam_devices::firmware::image_requests::Selection;
use tiebeam_devices::firmware::inventory::Item;
use tiebeam_devices::hostlist::fold;
use tiebeam_devices::probe_protocol::System;
use tiebeam_devices::registry::Registry;

/// The maker whose catalogs are read.
const MAKER: &str = "Dell";

/// A device whose maker was never noted has to be asked.
fn may_be_of_maker(device: &Device) -> bool {
    device.target.bmc.as_ref().is_some_and(|bmc| bmc.kind == Protocol::Redfish)
        && device.target.is.maker.as_ref().is_none_or(|maker| maker.starts_with(MAKER))
}

/// The selection that the job's parameters and the registered machines make.
pub async fn of(run: &Run) -> Result<Selection, JobError> {
    let all = run.flag("all", false);
    Ok(Selection {
        machines: if all { Vec::new() } else { machines(run).await? },
        models: run.texts("models"),
        all,
        tools: run.flag("tools", false),
        download: run.flag("download", false),
        is_dry_run: run.is_preview(),
    })
}

async fn machines(run: &Run) -> Result<Vec<(System, Vec<Item>)>, JobError> {
    let registry = Registry::of(&run.state().config);
    let devices = registry.devices.keys().filter_map(|name| registry.device(name).ok());
    let devices = Vec::from_iter(devices.filter(may_be_of_maker));
    let mut by_model = BTreeMap::<_, (System, Vec<Item>)>::new();
    let mut unread = Vec::new();
    for (device, seen) in devices.iter().zip(inventory::all(run, &registry, &devices).await?) {
        let Ok(inventory::FirmwareStatus { system, firmware }) = seen else {
            unread.push(device.target.name.as_str());
            continue;
        };
        let is = MachineIdentity { serial: None, uuid: None, ..system.is.clone() };
        let model = (system.system_id.clone(), is.model.clone());
        let (_, parts) = by_model.entry(model).or_insert((System { is, ..system }, Vec::new()));
        for Item { software_id, pci, .. } in firmware.items {
            let part = Item { software_id, pci, ..Item::default() };
            if !parts.contains(&part) {
                parts.push(part);
            }
        }
    }
    if !unread.is_empty() {
        let text = "the BMC cannot be read, so nothing is loaded for its parts; see `models`";
        run.warn(format!("{:.300}: {text}", fold(unread)));
    }
    Ok(by_model.into_values().collect())
}
