//! The dry run of an action: one line for each device, from polls alone.

use super::device_handle::DeviceHandle;
use super::params::{ActParams, ActionKind};
use super::{fleet, preconditions, quorum_guard};
use crate::{JobError, Run};
use futures_util::future::{join_all, try_join};
use serde_json::{Map, Value};
use tiebeam_devices::device_config::Device;
use tiebeam_devices::escalation_step::LadderStep;
use tiebeam_devices::machine_status::MachineStatus;
use tiebeam_devices::registry::DeviceRegistry;

/// Describes the planned steps in one line per device, keyed by device name.
pub(super) async fn preview_action(
    run: &Run,
    call: &ActParams,
    devices: Vec<Device>,
) -> Result<Value, JobError> {
    let registry = DeviceRegistry::from_config(&run.state().config);
    let (others, last) = fleet::order_devices(run, call, devices);
    let machines =
        others.iter().chain(&last).map(|one| DeviceHandle::new(run, &registry, call, one));
    let machines = Vec::from_iter(machines);
    let mut lines = Map::new();
    let mut gone = Vec::new();
    for machines in machines.chunks(fleet::CONCURRENCY_MAX) {
        let mut asked = Vec::new();
        for machine in machines {
            asked.push(describe_steps(machine));
        }
        for (machine, steps) in machines.iter().zip(join_all(asked).await) {
            machine.ensure_not_stopped()?;
            let steps = quorum_guard::check_majority(machine, &gone).and(steps);
            // A member that is switched off does not come back before the next one's turn.
            let stays_away = steps.is_ok() && matches!(call.verb, ActionKind::SetPower(_));
            gone.extend(quorum_guard::affected_node(machine).filter(|_| stays_away));
            let line = steps.unwrap_or_else(|error| format!("{}: {error}", error.outcome().name()));
            lines.insert(machine.name().to_owned(), line.into());
        }
    }
    Ok(lines.into())
}

async fn describe_steps(machine: &DeviceHandle<'_>) -> Result<String, JobError> {
    let DeviceHandle { run, call, .. } = machine;
    if let Some(why) = run.world().latest_state().busy_reason(machine.name()) {
        return Err(JobError::Declined(why));
    }
    let (system, status) =
        try_join(preconditions::check_preconditions(machine), machine.status()).await?;
    let pending_work =
        system.updating.or(system.starting).filter(|_| call.is_disruptive() && !call.is_forced);
    let act = match &call.verb {
        ActionKind::SetPower(to) if status.has_power(to.as_str()) => {
            format!("nothing: the power is {}", to.as_str())
        }
        ActionKind::SetPower(_) => format!("{} by its BMC", call.verb_name),
        ActionKind::Run(program) => format!("run {program}"),
        ActionKind::Restart(_) => describe_ladder(machine, &status),
    };
    let steps = [
        run.bool_param("drain", false).then(|| "drain".to_owned()),
        pending_work.map(|work| format!("wait for {work}")),
        quorum_guard::affected_node(machine).map(|node| format!("alone, as node {node}")),
        Some(act),
        run.bool_param("resume", false).then(|| "resume".to_owned()),
    ];
    Ok(Vec::from_iter(steps.into_iter().flatten()).join("; "))
}

fn describe_ladder(
    DeviceHandle { registry, call, device, .. }: &DeviceHandle<'_>,
    status: &MachineStatus,
) -> String {
    let mut then = "";
    let describe = |rung: LadderStep| match rung.to_request(registry, device, status) {
        Ok(_) => format!("{}{}", std::mem::replace(&mut then, "then "), rung.describe(device)),
        Err(why) => format!("{rung} left out ({why})"),
    };
    Vec::from_iter(call.rungs(device).into_iter().map(describe)).join("; ")
}
