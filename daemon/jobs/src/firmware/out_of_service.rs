//! Takes a machine out of service for a firmware update. The hold (reservation) and its list of
//! undo steps are stored before any request is sent, so every step can be undone after a crash.

use super::plan_rows::FirmwarePlanRow;
use super::poll_timer::FirmwarePollTimer;
use super::shared_job_params::ACT_PARAMS;
use super::{flash, preconditions};
use crate::JobError;
use crate::devices::action::action_context::{
    DeviceActionContext, DeviceRequestDeliveryStatus, DeviceRequestResult, EXTERNAL_POLICY,
};
use crate::devices::action::preconditions::decline_if;
use crate::devices::action::{quorum_guard, slurm_drain};
use crate::environment_traits::{ChildJobOptions, ChildJobRequest};
use serde_json::json;
use std::collections::BTreeSet;
use tiebeam_devices::check_kind::DeviceCheckKind;
use tiebeam_devices::check_result::DeviceCheckFailure;
use tiebeam_devices::device_hold::{DeviceEvacuationStep, DeviceHold};
use tiebeam_devices::firmware::image::images_from_config;
use tiebeam_devices::probe_action_request::{DeviceActionRequest, SlurmDrainRequest};
use tiebeam_devices::probe_protocol::DeviceProbeOperation;
use tiebeam_devices::vcenter::VcenterHost;

/// Number of polls after which a wait that makes no progress is abandoned.
pub const STALL_POLLS: u32 = 30;

/// Places a hold (reservation) on the machine, and returns once the machine's workloads have been
/// moved away.
pub async fn enter_maintenance(
    machine: &DeviceActionContext<'_>,
    rows: &[FirmwarePlanRow],
    child_options: &ChildJobOptions,
) -> Result<(), JobError> {
    let is_shared = rows.iter().any(|row| row.shared);
    let neighbours = if is_shared { machine.run.list_param("neighbours") } else { Vec::new() };
    let images = images_from_config(&machine.run.state().config);
    let stays_in_service = |row: &FirmwarePlanRow| {
        row.image
            .as_ref()
            .and_then(|name| images.get(name))
            .is_some_and(|image| !image.needs_evacuation())
    };
    let evacuates = !rows.iter().all(stays_in_service);
    let hold: DeviceHold =
        machine.memoize("hold", plan_maintenance_hold(machine, evacuates)).await?;
    let params = json!({"device": machine.name(), "hold": hold, "neighbours": neighbours});
    let claim = ChildJobRequest::for_config_write("device_claim", params, child_options);
    machine.memoize("held", machine.run.run_child_job_or_decline(claim)).await?;
    if !evacuates {
        return machine.memoize("out", async { ensure_update_not_stopped(machine) }).await;
    }
    if hold.undo.contains(&DeviceEvacuationStep::Scheduler) {
        let DeviceRequestResult { sent, message: said, .. } =
            slurm_drain::send_drain_request(machine, "drain", SlurmDrainRequest::Drain).await?;
        decline_if(
            (sent != DeviceRequestDeliveryStatus::Complete)
                .then(|| format!("it cannot be drained: {said}")),
        )?;
    }
    if machine.device.entry.scheduler.is_some() {
        machine
            .memoize(
                "drained",
                slurm_drain::wait_until_drained(machine, machine.now_s(), &|| {
                    ensure_update_not_stopped(machine)
                }),
            )
            .await?;
    }
    let mut vcenter_message = String::new();
    if hold.undo.contains(&DeviceEvacuationStep::Vcenter) {
        vcenter_message = set_maintenance_mode(machine, "enter", true).await?.message;
    }
    machine
        .memoize("out", async {
            wait_for_vm_evacuation(machine, &vcenter_message)
                .await
                .and(ensure_update_not_stopped(machine))
        })
        .await
}

/// Fails if this job or its parent `firmware_update` job was cancelled or has passed its deadline.
/// Stopping the parent does not stop this job automatically, because a flash that has begun must be
/// able to finish. Before flashing begins, this job therefore checks the parent itself.
fn ensure_update_not_stopped(machine: &DeviceActionContext<'_>) -> Result<(), JobError> {
    match machine.run.environment().latest_state().is_orphaned_child_job(&*machine.current_job()?) {
        true => Err(JobError::Cancelled("its update was stopped".to_owned())),
        false => machine.ensure_not_stopped(),
    }
}

