//! Takes a machine out of service. The hold with its undo list is written before any request, so a
//! crash leaves nothing that is not undone.

use super::options::CALL;
use super::plan_rows::PlanRow;
use super::wait::PollTimer;
use super::{flash, preconditions};
use crate::JobError;
use crate::devices::act::device_handle::{ASIDE, Delivery, DeviceHandle, RequestResult};
use crate::devices::act::preconditions::decline_if;
use crate::devices::act::{drain, members};
use crate::world::{ChildJob, ChildOptions};
use serde_json::json;
use std::collections::BTreeSet;
use tiebeam_devices::act::{DeviceRequest, DrainRequest};
use tiebeam_devices::cell::CheckFailure;
use tiebeam_devices::check::Check;
use tiebeam_devices::firmware::image::images;
use tiebeam_devices::hold::{Hold, Undo};
use tiebeam_devices::probe_protocol::SurveyKind;
use tiebeam_devices::vcenter::Host;

/// Looks for which vCenter may make no progress.
pub const STALL_POLLS: u32 = 30;

/// Holds the machine, and returns once nothing of value runs on it.
pub async fn take_out(
    machine: &DeviceHandle<'_>,
    rows: &[PlanRow],
    child_options: &ChildOptions,
) -> Result<(), JobError> {
    let is_shared = rows.iter().any(|row| row.shared);
    let neighbours = if is_shared { machine.run.texts("neighbours") } else { Vec::new() };
    let images = images(&machine.run.state().config);
    let stays_in_service = |row: &PlanRow| {
        row.image.as_ref().and_then(|name| images.get(name)).is_some_and(|image| !image.evacuates())
    };
    let evacuates = !rows.iter().all(stays_in_service);
    let hold: Hold = machine.memoize("hold", prepare(machine, evacuates)).await?;
    let params = json!({"device": machine.name(), "hold": hold, "neighbours": neighbours});
    let claim = ChildJob::short("device_claim", params, child_options);
    machine.memoize("held", machine.run.run_required_child(claim)).await?;
    if !evacuates {
        return machine.memoize("out", async { go_on(machine) }).await;
    }
    if hold.undo.contains(&Undo::Scheduler) {
        let RequestResult { sent, said, .. } =
            drain::change(machine, "drain", DrainRequest::Drain).await?;
        decline_if((sent != Delivery::All).then(|| format!("it cannot be drained: {said}")))?;
    }
    if machine.device.entry.scheduler.is_some() {
        machine
            .memoize("drained", drain::wait(machine, machine.now_s(), &|| go_on(machine)))
            .await?;
    }
    let mut said = String::new();
    if hold.undo.contains(&Undo::Vcenter) {
        said = ask_vcenter(machine, "enter", true).await?.said;
    }
    machine.memoize("out", async { until_empty(machine, &said).await.and(go_on(machine)) }).await
}

/// A machine that has got no image yet does not outlive its update.
fn go_on(machine: &DeviceHandle<'_>) -> Result<(), JobError> {
    match machine.run.world().latest_state().is_orphan(&*machine.job()?) {
        true => Err(JobError::Cancelled("its update was stopped".to_owned())),
        false => machine.ensure_not_stopped(),
    }
}

/// Checks the machine, and notes what this job is going to change.
async fn prepare(machine: &DeviceHandle<'_>, evacuates: bool) -> Result<Hold, JobError> {
    let run = machine.run;
    let wait = PollTimer::new(machine);
    let declined = |failure: CheckFailure| JobError::Declined(failure.why);
    decline_if(preconditions::of_hold(&run.world().latest_state(), machine.name(), run.caller()))?;
    while let Some(why) = run.world().latest_state().taken(machine.name()) {
        decline_if(wait.polls_elapsed(STALL_POLLS).then(|| why.clone()))?;
        wait.pause(0, &format!("{}: {why}", machine.name())).await.and(go_on(machine))?;
    }
    decline_if(preconditions::of_unknown(machine))?;
    decline_if(preconditions::of_bmc(&flash::first_poll(machine).await?, run.params()))?;
    let majority = members::confirm_majority(machine).await;
    go_on(machine).and(majority)?;
    members::step_down(machine).await?;
    let mut undo = BTreeSet::new();
    if evacuates
        && machine.device.entry.scheduler.is_some()
        && !drain::slurm_state(machine, 0).await.map_err(declined)?.has_reason
    {
        undo.insert(Undo::Scheduler);
    }
    if evacuates
        && host(machine)
            .await?
            .transpose()
            .map_err(declined)?
            .is_some_and(|host| !host.is_in_maintenance && host.entering.is_none())
    {
        undo.insert(Undo::Vcenter);
    }
    let sight = machine.status().await?;
    let was = if sight.is_up() {
        Some("up".to_owned())
    } else {
        sight.power.ok().filter(|word| word == "on" || word == "off")
    };
    let by = run.caller().to_owned();
    let why = "firmware".to_owned();
    Ok(Hold { by, why, job: Some(run.job_id()), undo, was, over: None })
}

/// vCenter's status of the machine; `None` if the device has no `host`.
pub async fn host(
    machine: &DeviceHandle<'_>,
) -> Result<Option<Result<Host, CheckFailure>>, JobError> {
    let Some(host) = &machine.device.entry.host else { return Ok(None) };
    let (vcenter, name) = machine.registry.host(host)?;
    let vcenter = DeviceHandle::new(machine.run, machine.registry, &CALL, &vcenter);
    let mut found = vcenter.poll(SurveyKind::Hosts(Some(name)), &[Check::Bmc]).await?;
    let failure = found.misses().next().cloned();
    Ok(Some(failure.map_or_else(|| Ok(found.hosts.pop().unwrap_or_default()), Err)))
}

/// Asks vCenter to begin or end the machine's maintenance. A second request does no harm.
pub async fn ask_vcenter(
    machine: &DeviceHandle<'_>,
    key: &str,
    enters: bool,
) -> Result<RequestResult, JobError> {
    let (vcenter, host) =
        machine.registry.host(machine.device.entry.host.as_deref().unwrap_or_default())?;
    let vcenter = DeviceHandle::new(machine.run, machine.registry, &CALL, &vcenter);
    let request = (DeviceRequest::Maintenance { host, enters }, ASIDE);
    match vcenter.send(key, request.clone(), vcenter.sending_member()).await? {
        answer if answer.sent == Delivery::All => Ok(answer),
        _ => vcenter.send(&format!("{key}-again"), request, vcenter.sending_member()).await,
    }
}

async fn until_empty(machine: &DeviceHandle<'_>, said: &str) -> Result<(), JobError> {
    let mut wait = PollTimer::new(machine);
    let mut fewest = usize::MAX;
    let mut furthest = None;
    while let Some(seen) = host(machine).await? {
        let state = match seen {
            Ok(host) if host.is_in_maintenance => break,
            Ok(Host { guests, failure, progress, .. }) => {
                // On vSAN the task moves data after the last VM has left.
                if guests.len() < fewest || progress > furthest {
                    wait = PollTimer::new(machine);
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
            wait.polls_elapsed(STALL_POLLS)
                .then(|| format!("no maintenance mode: {state}. {said}")),
        )?;
        wait.pause(0, &format!("{}: {state}", machine.name())).await.and(go_on(machine))?;
    }
    Ok(())
}
