//! Compares a machine after its update with the same machine before, so that an image that harms
//! one machine reaches no other.

use super::inventory::{self, BmcFirmwarePollResult};
use super::shared_job_params;
use crate::JobError;
use crate::devices::action::action_context::DeviceActionContext;
use crate::devices::action::boot_wait;
use crate::devices::action::poll_timer::PollTimer;
use tiebeam_devices::firmware::bmc_inventory::FirmwarePollDepth;
use tiebeam_devices::hold::Baseline;
use tiebeam_devices::polled_machine_status::MachinePowerAndBootStatus;
use tiebeam_proto::canonical;

fn versions_hash(polled: &BmcFirmwarePollResult) -> String {
    canonical::hex(&canonical::digest(&polled.versions_by_target())[..8])
}

pub async fn read(
    machine: &DeviceActionContext<'_>,
    polled: &BmcFirmwarePollResult,
    status: &MachinePowerAndBootStatus,
) -> Result<Baseline, JobError> {
    let args = shared_job_params::InheritedArgs::read(machine.run.params());
    Ok(Baseline {
        signs: boot_wait::read_signs(machine, status, &polled.system).await?,
        checks: boot_wait::passing_checks(machine).await?,
        healthy: polled.firmware.defect.is_none(),
        require: args.require.to_vec(),
        // With `same`, equal versions do not prove that nothing was written.
        versions: if args.same { String::new() } else { versions_hash(polled) },
    })
}

/// Says in what the machine is worse than `before`. `polled` must be a full poll.
pub async fn regression(
    machine: &DeviceActionContext<'_>,
    before: &Baseline,
    polled: &BmcFirmwarePollResult,
) -> Result<Option<String>, JobError> {
    if let Some(sign) = boot_wait::missing_sign(machine, &before.signs, &polled.system).await? {
        return Ok(Some(sign.absence().to_owned()));
    }
    // A restart can break a check even if the update has failed.
    if let Some(why) = boot_wait::failing_check(machine, &before.checks, &[]).await? {
        return Ok(Some(why));
    }
    // Any other fault under the old firmware keeps no machine out of service.
    if versions_hash(polled) == before.versions {
        return Ok(None);
    }
    if before.healthy && polled.firmware.defect.is_some() {
        return Ok(polled.firmware.defect.clone());
    }
    boot_wait::failing_check(machine, &[], &before.require).await
}

/// Waits up to `up_s` until the machine is as well as `before`. Returns what stays worse.
pub async fn wait_until_met(
    machine: &DeviceActionContext<'_>,
    before: &Baseline,
) -> Result<Option<String>, JobError> {
    // The update may have pinned a new key for the BMC.
    let state = machine.run.environment().latest_state();
    let (registry, device) = shared_job_params::resolve_device(&state, machine.run.params())?;
    let machine = DeviceActionContext::new(machine.run, &registry, machine.call, &device);
    let wait = PollTimer::new(&machine);
    loop {
        let why = match inventory::poll_firmware_status(&machine, FirmwarePollDepth::Full).await? {
            Ok(polled) => regression(&machine, before, &polled).await?,
            Err(failure) => Some(failure.to_string()),
        };
        match why {
            Some(why) if !wait.has_elapsed_seconds(device.entry.boot_timeout_s()) => {
                wait.report_progress_and_sleep(99, &format!("{}: {why}", machine.name())).await?;
            }
            why => return Ok(why),
        }
    }
}
