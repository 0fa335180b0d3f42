//! The profile for OpenBMC, based on bmcweb's `update_service.hpp`.

use super::{BmcVendorProfile, FirmwareTransferInputs, VendorDetectionResources};
use crate::firmware::bmc_inventory::resource_id;
use crate::firmware::bmc_task::{BmcTask, BmcTaskPhase};
use serde_json::{Value, json};

struct OpenBmcVendorProfile;

pub const PROFILE: &dyn BmcVendorProfile = &OpenBmcVendorProfile;

pub fn detect_openbmc_profile(
    resources: VendorDetectionResources<'_>,
) -> Option<&'static dyn BmcVendorProfile> {
    let is_bmcweb = resources.manager["Model"] == "OpenBmc"
        || resources.manager_path().is_some_and(|path| resource_id(&path) == "bmc");
    is_bmcweb.then_some(&OpenBmcVendorProfile)
}

fn is_bmc_image(item: &Value) -> bool {
    item["Description"] == "BMC image"
}

impl BmcVendorProfile for OpenBmcVendorProfile {
    fn name(&self) -> &'static str {
        "OpenBMC"
    }

    /// Returns every BMC image other than the manager's `ActiveSoftwareImage`. OpenBMC lists
    /// uploaded and previous images with the same description as the running image, so the
    /// description cannot tell them apart.
    fn inactive_item_paths(&self, manager: &Value, items: &[(String, Value)]) -> Vec<String> {
        let Some(active) = manager["Links"]["ActiveSoftwareImage"]["@odata.id"].as_str() else {
            return Vec::new();
        };
        let images = Vec::from_iter(items.iter().filter(|(_, item)| is_bmc_image(item)));
        let spare = images
            .iter()
            .filter(|(path, _)| images.len() > 1 && resource_id(path) != resource_id(active));
        spare.map(|(path, _)| path.clone()).collect()
    }

    /// Targets the Redfish `Manager` resource when a BMC image is uploaded, because every OpenBMC
    /// build accepts that target. In all other cases, the target is the inventory item.
    fn build_update_target_parameters(
        &self,
        transfer: FirmwareTransferInputs<'_>,
    ) -> Result<Value, String> {
        let manager = transfer.related_item_path().filter(|path| path.contains("/Managers/"));
        let manager = manager.filter(|_| transfer.is_upload);
        Ok(json!({"Targets": [manager.as_deref().unwrap_or(transfer.item_path)]}))
    }

    fn parse_task(&self, path: &str, resource: &Value) -> Option<BmcTask> {
        let mut task = BmcTask::from_resource(path, resource)?;
        if resource["TaskState"] == "Stopping"
            && BmcTask::last_message_id(resource).ends_with("TaskPaused")
        {
            task.set_phase(BmcTaskPhase::Staged);
        }
        Some(task)
    }
}
