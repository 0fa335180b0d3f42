//! `device_release`: releases the holds (reservations) on devices.

use super::result_summary::MultiDeviceResultSummary;
use super::shared_params::{self, DEVICES};
use crate::framework::params::{Strings, params};
use crate::{Job, JobError, Run};
use serde_json::Value;
use tiebeam_core::config::path::path;
use tiebeam_core::feature_level;
use tiebeam_core::job::declaration::Declaration;
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_devices::registry::DeviceRegistry;

params! { struct Args<'a> {
    devices: Strings<'a> = DEVICES;
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "device_release",
        group: "devices",
        summary: "Release the holds on devices",
        description: "Releases the holds of other users as well as your own. Returns the host \
            lists `{released, kept, summary}`.",
        params: Args::PARAMS,
        examples: &[r#"{"devices": "n0017"}"#],
        locks: |_, _| vec![PathLock::write("devices")],
        state_check: shared_params::check_device_selectors,
        since_level: feature_level::ACTS,
        ..Declaration::MODIFY
    },
    run: |run| Box::pin(device_release(run)),
};

async fn device_release(run: Run) -> Result<Value, JobError> {
    run.depend_on(&path(&["devices"]));
    let mut tally = MultiDeviceResultSummary::default();
    for device in shared_params::selected_devices(
        &DeviceRegistry::from_config(&run.state().config),
        run.params(),
    )? {
        let name = &device.target.name;
        if let Some(hold) = device.entry.held.as_ref().filter(|hold| hold.job.is_some()) {
            return Err(JobError::Declined(format!("{name} is {hold}; device_return ends that")));
        }
        if device.entry.held.is_some() {
            run.remove_config(&path(&["devices", name, "held"]))?;
        }
        tally.add_device(device.entry.held.map_or("kept", |_| "released"), name);
    }
    Ok(tally.to_job_output())
}
