//! `device_return`: returns a held machine to service. This is the only path back, whether the
//! update succeeded, failed, was cancelled or crashed.
//!
//! The job does not take the device's act lock. It may have to wait for the machine's next update,
//! whose child jobs would deadlock on that lock. The hold blocks other acts instead.

use super::inventory::{self, FirmwareStatus};
use super::maintenance::{self, STALL_POLLS};
use super::options::{self, ACT_PARAMS, DEVICE};
use super::poll_timer::PollTimer;
use super::preconditions;
use crate::devices::act::device_handle::{DeviceHandle, EXTERNAL_POLICY};
use crate::devices::act::params::ActParams;
use crate::devices::act::{drain, quorum_guard};
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::State;
use tiebeam_core::declaration::{Declaration, Param, ParamType};
use tiebeam_core::lock::Lock;
use tiebeam_core::member::NodeState;
use tiebeam_core::path::path;
use tiebeam_devices::act::{DeviceRequest, PowerRequest};
use tiebeam_devices::firmware::inventory::PollDepth;
use tiebeam_devices::firmware::write_outcome::{AGREEING_POLLS, UNRESPONSIVE_POLLS};
use tiebeam_devices::hold::{EvacuationStep, Hold};

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "device_return",
        summary: "Bring a held machine back into service",
        description: "Waits until the BMC is idle and the machine is back in its previous state. \
            The job then ends the machine's maintenance mode, drain, suspension and hold. \
            The master starts it after each update. Returns `{result, versions, undone}`.",
        params: &[
            DEVICE,
            Param::optional(
                "force",
                ParamType::Bool,
                "return the machine even if it is not idle; requires a reason (default: false)",
            ),
            Param::optional(
                "after",
                ParamType::JobId,
                "return the machine only if this job placed the hold",
            ),
        ],
        examples: &[r#"{"device": "web-04"}"#],
        locks: |state, params| options::service_locks(state, params, Lock::read),
        state_check: |state, _, params| options::resolve_device(state, params).map(drop),
        deadline_s: Some(86_400),
        ..options::ACT
    },
    run: |run| Box::pin(device_return(run)),
};

async fn device_return(run: Run) -> Result<Value, JobError> {
    let (registry, device) = options::resolve_device(&run.state(), run.params())?;
    let call = ActParams { is_forced: run.bool_param("force", false), ..ACT_PARAMS.clone() };
    let machine = DeviceHandle::new(&run, &registry, &call, &device);
    call.check_reason(machine.current_job()?.record.reason.as_deref())?;
    let is_requested =
        |hold: &&Hold| run.str_param("after").is_none_or(|job| hold.job.as_deref() == Some(job));
    let current = Hold::for_device(&run.state().config, machine.name());
    let Some(hold) = current.as_ref().filter(is_requested) else {
        return Ok(json!({"result": "not held"}));
    };
    let mut versions = machine.memoize("rested", wait_until_idle(&machine, hold, true)).await?;
    if versions.is_none() {
        machine
            .send(
                "on",
                (DeviceRequest::Power(PowerRequest::On), EXTERNAL_POLICY),
                machine.sending_member(),
            )
            .await?;
        versions = machine.memoize("started", wait_until_idle(&machine, hold, false)).await?;
    }
    let mut undone: Vec<&EvacuationStep> = Vec::new();
    for step in &hold.undo {
        match Box::pin(undo(&machine, *step)).await {
            Err(JobError::Failed(why)) if call.is_forced => run.warn(why),
            ended => undone.extend(ended?.then_some(step)),
        }
    }
    // Only this job changes a hold that a job owns, so the hold read above cannot be stale.
    let at = path(&["devices", machine.name(), "held"]);
    hold.over.as_ref().map_or_else(|| run.remove(&at), |person| run.set(&at, json!(person)))?;
    Ok(json!({"result": "returned", "versions": versions, "undone": undone}))
}

fn versions(status: &FirmwareStatus) -> Value {
    Value::from_iter(status.firmware.items.iter().map(|item| (&item.target, item.version.as_str())))
}

