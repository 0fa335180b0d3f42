//! The profile for Lenovo's XClarity Controller, based on its REST API guide and
//! python-redfish-lenovo.

use super::{BmcVendorProfile, FirmwareTransferInputs, VendorDetectionResources};
use serde_json::{Value, json};

struct XccVendorProfile;

pub fn detect_xcc_profile(
    resources: VendorDetectionResources<'_>,
) -> Option<&'static dyn BmcVendorProfile> {
    resources.is_made_by("Lenovo").then_some(&XccVendorProfile)
}

impl BmcVendorProfile for XccVendorProfile {
    fn name(&self) -> &'static str {
        "Lenovo XCC"
    }

    /// The XCC determines the update target from the image file, and flashes its primary bank by
    /// default.
    fn build_update_target_parameters(
        &self,
        transfer: FirmwareTransferInputs<'_>,
    ) -> Result<Value, String> {
        Ok(if transfer.item_path.trim_end_matches('/').ends_with("/BMC-Backup") {
            json!({"Targets": [transfer.item_path]})
        } else if transfer.is_upload {
            json!({"Targets": []})
        } else {
            json!({})
        })
    }
}
