//! The profile for AMI's MegaRAC, as found in Gigabyte's servers. It is based on HPE's Firmware
//! Action Service.

use super::{RedfishResources, VendorProfile};
use crate::check_result::sanitized_string;
use crate::firmware::bmc_task::{BmcTask, TaskPhase};
use serde_json::Value;

struct Ami;

pub fn detect_ami_profile(resources: RedfishResources<'_>) -> Option<&'static dyn VendorProfile> {
    let is_ami = resources.is_made_by("Ami") || resources.has_oem_extension("AMIUpdateService");
    is_ami.then_some(&Ami)
}

impl VendorProfile for Ami {
    fn name(&self) -> &'static str {
        "AMI"
    }

    fn update_service_status(&self, service: &Value) -> Option<BmcTask> {
        let status = sanitized_string(
            &service["Oem"]["AMIUpdateService"]["UpdateInformation"]["UpdateStatus"],
        )?;
        let phase = match status.as_str() {
            "Completed" => TaskPhase::Done,
            // Preparing, Downloading, VerifyingFirmware, Flashing.
            word if word.contains("ing") => TaskPhase::Running,
            _ => TaskPhase::Failed,
        };
        // AMI does not document its failure statuses, so an unknown status is only a presumed
        // failure.
        Some(BmcTask {
            is_unclear: phase == TaskPhase::Failed,
            ..BmcTask::from_update_service(service, phase, status)
        })
    }
}
