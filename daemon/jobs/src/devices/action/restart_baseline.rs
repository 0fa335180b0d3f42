//! Notes how a machine is before its restart, and waits afterwards until it is as well again.

use super::action_context::DeviceActionContext;
use super::action_result::DeviceActionOutput;
use super::slurm_resume::{self, Standing};
use super::{action_params, boot_wait, maintenance_mode};
use crate::JobError;
use serde::{Deserialize, Serialize};
use tiebeam_devices::check::kind::CheckKind;
use tiebeam_devices::own_checks;
use tiebeam_devices::polled_machine_status::MachinePowerAndBootStatus;
use tiebeam_devices::probe_protocol::BmcComputerSystem;
use tiebeam_devices::signs_of_life::{Sign, Signs};

/// The machine before the first request. An older version has recorded only the status.
#[derive(Serialize, Deserialize)]
pub(super) struct Before {
    #[serde(flatten)]
    pub status: MachinePowerAndBootStatus,
    #[serde(default)]
    pub signs: Signs,
    /// The device's own checks that must pass afterwards.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<CheckKind>,
    #[serde(default)]
    pub standing: Standing,
}

impl Before {
    /// `checks` are those that pass now. A machine that was not in service passes few of them, so
    /// it must pass all before it gets work.
    pub async fn new(
        machine: &DeviceActionContext<'_>,
        status: MachinePowerAndBootStatus,
        system: &BmcComputerSystem,
        mut checks: Vec<CheckKind>,
    ) -> Result<Before, JobError> {
        let signs = boot_wait::read_signs(machine, &status, system).await?;
        let mut standing = Standing::default();
        if machine.resumes_in_slurm() {
            standing = slurm_resume::standing(machine).await;
        }
        let was_up = match machine.device.target.has_liveness_check() {
            true => status.is_up(),
            false => signs.shows_boot() || signs.has(Sign::Vcenter),
        };
        let all = own_checks::of(&machine.device.entry);
        if action_params::SharedArgs::read(machine.run.params()).resume
            && checks != all
            && (!was_up || standing == Standing::Out || maintenance_mode::was_out(machine).await?)
        {
            checks = all;
        }
        Ok(Before { status, signs, checks, standing })
    }
}

/// A reinstalled machine lacks its services until it is configured. So its own checks only warn,
/// unless it is to take work at once.
pub(super) async fn verify_checks(
    machine: &DeviceActionContext<'_>,
    before: &[CheckKind],
) -> Result<(), JobError> {
    let args = action_params::SharedArgs::read(machine.run.params());
    let only_warns = machine.call.boots_network && !args.resume;
    let awaited = if only_warns { &[] } else { before };
    if let Some(why) = boot_wait::wait_for_checks(machine, awaited, &args.require.to_vec()).await? {
        let stays = if args.resume { ". It is not resumed" } else { "" };
        return Err(JobError::Failed(format!("it has restarted, but after up_s {why}{stays}")));
    }
    // A check that failed before stops nothing, but a repeated reboot must not look like a cure.
    let mut others = own_checks::of(&machine.device.entry);
    others.retain(|check| !awaited.contains(check));
    if let Some(why) = boot_wait::failing_check(machine, &others, &[]).await? {
        machine.warn(format!("it is up, but {why}"));
    }
    Ok(())
}

/// Waits for the signs of life that `status`, the last poll of the restart, does not show. A harder
/// restart would not help a machine that boots, so there is no escalation from here.
pub(super) async fn wait_until_back(
    machine: &DeviceActionContext<'_>,
    before: &Signs,
    status: &MachinePowerAndBootStatus,
    job_output: &mut DeviceActionOutput,
) -> Result<(), JobError> {
    if !status.is_responsive() && !before.shows_boot() && !before.has(Sign::Vcenter) {
        machine.warn("only the power shows that it is up; give it `ssh` or a check `port:N`");
    }
    let shown = Signs::from_polls(Some(status), &BmcComputerSystem::default());
    if before.first_missing(&shown).is_none() {
        return Ok(());
    }
    let began_s = machine.now_s();
    let wait = async {
        let missing = boot_wait::wait_for_signs(machine, before).await?;
        Ok((missing, machine.now_s().saturating_sub(began_s)))
    };
    let up_after_s = job_output.up_after_s.take();
    let (missing, waited_s) = machine.memoize("back", wait).await?;
    if let Some(sign) = missing {
        let why = sign.absence();
        return Err(JobError::Failed(format!("it has restarted, but after up_s {why}")));
    }
    job_output.up_after_s = up_after_s.map(|seconds| seconds + waited_s);
    Ok(())
}
