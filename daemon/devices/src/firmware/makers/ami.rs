//! AMI's MegaRAC, as in Gigabyte's servers. It follows HPE's Firmware Action Service.

use super::{Profile, Resources};
use crate::cell::text;
use crate::firmware::update_task::{Phase, Task};
use serde_json::Value;

struct Ami;

pub fn recognise(resources: Resources<'_>) -> Option<&'static dyn Profile> {
    let is_ami = resources.is_made_by("Ami") || resources.has_extension("AMIUpdateService");
    is_ami.then_some(&Ami)
}

impl Profile for Ami {
    fn name(&self) -> &'static str {
        "AMI"
    }

    fn service_task(&self, service: &Value) -> Option<Task> {
        let status =
            text(&service["Oem"]["AMIUpdateService"]["UpdateInformation"]["UpdateStatus"])?;
        let phase = match status.as_str() {
            "Completed" => Phase::Done,
            // Preparing, Downloading, VerifyingFirmware, Flashing.
            word if word.contains("ing") => Phase::Running,
            _ => Phase::Failed,
        };
        // AMI publishes no list of its words for a failure.
        Some(Task {
            is_unclear: phase == Phase::Failed,
            ..Task::of_service(service, phase, status)
        })
    }
}
