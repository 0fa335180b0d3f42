//! The dry run of a device action. It only probes the devices, and describes the planned steps in
//! one line for each.

use super::action_context::DeviceActionContext;
use super::action_params::{DeviceActionParams, ParsedDeviceAction};
use super::{action_params, gentle_step, multi_device, preconditions, quorum_guard, slurm_survey};
use crate::shared::batch_limits::DEVICES_AT_ONCE_MAX;
use crate::{JobError, Run};
use futures_util::future::{join_all, try_join};
use serde_json::{Map, Value};
use tiebeam_devices::config::Device;
use tiebeam_devices::polled_machine_status::MachinePowerAndBootStatus;
use tiebeam_devices::reboot_escalation_step::RebootEscalationStep;
use tiebeam_devices::registry::DeviceRegistry;

/// Describes the planned steps in one line per device, keyed by device name.
pub(super) async fn preview_action(
    run: &Run,
    call: &DeviceActionParams,
    devices: Vec<Device>,
) -> Result<Value, JobError> {
    let registry = DeviceRegistry::from_config(&run.state().config);
    let mut out = Box::pin(slurm_survey::out_of_service(run, &devices)).await;
    let (others, last) = multi_device::split_off_cluster_node_devices(run, call, devices);
    let machines =
        others.iter().chain(&last).map(|one| DeviceActionContext::new(run, &registry, call, one));
    let machines = Vec::from_iter(machines);
    let mut lines = Map::new();
    let mut gone = Vec::new();
    for machines in machines.chunks(DEVICES_AT_ONCE_MAX) {
        let mut asked = Vec::new();
        for machine in machines {
            asked.push(describe_planned_steps(machine));
        }
        for (machine, steps) in machines.iter().zip(join_all(asked).await) {
            machine.ensure_not_stopped()?;
            let steps = quorum_guard::check_quorum_survives(machine, &gone).and(steps);
            // A cluster node that is powered off stays offline, so count it as gone in the quorum
            // check of later devices.
            let stays_away = steps.is_ok() && matches!(call.verb, ParsedDeviceAction::SetPower(_));
            gone.extend(quorum_guard::affected_cluster_node(machine).filter(|_| stays_away));
            let slurm = out.remove(machine.name()).filter(|_| steps.is_ok());
            let slurm = slurm.map(|it| format!("; {it}")).unwrap_or_default();
            let line = steps.unwrap_or_else(|error| format!("{}: {error}", error.outcome().name()));
            lines.insert(machine.name().to_owned(), format!("{line}{slurm}").into());
        }
    }
    Ok(lines.into())
}

async fn describe_planned_steps(machine: &DeviceActionContext<'_>) -> Result<String, JobError> {
    let DeviceActionContext { run, call, .. } = machine;
    if let Some(why) = run.environment().latest_state().device_busy_reason(machine.name()) {
        return Err(JobError::Declined(why));
    }
    let (system, status) =
        try_join(preconditions::check_preconditions(machine), machine.probe_status()).await?;
    let pending_work =
        system.updating.or(system.starting).filter(|_| call.is_disruptive() && !call.is_forced);
    let act = match &call.verb {
        ParsedDeviceAction::SetPower(to) if status.has_power_state(to.resulting_power_state()) => {
            format!("nothing: the power is {}", to.resulting_power_state())
        }
        ParsedDeviceAction::SetPower(_) => format!("{} by its BMC", call.verb_name),
        ParsedDeviceAction::Run(program) => format!("run {program}"),
        ParsedDeviceAction::Restart(_) => {
            let is_gentle = gentle_step::has_own_ladder(machine)
                || gentle_step::is_due(machine, &status).await?;
            describe_escalation_steps(machine, &status, is_gentle)
        }
    };
    let primaries = quorum_guard::check_databases_stay_writable(machine).await?;
    let steps = [
        action_params::SharedArgs::read(run.params()).drain.then(|| "drain".to_owned()),
        pending_work.map(|work| format!("wait for {work}")),
        quorum_guard::affected_cluster_node(machine).map(|node| format!("alone, as node {node}")),
        (!primaries.is_empty()).then(|| format!("switch over {}", primaries.join(", "))),
        call.boots_network.then(|| "boot once from the network".to_owned()),
        Some(act),
        action_params::SharedArgs::read(run.params()).resume.then(|| "resume".to_owned()),
    ];
    Ok(Vec::from_iter(steps.into_iter().flatten()).join("; "))
}

fn describe_escalation_steps(
    DeviceActionContext { registry, call, device, .. }: &DeviceActionContext<'_>,
    status: &MachinePowerAndBootStatus,
    is_gentle: bool,
) -> String {
    let mut then = "";
    let describe =
        |rung: RebootEscalationStep| match rung.to_device_request(registry, device, status) {
            Ok(_) => format!(
                "{}{}",
                std::mem::replace(&mut then, "then "),
                rung.describe_for_dry_run(device)
            ),
            Err(why) => format!("{rung} left out ({why})"),
        };
    let mut steps = call.escalation_steps(device);
    steps.retain(|step| is_gentle || *step != RebootEscalationStep::Shutdown);
    Vec::from_iter(steps.into_iter().map(describe)).join("; ")
}
