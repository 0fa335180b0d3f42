//! Confirms a firmware update: the machine is up again, and three polls report the same version.

use super::super::inventory::BmcFirmwarePollResult;
use super::super::out_of_service;
use super::super::poll_timer::FirmwarePollTimer;
use super::flash_state::FirmwareFlashState;
use super::restart;
use crate::JobError;
use crate::devices::action::quorum_guard;
use tiebeam_devices::firmware::bmc_task::BmcTaskPhase;
use tiebeam_devices::firmware::flash_outcome::{
    AGREEING_POLLS, ObservedFirmwareVersion, STALE_VERSION_POLLS,
};
use tiebeam_devices::probe_action_request::{BmcPowerAction, DeviceActionRequest};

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
            let detail =
                message.map(|detail| format!("; the BMC says: {detail}")).unwrap_or_default();
            Err(JobError::Failed(format!(
                "the version is still {}{detail}",
                operation.before.item.version
            )))
        }
        Some((ObservedFirmwareVersion::Other(what), _)) => Err(JobError::Indeterminate(what)),
        None => Err(JobError::Indeterminate("its power stays off".to_owned())),
    }
}

/// Waits until vCenter reconnects to a restarted ESXi host, at most for the device's boot timeout
/// (`up_s`). The job cannot test an ssh login on such a host, so it takes the reconnection as the
/// sign that the host has booted. Without this wait, the next firmware update could request a
/// shutdown that the booting host ignores.
pub async fn wait_for_vcenter_reconnect(
    operation: &FirmwareFlashState<'_>,
) -> Result<(), JobError> {
    let machine = operation.machine;
    if machine.device.entry.host.is_none() || !operation.was_down {
        return Ok(());
    }
    let wait = operation.start_poll_timer();
    let connected = async {
        while !wait.has_elapsed_seconds(machine.device.entry.boot_timeout_s())
            && !out_of_service::poll_vcenter_host(machine)
                .await?
                .is_some_and(|host| host.is_ok_and(|host| host.is_connected))
        {
            wait.report_progress_and_sleep(
                95,
                &format!("{}: vCenter does not reach it yet", machine.name()),
            )
            .await?;
        }
        Ok(())
    };
    machine.memoize("connected", connected).await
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
        return Ok(Some("its power is not on".to_owned()));
    }
    if operation.before.sight.is_up() {
        let status = operation.machine.probe_status().await?;
        if !status.is_up() {
            return Ok(Some("it is not up".to_owned()));
        }
        if operation.old_boot.is_some() && status.boot == operation.old_boot {
            return Ok(Some("its boot id is the one from before the restart".to_owned()));
        }
    }
    // Some BMCs report the same phase of the power-on self-test forever, so ignore the phase if it
    // is the same as before the update.
    let is_as_before = polled.system.starting == operation.before.seen.system.starting;
    Ok(if is_as_before { polled.firmware.busy_reason() } else { polled.busy_reason() })
}

/// Fails if a restarted cluster node stays down for longer than its boot timeout (`up_s`). The job
/// must not wait longer, because it holds the `nodes` lock, which `node_remove` needs to remove a
/// dead machine.
fn fail_if_node_boot_timed_out(
    operation: &FirmwareFlashState<'_>,
    downtime: FirmwarePollTimer<'_>,
    why: &str,
) -> Result<(), JobError> {
    let machine = operation.machine;
    let is_late = downtime.has_elapsed_seconds(machine.device.entry.boot_timeout_s());
    match is_late && operation.was_down && quorum_guard::affected_cluster_node(machine).is_some() {
        true => {
            Err(JobError::Indeterminate(format!("it is a cluster node, and up_s is over: {why}")))
        }
        false => Ok(()),
    }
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
            Some(why) if !is_writing => fail_if_node_boot_timed_out(operation, downtime, why)?,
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
