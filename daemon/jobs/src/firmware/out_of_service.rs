//! Takes a machine out of service for a firmware update. The hold (reservation) and its list of
//! undo steps are stored before any request is sent, so every step can be undone after a crash.

use super::image_and_plan_lookup::PLAN_KEY;
use super::plan_rows::FirmwarePlanRow;
use super::{baseline, flash, preconditions, shared_job_params};
use crate::JobError;
use crate::devices::action::action_context::{
    DeviceActionContext, DeviceRequestDeliveryStatus, DeviceRequestResult, EXTERNAL_POLICY,
};
use crate::devices::action::poll_timer::{PollTimer, STALL_POLLS};
use crate::devices::action::preconditions::decline_if;
use crate::devices::action::put_aside::Spared;
use crate::devices::action::{quorum_guard, slurm_drain, vcenter};
use crate::framework::environment::{ChildJobOptions, ChildJobRequest};
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeSet;
use tiebeam_devices::check::Failure;
use tiebeam_devices::firmware::image::{FirmwareImageMetadata, images_from_config};
use tiebeam_devices::hold::{EvacuationStep, Hold};
use tiebeam_devices::probe_action_request::SlurmDrainRequest;
use tiebeam_devices::signs_of_life::Sign;

/// Places a hold (reservation) on the machine, and returns once the machine's workloads have been
/// moved away.
pub async fn enter_maintenance(
    machine: &DeviceActionContext<'_>,
    rows: &[FirmwarePlanRow],
    child_options: &ChildJobOptions,
) -> Result<Hold, JobError> {
    let is_shared = rows.iter().any(|row| row.shared);
    let neighbours = if is_shared {
        shared_job_params::SharedArgs::read(machine.run.params()).neighbours.to_vec()
    } else {
        Vec::new()
    };
    let images = images_from_config(&machine.run.state().config);
    let stays_in_service = |row: &FirmwarePlanRow| {
        row.image
            .as_ref()
            .and_then(|name| images.get(name))
            .is_some_and(|image| !image.needs_evacuation())
    };
    let evacuates = !rows.iter().all(stays_in_service);
    let mut used = rows.iter().filter_map(|row| images.get(row.image.as_ref()?));
    let restarts_host = used.any(FirmwareImageMetadata::restarts_host);
    let hold =
        machine.memoize("hold", plan_maintenance_hold(machine, evacuates, restarts_host)).await?;
    let params = json!({"device": machine.name(), "hold": hold, "neighbours": neighbours});
    let claim = ChildJobRequest::for_config_write("device_claim", params, child_options);
    machine.memoize("held", machine.run.run_child_job_or_decline(claim)).await?;
    if !evacuates {
        machine.memoize("out", async { ensure_update_not_stopped(machine) }).await?;
        return Ok(hold);
    }
    if hold.undo.contains(&EvacuationStep::Scheduler) {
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
        machine.memoize("aside", check_not_put_aside(machine)).await?;
    }
    let mut vcenter_message = String::new();
    if hold.undo.contains(&EvacuationStep::Vcenter) {
        vcenter_message =
            vcenter::set_maintenance_mode(machine, vcenter::ENTER, EXTERNAL_POLICY).await?.message;
    }
    let check = || ensure_update_not_stopped(machine);
    let evacuated = vcenter::wait_for_vm_evacuation(machine, &vcenter_message, &check);
    machine.memoize("out", async { evacuated.await.and(check()) }).await?;
    Ok(hold)
}

/// A drain can take days, in which a person may put the machine aside.
async fn check_not_put_aside(machine: &DeviceActionContext<'_>) -> Result<(), JobError> {
    let (state, job) = (machine.run.environment().latest_state(), machine.current_job()?);
    let plan = job.record.part_of().and_then(|(id, _)| state.live_job(id)?.recorded.get(PLAN_KEY));
    let spared = plan.and_then(|plan| Spared::deserialize(&plan["spared"]).ok());
    decline_if(spared.unwrap_or_default().reason(machine.run, machine.device).await)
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
    restarts_host: bool,
) -> Result<Hold, JobError> {
    let run = machine.run;
    let wait = PollTimer::new(machine);
    let declined = |failure: Failure| JobError::Declined(failure.why);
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
    let polled = flash::poll_full_inventory(machine).await?;
    decline_if(preconditions::bmc_refusal_reason(&polled, run.params()))?;
    let majority = quorum_guard::check_quorum_with_fresh_contact(machine).await;
    ensure_update_not_stopped(machine).and(majority)?;
    quorum_guard::step_down_if_master_affected(machine).await?;
    let mut undo = BTreeSet::new();
    if evacuates
        && machine.device.entry.scheduler.is_some()
        && !slurm_drain::query_slurm_status(machine, 0).await.map_err(declined)?.has_reason
    {
        undo.insert(EvacuationStep::Scheduler);
    }
    if evacuates
        && vcenter::poll_host(machine)
            .await?
            .transpose()
            .map_err(declined)?
            .is_some_and(|host| host.is_in_service())
    {
        undo.insert(EvacuationStep::Vcenter);
    }
    let status = machine.probe_status().await?;
    let mut before = baseline::read(machine, &polled, &status).await?;
    if !restarts_host {
        // A BMC that has restarted may not know the boot state until the host's next boot.
        before.signs.0.remove(&Sign::OsRunning);
    }
    let was = if status.is_up() {
        Some("up".to_owned())
    } else {
        status.power.ok().filter(|word| word == "on" || word == "off")
    };
    let by = run.caller().to_owned();
    let why = "firmware".to_owned();
    Ok(Hold {
        by,
        why,
        job: Some(run.job_id()),
        undo,
        was,
        before: Some(before),
        over: None,
        strict: false,
    })
}