/// Checks the preconditions and builds the device's hold (reservation), which lists the steps to
/// undo after the update.
async fn plan_maintenance_hold(
    machine: &DeviceActionContext<'_>,
    evacuates: bool,
) -> Result<DeviceHold, JobError> {
    let run = machine.run;
    let wait = FirmwarePollTimer::new(machine);
    let declined = |failure: DeviceCheckFailure| JobError::Declined(failure.why);
    decline_if(preconditions::hold_refusal_reason(
        &run.environment().latest_state(),
        machine.name(),
        run.caller(),
    ))?;
    while let Some(why) = run.environment().latest_state().device_busy_reason(machine.name()) {
        decline_if(wait.has_elapsed_poll_intervals(STALL_POLLS).then(|| why.clone()))?;
        wait.report_progress_and_sleep(0, &format!("{}: {why}", machine.name()))
            .await
            .and(ensure_update_not_stopped(machine))?;
    }
    decline_if(preconditions::shared_bmc_refusal_reason(machine))?;
    decline_if(preconditions::bmc_refusal_reason(
        &flash::poll_full_inventory(machine).await?,
        run.params(),
    ))?;
    let majority = quorum_guard::check_quorum_with_fresh_contact(machine).await;
    ensure_update_not_stopped(machine).and(majority)?;
    quorum_guard::step_down_if_master_affected(machine).await?;
    let mut undo = BTreeSet::new();
    if evacuates
        && machine.device.entry.scheduler.is_some()
        && !slurm_drain::query_slurm_status(machine, 0).await.map_err(declined)?.has_reason
    {
        undo.insert(DeviceEvacuationStep::Scheduler);
    }
    if evacuates
        && poll_vcenter_host(machine)
            .await?
            .transpose()
            .map_err(declined)?
            .is_some_and(|host| !host.is_in_maintenance && host.entering.is_none())
    {
        undo.insert(DeviceEvacuationStep::Vcenter);
    }
    let status = machine.probe_status().await?;
    let was = if status.is_up() {
        Some("up".to_owned())
    } else {
        status.power.ok().filter(|word| word == "on" || word == "off")
    };
    let by = run.caller().to_owned();
    let why = "firmware".to_owned();
    Ok(DeviceHold { by, why, job: Some(run.job_id()), undo, was, over: None })
}

/// Asks vCenter for the status of the machine's ESXi host. Returns `None` if the device has no
/// `host` field.
pub async fn poll_vcenter_host(
    machine: &DeviceActionContext<'_>,
) -> Result<Option<Result<VcenterHost, DeviceCheckFailure>>, JobError> {
    let Some(host) = &machine.device.entry.host else { return Ok(None) };
    let (vcenter, name) = machine.registry.resolve_vcenter_host(host)?;
    let vcenter = DeviceActionContext::new(machine.run, machine.registry, &ACT_PARAMS, &vcenter);
    let mut found = vcenter
        .probe_once(DeviceProbeOperation::Hosts(Some(name)), &[DeviceCheckKind::Bmc])
        .await?;
    let failure = found.failures().next().cloned();
    Ok(Some(failure.map_or_else(|| Ok(found.hosts.pop().unwrap_or_default()), Err)))
}

/// Asks vCenter to enter or exit maintenance mode on the host. The request is idempotent, so it is
/// retried once.
pub async fn set_maintenance_mode(
    machine: &DeviceActionContext<'_>,
    key: &str,
    enters: bool,
) -> Result<DeviceRequestResult, JobError> {
    let (vcenter, host) = machine
        .registry
        .resolve_vcenter_host(machine.device.entry.host.as_deref().unwrap_or_default())?;
    let vcenter = DeviceActionContext::new(machine.run, machine.registry, &ACT_PARAMS, &vcenter);
    let request = (DeviceActionRequest::Maintenance { host, enters }, EXTERNAL_POLICY);
    match vcenter.send_at_most_once(key, request.clone(), vcenter.choose_sender_node()).await? {
        answer if answer.sent == DeviceRequestDeliveryStatus::Complete => Ok(answer),
        _ => {
            vcenter
                .send_at_most_once(&format!("{key}-again"), request, vcenter.choose_sender_node())
                .await
        }
    }
}

async fn wait_for_vm_evacuation(
    machine: &DeviceActionContext<'_>,
    vcenter_message: &str,
) -> Result<(), JobError> {
    let mut wait = FirmwarePollTimer::new(machine);
    let mut fewest = usize::MAX;
    let mut furthest = None;
    while let Some(polled) = poll_vcenter_host(machine).await? {
        let state = match polled {
            Ok(host) if host.is_in_maintenance => break,
            Ok(VcenterHost { guests, failure, progress, .. }) => {
                // Restart the stall timer when a VM leaves or the task's progress rises. On vSAN,
                // the maintenance mode task still moves data after the last VM has left.
                if guests.len() < fewest || progress > furthest {
                    wait = FirmwarePollTimer::new(machine);
                    fewest = fewest.min(guests.len());
                    furthest = furthest.max(progress);
                }
                let state = format!(
                    "VMs that vCenter has to move: {} ({:.200})",
                    guests.len(),
                    guests.join(", ")
                );
                decline_if(failure.map(|why| format!("{state}, and fails: {why}")))?;
                state
            }
            Err(failure) => failure.why,
        };
        decline_if(
            wait.has_elapsed_poll_intervals(STALL_POLLS)
                .then(|| format!("no maintenance mode: {state}. {vcenter_message}")),
        )?;
        wait.report_progress_and_sleep(0, &format!("{}: {state}", machine.name()))
            .await
            .and(ensure_update_not_stopped(machine))?;
    }
    Ok(())
}
