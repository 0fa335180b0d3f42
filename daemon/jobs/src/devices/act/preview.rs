//! The dry run of an action: one line for each device, from polls alone.

use super::device_handle::DeviceHandle;
use super::params::{ActParams, Verb};
use super::{fleet, members, preconditions};
use crate::{JobError, Run};
use futures_util::future::{join_all, try_join};
use serde_json::{Map, Value};
use tiebeam_devices::entry::Device;
use tiebeam_devices::machine_status::MachineStatus;
use tiebeam_devices::registry::Registry;
use tiebeam_devices::rung::Rung;

/// The lines by device.
pub(super) async fn of(
    run: &Run,
    call: &ActParams,
    devices: Vec<Device>,
) -> Result<Value, JobError> {
    let registry = Registry::of(&run.state().config);
    let (others, last) = fleet::in_order(run, call, devices);
    let machines =
        others.iter().chain(&last).map(|one| DeviceHandle::new(run, &registry, call, one));
    let machines = Vec::from_iter(machines);
    let mut lines = Map::new();
    let mut gone = Vec::new();
    for machines in machines.chunks(fleet::AT_ONCE_MAX) {
        let mut asked = Vec::new();
        for machine in machines {
            asked.push(steps(machine));
        }
        for (machine, steps) in machines.iter().zip(join_all(asked).await) {
            machine.ensure_not_stopped()?;
            let steps = members::check_majority(machine, &gone).and(steps);
            // A member that is switched off does not come back before the next one's turn.
            let stays_away = steps.is_ok() && matches!(call.verb, Verb::Switch(_));
            gone.extend(members::at_stake(machine).filter(|_| stays_away));
            let line = steps.unwrap_or_else(|error| format!("{}: {error}", error.outcome().name()));
            lines.insert(machine.name().to_owned(), line.into());
        }
    }
    Ok(lines.into())
}

async fn steps(machine: &DeviceHandle<'_>) -> Result<String, JobError> {
    let DeviceHandle { run, call, .. } = machine;
    if let Some(why) = run.world().latest_state().taken(machine.name()) {
        return Err(JobError::Declined(why));
    }
    let (system, seen) = try_join(preconditions::check(machine), machine.status()).await?;
    let at_work =
        system.updating.or(system.starting).filter(|_| call.disturbs() && !call.is_forced);
    let act = match &call.verb {
        Verb::Switch(to) if seen.has_power(to.as_str()) => {
            format!("nothing: the power is {}", to.as_str())
        }
        Verb::Switch(_) => format!("{} by its BMC", call.word),
        Verb::Run(program) => format!("run {program}"),
        Verb::Restart(_) => ladder(machine, &seen),
    };
    let steps = [
        run.flag("drain", false).then(|| "drain".to_owned()),
        at_work.map(|work| format!("wait for {work}")),
        members::at_stake(machine).map(|node| format!("alone, as node {node}")),
        Some(act),
        run.flag("resume", false).then(|| "resume".to_owned()),
    ];
    Ok(Vec::from_iter(steps.into_iter().flatten()).join("; "))
}

fn ladder(
    DeviceHandle { registry, call, device, .. }: &DeviceHandle<'_>,
    seen: &MachineStatus,
) -> String {
    let mut then = "";
    let words = |rung: Rung| match rung.step(registry, device, seen) {
        Ok(_) => format!("{}{}", std::mem::replace(&mut then, "then "), rung.describe(device)),
        Err(why) => format!("{rung} left out ({why})"),
    };
    Vec::from_iter(call.rungs(device).into_iter().map(words)).join("; ")
}
