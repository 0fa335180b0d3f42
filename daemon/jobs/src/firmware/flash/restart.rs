//! Restarts a machine or its BMC to activate new firmware. The restart never escalates to a harder
//! reset, which could cut the power during a write.

use super::super::inventory::{self, BmcFirmwarePollResult};
use super::super::preconditions;
use super::flash_state::{FirmwareFlashState, parse_update_response};
use super::write_image;
use crate::JobError;
use crate::devices::action::action_context::{
    DEVICE_POLICY, DeviceActionContext, DeviceRequestDeliveryStatus, DeviceRequestResult,
};
use crate::devices::action::{gentle_step, preconditions as acts, quorum_guard};
use tiebeam_devices::firmware::bmc_inventory::FirmwarePollDepth;
use tiebeam_devices::firmware::bmc_task::{BmcTask, BmcTaskPhase};
use tiebeam_devices::firmware::flash_outcome::{AGREEING_POLLS, ObservedFirmwareVersion};
use tiebeam_devices::firmware::image::FirmwareRestartKind;
use tiebeam_devices::polled_machine_status::MachinePowerAndBootStatus;
use tiebeam_devices::probe_action_request::{
    BmcFirmwareUpdateOperation, BmcPowerAction, DeviceActionRequest,
};
use tiebeam_devices::reboot_escalation_step::RebootEscalationStep;
use tiebeam_devices::restart_detection::is_same_boot;
use tiebeam_proto::Outcome;

/// Prefix of the error for a task that failed after its write appeared to be complete.
const TASK_FAILED: &str = "the BMC has given the image up";
/// Maximum number of attempts for a request that was certainly not sent.
const TRIES: u32 = 3;

/// Requests a restart if one is needed, and waits until the machine has gone down.
pub async fn restart_if_needed(operation: &mut FirmwareFlashState<'_>) -> Result<(), JobError> {
    match Box::pin(perform_restart(operation)).await {
        // The restart was declined. An image that is staged (waiting in the BMC to be written at
        // the next restart) is removed from the BMC by the caller. An image that is already written
        // cannot be removed, so the error message warns that the next restart activates it.
        Err(error) if error.outcome() == Outcome::Declined && !operation.was_down => {
            let then = if operation.is_staged { "" } else { "; the next restart runs it" };
            Err(JobError::Failed(format!(
                "the image is in the BMC, but its restart is declined ({error}){then}"
            )))
        }
        ended => ended,
    }
}

async fn perform_restart(operation: &mut FirmwareFlashState<'_>) -> Result<(), JobError> {
    let machine = operation.machine;
    let kind = operation.image.required_restart();
    if kind == FirmwareRestartKind::None && operation.is_staged {
        return Err(JobError::failed(
            "the BMC asks for a restart, and the image says `restart: none`",
        ));
    }
    if operation.image.restart_if_staged && !operation.is_staged {
        return Ok(());
    }
    if kind == FirmwareRestartKind::Host
        && operation.applies_immediately()
        && operation.before.seen.firmware.restarts_host_itself
    {
        return await_auto_restart(operation).await;
    }
    let needed = machine.memoize("restart", wait_until_restart_ready(operation)).await;
    if matches!(&needed, Err(JobError::Failed(why)) if why.starts_with(TASK_FAILED)) {
        operation.is_staged = false;
    }
    let Some(status) = needed? else {
        operation.is_staged = false;
        return Ok(());
    };
    if kind == FirmwareRestartKind::Bmc {
        let answer = send_with_retry(
            operation,
            "restart",
            DeviceActionRequest::Update(BmcFirmwareUpdateOperation::RestartBmc),
        )
        .await?;
        if answer.sent == DeviceRequestDeliveryStatus::NotSent
            || parse_update_response(&answer).is_accepted() == Some(false)
        {
            return Err(restart_refused_error(
                "the BMC's restart is refused",
                &parse_update_response(&answer).said,
            ));
        }
        operation.is_staged = false;
        return Ok(());
    }
    let is_off = status.has_power_state("off") && kind != FirmwareRestartKind::Outlet
        || shut_down_or_reboot(operation, &status).await?;
    (operation.was_down, operation.is_staged, operation.old_boot) = (true, false, status.boot);
    operation.may_go_down = false;
    if is_off {
        send_with_retry(operation, "on", DeviceActionRequest::Power(BmcPowerAction::On)).await?;
        operation.may_be_off = false;
    }
    Ok(())
}

