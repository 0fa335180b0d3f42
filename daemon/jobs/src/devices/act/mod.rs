//! The steps that `device_power`, `device_reboot` and `device_run` share.
//!
//! `params` validates the call. `fleet` starts a child job for each device, and `preview` is the
//! dry run. For one device, `device_handle` polls and sends requests, `preconditions` and
//! `quorum_guard` check the rules, and `drain` takes the device out of Slurm. The action itself is
//! `power`, `restart` or `program`.
//!
//! A new master runs the job function again from the start, possibly in a newer version. Every poll
//! that affects a decision is therefore memoized, and the keys of memoized values and commands must
//! stay stable across versions.

pub(crate) mod device_handle;
pub(crate) mod drain;
pub(crate) mod fleet;
mod output;
pub(crate) mod params;
mod power;
pub(crate) mod preconditions;
mod preview;
mod program;
pub(crate) mod quorum_guard;
mod restart;

pub(crate) use preconditions::restart_limit_reason;

use super::{params as device_params, rights};
use crate::{JobError, Run};
use device_handle::DeviceHandle;
use output::ActionOutput;
use params::{ActParams, ActionKind};
use serde_json::{Value, json};
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_proto::Outcome;

/// The job function of `device_power`, `device_reboot` and `device_run`.
pub(crate) async fn run_device_action(run: Run) -> Result<Value, JobError> {
    let state = run.state();
    let call = ActParams::parse(run.params())?;
    let chosen = || {
        device_params::selected_devices(
            &rights::visible_registry(&state, run.principal()),
            run.params(),
        )
    };
    if run.is_preview() {
        return preview::preview_action(&run, &call, chosen()?).await;
    }
    if !params::is_single_device(run.params()) {
        return fleet::run_fleet(&run, &call, chosen).await;
    }
    let registry = DeviceRegistry::from_config(&state.config);
    let device = device_params::selected_devices(&registry, run.params())?.pop();
    let device = device.ok_or_else(|| JobError::failed("the call names no device"))?;
    let registry = registry.retain_pdu_neighbors(&device);
    let machine = DeviceHandle::new(&run, &registry, &call, &device);
    let mut job_output = ActionOutput::default();
    let ended = act_on_device(&machine, &mut job_output).await;
    let outcome = match ended.as_ref().map_err(JobError::outcome) {
        // Callers take "declined" to mean that nothing was done.
        Err(Outcome::Declined) if machine.current_job()?.has_acted() => Outcome::Failed,
        other => other.err().unwrap_or(Outcome::Ok),
    };
    if job_output.result.is_none() {
        let fault = ended.as_ref().err().and_then(JobError::output).and_then(Value::as_str);
        job_output.result = Some(fault.unwrap_or(outcome.name()).to_owned());
    }
    let name = machine.name();
    let output = json!({machine.name(): job_output});
    let Err(error) = ended else { return Ok(output) };
    Err(JobError::Partly { outcome, text: format!("{name}: {error}"), output })
}

/// Runs the action on one device, from its preconditions to its return into service. `job_output`
/// collects the result.
async fn act_on_device(
    machine: &DeviceHandle<'_>,
    job_output: &mut ActionOutput,
) -> Result<(), JobError> {
    preconditions::admit_action(machine).await?;
    let acted = async {
        drain::drain_if_requested(machine).await?;
        match &machine.call.verb {
            ActionKind::SetPower(to) => power::set_power(machine, *to, job_output).await,
            ActionKind::Restart(_) => restart::restart_device(machine, job_output).await,
            ActionKind::Run(name) => program::run_program(machine, name, job_output).await,
        }
    };
    if let Err(error) = Box::pin(acted).await {
        return drain::revert_drain(machine, &error).await.and(Err(error));
    }
    quorum_guard::await_member_state(machine).await?;
    drain::resume_if_requested(machine).await
}
