//! Reads a machine's signs of life, and waits for them after a reboot or a firmware update.

use super::action_context::DeviceActionContext;
use super::poll_timer::PollTimer;
use super::vcenter;
use crate::JobError;
use tiebeam_devices::check::kind::CheckKind;
use tiebeam_devices::polled_machine_status::MachinePowerAndBootStatus;
use tiebeam_devices::probe_protocol::{BmcComputerSystem, DeviceProbeOperation};
use tiebeam_devices::signs_of_life::{Sign, Signs};

/// `None` if the device has no vCenter, or that cannot be asked.
async fn is_connected(machine: &DeviceActionContext<'_>) -> Result<Option<bool>, JobError> {
    Ok(vcenter::poll_host(machine).await?.and_then(Result::ok).map(|host| host.is_connected))
}

/// All signs of life: those in these polls, and vCenter's.
pub async fn read_signs(
    machine: &DeviceActionContext<'_>,
    status: &MachinePowerAndBootStatus,
    system: &BmcComputerSystem,
) -> Result<Signs, JobError> {
    let mut signs = Signs::from_polls(Some(status), system);
    if !status.has_power_state("off") && is_connected(machine).await? == Some(true) {
        signs.0.insert(Sign::Vcenter);
    }
    Ok(signs)
}

/// The first of the signs `before` that the machine does not show now.
pub async fn missing_sign(
    machine: &DeviceActionContext<'_>,
    before: &Signs,
    system: &BmcComputerSystem,
) -> Result<Option<Sign>, JobError> {
    let mut status = None;
    if before.has(Sign::Ping) || before.has(Sign::Up) || machine.device.target.has_liveness_check()
    {
        status = Some(machine.probe_status().await?);
    }
    match before.first_missing(&Signs::from_polls(status.as_ref(), system)) {
        Some(Sign::Vcenter) if is_connected(machine).await? == Some(true) => Ok(None),
        missing => Ok(missing),
    }
}

/// Waits up to `up_s` for the signs `before`. Returns one that stays away.
pub async fn wait_for_signs(
    machine: &DeviceActionContext<'_>,
    before: &Signs,
) -> Result<Option<Sign>, JobError> {
    let entry = &machine.device.entry;
    let wait = PollTimer::new(machine);
    // vCenter needs up to a minute to notice that a host has gone down.
    let mut may_be_stale = before.has(Sign::Vcenter) && !before.shows_boot();
    loop {
        let report = machine.probe_once(DeviceProbeOperation::Machine, &[CheckKind::Bmc]);
        let system = report.await?.systems.pop().unwrap_or_default();
        let missing = missing_sign(machine, before, &system).await?;
        may_be_stale &= missing.is_none() && !wait.has_elapsed_seconds(entry.shutdown_timeout_s());
        let is_late = wait.has_elapsed_seconds(entry.boot_timeout_s());
        if is_late && missing == Some(Sign::Vcenter) && is_connected(machine).await?.is_none() {
            machine.warn("vCenter cannot be asked whether the host is back");
            return Ok(None);
        }
        if is_late || missing.is_none() && !may_be_stale {
            return Ok(missing);
        }
        let why = missing.map_or("vCenter has not noticed the restart", Sign::absence);
        wait.report_progress_and_sleep(95, &format!("{}: {why}", machine.name())).await?;
    }
}
