//! Checks before flashing: polls the BMC, and declines an image that must not be written.

use super::super::inventory::{self, BmcFirmwarePollResult};
use super::super::{preconditions, shared_job_params};
use crate::JobError;
use crate::devices::action::action_context::DeviceActionContext;
use crate::devices::action::poll_timer::PollTimer;
use crate::devices::action::preconditions::{self as acts, decline_if};
use crate::devices::action::{boot_wait, quorum_guard};
use crate::firmware::firmware_flash;
use futures_util::future::try_join;
use serde::{Deserialize, Serialize};
use tiebeam_devices::check::kind::CheckKind;
use tiebeam_devices::firmware::bmc_inventory::{FirmwareInventoryItem, FirmwarePollDepth};
use tiebeam_devices::firmware::flash_outcome::STALE_VERSION_POLLS;
use tiebeam_devices::firmware::image::{
    FirmwareImageMetadata, FirmwareRestartKind, images_from_config,
};
use tiebeam_devices::firmware::image_selection::{FirmwareImageSelector, FirmwareSelectionOptions};
use tiebeam_devices::polled_machine_status::MachinePowerAndBootStatus;
use tiebeam_devices::probe_protocol::DeviceProbeOperation;
use tiebeam_devices::reboot_escalation_step::RebootEscalationStep;
use tiebeam_devices::signs_of_life::Signs;

/// The machine's state before the update. It is persisted, so the fields must stay compatible.
#[derive(Serialize, Deserialize)]
pub struct DeviceStateBeforeFlash {
    pub seen: BmcFirmwarePollResult,
    /// The inventory item of the firmware target to update.
    pub item: FirmwareInventoryItem,
    /// The machine's status, including whether an ssh login works and the boot id.
    pub sight: MachinePowerAndBootStatus,
    #[serde(default)]
    pub signs: Signs,
    /// The device's own checks that passed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<CheckKind>,
}

/// Reads the full inventory. An unresponsive BMC is retried for a limited time.
pub async fn poll_full_inventory(
    machine: &DeviceActionContext<'_>,
) -> Result<BmcFirmwarePollResult, JobError> {
    let mut failure_timer = None;
    loop {
        let failure =
            match inventory::poll_firmware_status(machine, FirmwarePollDepth::Full).await? {
                Ok(polled) => return Ok(polled),
                Err(failure) => failure,
            };
        // The timeout starts at the first failed poll, so that a single slow poll cannot exhaust
        // the timeout.
        let wait = *failure_timer.get_or_insert_with(|| PollTimer::new(machine));
        if failure.is_permanent() || wait.has_elapsed_poll_intervals(STALE_VERSION_POLLS) {
            return Err(JobError::Declined(failure.to_string()));
        }
        wait.report_progress_and_sleep(0, &format!("{}: {failure}", machine.name())).await?;
    }
}

/// Polls the machine, and declines the job unless the image is already running or may be written.
pub async fn run_preflight_checks(
    machine: &DeviceActionContext<'_>,
    image: &FirmwareImageMetadata,
) -> Result<DeviceStateBeforeFlash, JobError> {
    let run = machine.run;
    let unheld =
        || "the device is not on hold; run device_hold first, or use firmware_update".to_owned();
    decline_if(machine.device.entry.held.is_none().then(unheld))
        .and(acts::check_device_not_held(machine))?;
    let seen = poll_full_inventory(machine).await?;
    let item = find_firmware_target(&seen, firmware_flash::Args::read(run.params()).target)
        .map_err(JobError::Declined)?
        .clone();
    let (sight, checks) =
        try_join(machine.probe_status(), boot_wait::passing_checks(machine)).await?;
    let signs = boot_wait::read_signs(machine, &sight, &seen.system).await?;
    let before = DeviceStateBeforeFlash { seen, item, sight, signs, checks };
    let request = shared_job_params::image_selection_options(run.params());
    let running = &before.item.version;
    if image.matches_version(running) && !request.same {
        return Ok(before);
    }
    if let Some(from) = firmware_flash::Args::read(run.params()).from.filter(|from| from != running)
    {
        return Err(JobError::Conflict(format!("it runs {running}, not {from}; plan again")));
    }
    let images = images_from_config(&run.state().config);
    let choice =
        FirmwareImageSelector { images: &images, system: &before.seen.system, item: &before.item };
    let request = FirmwareSelectionOptions {
        to: firmware_flash::Args::read(run.params()).image.map(str::to_owned),
        ..request
    };
    decline_if(
        preconditions::bmc_refusal_reason(&before.seen, run.params())
            .or(choice.select_image(&request).err())
            .or(choice.flash_refusal_reason(image, &request))
            .or(image.needs.unmet_prerequisite(&before.seen.firmware.items)),
    )?;
    if image.restarts_host() {
        check_restart_allowed(machine, image, &before).await?;
    }
    preconditions::check_requirements_met(machine).await?;
    Ok(before)
}

fn find_firmware_target<'a>(
    polled: &'a BmcFirmwarePollResult,
    target: &str,
) -> Result<&'a FirmwareInventoryItem, String> {
    let named = Vec::from_iter(
        polled
            .firmware
            .items
            .iter()
            .filter(|item| item.matches_name_patterns(&[target.to_owned()])),
    );
    match (polled.firmware.find_item_by_target(target), &named[..]) {
        (Some(item), _) | (None, &[item]) => Ok(item),
        (None, []) => {
            Err(polled.firmware.obstacle.clone().unwrap_or(polled.unknown_target_message()))
        }
        (None, [first, ..]) => {
            Err(format!("several targets have that name; give one, such as {}", first.target))
        }
    }
}

/// Declines the job before the write if the restart that activates the image would be declined.
async fn check_restart_allowed(
    machine: &DeviceActionContext<'_>,
    image: &FirmwareImageMetadata,
    before: &DeviceStateBeforeFlash,
) -> Result<(), JobError> {
    if image.required_restart() == FirmwareRestartKind::Outlet {
        decline_if(
            RebootEscalationStep::Outlet
                .to_device_request(machine.registry, machine.device, &before.sight)
                .err(),
        )?;
    } else if before.seen.system.system.is_none() {
        return decline_if(Some(
            "it has no system to restart; set the image's `restart`".to_owned(),
        ));
    }
    quorum_guard::refuse_undeclared_cluster_node(
        machine,
        &machine.probe_once(DeviceProbeOperation::Machine, &[]).await?,
    )?;
    machine.wait_briefly_until(|| quorum_guard::check_quorum_survives(machine, &[]).is_ok()).await;
    quorum_guard::check_quorum_survives(machine, &[])?;
    quorum_guard::check_databases_stay_writable(machine).await?;
    decline_if(acts::in_use_reason(machine).await?.map(|why| format!("{why}; see `busy`")))
}
