//! The restart that activates new firmware. It never escalates, because a harder step could cut the
//! power during a write.

use super::super::inventory::{self, FirmwareStatus};
use super::super::preconditions;
use super::operation::{Operation, receipt};
use super::write;
use crate::JobError;
use crate::devices::act::device_handle::{Delivery, DeviceHandle, REQUEST, RequestResult};
use crate::devices::act::{members, preconditions as acts};
use tiebeam_devices::act::{DeviceRequest, Power, Update};
use tiebeam_devices::firmware::image::Restart;
use tiebeam_devices::firmware::inventory::Depth;
use tiebeam_devices::firmware::update_task::{Phase, Task};
use tiebeam_devices::firmware::write_outcome::{AGREEING_POLLS, RunningVersion};
use tiebeam_devices::machine_status::MachineStatus;
use tiebeam_devices::rung::Rung;
use tiebeam_proto::Outcome;

/// Begins the error for a task that has failed after its write seemed to be over.
const GIVEN_UP: &str = "the BMC has given the image up";
/// Times that a request is tried which certainly did not leave its member.
const TRIES: u32 = 3;

/// Sends the restart, if one is needed, and waits until the machine was down.
pub async fn restart(operation: &mut Operation<'_>) -> Result<(), JobError> {
    match Box::pin(bring_down(operation)).await {
        // A staged image is withdrawn. Any other image stays on the BMC, and the error says so.
        Err(error) if error.outcome() == Outcome::Declined && !operation.was_down => {
            let then = if operation.is_staged { "" } else { "; the next restart runs it" };
            Err(JobError::Failed(format!(
                "the image is in the BMC, but its restart is declined ({error}){then}"
            )))
        }
        ended => ended,
    }
}

async fn bring_down(operation: &mut Operation<'_>) -> Result<(), JobError> {
    let machine = operation.machine;
    let kind = operation.image.restart();
    if kind == Restart::None && operation.is_staged {
        return Err(JobError::failed(
            "the BMC asks for a restart, and the image says `restart: none`",
        ));
    }
    if operation.image.restart_if_staged && !operation.is_staged {
        return Ok(());
    }
    if kind == Restart::Host
        && operation.is_at_once()
        && operation.before.seen.firmware.restarts_host_itself
    {
        return watch_own_restart(operation).await;
    }
    let needed = machine.memoize("restart", is_needed(operation)).await;
    if matches!(&needed, Err(JobError::Failed(why)) if why.starts_with(GIVEN_UP)) {
        operation.is_staged = false;
    }
    let Some(sight) = needed? else {
        operation.is_staged = false;
        return Ok(());
    };
    if kind == Restart::Bmc {
        let answer =
            request(operation, "restart", DeviceRequest::Update(Update::RestartBmc)).await?;
        if answer.sent == Delivery::Nothing || receipt(&answer).is_yes() == Some(false) {
            return Err(refused("the BMC's restart is refused", &receipt(&answer).said));
        }
        operation.is_staged = false;
        return Ok(());
    }
    let is_off =
        sight.has_power("off") && kind != Restart::Outlet || take_down(operation, &sight).await?;
    (operation.was_down, operation.is_staged, operation.old_boot) = (true, false, sight.boot);
    operation.may_go_down = false;
    if is_off {
        request(operation, "on", DeviceRequest::Power(Power::On)).await?;
        operation.may_be_off = false;
    }
    Ok(())
}

