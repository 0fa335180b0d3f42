//! Finds and pins the ssh host key of a reinstalled machine.

use super::action_context::DeviceActionContext;
use crate::JobError;
use crate::framework::environment::{ChildJobOptions, ChildJobRequest};
use serde_json::json;
use tiebeam_core::config::path::path;
use tiebeam_devices::config::Device;
use tiebeam_devices::polled_machine_status::MachinePowerAndBootStatus;
use tiebeam_devices::probe_protocol::DeviceProbeOperation;

/// The device as it would be with this key pinned. `None` keeps its pin.
pub(super) fn device_with(device: &Device, key: Option<&String>) -> Device {
    let mut device = device.clone();
    device.target.pins.ssh = key.cloned().or(device.target.pins.ssh);
    device
}

/// The key that the machine shows, unless that is the pinned one.
pub(super) async fn fetch_new(
    machine: &DeviceActionContext<'_>,
) -> Result<Option<String>, JobError> {
    let mut unpinned = machine.device.clone();
    unpinned.target.bmc = None;
    let old = unpinned.target.pins.ssh.take();
    let report =
        machine.with_device(&unpinned).probe_once(DeviceProbeOperation::Trust, &[]).await?;
    Ok(report.pins.ssh.filter(|key| Some(key) != old.as_ref()))
}

/// In a network boot, repeats a rejected login with the key that the machine shows.
pub(super) async fn retry_with_new(
    machine: &DeviceActionContext<'_>,
    status: MachinePowerAndBootStatus,
) -> Result<MachinePowerAndBootStatus, JobError> {
    if !machine.call.boots_network || !status.is_ssh_login_or_key_rejected() {
        return Ok(status);
    }
    let Some(key) = Box::pin(fetch_new(machine)).await? else { return Ok(status) };
    let device = device_with(machine.device, Some(&key));
    let tried = machine.with_device(&device).probe_status().await?;
    // `login` stays an error, because the step `ssh` sends its command only to the pinned key.
    let login = tried.login.and(status.login);
    Ok(MachinePowerAndBootStatus { login, host_key: Some(key), ..tried })
}

/// Pins the key when the job ends ok.
pub(super) fn pin(machine: &DeviceActionContext<'_>, key: &str) -> Result<(), JobError> {
    let at = path(&["devices", machine.name()]);
    match machine.run.environment().latest_state().config.get(&at) {
        Some(_) => machine.run.set_config(&at.child("pins").child("ssh"), json!(key)),
        None => Ok(()),
    }
}

/// Pins the key by a child job, because a job that fails loses its own changes.
pub(super) async fn pin_despite_failure(
    machine: &DeviceActionContext<'_>,
    key: &str,
) -> Result<(), JobError> {
    let charged_permit = machine.current_job()?.record.permit();
    let options = ChildJobOptions { charged_permit, ..ChildJobOptions::default() };
    let params = json!({"device": machine.name(), "pin": key, "ssh": true});
    let child = ChildJobRequest::for_config_write("device_repin", params, &options);
    if machine.run.run_child_job_or_decline(child).await.is_err() {
        machine.warn("its new host key is not pinned; run device_trust with `replace: true`");
    }
    Ok(())
}
