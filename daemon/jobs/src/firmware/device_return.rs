//! `device_return`: returns a held (reserved) machine to service. Every firmware update ends with
//! this job, whether the update succeeded, failed, was cancelled or crashed.
//!
//! This job does not take the device's action lock, because it may have to wait for another update
//! of the same machine. That update's child jobs need the lock, so holding it would cause a
//! deadlock. The hold on the machine blocks other device actions instead.

use super::inventory::{self, BmcFirmwarePollResult};
use super::shared_job_params::{self, ACT_PARAMS, DEVICE};
use super::{baseline, preconditions};
use crate::devices::action::action_context::{DeviceActionContext, EXTERNAL_POLICY};
use crate::devices::action::action_params::DeviceActionParams;
use crate::devices::action::poll_timer::PollTimer;
use crate::devices::action::slurm_resume::{self, Demand};
use crate::devices::action::{quorum_guard, vcenter};
use crate::framework::params::params;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::State;
use tiebeam_core::config::path::path;
use tiebeam_core::job::declaration::Declaration;
use tiebeam_core::job::live::parse_job_id;
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::membership::MemberLiveness;
use tiebeam_devices::firmware::bmc_inventory::FirmwarePollDepth;
use tiebeam_devices::firmware::flash_outcome::{AGREEING_POLLS, UNRESPONSIVE_POLLS};
use tiebeam_devices::hold::{EvacuationStep, Hold};
use tiebeam_devices::probe_action_request::{BmcPowerAction, DeviceActionRequest};
use tiebeam_devices::signs_of_life::Sign;

params! { struct Args<'a> {
    device: &'a str = DEVICE;
    /// return the machine even if it is not idle; requires a reason (default: false)
    force: bool = optional(Bool);
    /// return the machine only if this job placed the hold
    after: Option<&'a str> = optional(JobId);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "device_return",
        summary: "Bring a held machine back into service",
        description: "Waits until the BMC is idle and the machine is back in its previous state. \
            The job then ends the machine's maintenance mode, drain, suspension and hold. \
            The master starts it after each update. Returns `{result, versions, undone}`.",
        params: Args::PARAMS,
        examples: &[r#"{"device": "web-04"}"#],
        locks: |state, params| shared_job_params::maintenance_locks(state, params, PathLock::read),
        state_check: |state, _, params| shared_job_params::resolve_device(state, params).map(drop),
        deadline_s: Some(86_400),
        ..shared_job_params::ACT
    },
    run: |run| Box::pin(device_return(run)),
};

async fn device_return(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    let (registry, device) = shared_job_params::resolve_device(&run.state(), run.params())?;
    let call = DeviceActionParams { is_forced: args.force, ..ACT_PARAMS.clone() };
    let machine = DeviceActionContext::new(&run, &registry, &call, &device);
    call.check_force_has_reason(machine.current_job()?.record.reason.as_deref())?;
    let is_requested = |hold: &&Hold| args.after.is_none_or(|job| hold.job.as_deref() == Some(job));
    let current = Hold::for_device(&run.state().config, machine.name());
    let Some(hold) = current.as_ref().filter(is_requested) else {
        return Ok(json!({"result": "not held"}));
    };
    // After a restore, people may have done anything to the machine since the hold was placed.
    let placed_by = args.after.and_then(parse_job_id);
    if placed_by.is_some_and(|(_, sequence)| sequence < run.state().recovery.job) {
        return Err(JobError::Declined(format!(
            "its hold is older than the cluster's restore; check the machine, then run \
             `tiebeam exec device_return device: {}`",
            machine.name()
        )));
    }
    let mut versions =
        machine.memoize("rested", wait_for_bmc_idle_and_host_back(&machine, hold, true)).await?;
    if versions.is_none() {
        machine
            .send_at_most_once(
                "on",
                (DeviceActionRequest::Power(BmcPowerAction::On), EXTERNAL_POLICY),
                machine.choose_sender_node(),
            )
            .await?;
        versions = machine
            .memoize("started", wait_for_bmc_idle_and_host_back(&machine, hold, false))
            .await?;
    }
    let mut undone: Vec<&EvacuationStep> = Vec::new();
    for step in &hold.undo {
        match Box::pin(undo_evacuation_step(&machine, hold, *step)).await {
            Err(JobError::Failed(why)) if call.is_forced => run.warn(why),
            ended => undone.extend(ended?.then_some(step)),
        }
    }
    // Release the job's hold (reservation) on the device. If that hold replaced one that a user had
    // placed, restore the user's hold. The variable `hold` dates from the start of this job but is
    // still current, because no other job changes a hold that a job has placed.
    let at = path(&["devices", machine.name(), "held"]);
    hold.over
        .as_ref()
        .map_or_else(|| run.remove_config(&at), |person| run.set_config(&at, json!(person)))?;
    Ok(json!({"result": "returned", "versions": versions, "undone": undone}))
}

