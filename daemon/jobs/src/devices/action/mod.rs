//! The steps that `device_power`, `device_reboot` and `device_run` share.
//!
//! `action_params` validates the call. `multi_device` starts a child job for each device, and
//! `dry_run` previews the action. For one device, `action_context` polls and sends requests,
//! `preconditions`, `put_aside` and `quorum_guard` check the rules. `slurm_drain` and
//! `maintenance_mode` take the device out of service. The action itself is in `set_power`,
//! `restart_escalation` or `run_program`, and `boot_wait` decides whether a machine is back.
//!
//! A new master runs the job function again from the start, possibly in a newer version. Every poll
//! that affects a decision is therefore memoized, and the keys of memoized values and commands must
//! stay stable across versions.

pub(crate) mod action_context;
pub(crate) mod action_params;
mod action_result;
pub(crate) mod boot_wait;
pub(crate) mod child_jobs;
mod dry_run;
pub(crate) mod gentle_step;
mod host_key;
mod maintenance_mode;
pub(crate) mod multi_device;
mod network_boot;
pub(crate) mod poll_timer;
pub(crate) mod preconditions;
pub(crate) mod put_aside;
pub(crate) mod quorum_guard;
mod read_lines;
mod restart_baseline;
mod restart_escalation;
mod run_program;
mod set_power;
pub(crate) mod slurm_drain;
pub(crate) mod slurm_resume;
pub(crate) mod slurm_survey;
pub(crate) mod vcenter;

pub(crate) use preconditions::restart_limit_reason;

use super::{access_rights, shared_params as device_params};
use crate::{JobError, Run};
use action_context::DeviceActionContext;
use action_params::{DeviceActionParams, ParsedDeviceAction};
use action_result::DeviceActionOutput;
use serde_json::{Value, json};
use slurm_resume::{Demand, Standing};
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_proto::Outcome;

/// The job function of `device_power`, `device_reboot` and `device_run`.
pub(crate) async fn run_device_action(run: Run) -> Result<Value, JobError> {
    let state = run.state();
    let call = DeviceActionParams::parse(run.params())?;
    let chosen = Box::pin(async {
        let registry = access_rights::visible_registry(&state, run.caller_and_time());
        slurm_survey::select_devices(&run, &registry).await
    });
    let reads_lines = action_params::reads_lines(&state, run.params());
    if run.is_action_dry_run() && reads_lines {
        let devices = chosen.await?.into_iter();
        return Ok(devices.map(|it| (it.target.name, json!({"by": call.verb_name}))).collect());
    }
    if run.is_action_dry_run() {
        return dry_run::preview_action(&run, &call, chosen.await?).await;
    }
    if !action_params::selects_single_device(run.params()) {
        return multi_device::run_on_many_devices(&run, &call, chosen).await;
    }
    let mut registry = action_params::single_device_registry(&state, run.params());
    let device = device_params::selected_devices(&registry, run.params())?.pop();
    let device = device.ok_or_else(|| JobError::failed("the call names no device"))?;
    if !device.entry.outlets.is_empty() {
        registry = DeviceRegistry::from_config(&state.config);
    }
    let registry = registry.retain_devices_sharing_pdus(&device);
    let machine = DeviceActionContext::new(&run, &registry, &call, &device);
    if reads_lines {
        return Box::pin(read_lines::read_lines(&machine)).await;
    }
    let mut job_output = DeviceActionOutput::default();
    let ended = run_single_device_action(&machine, &mut job_output).await;
    Box::pin(slurm_resume::note_if_left_out(&machine, &mut job_output, ended.is_ok())).await?;
    match &job_output.host_key {
        Some(key) if ended.is_ok() => host_key::pin(&machine, key)?,
        Some(key) => Box::pin(host_key::pin_despite_failure(&machine, key)).await?,
        None => {}
    }
    let outcome = match ended.as_ref().map_err(JobError::outcome) {
        // If a request may already have been sent to the device, report `Failed` instead of
        // `Declined`, because `Declined` tells callers that nothing was done.
        Err(Outcome::Declined) if machine.current_job()?.has_logged_device_request() => {
            Outcome::Failed
        }
        other => other.err().unwrap_or(Outcome::Ok),
    };
    if outcome == Outcome::Declined {
        job_output.put_aside = ended.as_ref().is_err_and(put_aside::is_cause_of);
        job_output.result = Some(outcome.name().to_owned());
    }
    job_output.unharmed = outcome == Outcome::Failed
        && (job_output.was_down || !machine.may_have_reached_device()?);
    if job_output.result.is_none() {
        let error = ended.as_ref().err().filter(|error| !put_aside::is_cause_of(error));
        let fault = error.and_then(JobError::partial_output).and_then(Value::as_str);
        job_output.result = Some(fault.unwrap_or(outcome.name()).to_owned());
    }
    let name = machine.name();
    let output = json!({machine.name(): job_output});
    let Err(error) = ended else { return Ok(output) };
    Err(JobError::Partly { outcome, text: format!("{name}: {error}"), output })
}

/// Runs the action on one device, from its preconditions to its return into service. `job_output`
/// collects the result.
async fn run_single_device_action(
    machine: &DeviceActionContext<'_>,
    job_output: &mut DeviceActionOutput,
) -> Result<(), JobError> {
    preconditions::check_preconditions_once(machine).await?;
    let mut resumes_host = false;
    let mut standing = Standing::default();
    let acted = async {
        slurm_drain::drain_if_requested(machine).await?;
        resumes_host = Box::pin(maintenance_mode::drain_if_requested(machine)).await?;
        match &machine.call.verb {
            ParsedDeviceAction::SetPower(to) => {
                set_power::set_power(machine, *to, job_output).await
            }
            ParsedDeviceAction::Restart(_) => {
                standing = restart_escalation::restart_device(machine, job_output).await?;
                Ok(())
            }
            ParsedDeviceAction::Run(name) => {
                run_program::run_device_program(machine, name, job_output).await
            }
        }
    };
    if let Err(error) = Box::pin(acted).await {
        let is_untouched = !machine.current_job()?.has_logged_device_request();
        if is_untouched && error.outcome() != Outcome::Indeterminate {
            slurm_drain::revert_drain(machine, &error).await?;
            Box::pin(maintenance_mode::revert_drain(machine, &error)).await?;
        }
        return Err(error);
    }
    quorum_guard::wait_for_node_state(machine).await?;
    if resumes_host {
        Box::pin(maintenance_mode::resume(machine)).await?;
    }
    if machine.resumes_in_slurm() {
        let demand =
            if standing == Standing::NotOurs { Demand::UnlessDrained } else { Demand::InService };
        job_output.resumed = Box::pin(slurm_resume::resume(machine, demand)).await?;
    }
    Ok(())
}