/// Waits until no BMC task is staged (waiting for a restart) any more. Used for a BMC that restarts
/// the machine by itself.
async fn await_auto_restart(operation: &mut FirmwareFlashState<'_>) -> Result<(), JobError> {
    let machine = operation.machine;
    operation.may_go_down = true;
    let has_begun = async {
        let wait = operation.start_poll_timer();
        while operation
            .poll_bmc()
            .await?
            .firmware
            .tasks
            .iter()
            .any(|task| task.phase == BmcTaskPhase::Staged)
        {
            if wait.has_elapsed_seconds(machine.device.entry.boot_timeout_s()) {
                return Ok(false);
            }
            operation.sleep_until_next_poll(wait, 65, "its BMC restarts it").await?;
        }
        Ok(true)
    };
    if !machine.memoize("restarts-itself", has_begun).await? {
        let why = "the image is in the BMC, which has not restarted the machine yet";
        return Err(JobError::Indeterminate(why.to_owned()));
    }
    operation.was_down = true;
    operation.is_staged = false;
    operation.may_go_down = false;
    Ok(())
}

fn restart_refused_error(what: &str, message: &str) -> JobError {
    JobError::Failed(format!("the image is in the BMC, but {what} ({message})"))
}

/// Waits until the machine is ready for its restart, and returns its status. Returns `None` if no
/// restart is needed.
async fn wait_until_restart_ready(
    operation: &FirmwareFlashState<'_>,
) -> Result<Option<MachinePowerAndBootStatus>, JobError> {
    let image = operation.image;
    let before = &operation.before.sight;
    let wait = operation.start_poll_timer();
    while !wait.has_elapsed_seconds(image.wait_s) {
        operation.sleep_until_next_poll(wait, 60, "waits before the restart (wait_s)").await?;
    }
    while image.required_restart() != FirmwareRestartKind::None {
        let polled = operation.poll_bmc().await?;
        fail_if_bmc_task_failed(operation, &polled)?;
        let is_starting = polled.system.starting.is_some()
            && polled.system.starting != operation.before.seen.system.starting
            && !wait.has_elapsed_seconds(operation.machine.device.entry.boot_timeout_s());
        let is_new = matches!(
            operation.classify_running_version(&polled),
            Some(ObservedFirmwareVersion::New(_))
        ) && polled.firmware.busy_reason().is_none();
        let state = if polled.firmware.tasks.iter().any(|task| task.phase == BmcTaskPhase::Running)
        {
            "its BMC writes"
        } else if image.required_restart() == FirmwareRestartKind::Bmc {
            match () {
                () if is_new && image.restart.is_none()
                    || operation.accepted_bmc_pin().is_some() =>
                {
                    break;
                }
                () if wait.has_elapsed_poll_intervals(AGREEING_POLLS) => {
                    return Ok(Some(before.clone()));
                }
                () => "its BMC may restart by itself",
            }
        } else {
            let status = operation.machine.probe_status().await?;
            let has_restarted =
                is_same_boot(before.boot.as_ref(), status.boot.as_ref()) == Some(false);
            let is_done = has_restarted && image.required_restart() == FirmwareRestartKind::Host
                || before.has_power_state("off")
                    && image.required_restart() != FirmwareRestartKind::Outlet;
            match () {
                () if is_new && is_done => break,
                () if status.has_power_state("off") => return Ok(Some(status)),
                () if is_starting && !status.is_up() => "it is in its self-test",
                () if status.has_power_state("on") && (status.is_up() || !before.is_up()) => {
                    let Some(why) = acts::in_use_reason(operation.machine).await? else {
                        recheck_health(operation.machine).await?;
                        return Ok(Some(status));
                    };
                    operation.sleep_until_next_poll(wait, 60, &why).await?;
                    continue;
                }
                () => "it is not up, and may restart by itself",
            }
        };
        operation.sleep_until_next_poll(wait, 60, state).await?;
    }
    Ok(None)
}

/// Fails if the BMC's task has failed while the job was waiting for the restart.
fn fail_if_bmc_task_failed(
    operation: &FirmwareFlashState<'_>,
    polled: &BmcFirmwarePollResult,
) -> Result<(), JobError> {
    let is_own = |task: &&BmcTask| match task.is_service_state {
        true => !operation.before.seen.firmware.tasks.contains(task),
        false => Some(&task.path) == operation.task.as_ref(),
    };
    let mut own = polled.firmware.tasks.iter().filter(is_own);
    match own.find(|task| task.phase == BmcTaskPhase::Failed) {
        Some(_)
            if matches!(
                operation.classify_running_version(polled),
                Some(ObservedFirmwareVersion::New(_))
            ) =>
        {
            Ok(())
        }
        Some(task) if task.is_unclear => Err(write_image::indeterminate_task_error(task)),
        Some(task) => Err(JobError::Failed(format!("{TASK_FAILED}: {}", task.said))),
        None => Ok(()),
    }
}

