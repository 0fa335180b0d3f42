//! The steps that `device_power`, `device_reboot` and `device_run` share.
//!
//! `params` validates the call. `fleet` starts a child job for each device, and `preview` is the
//! dry run. For one device, `device_handle` polls and sends requests, `preconditions` and `members`
//! check the rules, and `drain` takes it out of Slurm. The action itself is `power`, `restart` or
//! `program`.
//!
//! A new master runs the function again from its start, perhaps in a newer version. Every look that
//! decides something is therefore recorded, and the keys of records and commands are a format.

pub(crate) mod device_handle;
pub(crate) mod drain;
pub(crate) mod fleet;
pub(crate) mod members;
pub(crate) mod params;
mod power;
pub(crate) mod preconditions;
mod preview;
mod program;
mod restart;

pub(crate) use preconditions::too_often;

use super::{params as device_params, rights};
use crate::{JobError, Run};
use device_handle::DeviceHandle;
use params::{ActParams, Verb};
use serde_json::{Value, json};
use tiebeam_devices::registry::Registry;
use tiebeam_proto::Outcome;

/// The function of all three jobs.
pub(crate) async fn run(run: Run) -> Result<Value, JobError> {
    let state = run.state();
    let call = ActParams::read(run.params())?;
    let chosen = || device_params::devices(&rights::visible(&state, run.principal()), run.params());
    if run.is_preview() {
        return preview::of(&run, &call, chosen()?).await;
    }
    if !params::is_one(run.params()) {
        return fleet::run(&run, &call, chosen).await;
    }
    let registry = Registry::of(&state.config);
    let device = device_params::devices(&registry, run.params())?.pop();
    let device = device.ok_or_else(|| JobError::failed("the call names no device"))?;
    let registry = registry.around(&device);
    let machine = DeviceHandle::new(&run, &registry, &call, &device);
    let mut job_output = json!({});
    let ended = carry_out(&machine, &mut job_output).await;
    let outcome = match ended.as_ref().map_err(JobError::outcome) {
        // Callers take "declined" to mean that nothing was done.
        Err(Outcome::Declined) if machine.job()?.has_acted() => Outcome::Failed,
        other => other.err().unwrap_or(Outcome::Ok),
    };
    if job_output["result"].is_null() {
        let word = ended.as_ref().err().and_then(JobError::output).and_then(Value::as_str);
        job_output["result"] = json!(word.unwrap_or(outcome.name()));
    }
    let name = machine.name();
    let output = json!({machine.name(): job_output});
    let Err(error) = ended else { return Ok(output) };
    Err(JobError::Partly { outcome, text: format!("{name}: {error}"), output })
}

/// Runs the action on one device, from its preconditions to its return into service. `job_output`
/// collects the result.
async fn carry_out(machine: &DeviceHandle<'_>, job_output: &mut Value) -> Result<(), JobError> {
    preconditions::admit(machine).await?;
    let acted = async {
        drain::drain(machine).await?;
        match &machine.call.verb {
            Verb::Switch(to) => power::to(machine, *to, job_output).await,
            Verb::Restart(_) => restart::climb(machine, job_output).await,
            Verb::Run(name) => program::run(machine, name, job_output).await,
        }
    };
    if let Err(error) = Box::pin(acted).await {
        return drain::take_back(machine, &error).await.and(Err(error));
    }
    members::await_member_state(machine).await?;
    drain::resume(machine).await
}
