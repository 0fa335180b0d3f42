//! Sets a device's power state. Success is decided by reading the state afterwards, never by the
//! BMC's response.

use super::action_context::{
    DEVICE_POLICY, DeviceActionContext, DeviceRequestDeliveryStatus, RESTORE_POLICY,
    failed_check_to_job_error,
};
use super::action_result::DeviceActionOutput;
use super::preconditions;
use crate::JobError;
use serde_json::{Value, json};
use tiebeam_devices::check::CheckResult;
use tiebeam_devices::check::kind::CheckKind;
use tiebeam_devices::probe_action_request::{BmcPowerAction, DeviceActionRequest};
use tiebeam_devices::probe_protocol::DeviceProbeOperation;

/// Maximum number of times that one power request is sent. Retries are needed because a busy BMC
/// may drop a request.
const REQUESTS_MAX: u32 = 5;

/// Performs `device_power` with on, off or soft_off.
pub(super) async fn set_power(
    machine: &DeviceActionContext<'_>,
    to: BmcPowerAction,
    job_output: &mut DeviceActionOutput,
) -> Result<(), JobError> {
    let entry = &machine.device.entry;
    job_output.by = Some(json!(machine.device.target.bmc.as_ref().map(|bmc| bmc.kind)));
    job_output.sent = Some(0);
    let before = async {
        let (master, power) = wait_for_power_state(machine, to, 0).await?;
        Ok((master, power.map_err(|failure| failed_check_to_job_error(&failure))?))
    };
    job_output.power = Some(machine.memoize("before", before).await?.1);
    // Send a soft power-off only once. It acts like a press of the power button, so a second
    // request could start a machine that has just shut down.
    let (attempts_max, wait_s) = if to == BmcPowerAction::SoftOff {
        (1, entry.boot_timeout_s())
    } else {
        (REQUESTS_MAX, entry.shutdown_timeout_s())
    };
    let mut last_message = String::new();
    for nth in 1..=attempts_max {
        if job_output.power_state() == to.resulting_power_state() {
            break;
        }
        let request = (DeviceActionRequest::Power(to), DEVICE_POLICY);
        let answer = machine
            .send_at_most_once(
                &format!("power-{nth}"),
                request,
                preconditions::prepare_send_and_choose_node(machine),
            )
            .await?;
        last_message = answer.message;
        if answer.sent == DeviceRequestDeliveryStatus::NotSent {
            return Err(JobError::Failed(last_message));
        }
        job_output.sent = Some(nth);
        job_output.power = Some(Value::Null);
        let (_, power) = machine
            .memoize(&format!("after-{nth}"), wait_for_power_state(machine, to, wait_s))
            .await?;
        let unread = |failure| format!("the power cannot be read after the request: {failure}");
        job_output.power = Some(power.map_err(|failure| JobError::Indeterminate(unread(failure)))?);
        if answer.sent == DeviceRequestDeliveryStatus::InDoubt
            && job_output.power_state() != to.resulting_power_state()
        {
            return Err(JobError::Indeterminate(last_message));
        }
    }
    match job_output.power_state() {
        power if power == to.resulting_power_state() => Ok(()),
        power => Err(JobError::Failed(format!("the power is still {power}; last {last_message}"))),
    }
}

/// Powers on a machine that a step of a reboot's escalation ladder left off, without checking
/// preconditions. `key` identifies that step among the job's memoized values.
pub(super) async fn power_back_on(
    machine: &DeviceActionContext<'_>,
    key: &str,
) -> Result<(), JobError> {
    for nth in 1..=REQUESTS_MAX {
        let key = format!("{key}-on-{nth}");
        machine
            .send_at_most_once(
                &key,
                (DeviceActionRequest::Power(BmcPowerAction::On), RESTORE_POLICY),
                machine.choose_sender_node(),
            )
            .await?;
        let read = wait_for_power_state(
            machine,
            BmcPowerAction::On,
            machine.device.entry.shutdown_timeout_s(),
        );
        if machine.memoize(&key, read).await?.1 == Ok(json!("on")) {
            break;
        }
    }
    Ok(())
}

/// Polls the power state until it equals `to` or `wait_s` has passed. Returns the id of the master
/// that polled, and the last state.
pub(super) async fn wait_for_power_state(
    machine: &DeviceActionContext<'_>,
    to: BmcPowerAction,
    wait_s: u64,
) -> Result<(u32, CheckResult), JobError> {
    let began_s = machine.now_s();
    loop {
        let mut report =
            machine.probe_once(DeviceProbeOperation::Checks, &[CheckKind::Power]).await?;
        if *report.value_of_check(&CheckKind::Power) == to.resulting_power_state()
            || machine.now_s() >= began_s + wait_s
        {
            let power = report.cells.remove(&CheckKind::Power).unwrap_or(Ok(Value::Null));
            return Ok((machine.run.master_node_id(), power));
        }
        machine.backoff(began_s).await?;
    }
}