/// Checks the machine's health again, because it may have degraded while the image was written.
async fn recheck_health(machine: &DeviceActionContext<'_>) -> Result<(), JobError> {
    let seen = inventory::poll_firmware_status(machine, FirmwarePollDepth::Full).await?.ok();
    acts::decline_if(
        seen.and_then(|seen| preconditions::health_refusal_reason(&seen, machine.run.params())),
    )?;
    preconditions::check_requirements_met(machine).await
}

/// Sends a request to the device. A request that could not be sent is retried as soon as the BMC
/// responds again.
pub async fn send_with_retry(
    operation: &FirmwareFlashState<'_>,
    key: &str,
    step: DeviceActionRequest,
) -> Result<DeviceRequestResult, JobError> {
    let takes_down = !matches!(
        step,
        DeviceActionRequest::Update(_) | DeviceActionRequest::Power(BmcPowerAction::On)
    );
    let mut nth = 1;
    loop {
        let sender = async {
            if nth > 1 {
                operation.poll_bmc().await?;
            }
            operation.guard_quorum_and_choose_sender(takes_down).await
        };
        let answer = operation
            .machine
            .send_at_most_once(&format!("{key}-{nth}"), (step.clone(), DEVICE_POLICY), sender)
            .await?;
        if answer.sent != DeviceRequestDeliveryStatus::NotSent
            || answer.is_refused_by_bmc()
            || nth == TRIES
        {
            return Ok(answer);
        }
        nth += 1;
    }
}

/// Shuts the machine down or restarts it. Returns true if the machine is left off, and false if the
/// machine boots by itself.
async fn shut_down_or_reboot(
    operation: &mut FirmwareFlashState<'_>,
    status: &MachinePowerAndBootStatus,
) -> Result<bool, JobError> {
    let machine = operation.machine;
    let request_for = |rung: RebootEscalationStep| {
        rung.to_device_request(machine.registry, machine.device, status).map_err(JobError::Failed)
    };
    let mut step = match operation.image.required_restart() {
        FirmwareRestartKind::Outlet => request_for(RebootEscalationStep::Outlet)?,
        FirmwareRestartKind::Host if status.boot.is_some() => DeviceActionRequest::Ssh,
        _ => DeviceActionRequest::Power(BmcPowerAction::SoftOff),
    };
    let mut answer = send_with_retry(operation, "restart", step.clone()).await?;
    if answer.lacks_reset_type() {
        step = request_for(RebootEscalationStep::Cycle)?;
        answer = send_with_retry(operation, "cycle", step.clone()).await?;
    }
    match &step {
        _ if answer.sent == DeviceRequestDeliveryStatus::NotSent || answer.has_stayed_on() => {
            Err(restart_refused_error("the restart is refused", &answer.message))
        }
        DeviceActionRequest::Cycle { feeds, .. }
            if answer.sent != DeviceRequestDeliveryStatus::Complete && !feeds.is_empty() =>
        {
            send_with_retry(operation, "feed", DeviceActionRequest::Feed(feeds.clone())).await?;
            Ok(false)
        }
        DeviceActionRequest::Cycle { .. } => Ok(false),
        _ => {
            let boot = status.boot.as_ref().filter(|_| step == DeviceActionRequest::Ssh);
            (operation.may_be_off, operation.may_go_down) = (boot.is_none(), true);
            let mut is_down = machine.memoize("down", wait_until_down(operation, boot)).await?;
            // A system that is still booting ignores the shutdown request, so the request may have
            // to be sent again. Unless an ssh login worked beforehand, the job cannot rule out that
            // the system was booting.
            let may_be_missed = !is_down
                && !status.is_up()
                && answer.sent == DeviceRequestDeliveryStatus::Complete
                && !is_http_4xx_response(&answer);
            if may_be_missed && machine.memoize("at-rest", is_bmc_idle(operation)).await? {
                answer = send_with_retry(operation, "restart-again", step.clone()).await?;
                is_down = machine.memoize("down-again", wait_until_down(operation, boot)).await?;
            }
            if !is_down && boot.is_some() && Box::pin(shut_down_instead(operation, &answer)).await?
            {
                return Ok(true);
            }
            match is_down {
                true => Ok(boot.is_none()),
                false if boot.is_none() && is_http_4xx_response(&answer) => {
                    Err(restart_refused_error("the restart is refused", &answer.message))
                }
                // The outcome is indeterminate, because the restart request was sent and the
                // machine may still go down at any time.
                false => Err(JobError::Indeterminate(format!(
                    "the image is in the BMC, but the machine has not gone down yet ({})",
                    answer.message
                ))),
            }
        }
    }
}

