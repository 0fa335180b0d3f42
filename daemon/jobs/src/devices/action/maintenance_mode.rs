//! Protects the VMs of an ESXi host from an action: they count as use, `drain` moves them away, and
//! `resume` lets them come back.

use super::action_context::{
    DeviceActionContext, DeviceRequestDeliveryStatus, EXTERNAL_POLICY, RESTORE_POLICY,
};
use super::action_params::{MAINTENANCE_GRANT, SharedArgs};
use super::vcenter::{self, ENTER, EXIT};
use super::{preconditions, slurm_drain};
use crate::JobError;
use crate::devices::access_rights::CallerDevicePermits;
use crate::shared::batch_limits::has_safe_defaults;
use tiebeam_core::device_action_state::DAY_US;
use tiebeam_devices::check::Failure;
use tiebeam_devices::liveness::Liveness;
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_devices::vcenter::VcenterHost;
use tiebeam_proto::record::JobRecord;

/// The key under which a job records whether its `drain` must enter maintenance mode.
const ENTERS_KEY: &str = "enters-maintenance";

/// Whether the caller may use the host's maintenance mode.
fn is_allowed(machine: &DeviceActionContext<'_>) -> bool {
    let DeviceActionContext { run, device, .. } = machine;
    let state = run.state();
    let has_grant = || {
        let registry = DeviceRegistry::from_config_for_device(&state.config, machine.name());
        let rights = CallerDevicePermits::for_caller(&state, run.caller_and_time(), &registry);
        let permits = rights.granting_permits(&[MAINTENANCE_GRANT], &[&device.target.name]);
        permits.into_iter().any(|id| run.may_use_permit(id))
    };
    device.entry.host.is_some() && (!run.needs_permit(&state) || has_grant())
}

/// Why a host of which vCenter tells nothing may have VMs. A dead host has none, and must be
/// restarted without vCenter, which may have run on it.
async fn doubt_about_vms(
    machine: &DeviceActionContext<'_>,
    failure: &Failure,
) -> Result<Option<String>, JobError> {
    let status = machine.probe_status().await?;
    let is_dead = matches!(status.state, Some(Liveness::Off | Liveness::Hung))
        || status.state == Some(Liveness::Unknown) && status.power.is_err();
    let may_pass =
        is_dead || SharedArgs::read(machine.run.params()).busy || !has_safe_defaults(machine.run);
    Ok((!may_pass).then(|| {
        format!("it may be in use: vCenter cannot be asked for its VMs ({})", failure.why)
    }))
}

/// Why the action would or might kill VMs. vCenter goes on listing the VMs of a dead host, so those
/// do not count.
pub(super) async fn in_use_reason(
    machine: &DeviceActionContext<'_>,
) -> Result<Option<String>, JobError> {
    let has_drained = machine.run.environment().recorded_value(ENTERS_KEY).is_some();
    if !has_drained && SharedArgs::read(machine.run.params()).drain && is_allowed(machine) {
        return Ok(None);
    }
    let count = match vcenter::poll_host(machine).await? {
        Some(Err(failure)) => return doubt_about_vms(machine, &failure).await,
        Some(Ok(host)) if host.is_connected && !host.is_in_maintenance => host.guests.len(),
        _ => 0,
    };
    let is_idle = count == 0 || machine.probe_status().await?.has_power_state("off");
    Ok((!is_idle).then(|| format!("it is in use: running VMs {count}")))
}

/// Performs `drain`. Returns whether `resume` applies to vCenter. That is decided now, because the
/// restart may use up the caller's permit.
pub(super) async fn drain_if_requested(
    machine: &DeviceActionContext<'_>,
) -> Result<bool, JobError> {
    if machine.device.entry.host.is_none() {
        return Ok(false);
    }
    let args = SharedArgs::read(machine.run.params());
    let requested = async { Ok([args.drain, args.resume].map(|flag| flag && is_allowed(machine))) };
    let [drains, resumes] = machine.memoize("maintenance", requested).await?;
    if drains {
        drain(machine).await?;
    }
    Ok(resumes)
}

/// Whether the host is in a maintenance mode that this job has not begun.
pub(super) async fn was_out(machine: &DeviceActionContext<'_>) -> Result<bool, JobError> {
    if machine.current_job()?.command_by_key(ENTER).is_some() {
        return Ok(false);
    }
    Ok(vcenter::poll_host(machine)
        .await?
        .and_then(Result::ok)
        .is_some_and(|host| !host.is_in_service()))
}

