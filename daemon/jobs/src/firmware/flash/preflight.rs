//! The poll before anything is sent, and the rules that decline an image.

use super::super::inventory::{self, FirmwareStatus};
use super::super::poll_timer::PollTimer;
use super::super::{options, preconditions};
use crate::JobError;
use crate::devices::act::device_handle::DeviceHandle;
use crate::devices::act::preconditions::{self as acts, decline_if};
use crate::devices::act::quorum_guard;
use serde::{Deserialize, Serialize};
use tiebeam_devices::escalation_step::LadderStep;
use tiebeam_devices::firmware::image::{Image, Restart, images};
use tiebeam_devices::firmware::inventory::{FirmwareItem, PollDepth};
use tiebeam_devices::firmware::selection::{ImageSelector, SelectionOptions};
use tiebeam_devices::firmware::write_outcome::STALE_VERSION_POLLS;
use tiebeam_devices::machine_status::MachineStatus;
use tiebeam_devices::probe_protocol::SurveyKind;

/// The machine's state before the update. It is persisted, so the fields must stay compatible.
#[derive(Serialize, Deserialize)]
pub struct Preflight {
    pub seen: FirmwareStatus,
    /// The target.
    pub item: FirmwareItem,
    /// Login and boot id.
    pub sight: MachineStatus,
}

/// Reads the full inventory. An unresponsive BMC is retried for a limited time.
pub async fn first_poll(machine: &DeviceHandle<'_>) -> Result<FirmwareStatus, JobError> {
    let mut failure_timer = None;
    loop {
        let failure = match inventory::poll_machine(machine, PollDepth::Full).await? {
            Ok(polled) => return Ok(polled),
            Err(failure) => failure,
        };
        // The timeout starts at the first failed poll, so that one slow poll does not use it up.
        let wait = *failure_timer.get_or_insert_with(|| PollTimer::new(machine));
        if inventory::is_permanent(&failure) || wait.polls_elapsed(STALE_VERSION_POLLS) {
            return Err(JobError::Declined(failure.to_string()));
        }
        wait.pause(0, &format!("{}: {failure}", machine.name())).await?;
    }
}

/// Polls the machine. Declines unless the image is already running or may be written.
pub async fn preflight(machine: &DeviceHandle<'_>, image: &Image) -> Result<Preflight, JobError> {
    let run = machine.run;
    let unheld =
        || "the device is not on hold; run device_hold first, or use firmware_update".to_owned();
    decline_if(machine.device.entry.held.is_none().then(unheld)).and(acts::check_hold(machine))?;
    let seen = first_poll(machine).await?;
    let item = find_target(&seen, run.str_param("target").unwrap_or_default())
        .map_err(JobError::Declined)?
        .clone();
    let before = Preflight { seen, item, sight: machine.status().await? };
    let request = options::selection_options(run.params());
    let running = &before.item.version;
    if image.matches_version(running) && !request.same {
        return Ok(before);
    }
    if let Some(from) = run.str_param("from").filter(|from| from != running) {
        return Err(JobError::Conflict(format!("it runs {running}, not {from}; plan again")));
    }
    let images = images(&run.state().config);
    let choice = ImageSelector { images: &images, system: &before.seen.system, item: &before.item };
    let request = SelectionOptions { to: run.str_param("image").map(str::to_owned), ..request };
    decline_if(
        preconditions::bmc_blocker(&before.seen, run.params())
            .or(choice.select_image(&request).err())
            .or(choice.refusal_reason(image, &request)),
    )?;
    if image.restarts_host() {
        check_restart(machine, image, &before).await?;
    }
    preconditions::check_required(machine).await?;
    Ok(before)
}

fn find_target<'a>(polled: &'a FirmwareStatus, target: &str) -> Result<&'a FirmwareItem, String> {
    let named = Vec::from_iter(
        polled.firmware.items.iter().filter(|item| item.is_named_by(&[target.to_owned()])),
    );
    match (polled.firmware.item(target), &named[..]) {
        (Some(item), _) | (None, &[item]) => Ok(item),
        (None, []) => Err(polled.firmware.obstacle.clone().unwrap_or(polled.no_such_target())),
        (None, [first, ..]) => {
            Err(format!("several targets have that name; give one, such as {}", first.target))
        }
    }
}

/// An image must not be written if its restart is certain to be declined.
async fn check_restart(
    machine: &DeviceHandle<'_>,
    image: &Image,
    before: &Preflight,
) -> Result<(), JobError> {
    if image.restart() == Restart::Outlet {
        decline_if(
            LadderStep::Outlet.to_request(machine.registry, machine.device, &before.sight).err(),
        )?;
    } else if before.seen.system.system.is_none() {
        return decline_if(Some(
            "it has no system to restart; set the image's `restart`".to_owned(),
        ));
    }
    quorum_guard::check_node_declared(machine, &machine.poll(SurveyKind::Machine, &[]).await?)?;
    machine.wait_briefly_until(|| quorum_guard::check_majority(machine, &[]).is_ok()).await;
    quorum_guard::check_majority(machine, &[])?;
    decline_if(acts::in_use_reason(machine).await?.map(|why| format!("{why}; see `busy`")))
}
