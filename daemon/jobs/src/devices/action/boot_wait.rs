//! Decides whether a machine is back after a reboot, a reinstallation or a firmware update: it
//! shows the signs of life, and passes the own checks, that it did before.

use super::action_context::DeviceActionContext;
use super::poll_timer::PollTimer;
use super::vcenter;
use crate::JobError;
use crate::devices::required_checks::unmet_requirements;
use tiebeam_devices::check::kind::CheckKind;
use tiebeam_devices::own_checks;
use tiebeam_devices::polled_machine_status::MachinePowerAndBootStatus;
use tiebeam_devices::probe_protocol::{BmcComputerSystem, DeviceProbeOperation};
use tiebeam_devices::signs_of_life::{Sign, Signs};

/// `None` if the device has no vCenter, or that cannot be asked.
pub(super) async fn is_connected(
    machine: &DeviceActionContext<'_>,
) -> Result<Option<bool>, JobError> {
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

/// The device's own checks that pass now.
pub async fn passing_checks(machine: &DeviceActionContext<'_>) -> Result<Vec<CheckKind>, JobError> {
    let entry = &machine.device.entry;
    let mut checks = own_checks::of(entry);
    if !checks.is_empty() {
        let report = machine.probe_once(DeviceProbeOperation::Checks, &checks).await?;
        checks.retain(|check| own_checks::failure(entry, &report, check).is_none());
    }
    Ok(checks)
}

/// Describes the first check of `before` or `require` that fails now. A check that the device no
/// longer has does not count.
pub async fn failing_check(
    machine: &DeviceActionContext<'_>,
    before: &[CheckKind],
    require: &[String],
) -> Result<Option<String>, JobError> {
    let entry = &machine.device.entry;
    let mut checks = own_checks::of(entry);
    checks.retain(|check| before.contains(check));
    if !checks.is_empty() {
        let report = machine.probe_once(DeviceProbeOperation::Checks, &checks).await?;
        if let Some(why) = checks.iter().find_map(|it| own_checks::failure(entry, &report, it)) {
            return Ok(Some(why));
        }
    }
    let devices = std::slice::from_ref(machine.device);
    let unmet = unmet_requirements(machine.run, machine.registry, devices, require).await?;
    Ok(unmet.into_values().next())
}

/// Waits up to `up_s` for these checks, and describes one that still fails. A job may call this
/// only once, because the result is recorded.
pub async fn wait_for_checks(
    machine: &DeviceActionContext<'_>,
    before: &[CheckKind],
    require: &[String],
) -> Result<Option<String>, JobError> {
    if before.is_empty() && require.is_empty() {
        return Ok(None);
    }
    let wait = PollTimer::new(machine);
    let poll = async {
        while let Some(why) = failing_check(machine, before, require).await? {
            if wait.has_elapsed_seconds(machine.device.entry.boot_timeout_s()) {
                return Ok(Some(why));
            }
            wait.report_progress_and_sleep(97, &format!("{}: {why}", machine.name())).await?;
        }
        Ok(None)
    };
    machine.memoize("checks", poll).await
}