/// Waits until a BMC that restarts the machine by itself has taken up its task.
async fn watch_own_restart(operation: &mut Operation<'_>) -> Result<(), JobError> {
    let machine = operation.machine;
    operation.may_go_down = true;
    let has_begun = async {
        let wait = operation.wait();
        while operation.poll().await?.firmware.tasks.iter().any(|task| task.phase == Phase::Staged)
        {
            if wait.has_lasted_s(machine.device.entry.up_s()) {
                return Ok(false);
            }
            operation.pause(wait, 65, "its BMC restarts it").await?;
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

fn refused(what: &str, said: &str) -> JobError {
    JobError::Failed(format!("the image is in the BMC, but {what} ({said})"))
}

/// The machine right before its restart; `None` if it needs none.
async fn is_needed(operation: &Operation<'_>) -> Result<Option<MachineStatus>, JobError> {
    let image = operation.image;
    let before = &operation.before.sight;
    let wait = operation.wait();
    while !wait.has_lasted_s(image.wait_s) {
        operation.pause(wait, 60, "waits before the restart (wait_s)").await?;
    }
    while image.restart() != Restart::None {
        let seen = operation.poll().await?;
        check_not_given_up(operation, &seen)?;
        let is_starting = seen.system.starting.is_some()
            && seen.system.starting != operation.before.seen.system.starting
            && !wait.has_lasted_s(operation.machine.device.entry.up_s());
        let is_new = matches!(operation.runs(&seen), Some(RunningVersion::New(_)))
            && seen.firmware.busy_reason().is_none();
        let state = if seen.firmware.tasks.iter().any(|task| task.phase == Phase::Running) {
            "its BMC writes"
        } else if image.restart() == Restart::Bmc {
            match () {
                () if is_new && image.restart.is_none() || operation.new_pin().is_some() => break,
                () if wait.polls_elapsed(AGREEING_POLLS) => return Ok(Some(before.clone())),
                () => "its BMC may restart by itself",
            }
        } else {
            let sight = operation.machine.status().await?;
            let has_restarted =
                before.boot.as_ref().zip(sight.boot.as_ref()).is_some_and(|(a, b)| a != b);
            let is_done = has_restarted && image.restart() == Restart::Host
                || before.has_power("off") && image.restart() != Restart::Outlet;
            match () {
                () if is_new && is_done => break,
                () if sight.has_power("off") => return Ok(Some(sight)),
                () if is_starting && !sight.is_up() => "it is in its self-test",
                () if sight.has_power("on") && (sight.is_up() || !before.is_up()) => {
                    let Some(why) = acts::in_use(operation.machine).await? else {
                        check_well(operation.machine).await?;
                        return Ok(Some(sight));
                    };
                    operation.pause(wait, 60, &why).await?;
                    continue;
                }
                () => "it is not up, and may restart by itself",
            }
        };
        operation.pause(wait, 60, state).await?;
    }
    Ok(None)
}

/// A task may fail while the job waits for the restart.
fn check_not_given_up(operation: &Operation<'_>, seen: &FirmwareStatus) -> Result<(), JobError> {
    let is_own = |task: &&Task| match task.is_service_state {
        true => !operation.before.seen.firmware.tasks.contains(task),
        false => Some(&task.path) == operation.task.as_ref(),
    };
    let mut own = seen.firmware.tasks.iter().filter(is_own);
    match own.find(|task| task.phase == Phase::Failed) {
        Some(_) if matches!(operation.runs(seen), Some(RunningVersion::New(_))) => Ok(()),
        Some(task) if task.is_unclear => Err(write::unclear(task)),
        Some(task) => Err(JobError::Failed(format!("{GIVEN_UP}: {}", task.said))),
        None => Ok(()),
    }
}

/// A machine may have fallen ill while its image was written.
async fn check_well(machine: &DeviceHandle<'_>) -> Result<(), JobError> {
    let seen = inventory::one(machine, Depth::Full).await?.ok();
    acts::decline_if(seen.and_then(|seen| preconditions::of_health(&seen, machine.run.params())))?;
    preconditions::check_required(machine).await
}

/// Sends a step when the BMC answers.
pub async fn request(
    operation: &Operation<'_>,
    key: &str,
    step: DeviceRequest,
) -> Result<RequestResult, JobError> {
    let takes_down = !matches!(step, DeviceRequest::Update(_) | DeviceRequest::Power(Power::On));
    let mut nth = 1;
    loop {
        let actor = async {
            if nth > 1 {
                operation.poll().await?;
            }
            operation.actor(takes_down).await
        };
        let answer =
            operation.machine.send(&format!("{key}-{nth}"), (step.clone(), REQUEST), actor).await?;
        if answer.sent != Delivery::Nothing
            || answer.output.starts_with("refused: the BMC")
            || nth == TRIES
        {
            return Ok(answer);
        }
        nth += 1;
    }
}

/// True if the machine is off now, and false if it comes up by itself.
async fn take_down(operation: &mut Operation<'_>, sight: &MachineStatus) -> Result<bool, JobError> {
    let machine = operation.machine;
    let of_rung =
        |rung: Rung| rung.step(machine.registry, machine.device, sight).map_err(JobError::Failed);
    let mut step = match operation.image.restart() {
        Restart::Outlet => of_rung(Rung::Outlet)?,
        Restart::Host if sight.boot.is_some() => DeviceRequest::Ssh,
        _ => DeviceRequest::Power(Power::SoftOff),
    };
    let mut answer = request(operation, "restart", step.clone()).await?;
    if answer.sent == Delivery::Nothing && answer.said.contains("offers only") {
        step = of_rung(Rung::Cycle)?;
        answer = request(operation, "cycle", step.clone()).await?;
    }
    match &step {
        _ if answer.sent == Delivery::Nothing || answer.output.contains("never read off") => {
            Err(refused("the restart is refused", &answer.said))
        }
        DeviceRequest::Cycle { feeds, .. } if answer.sent != Delivery::All && !feeds.is_empty() => {
            request(operation, "feed", DeviceRequest::Feed(feeds.clone())).await?;
            Ok(false)
        }
        DeviceRequest::Cycle { .. } => Ok(false),
        _ => {
            let boot = sight.boot.as_ref().filter(|_| step == DeviceRequest::Ssh);
            (operation.may_be_off, operation.may_go_down) = (boot.is_none(), true);
            let mut is_down = machine.memoize("down", goes_down(operation, boot)).await?;
            // A system that still boots misses the request, and without a login nobody can tell.
            let may_be_missed = !is_down
                && !sight.is_up()
                && answer.sent == Delivery::All
                && !has_client_error(&answer);
            if may_be_missed && machine.memoize("at-rest", is_at_rest(operation)).await? {
                answer = request(operation, "restart-again", step.clone()).await?;
                is_down = machine.memoize("down-again", goes_down(operation, boot)).await?;
            }
            match is_down {
                true => Ok(boot.is_none()),
                false if boot.is_none() && has_client_error(&answer) => {
                    Err(refused("the restart is refused", &answer.said))
                }
                // The request is out, so the machine may go down at any later time.
                false => Err(JobError::Indeterminate(format!(
                    "the image is in the BMC, but the machine has not gone down yet ({})",
                    answer.said
                ))),
            }
        }
    }
}

/// A machine that was off only between two polls may be writing its flash now.
async fn is_at_rest(operation: &Operation<'_>) -> Result<bool, JobError> {
    let seen = operation.poll().await?;
    Ok(seen.firmware.tasks.iter().all(|task| task.phase != Phase::Running))
}

/// Whether the BMC said no to a power request, whose output is `sent KIND: STATUS …`.
fn has_client_error(answer: &RequestResult) -> bool {
    let status = answer.output.split_once(": ").and_then(|(_, rest)| rest.get(..3)?.parse().ok());
    matches!(status, Some(400..500_u16))
}

/// Whether this boot ends in time; without one, whether the power goes off.
async fn goes_down(operation: &Operation<'_>, boot: Option<&String>) -> Result<bool, JobError> {
    let entry = &operation.machine.device.entry;
    let wait = operation.wait();
    loop {
        let (is_down, most_s) = match boot {
            Some(_) => (operation.machine.status().await?.boot.as_ref() != boot, entry.down_s()),
            None => (operation.poll().await?.has_power("off"), entry.up_s()),
        };
        if is_down || wait.has_lasted_s(most_s) {
            return Ok(is_down);
        }
        operation.pause(wait, 65, "it shuts down").await?;
    }
}

/// Shuts a machine down that was off before, and waits for a member that was on.
pub async fn leave_as_found(operation: &Operation<'_>) -> Result<(), JobError> {
    let machine = operation.machine;
    match operation.before.seen.has_power("off") {
        true if operation.was_down => {
            let answer = request(operation, "off", DeviceRequest::Power(Power::SoftOff)).await?;
            let is_off = answer.sent != Delivery::Nothing
                && machine.memoize("off", goes_down(operation, None)).await?;
            if !is_off {
                return Err(JobError::Failed(format!("it is left on ({})", answer.said)));
            }
            Ok(())
        }
        false if operation.image.restarts_host() => members::await_member_state(machine).await,
        _ => Ok(()),
    }
}
