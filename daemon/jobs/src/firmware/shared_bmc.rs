//! Blades are devices that share one BMC. A plan assigns the update of that BMC to one of them.

use super::plan_format::{PlanRow, PlanRows};
use std::collections::BTreeMap;
use tiebeam_devices::device_config::Device;
use tiebeam_devices::firmware::image::Component;

/// The address of a device's BMC.
pub fn bmc_address(devices: &BTreeMap<String, Device>, name: &str) -> Option<String> {
    Some(devices.get(name)?.target.bmc.as_ref()?.address.to_string())
}

/// Whether a row updates the BMC of several devices.
pub fn updates_shared_bmc(row: &PlanRow) -> bool {
    row.is_ready() && row.shared && row.component == Component::Bmc
}

/// Maps each blade to the other blade whose plan rows update their shared BMC.
pub fn bmc_updater_by_blade(
    devices: &BTreeMap<String, Device>,
    rows: &PlanRows,
) -> BTreeMap<String, String> {
    let carrying = rows.iter().filter(|(_, rows)| rows.iter().any(updates_shared_bmc));
    let by_bmc = BTreeMap::from_iter(
        carrying.filter_map(|(name, _)| Some((bmc_address(devices, name)?, name))),
    );
    let with_carrier = |name: &String| {
        let carrier =
            by_bmc.get(&bmc_address(devices, name)?).filter(|carrier| **carrier != name)?;
        Some((name.clone(), (*carrier).clone()))
    };
    rows.keys().filter_map(with_carrier).collect()
}
