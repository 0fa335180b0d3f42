//! The profile for AMI's MegaRAC, as found in Gigabyte's servers. It is based on HPE's Firmware
//! Action Service.

use super::{BmcVendorProfile, VendorDetectionResources};
use crate::check_result::sanitized_string;
use crate::firmware::bmc_task::{BmcTask, BmcTaskPhase};
use serde_json::Value;

struct AmiVendorProfile;

pub fn detect_ami_profile(
    resources: VendorDetectionResources<'_>,
) -> Option<&'static dyn BmcVendorProfile> {
    let is_ami = resources.is_made_by("Ami") || resources.has_oem_extension("AMIUpdateService");
    is_ami.then_some(&AmiVendorProfile)
}

impl BmcVendorProfile for AmiVendorProfile {
    fn name(&self) -> &'static str {
        "AMI"
    }

    fn parse_update_service_status(&self, service: &Value) -> Option<BmcTask> {
        let status = sanitized_string(
            &service["Oem"]["AMIUpdateService"]["UpdateInformation"]["UpdateStatus"],
        )?;
        let phase = match status.as_str() {
            "Completed" => BmcTaskPhase::Done,
            // The statuses of a running update all contain "ing": Preparing, Downloading,
            // VerifyingFirmware, Flashing.
            word if word.contains("ing") => BmcTaskPhase::Running,
            _ => BmcTaskPhase::Failed,
        };
        // Any unknown status was mapped to `Failed` above. Mark such a failure as unclear, because
        // AMI does not document which statuses mean failure.
        Some(BmcTask {
            is_unclear: phase == BmcTaskPhase::Failed,
            ..BmcTask::from_update_service(service, phase, status)
        })
    }
}
