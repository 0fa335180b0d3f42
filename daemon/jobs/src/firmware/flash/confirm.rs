//! Confirms an update: the machine is back, and three polls agree on its version.

use super::super::inventory::FirmwareStatus;
use super::super::maintenance;
use super::super::wait::PollTimer;
use super::operation::Operation;
use super::restart;
use crate::JobError;
use crate::devices::act::members;
use tiebeam_devices::act::{DeviceRequest, Power};
use tiebeam_devices::firmware::update_task::Phase;
use tiebeam_devices::firmware::write_outcome::{AGREEING_POLLS, LAG_POLLS, RunningVersion};

/// The version and the BMC's last message; `None` if the machine stays without power.
type Read = Option<(RunningVersion, Option<String>)>;

/// The image's version as the machine says it.
pub async fn confirm(operation: &Operation<'_>) -> Result<String, JobError> {
    let mut found = operation.machine.memoize("runs", read(operation, true)).await?;
    if found.is_none() {
        restart::request(operation, "revive", DeviceRequest::Power(Power::On)).await?;
        found = operation.machine.memoize("runs-revived", read(operation, false)).await?;
    }
    match found {
        Some((RunningVersion::New(version), _)) => Ok(version),
        Some((RunningVersion::Old, said)) => {
            let said = said.map(|said| format!("; the BMC says: {said}")).unwrap_or_default();
            Err(JobError::Failed(format!(
                "the version is still {}{said}",
                operation.before.item.version
            )))
        }
        Some((RunningVersion::Other(what), _)) => Err(JobError::Indeterminate(what)),
        None => Err(JobError::Indeterminate("its power stays off".to_owned())),
    }
}

/// Waits until a restarted host of a vCenter is connected again, for `up_s` at most. Such a host
/// has no login that could tell, and a machine that still boots misses the next shutdown.
pub async fn wait_for_vcenter(operation: &Operation<'_>) -> Result<(), JobError> {
    let machine = operation.machine;
    if machine.device.entry.host.is_none() || !operation.was_down {
        return Ok(());
    }
    let wait = operation.wait();
    let connected = async {
        while !wait.has_lasted_s(machine.device.entry.up_s())
            && !matches!(maintenance::host(machine).await?, Some(Ok(host)) if host.is_connected)
        {
            wait.pause(95, &format!("{}: vCenter does not reach it yet", machine.name())).await?;
        }
        Ok(())
    };
    machine.memoize("connected", connected).await
}

fn should_be_on(operation: &Operation<'_>) -> bool {
    operation.was_down || operation.before.seen.has_power("on")
}

/// The reason why a poll does not confirm the update yet. With ssh, only a new boot id proves a
/// restart.
async fn doubt(
    operation: &Operation<'_>,
    seen: &FirmwareStatus,
) -> Result<Option<String>, JobError> {
    if should_be_on(operation) && !seen.has_power("on") {
        return Ok(Some("its power is not on".to_owned()));
    }
    if operation.before.sight.is_up() {
        let sight = operation.machine.status().await?;
        if !sight.is_up() {
            return Ok(Some("it is not up".to_owned()));
        }
        if operation.old_boot.is_some() && sight.boot == operation.old_boot {
            return Ok(Some("its boot id is the one from before the restart".to_owned()));
        }
    }
    // Some BMCs stay at one step of the self-test for good.
    let is_as_before = seen.system.starting == operation.before.seen.system.starting;
    Ok(if is_as_before { seen.firmware.busy_reason() } else { seen.busy_reason() })
}

/// A member's restart holds the lock `nodes`, which `node_remove` needs if the machine is dead.
fn check_member(operation: &Operation<'_>, away: PollTimer<'_>, why: &str) -> Result<(), JobError> {
    let machine = operation.machine;
    let is_late = away.has_lasted_s(machine.device.entry.up_s());
    match is_late && operation.was_down && members::at_stake(machine).is_some() {
        true => Err(JobError::Indeterminate(format!("it is a member, and up_s is over: {why}"))),
        false => Ok(()),
    }
}

async fn read(operation: &Operation<'_>, may_revive: bool) -> Result<Read, JobError> {
    let wait = operation.wait();
    let mut powered = operation.wait();
    let mut away = operation.wait();
    let mut last = None;
    let mut agreeing = 0;
    let mut steady = operation.wait();
    // The BMC may forget the task before the version is certain.
    let mut own = None;
    loop {
        let seen = operation.poll().await?;
        let tasks = &seen.firmware.tasks;
        own =
            tasks.iter().find(|task| Some(&task.path) == operation.task.as_ref()).cloned().or(own);
        let is_writing = tasks.iter().any(|task| task.phase == Phase::Running);
        // Some BMCs keep the machine off while they write.
        if !seen.has_power("off") || is_writing {
            powered = operation.wait();
        } else if may_revive && should_be_on(operation) && powered.polls_elapsed(AGREEING_POLLS) {
            return Ok(None);
        }
        let doubt = doubt(operation, &seen).await?;
        match &doubt {
            Some(why) if !is_writing => check_member(operation, away, why)?,
            _ => away = operation.wait(),
        }
        let runs = operation.runs(&seen).filter(|_| doubt.is_none());
        if runs != last {
            (last, agreeing, steady) = (runs.clone(), 0, operation.wait());
        }
        let Some(runs) = runs else {
            operation
                .pause(wait, 75, doubt.as_deref().unwrap_or("its BMC lists no version"))
                .await?;
            continue;
        };
        agreeing += 1;
        let is_sure = matches!(runs, RunningVersion::New(_)) || steady.polls_elapsed(LAG_POLLS);
        if is_sure && agreeing >= AGREEING_POLLS && steady.has_lasted_s(operation.image.settle_s) {
            return Ok(Some((runs, own.map(|task| task.said))));
        }
        let apart = operation.wait();
        while !apart.polls_elapsed(1) {
            operation.pause(apart, 90, "its version is being confirmed").await?;
        }
    }
}
