//! Sets a device's power state. Success is decided by reading the state afterwards, never by the
//! BMC's response.

use super::device_handle::{Delivery, DeviceHandle, REQUEST, RESTORING, check_failure};
use super::preconditions;
use crate::JobError;
use serde_json::{Value, json};
use tiebeam_devices::act::{DeviceRequest, Power};
use tiebeam_devices::cell::Cell;
use tiebeam_devices::check::Check;
use tiebeam_devices::probe_protocol::SurveyKind;

/// Requests for one change: busy BMCs drop some.
const REQUESTS_MAX: u32 = 5;

/// The act of `device_power` with on, off or soft_off.
pub(super) async fn to(
    machine: &DeviceHandle<'_>,
    to: Power,
    job_output: &mut Value,
) -> Result<(), JobError> {
    let entry = &machine.device.entry;
    *job_output = json!({"by": machine.device.target.bmc.as_ref().map(|bmc| bmc.kind), "sent": 0});
    let before = async {
        let (master, power) = watch(machine, to, 0).await?;
        Ok((master, power.map_err(|failure| check_failure(&failure))?))
    };
    job_output["power"] = machine.memoize("before", before).await?.1;
    // A second press of the power button could start a machine that has just gone down.
    let (most, wait_s) =
        if to == Power::SoftOff { (1, entry.up_s()) } else { (REQUESTS_MAX, entry.down_s()) };
    let mut said = String::new();
    for nth in 1..=most {
        if job_output["power"] == to.as_str() {
            break;
        }
        let request = (DeviceRequest::Power(to), REQUEST);
        let answer =
            machine.send(&format!("power-{nth}"), request, preconditions::gate(machine)).await?;
        said = answer.said;
        if answer.sent == Delivery::Nothing {
            return Err(JobError::Failed(said));
        }
        (job_output["sent"], job_output["power"]) = (json!(nth), Value::Null);
        let (_, power) =
            machine.memoize(&format!("after-{nth}"), watch(machine, to, wait_s)).await?;
        let unread = |failure| format!("the power cannot be read after the request: {failure}");
        job_output["power"] = power.map_err(|failure| JobError::Indeterminate(unread(failure)))?;
        if answer.sent == Delivery::InDoubt && job_output["power"] != to.as_str() {
            return Err(JobError::Indeterminate(said));
        }
    }
    match job_output["power"].as_str().unwrap_or_default() {
        power if power == to.as_str() => Ok(()),
        power => Err(JobError::Failed(format!("the power is still {power}; last {said}"))),
    }
}

/// Powers on a machine that the step `key` left off. No precondition blocks that.
pub(super) async fn back_on(machine: &DeviceHandle<'_>, key: &str) -> Result<(), JobError> {
    for nth in 1..=REQUESTS_MAX {
        let key = format!("{key}-on-{nth}");
        machine
            .send(&key, (DeviceRequest::Power(Power::On), RESTORING), machine.sending_member())
            .await?;
        let read = watch(machine, Power::On, machine.device.entry.down_s());
        if machine.memoize(&key, read).await?.1 == Ok(json!("on")) {
            break;
        }
    }
    Ok(())
}

/// Reads the power until it is the wanted one or the time is over; with the master that read it.
async fn watch(
    machine: &DeviceHandle<'_>,
    to: Power,
    wait_s: u64,
) -> Result<(u32, Cell), JobError> {
    let began_s = machine.now_s();
    loop {
        let mut seen = machine.poll(SurveyKind::Checks, &[Check::Power]).await?;
        if *seen.value(&Check::Power) == to.as_str() || machine.now_s() >= began_s + wait_s {
            let power = seen.cells.remove(&Check::Power).unwrap_or(Ok(Value::Null));
            return Ok((machine.run.master(), power));
        }
        machine.pause(began_s).await?;
    }
}