/// Takes the gentle step of a reboot after the command over ssh has had no effect. Returns whether
/// the machine is off. Its power returns by a request of its own, so that a cancel can withdraw
/// the image before.
async fn shut_down_instead(
    operation: &mut FirmwareFlashState<'_>,
    by_ssh: &DeviceRequestResult,
) -> Result<bool, JobError> {
    let machine = operation.machine;
    let is_due = async {
        let status = machine.probe_status().await?;
        Ok(gentle_step::is_due(machine, &status).await? && is_bmc_idle(operation).await?)
    };
    if !machine.memoize("running", is_due).await? {
        return Ok(false);
    }
    machine.warn(format!("its reboot command did not work ({})", by_ssh.message));
    let request = DeviceActionRequest::Power(BmcPowerAction::SoftOff);
    let answer = send_with_retry(operation, "shutdown", request).await?;
    operation.may_be_off = answer.sent != DeviceRequestDeliveryStatus::NotSent;
    Ok(operation.may_be_off
        && machine.memoize("shut-down", wait_until_down(operation, None)).await?)
}

/// Whether no BMC task is running. Check this before repeating a restart request: the machine may
/// have restarted unnoticed between two polls, and may already be writing the firmware.
async fn is_bmc_idle(operation: &FirmwareFlashState<'_>) -> Result<bool, JobError> {
    let polled = operation.poll_bmc().await?;
    Ok(polled.firmware.tasks.iter().all(|task| task.phase != BmcTaskPhase::Running))
}

/// Whether the BMC rejected a power request with a 4xx status. The output has the form `sent KIND:
/// STATUS …`.
fn is_http_4xx_response(answer: &DeviceRequestResult) -> bool {
    let status = answer.output.split_once(": ").and_then(|(_, rest)| rest.get(..3)?.parse().ok());
    matches!(status, Some(400..500_u16))
}

/// Waits until the boot id differs from `boot` or, if that is `None`, until the power is off.
/// Returns false on timeout.
async fn wait_until_down(
    operation: &FirmwareFlashState<'_>,
    boot: Option<&String>,
) -> Result<bool, JobError> {
    let entry = &operation.machine.device.entry;
    let wait = operation.start_poll_timer();
    loop {
        let (is_down, timeout_s) = match boot {
            Some(_) => (
                is_same_boot(boot, operation.machine.probe_status().await?.boot.as_ref())
                    != Some(true),
                entry.shutdown_timeout_s(),
            ),
            None => (operation.poll_bmc().await?.has_power_state("off"), entry.boot_timeout_s()),
        };
        if is_down || wait.has_elapsed_seconds(timeout_s) {
            return Ok(is_down);
        }
        operation.sleep_until_next_poll(wait, 65, "it shuts down").await?;
    }
}

/// Shuts the machine down again if it was off before the update. If the machine was on and is a
/// cluster node, waits until that node is back.
pub async fn restore_power_state(operation: &FirmwareFlashState<'_>) -> Result<(), JobError> {
    let machine = operation.machine;
    match operation.before.seen.has_power_state("off") {
        true if operation.was_down => switch_off_again(operation).await,
        false if operation.image.restarts_host() => {
            quorum_guard::wait_for_node_state(machine).await
        }
        _ => Ok(()),
    }
}

/// A system that is still booting ignores a shutdown request, so that is repeated once.
async fn switch_off_again(operation: &FirmwareFlashState<'_>) -> Result<(), JobError> {
    let mut message = String::new();
    for key in ["off", "off-again"] {
        let request = DeviceActionRequest::Power(BmcPowerAction::SoftOff);
        let answer = send_with_retry(operation, key, request).await?;
        if answer.sent != DeviceRequestDeliveryStatus::NotSent
            && operation.machine.memoize(key, wait_until_down(operation, None)).await?
        {
            return Ok(());
        }
        message.clone_from(&answer.message);
        if answer.sent != DeviceRequestDeliveryStatus::Complete || is_http_4xx_response(&answer) {
            break;
        }
    }
    Err(JobError::Failed(format!("it is left on ({message})")))
}