async fn drain(machine: &DeviceActionContext<'_>) -> Result<(), JobError> {
    let began_s = slurm_drain::begin_drain(machine).await?;
    let decide = async {
        match vcenter::poll_host(machine).await?.transpose() {
            Err(failure) if machine.device.entry.scheduler.is_none() => Err(JobError::Declined(
                format!("it cannot be drained without vCenter: {}", failure.why),
            )),
            Err(failure) => {
                let doubt = doubt_about_vms(machine, &failure).await?;
                preconditions::decline_if(doubt.map(|why| why + "; see `busy`")).map(|()| None)
            }
            Ok(host) => Ok(host.filter(|host| host.is_connected).map(|host| host.is_in_service())),
        }
    };
    let Some(enters) = machine.memoize(ENTERS_KEY, decide).await? else {
        machine.warn("vCenter does not reach the host, so no VM is moved");
        return Ok(());
    };
    let mut message = String::new();
    if enters {
        message = vcenter::set_maintenance_mode(machine, ENTER, EXTERNAL_POLICY).await?.message;
    }
    let check = || {
        preconditions::check_permit_covers_device(machine)?;
        slurm_drain::check_drain_time(machine, began_s, "it is not in maintenance mode")
    };
    machine.memoize("evacuated", vcenter::wait_for_vm_evacuation(machine, &message, &check)).await
}

/// Leaves the maintenance mode that this job entered.
pub(super) async fn revert_drain(
    machine: &DeviceActionContext<'_>,
    error: &JobError,
) -> Result<(), JobError> {
    if machine.current_job()?.command_by_key(ENTER).is_none() {
        return Ok(());
    }
    machine.give_up(error).await?;
    let answer = vcenter::set_maintenance_mode(machine, EXIT, RESTORE_POLICY).await?;
    if answer.sent != DeviceRequestDeliveryStatus::Complete {
        machine.warn(format!("it is still in maintenance mode: {}", answer.message));
    }
    Ok(())
}

/// Ends the host's maintenance mode if a reboot began it.
pub(super) async fn resume(machine: &DeviceActionContext<'_>) -> Result<(), JobError> {
    let decide = async {
        let host = vcenter::poll_host(machine).await?.transpose().unwrap_or_else(|failure| {
            machine.warn(format!("vCenter cannot be asked for its state: {}", failure.why));
            None
        });
        let is_own = is_own_maintenance(machine, host.as_ref())?;
        Ok(host.is_none_or(|host| !host.is_in_service()).then_some(is_own))
    };
    match machine.memoize("exits-maintenance", decide).await? {
        Some(true) => vcenter::return_to_service(machine).await?,
        Some(false) => machine.warn("it is not resumed: no reboot began its maintenance mode"),
        None => {}
    }
    Ok(())
}

/// vCenter does not say who began a maintenance mode, so the device's job records decide.
/// Old ones do not count, because a person may have left and entered the mode since.
fn is_own_maintenance(
    machine: &DeviceActionContext<'_>,
    host: Option<&VcenterHost>,
) -> Result<bool, JobError> {
    let last_request = |record: &JobRecord| {
        let is_request = |name: &str| name.starts_with(ENTER) || name.starts_with(EXIT);
        record.commands.iter().rfind(|command| is_request(&command.name)).cloned()
    };
    let state = machine.run.state();
    let now_us = machine.run.clock().cluster_time_us();
    let acts = state.past_device_actions(machine.name()).iter().rev();
    let mut earlier = acts
        .filter(|act| now_us < act.ended_us + DAY_US)
        .map_while(|act| machine.run.history().job_record(&act.job));
    let request = last_request(&machine.current_job()?.record)
        .or_else(|| earlier.find_map(|record| last_request(&record)));
    let Some(request) = request.filter(|request| request.name.starts_with(ENTER)) else {
        return Ok(false);
    };
    // The output is `sent METHOD TASK`, unless its node died.
    let own_task =
        request.output.strip_prefix("sent ").and_then(|rest| rest.split_whitespace().nth(1));
    let last_task = host.and_then(|host| host.last_task.as_deref());
    Ok(own_task.zip(last_task).is_none_or(|(own, last)| own == last))
}
