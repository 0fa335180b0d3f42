//! Runs a site-defined program for a device, and pins the new host key after a reinstallation.

use super::action_context::{DEVICE_POLICY, DeviceActionContext, DeviceRequestDeliveryStatus};
use super::action_params::SharedArgs;
use super::action_result::DeviceActionOutput;
use super::{host_key, preconditions};
use crate::JobError;
use serde_json::json;
use tiebeam_core::device_action_state::DeviceCommandExecutionFlags;
use tiebeam_devices::check;
use tiebeam_devices::probe_action_request::DeviceActionRequest;
use tiebeam_devices::restart_detection::is_same_boot;
use tiebeam_devices::site_program::SiteProgramRunLocation;

/// Number of trailing bytes of the program's output that the job's result includes. The command's
/// record in the job history holds more.
const OUTPUT_BYTES: usize = 2000;
/// A timeline shows only the beginning of a longer error, and the cause is at its end.
const ERROR_BYTES: usize = 200;

/// Performs `device_run` on one device.
pub(super) async fn run_device_program(
    machine: &DeviceActionContext<'_>,
    name: &str,
    job_output: &mut DeviceActionOutput,
) -> Result<(), JobError> {
    let program = machine.registry.find_device_action_program("program", name)?;
    let words = program.bind(SharedArgs::read(machine.run.params()).with)?;
    let rekeys = program.rekeys && machine.device.target.ssh.is_some();
    let is_on_device = program.on == SiteProgramRunLocation::Device;
    let mut boot = None;
    if rekeys {
        boot = machine.memoize("sight", machine.probe_status()).await?.boot;
    }
    // Send the request with `expires: false`. The program's effects are unknown, so the job must
    // not assume that the program has ended just because the request's deadline has passed.
    let request = (
        DeviceActionRequest::Program { program, words },
        DeviceCommandExecutionFlags { expires: false, ..DEVICE_POLICY },
    );
    let answer = machine
        .send_at_most_once("run", request, preconditions::prepare_send_and_choose_node(machine))
        .await;
    // A cancel ends only the ssh connection.
    let was_cut =
        answer.as_ref().map_or(true, |it| it.sent == DeviceRequestDeliveryStatus::Partial);
    job_output.may_still_run = is_on_device
        && was_cut
        && machine.run.stop_reason().is_some()
        && machine.current_job()?.has_logged_device_request();
    let answer = answer?;
    job_output.by = Some(json!(name));
    job_output.output = Some(check::tail(&answer.output, OUTPUT_BYTES));
    job_output.may_still_run |=
        answer.output.trim_end().ends_with(tiebeam_proto::phrases::MAY_STILL_RUN);
    match answer.sent {
        DeviceRequestDeliveryStatus::Complete if rekeys => repin_host_key(machine, boot).await,
        DeviceRequestDeliveryStatus::Complete => Ok(()),
        DeviceRequestDeliveryStatus::InDoubt => Err(JobError::Indeterminate(answer.message)),
        DeviceRequestDeliveryStatus::NotSent => Err(JobError::Failed(answer.message)),
        DeviceRequestDeliveryStatus::Partial => {
            Err(JobError::Failed(check::tail(&answer.message, ERROR_BYTES)))
        }
    }
}

pub(super) async fn repin_host_key(
    machine: &DeviceActionContext<'_>,
    boot: Option<String>,
) -> Result<(), JobError> {
    let began_s = machine.memoize_cluster_time("rekeying").await?;
    let key = machine.memoize("host-key", wait_for_new_host_key(machine, boot, began_s)).await?;
    match key {
        Some(key) => host_key::pin(machine, &key)?,
        None => machine.run.warn(format!("{} has shown no new host key", machine.name())),
    }
    Ok(())
}

/// Polls until the device presents an ssh host key other than the pinned key, and returns the new
/// key. Returns `None` on timeout, or if the machine restarts with its old key.
async fn wait_for_new_host_key(
    machine: &DeviceActionContext<'_>,
    boot: Option<String>,
    began_s: u64,
) -> Result<Option<String>, JobError> {
    loop {
        if let Some(key) = host_key::fetch_new(machine).await? {
            return Ok(Some(key));
        }
        let now = machine.probe_status().await?.boot;
        if now.is_some() && is_same_boot(boot.as_ref(), now.as_ref()) != Some(true)
            || machine.now_s() >= began_s + machine.device.entry.boot_timeout_s()
        {
            return Ok(None);
        }
        machine.backoff(began_s).await?;
    }
}