/// Waits until the BMC is idle and the machine is back in its previous state, then returns the
/// running versions. Returns `None` if the machine stays off and `may_start` is set.
async fn wait_until_idle(
    machine: &DeviceHandle<'_>,
    hold: &Hold,
    may_start: bool,
) -> Result<Option<Value>, JobError> {
    let describe = |why: &str| format!("{}: {why}", machine.name());
    let wait = PollTimer::new(machine);
    while let Some(why) = machine.run.world().latest_state().busy_reason(machine.name()) {
        if machine.call.is_forced {
            return Err(JobError::Declined(why));
        }
        if wait.polls_elapsed(UNRESPONSIVE_POLLS) {
            return Err(JobError::Failed(why));
        }
        wait.pause(0, &describe(&why)).await?;
    }
    let wait = PollTimer::new(machine);
    let was = hold.was.as_deref();
    loop {
        let why = match inventory::poll_machine(machine, PollDepth::Watch(None)).await? {
            status if machine.call.is_forced => {
                return Ok(Some(status.as_ref().map_or(json!({}), versions)));
            }
            Err(failure) if inventory::is_permanent(&failure) => {
                return Err(JobError::Failed(failure.why));
            }
            Err(failure) => failure.to_string(),
            Ok(status) => {
                match if was == Some("up") {
                    status.firmware.busy_reason()
                } else {
                    status.busy_reason()
                } {
                    Some(why) => why,
                    None if matches!(was, Some("up" | "on")) && !status.has_power("on") => {
                        if may_start
                            && status.has_power("off")
                            && wait.polls_elapsed(AGREEING_POLLS)
                        {
                            return Ok(None);
                        }
                        "its power is not on".to_owned()
                    }
                    None if was == Some("up") && !machine.status().await?.is_up() => {
                        "it is not up".to_owned()
                    }
                    None if hold.undo.contains(&EvacuationStep::Node)
                        && was != Some("off")
                        && is_node_offline(machine) =>
                    {
                        "its daemon does not answer".to_owned()
                    }
                    None if preconditions::may_still_flash(machine, machine.name()) => {
                        "its update may still go on".to_owned()
                    }
                    None => return Ok(Some(versions(&status))),
                }
            }
        };
        if wait.polls_elapsed(UNRESPONSIVE_POLLS) {
            return Err(JobError::Failed(why));
        }
        wait.pause(0, &describe(&why)).await?;
    }
}

/// Whether the machine is a member whose daemon does not answer.
fn is_node_offline(machine: &DeviceHandle<'_>) -> bool {
    quorum_guard::affected_node(machine)
        .is_some_and(|node| machine.run.cluster().node_state(node) != NodeState::Online)
}

/// Runs one undo step of a hold. Returns false if the step is skipped because the machine has since
/// been taken out of service for another reason.
async fn undo(machine: &DeviceHandle<'_>, step: EvacuationStep) -> Result<bool, JobError> {
    match (step, &machine.device.entry) {
        (EvacuationStep::Vcenter, entry) if entry.host.is_some() => {
            machine.memoize("connected", wait_for_host(machine, false)).await?;
            maintenance::set_maintenance_mode(machine, "exit", false).await?;
            machine.memoize("exited", wait_for_host(machine, true)).await?;
            Ok(true)
        }
        (EvacuationStep::Scheduler, entry) if entry.scheduler.is_some() => {
            drain::undrain(machine).await
        }
        (EvacuationStep::Node, entry) if entry.node.is_some() => {
            let flag_path = entry.node.map(|node| State::node_path(node).child("suspended"));
            if let Some(at) = flag_path
                && machine.run.state().config.get(&at).is_some()
            {
                machine.run.remove(&at)?;
            }
            Ok(true)
        }
        _ => Err(JobError::Failed(format!("its entry no longer says how to undo {}", json!(step)))),
    }
}

/// Waits until vCenter reaches the host again. With `must_serve`, also waits until the host has
/// left maintenance mode.
async fn wait_for_host(machine: &DeviceHandle<'_>, must_serve: bool) -> Result<(), JobError> {
    let wait = PollTimer::new(machine);
    loop {
        let why = match maintenance::poll_vcenter_host(machine).await? {
            Some(Err(failure)) if inventory::is_permanent(&failure) || machine.call.is_forced => {
                return Err(JobError::Failed(failure.why));
            }
            Some(Err(failure)) => failure.why,
            Some(Ok(host)) if !host.is_connected => "vCenter does not reach the host".to_owned(),
            Some(Ok(host)) if must_serve && (host.is_in_maintenance || host.entering.is_some()) => {
                let detail = host.failure.map(|why| format!(": {why}")).unwrap_or_default();
                format!("vCenter keeps the host in maintenance mode{detail}")
            }
            _ => return Ok(()),
        };
        if wait.polls_elapsed(STALL_POLLS) || machine.call.is_forced && !must_serve {
            return Err(JobError::Failed(why));
        }
        wait.pause(50, &format!("{}: {why}", machine.name())).await?;
    }
}
