//! The profile for Supermicro's X12 and later, based on its Redfish guide, bmclib and NVIDIA's
//! libredfish.

use super::{BmcVendorProfile, FirmwareTransferInputs, VendorDetectionResources};
use crate::check::sanitized_string;
use crate::firmware::bmc_inventory::{FirmwareInventoryItem, resource_id};
use serde_json::{Value, json};
use tiebeam_proto::phrases::NO_SUCH_TARGET;

/// The id prefixes of firmware copies that the BMC lists but maintains by itself.
const COPY_PREFIXES: [&str; 3] = ["Backup_", "Golden_", "Staging_"];

struct SupermicroVendorProfile;

pub fn detect_supermicro_profile(
    resources: VendorDetectionResources<'_>,
) -> Option<&'static dyn BmcVendorProfile> {
    let is_own =
        resources.is_made_by("Supermicro") || resources.has_manufacturer_prefix("Supermicro");
    is_own.then_some(&SupermicroVendorProfile)
}

impl BmcVendorProfile for SupermicroVendorProfile {
    fn name(&self) -> &'static str {
        "Supermicro"
    }

    fn add_oem_item_details(&self, _resource: &Value, item: &mut FirmwareInventoryItem) {
        item.is_fixed |= COPY_PREFIXES.iter().any(|copy| item.id.starts_with(copy));
    }

    fn build_update_target_parameters(
        &self,
        transfer: FirmwareTransferInputs<'_>,
    ) -> Result<Value, String> {
        let FirmwareTransferInputs { resources, item_path, allowed_targets, is_upload, .. } =
            transfer;
        let system = sanitized_string(&resources.system["@odata.id"]);
        let is_listed = !is_upload && allowed_targets.iter().any(|path| path == item_path);
        let target = match resource_id(item_path) {
            "BMC" if !is_listed => resources.manager_path(),
            "BIOS" if is_upload => system.map(|system| format!("{system}/Bios")),
            "BIOS" if !is_listed => system,
            _ => Some(item_path.to_owned()),
        };
        let target = target.ok_or_else(|| format!("the BMC names {NO_SUCH_TARGET}"))?;
        let mut parameters = json!({"Targets": [target]});
        if is_upload && resource_id(item_path) == "BMC" {
            // Preserve the BMC's settings and TLS key, or the BMC would be unreachable after the
            // update.
            let preserve = json!({"PreserveCfg": true, "PreserveSdr": true, "PreserveSsl": true});
            parameters["Oem"] = json!({"Supermicro": {"BMC": preserve}});
        }
        Ok(parameters)
    }
}
