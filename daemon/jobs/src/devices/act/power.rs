//! Sets a device's power state. Success is decided by reading the state afterwards, never by the
//! BMC's response.

use super::device_handle::{
    DEVICE_POLICY, Delivery, DeviceHandle, RESTORE_POLICY, check_failure_error,
};
use super::output::ActionOutput;
use super::preconditions;
use crate::JobError;
use serde_json::{Value, json};
use tiebeam_devices::act::{DeviceRequest, PowerRequest};
use tiebeam_devices::check::Check;
use tiebeam_devices::check_result::Cell;
use tiebeam_devices::probe_protocol::SurveyKind;

/// Maximum number of requests for one power change, because busy BMCs drop some.
const REQUESTS_MAX: u32 = 5;

/// Performs `device_power` with on, off or soft_off.
pub(super) async fn set_power(
    machine: &DeviceHandle<'_>,
    to: PowerRequest,
    job_output: &mut ActionOutput,
) -> Result<(), JobError> {
    let entry = &machine.device.entry;
    job_output.by = Some(json!(machine.device.target.bmc.as_ref().map(|bmc| bmc.kind)));
    job_output.sent = Some(0);
    let before = async {
        let (master, power) = wait_for_power(machine, to, 0).await?;
        Ok((master, power.map_err(|failure| check_failure_error(&failure))?))
    };
    job_output.power = Some(machine.memoize("before", before).await?.1);
    // A second press of the power button could start a machine that has just gone down.
    let (attempts_max, wait_s) = if to == PowerRequest::SoftOff {
        (1, entry.up_s())
    } else {
        (REQUESTS_MAX, entry.down_s())
    };
    let mut last_message = String::new();
    for nth in 1..=attempts_max {
        if job_output.power_state() == to.as_str() {
            break;
        }
        let request = (DeviceRequest::Power(to), DEVICE_POLICY);
        let answer = machine
            .send(&format!("power-{nth}"), request, preconditions::check_before_send(machine))
            .await?;
        last_message = answer.message;
        if answer.sent == Delivery::NotSent {
            return Err(JobError::Failed(last_message));
        }
        job_output.sent = Some(nth);
        job_output.power = Some(Value::Null);
        let (_, power) =
            machine.memoize(&format!("after-{nth}"), wait_for_power(machine, to, wait_s)).await?;
        let unread = |failure| format!("the power cannot be read after the request: {failure}");
        job_output.power = Some(power.map_err(|failure| JobError::Indeterminate(unread(failure)))?);
        if answer.sent == Delivery::InDoubt && job_output.power_state() != to.as_str() {
            return Err(JobError::Indeterminate(last_message));
        }
    }
    match job_output.power_state() {
        power if power == to.as_str() => Ok(()),
        power => Err(JobError::Failed(format!("the power is still {power}; last {last_message}"))),
    }
}

/// Powers on a machine that the step `key` left off. Preconditions are not checked for this.
pub(super) async fn restore_power(machine: &DeviceHandle<'_>, key: &str) -> Result<(), JobError> {
    for nth in 1..=REQUESTS_MAX {
        let key = format!("{key}-on-{nth}");
        machine
            .send(
                &key,
                (DeviceRequest::Power(PowerRequest::On), RESTORE_POLICY),
                machine.sending_member(),
            )
            .await?;
        let read = wait_for_power(machine, PowerRequest::On, machine.device.entry.down_s());
        if machine.memoize(&key, read).await?.1 == Ok(json!("on")) {
            break;
        }
    }
    Ok(())
}

/// Polls the power state until it equals `to` or `wait_s` has passed. Returns the id of the master
/// that polled, and the last state.
async fn wait_for_power(
    machine: &DeviceHandle<'_>,
    to: PowerRequest,
    wait_s: u64,
) -> Result<(u32, Cell), JobError> {
    let began_s = machine.now_s();
    loop {
        let mut report = machine.poll(SurveyKind::Checks, &[Check::Power]).await?;
        if *report.value(&Check::Power) == to.as_str() || machine.now_s() >= began_s + wait_s {
            let power = report.cells.remove(&Check::Power).unwrap_or(Ok(Value::Null));
            return Ok((machine.run.master(), power));
        }
        machine.backoff(began_s).await?;
    }
}
