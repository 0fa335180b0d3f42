//! The profile for AMI's MegaRAC, as found in Gigabyte's servers. It is based on HPE's Firmware
//! Action Service.

use super::{BmcVendorProfile, VendorDetectionResources};
use crate::check::sanitized_string;
use crate::firmware::bmc_task::{BmcTask, BmcTaskPhase};
use serde_json::Value;

const RUNNING: [&str; 4] = ["preparing", "downloading", "verifying", "flashing"];
const FAILURES: [&str; 3] = ["fail", "error", "abort"];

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
        let words = status.to_lowercase();
        let has_failed = FAILURES.iter().any(|word| words.contains(word));
        let phase = match words.as_str() {
            _ if has_failed => BmcTaskPhase::Failed,
            "completed" => BmcTaskPhase::Done,
            _ if RUNNING.iter().any(|word| words.starts_with(word)) => BmcTaskPhase::Running,
            _ => BmcTaskPhase::Failed,
        };
        // AMI publishes no list of its statuses, so an unknown one may not be a failure.
        Some(BmcTask {
            is_unclear: phase == BmcTaskPhase::Failed && !has_failed,
            ..BmcTask::from_update_service(service, phase, status)
        })
    }
}
