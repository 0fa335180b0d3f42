//! Confirms a firmware update: the machine is up again, and three polls report the same version.

use super::super::inventory::BmcFirmwarePollResult;
use super::flash_state::FirmwareFlashState;
use super::restart;
use super::write_image::LOST_TASK_KEY;
use crate::JobError;
use crate::devices::action::poll_timer::PollTimer;
use crate::devices::action::{boot_wait, quorum_guard};
use tiebeam_devices::firmware::bmc_task::{BmcTask, BmcTaskPhase};
use tiebeam_devices::firmware::flash_outcome::{
    AGREEING_POLLS, ObservedFirmwareVersion, STALE_VERSION_POLLS,
};
use tiebeam_devices::probe_action_request::{BmcPowerAction, DeviceActionRequest};
use tiebeam_devices::restart_detection::is_same_boot;
use tiebeam_devices::signs_of_life::Sign;

/// The key under which a job records the sign of life that has stayed away, if any.
const BACK_KEY: &str = "back";

/// The running version and the BMC's last message. `None` if the machine stays powered off.
type PolledFirmwareVersion = Option<(ObservedFirmwareVersion, Option<String>)>;

/// Waits until the machine runs the image, and returns the version that it reports.
pub async fn confirm_version(operation: &FirmwareFlashState<'_>) -> Result<String, JobError> {
    let mut found = operation.machine.memoize("runs", poll_stable_version(operation, true)).await?;
    if found.is_none() {
        restart::send_with_retry(
            operation,
            "revive",
            DeviceActionRequest::Power(BmcPowerAction::On),
        )
        .await?;
        found = operation
            .machine
            .memoize("runs-revived", poll_stable_version(operation, false))
            .await?;
    }
    match found {
        Some((ObservedFirmwareVersion::New(version), _)) => Ok(version),
        Some((ObservedFirmwareVersion::Old, message)) => {
            let said = message.map(|detail| format!("; the BMC says: {detail}"));
            let detail = said.or_else(|| describe_lost_task(operation)).unwrap_or_default();
            Err(JobError::Failed(format!(
                "the version is still {}{detail}",
                operation.before.item.version
            )))
        }
        Some((ObservedFirmwareVersion::Other(what), _)) => Err(JobError::Indeterminate(what)),
        None => Err(JobError::Indeterminate("its power stays off".to_owned())),
    }
}

fn describe_lost_task(operation: &FirmwareFlashState<'_>) -> Option<String> {
    let lost = operation.machine.run.environment().recorded_value(LOST_TASK_KEY)?;
    let BmcTask { percent, said, .. } = serde_json::from_value(lost).ok()?;
    let at = percent.map(|it| format!(" at {it} %")).unwrap_or_default();
    Some(format!("; the BMC's task vanished{at}, before it had ended. It last said: {said}"))
}

/// Waits for a restarted machine's signs of life and own checks, and says what stays away.
pub async fn wait_until_back(
    operation: &FirmwareFlashState<'_>,
) -> Result<Option<String>, JobError> {
    if !operation.image.restarts_host() {
        return Ok(None);
    }
    let device = operation.pinned_device();
    let machine = operation.machine.with_device(&device);
    let before = &operation.before.signs;
    let mut awaited = before.clone();
    // An ESXi host that was off must boot too, because it ignores a shutdown request until then.
    if device.entry.host.is_some() && operation.was_down {
        awaited.0.insert(Sign::Vcenter);
    }
    let wait = boot_wait::wait_for_signs(&machine, &awaited);
    match machine.memoize(BACK_KEY, wait).await?.filter(|sign| before.has(*sign)) {
        Some(sign) => Ok(Some(sign.absence().to_owned())),
        None => boot_wait::wait_for_checks(&machine, &operation.before.checks, &[]).await,
    }
}

fn should_be_powered_on(operation: &FirmwareFlashState<'_>) -> bool {
    operation.was_down || operation.before.seen.has_power_state("on")
}