/// Waits until the BMC is idle and the machine is back in its previous state, then returns the
/// running firmware versions. If `may_start` is set and a machine that was on before the update
/// stays off, returns `None` so that the caller can power the machine on.
async fn wait_for_bmc_idle_and_host_back(
    machine: &DeviceActionContext<'_>,
    hold: &Hold,
    may_start: bool,
) -> Result<Option<Value>, JobError> {
    let describe = |why: &str| format!("{}: {why}", machine.name());
    let wait = PollTimer::new(machine);
    while let Some(why) =
        machine.run.environment().latest_state().device_busy_reason(machine.name())
    {
        if machine.call.is_forced {
            return Err(JobError::Declined(why));
        }
        if wait.has_elapsed_poll_intervals(UNRESPONSIVE_POLLS) {
            return Err(JobError::Failed(why));
        }
        wait.report_progress_and_sleep(0, &describe(&why)).await?;
    }
    let wait = PollTimer::new(machine);
    let was_on = hold.baseline().signs.has(Sign::Power);
    loop {
        let why = match inventory::poll_firmware_status(machine, FirmwarePollDepth::Full).await? {
            status if machine.call.is_forced => {
                return Ok(Some(
                    status.as_ref().map_or(json!({}), BmcFirmwarePollResult::versions_by_target),
                ));
            }
            Err(failure) if failure.is_permanent() => {
                return Err(JobError::Failed(failure.why));
            }
            Err(failure) => failure.to_string(),
            Ok(status)
                if was_on && status.has_power_state("off") && status.busy_reason().is_none() =>
            {
                if may_start && wait.has_elapsed_poll_intervals(AGREEING_POLLS) {
                    return Ok(None);
                }
                Sign::Power.absence().to_owned()
            }
            Ok(status) => match obstacle(machine, hold, &status).await? {
                Some(why) => why,
                None => return Ok(Some(status.versions_by_target())),
            },
        };
        if wait.has_elapsed_poll_intervals(UNRESPONSIVE_POLLS) {
            return Err(JobError::Failed(why));
        }
        wait.report_progress_and_sleep(0, &describe(&why)).await?;
    }
}

/// The reason why the machine cannot return to service yet.
async fn obstacle(
    machine: &DeviceActionContext<'_>,
    hold: &Hold,
    polled: &BmcFirmwarePollResult,
) -> Result<Option<String>, JobError> {
    let needs_daemon =
        hold.undo.contains(&EvacuationStep::Node) && hold.was.as_deref() != Some("off");
    Ok(if let Some(why) = polled.firmware.busy_reason() {
        Some(why)
    } else if let Some(why) = baseline::regression(machine, &hold.baseline(), polled).await? {
        Some(why)
    } else if needs_daemon && is_node_offline(machine) {
        Some("its daemon does not answer".to_owned())
    } else {
        preconditions::may_still_be_flashing(machine, machine.name())
            .then(|| "its update may still go on".to_owned())
    })
}

/// Whether the machine is a cluster node whose daemon is not online.
fn is_node_offline(machine: &DeviceActionContext<'_>) -> bool {
    quorum_guard::affected_cluster_node(machine)
        .is_some_and(|node| machine.run.cluster().node_state(node) != MemberLiveness::Online)
}

/// Reverts one step that took the machine out of service. Returns false if the step is skipped
/// because the machine has since been taken out of service for another reason.
async fn undo_evacuation_step(
    machine: &DeviceActionContext<'_>,
    hold: &Hold,
    step: EvacuationStep,
) -> Result<bool, JobError> {
    match (step, &machine.device.entry) {
        (EvacuationStep::Vcenter, entry) if entry.host.is_some() => {
            vcenter::return_to_service(machine).await?;
            Ok(true)
        }
        (EvacuationStep::Scheduler, entry) if entry.scheduler.is_some() => {
            let is_awaited = !machine.call.is_forced && hold.was.as_deref() != Some("off");
            let update = hold.job.as_ref().and_then(|id| machine.run.history().job_record(id));
            // The rollout decides whether somebody else's reason is a failure.
            let demand = match update.and_then(|it| it.outcome) {
                _ if !is_awaited => Demand::Nothing,
                // Nothing has restarted, so no health check will lift a new reason.
                Some(tiebeam_proto::Outcome::Declined) => Demand::UnlessDrained,
                _ => Demand::UnlessNewlyDrained,
            };
            slurm_resume::resume(machine, demand).await
        }
        (EvacuationStep::Node, entry) if entry.node.is_some() => {
            let flag_path = entry.node.map(|node| State::node_path(node).child("suspended"));
            if let Some(at) = flag_path
                && machine.run.state().config.get(&at).is_some()
            {
                machine.run.remove_config(&at)?;
            }
            Ok(true)
        }
        _ => Err(JobError::Failed(format!("its entry no longer says how to undo {}", json!(step)))),
    }
}
