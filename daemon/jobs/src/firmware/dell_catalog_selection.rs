//! Selects the firmware packages to import from a Dell catalog. The catalog covers all of Dell's
//! models and components, so only packages that match the inventory of a registered machine are
//! selected by default.

use super::{firmware_image_load, inventory};
use crate::{JobError, Run};
use std::collections::BTreeMap;
use tiebeam_devices::config::{BmcProtocol, Device, HardwareIdentity};
use tiebeam_devices::firmware::bmc_inventory::FirmwareInventoryItem;
use tiebeam_devices::firmware::image_store_protocol::DellCatalogImportOptions;
use tiebeam_devices::hostlist::compress_names;
use tiebeam_devices::probe_protocol::BmcComputerSystem;
use tiebeam_devices::registry::DeviceRegistry;

/// The vendor whose catalogs are supported.
const VENDOR: &str = "Dell";

/// Whether the device may be made by `VENDOR`. A device whose vendor is unknown also matches, so
/// that its inventory is polled.
fn may_be_dell_machine(device: &Device) -> bool {
    device.target.bmc.as_ref().is_some_and(|bmc| bmc.kind == BmcProtocol::Redfish)
        && device.target.is.maker.as_ref().is_none_or(|maker| maker.starts_with(VENDOR))
}

/// Builds the filter for catalog packages from the job's parameters and the registered machines.
pub async fn build_package_selection(run: &Run) -> Result<DellCatalogImportOptions, JobError> {
    let args = firmware_image_load::Args::read(run.params());
    let all = args.all;
    Ok(DellCatalogImportOptions {
        machines: if all { Vec::new() } else { poll_inventory_by_model(run).await? },
        models: args.models.to_vec(),
        all,
        tools: args.tools,
        download: args.download,
        is_dry_run: run.is_action_dry_run(),
    })
}

async fn poll_inventory_by_model(
    run: &Run,
) -> Result<Vec<(BmcComputerSystem, Vec<FirmwareInventoryItem>)>, JobError> {
    let registry = DeviceRegistry::from_config(&run.state().config);
    let devices = registry.devices.keys().filter_map(|name| registry.resolve_device(name).ok());
    let devices = Vec::from_iter(devices.filter(may_be_dell_machine));
    let mut by_model = BTreeMap::<_, (BmcComputerSystem, Vec<FirmwareInventoryItem>)>::new();
    let mut unread = Vec::new();
    for (device, polled) in
        devices.iter().zip(inventory::poll_fleet_firmware(run, &registry, &devices).await?)
    {
        let Ok(inventory::BmcFirmwarePollResult { system, firmware }) = polled else {
            unread.push(device.target.name.as_str());
            continue;
        };
        let is = HardwareIdentity { serial: None, uuid: None, ..system.is.clone() };
        let model = (system.system_id.clone(), is.model.clone());
        let (_, parts) =
            by_model.entry(model).or_insert((BmcComputerSystem { is, ..system }, Vec::new()));
        for FirmwareInventoryItem { software_id, pci, .. } in firmware.items {
            let part =
                FirmwareInventoryItem { software_id, pci, ..FirmwareInventoryItem::default() };
            if !parts.contains(&part) {
                parts.push(part);
            }
        }
    }
    if !unread.is_empty() {
        let text = "the BMC cannot be read, so nothing is loaded for its components; see `models`";
        run.warn(format!("{:.300}: {text}", compress_names(unread)));
    }
    Ok(by_model.into_values().collect())
}