/// The reason why a poll does not confirm the update yet. If the machine is reachable by ssh, only
/// a new boot id proves a restart.
async fn unconfirmed_reason(
    operation: &FirmwareFlashState<'_>,
    polled: &BmcFirmwarePollResult,
) -> Result<Option<String>, JobError> {
    if should_be_powered_on(operation) && !polled.has_power_state("on") {
        return Ok(Some(Sign::Power.absence().to_owned()));
    }
    let has_given_up = operation.machine.run.environment().recorded_value(BACK_KEY).is_some();
    if operation.before.sight.is_up() && !has_given_up {
        let status = operation.machine.probe_status().await?;
        if !status.is_up() {
            return Ok(Some(Sign::Up.absence().to_owned()));
        }
        if is_same_boot(operation.old_boot.as_ref(), status.boot.as_ref()) == Some(true) {
            return Ok(Some("its boot id is the one from before the restart".to_owned()));
        }
    }
    // Some BMCs report the same phase of the power-on self-test forever, so ignore the phase if it
    // is the same as before the update.
    let is_as_before = polled.system.starting == operation.before.seen.system.starting;
    Ok(if is_as_before { polled.firmware.busy_reason() } else { polled.busy_reason() })
}

/// Stops waiting for a restarted machine that stays down for longer than `up_s`, if its BMC is idle
/// and shows the new version. Any other machine may still be applying the image.
async fn check_boot_time(
    operation: &FirmwareFlashState<'_>,
    polled: &BmcFirmwarePollResult,
    downtime: PollTimer<'_>,
    why: &str,
) -> Result<(), JobError> {
    let machine = operation.machine;
    if !operation.was_down || !downtime.has_elapsed_seconds(machine.device.entry.boot_timeout_s()) {
        return Ok(());
    }
    // The job holds the `nodes` lock, which `node_remove` needs to remove a dead machine.
    if quorum_guard::affected_cluster_node(machine).is_some() {
        return Err(JobError::Indeterminate(format!(
            "it is a cluster node, and up_s is over: {why}"
        )));
    }
    let runs = operation.classify_running_version(polled);
    if why == Sign::Up.absence()
        && operation.image.restarts_host()
        && operation.before.signs.has(Sign::Up)
        && polled.busy_reason().is_none()
        && matches!(runs, Some(ObservedFirmwareVersion::New(_)))
    {
        machine.memoize(BACK_KEY, async { Ok(Some(Sign::Up)) }).await?;
    }
    Ok(())
}

async fn poll_stable_version(
    operation: &FirmwareFlashState<'_>,
    may_power_on: bool,
) -> Result<PolledFirmwareVersion, JobError> {
    let wait = operation.start_poll_timer();
    let mut powered = operation.start_poll_timer();
    let mut downtime = operation.start_poll_timer();
    let mut last = None;
    let mut agreeing = 0;
    let mut steady = operation.start_poll_timer();
    // Remember the BMC task of this update, because the BMC may delete it before the version is
    // confirmed.
    let mut own_task = None;
    loop {
        let polled = operation.poll_bmc().await?;
        let tasks = &polled.firmware.tasks;
        own_task = tasks
            .iter()
            .find(|task| Some(&task.path) == operation.task.as_ref())
            .cloned()
            .or(own_task);
        let is_writing = tasks.iter().any(|task| task.phase == BmcTaskPhase::Running);
        // The timer `powered` detects a machine that stays off and needs a power-on request.
        // Restart the timer while the BMC writes firmware, because some BMCs keep the power off
        // during a write.
        if !polled.has_power_state("off") || is_writing {
            powered = operation.start_poll_timer();
        } else if may_power_on
            && should_be_powered_on(operation)
            && powered.has_elapsed_poll_intervals(AGREEING_POLLS)
        {
            return Ok(None);
        }
        let doubt = unconfirmed_reason(operation, &polled).await?;
        match &doubt {
            Some(why) if !is_writing => check_boot_time(operation, &polled, downtime, why).await?,
            _ => downtime = operation.start_poll_timer(),
        }
        let runs = operation.classify_running_version(&polled).filter(|_| doubt.is_none());
        if runs != last {
            (last, agreeing, steady) = (runs.clone(), 0, operation.start_poll_timer());
        }
        let Some(runs) = runs else {
            operation
                .sleep_until_next_poll(
                    wait,
                    75,
                    doubt.as_deref().unwrap_or("its BMC lists no version"),
                )
                .await?;
            continue;
        };
        agreeing += 1;
        let is_sure = matches!(runs, ObservedFirmwareVersion::New(_))
            || steady.has_elapsed_poll_intervals(STALE_VERSION_POLLS);
        if is_sure
            && agreeing >= AGREEING_POLLS
            && steady.has_elapsed_seconds(operation.image.settle_s)
        {
            return Ok(Some((runs, own_task.map(|task| task.said))));
        }
        let apart = operation.start_poll_timer();
        while !apart.has_elapsed_poll_intervals(1) {
            operation.sleep_until_next_poll(apart, 90, "its version is being confirmed").await?;
        }
    }
}
