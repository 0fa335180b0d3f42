//! Returns a device to service after the job that has a hold (reservation) on the device has ended,
//! whatever the job's outcome.

use crate::features::DueJob;
use serde_json::json;
use tiebeam_core::State;
use tiebeam_history::cause::Trigger;
use tiebeam_jobs::framework::environment::TaskKind;

pub(super) struct JobHold {
    device: String,
    job: String,
}

/// The devices on which a job has a hold (reservation).
pub(super) fn devices_reserved_by_jobs(state: &State) -> impl Iterator<Item = JobHold> {
    state.config.children(&["devices"]).filter_map(|(device, entry)| {
        let job = entry.as_map()?.get("held")?.string_field("job")?;
        Some(JobHold { device: device.to_string(), job: job.to_owned() })
    })
}

impl JobHold {
    pub fn has_reserving_job_ended(&self, state: &State) -> bool {
        state.live_job(&self.job).is_none_or(|job| job.has_ended())
    }

    pub fn to_device_return_job(&self) -> DueJob {
        DueJob {
            name: "device_return",
            key: format!("{} {}", self.device, self.job),
            params: json!({"device": self.device, "after": self.job}),
            reason: format!("after job {}", self.job),
            triggers: vec![Trigger::Job(self.job.clone())],
            problem: Some((TaskKind::DeviceReturn, self.device.clone())),
        }
    }
}
