//! Handles blades, which are devices that share one BMC. An update plan assigns the shared BMC's
//! update to a single blade.

use super::plan_rows::{FirmwarePlanRow, FirmwarePlanRowsByDevice};
use std::collections::BTreeMap;
use tiebeam_devices::config::Device;
use tiebeam_devices::firmware::image::FirmwareComponentKind;

/// The address of a device's BMC.
pub fn bmc_address(devices: &BTreeMap<String, Device>, name: &str) -> Option<String> {
    Some(devices.get(name)?.target.bmc.as_ref()?.address.to_string())
}

/// Whether this row of an update plan updates a BMC that several devices share.
pub fn updates_shared_bmc(row: &FirmwarePlanRow) -> bool {
    row.is_ready() && row.shared && row.component == FirmwareComponentKind::Bmc
}

/// Maps each blade to the neighboring blade that is planned to update their shared BMC.
pub fn map_blades_to_updating_blade(
    devices: &BTreeMap<String, Device>,
    rows: &FirmwarePlanRowsByDevice,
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
