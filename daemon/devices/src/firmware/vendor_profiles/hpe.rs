//! The profile for HPE's iLO 5 and later, based on HPE's ilorest and its API reference.

use super::{BmcVendorProfile, FirmwareTransferInputs, VendorDetectionResources};
use crate::check::sanitized_string;
use crate::firmware::bmc_inventory::FirmwareInventoryItem;
use crate::firmware::bmc_task::{BmcTask, BmcTaskPhase};
use crate::selector::json_array_strings;
use serde_json::{Value, json};

struct IloVendorProfile;

/// Recognises iLO by its OEM extension. HPE Cray EX controllers have the same manufacturer but lack
/// the extension.
pub fn detect_ilo_profile(
    resources: VendorDetectionResources<'_>,
) -> Option<&'static dyn BmcVendorProfile> {
    resources.has_oem_extension("Hpe").then_some(&IloVendorProfile)
}

impl BmcVendorProfile for IloVendorProfile {
    fn name(&self) -> &'static str {
        "HPE iLO"
    }

    /// `InPostDiscoveryComplete` does not count as a POST step, because a machine without HPE's
    /// agent stays in that state while its operating system runs.
    fn current_bios_post_step(&self, system: &Value) -> Option<String> {
        sanitized_string(&system["Oem"]["Hpe"]["PostState"])
            .filter(|state| ["Reset", "InPost"].contains(&&**state))
    }

    fn add_oem_item_details(&self, resource: &Value, item: &mut FirmwareInventoryItem) {
        let own = &resource["Oem"]["Hpe"];
        item.other_ids =
            json_array_strings(&own["Targets"]).take(16).map(crate::check::sanitize_line).collect();
        item.class = sanitized_string(&own["DeviceClass"]);
    }

    /// No target is sent, because an HPE package specifies its own targets.
    fn build_update_target_parameters(
        &self,
        transfer: FirmwareTransferInputs<'_>,
    ) -> Result<Value, String> {
        Ok(if transfer.is_upload { json!({"Targets": []}) } else { json!({}) })
    }

    fn parse_update_service_status(&self, service: &Value) -> Option<BmcTask> {
        let own = &service["Oem"]["Hpe"];
        let state = sanitized_string(&own["State"])?;
        let word = state.to_lowercase();
        let phase = match word.as_str() {
            "idle" => return None,
            "complete" | "completed" => BmcTaskPhase::Done,
            "uploading" | "verifying" | "writing" | "updating" | "progressing" | "backingup" => {
                BmcTaskPhase::Running
            }
            _ => BmcTaskPhase::Failed,
        };
        let is_unclear =
            phase == BmcTaskPhase::Failed && !["error", "rejected"].contains(&word.as_str());
        let message = match sanitized_string(&own["Result"]["MessageId"])
            .filter(|_| phase == BmcTaskPhase::Failed)
        {
            Some(result) => format!("{state}: {result}"),
            None => state,
        };
        Some(BmcTask { is_unclear, ..BmcTask::from_update_service(service, phase, message) })
    }
}
