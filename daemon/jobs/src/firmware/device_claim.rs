//! `device_claim`: an internal child job that places a hold (reservation) on a device for its
//! parent job. `job_list` omits this job.

use super::preconditions;
use super::shared_job_params::{self, DEVICE};
use crate::devices::action::preconditions::decline_if;
use crate::framework::params::{Strings, params};
use crate::shared::node_selector;
use crate::{Job, JobError, Run};
use serde::Deserialize;
use serde_json::{Value, json};
use tiebeam_core::State;
use tiebeam_core::config::path::path;
use tiebeam_core::job::declaration::Declaration;
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_devices::hold::{EvacuationStep, Hold};

params! { struct Args<'a> {
    device: &'a str = DEVICE;
    /// the value for the device's `held` field
    hold: &'a Value = mandatory(Dict);
    /// other devices that are only held
    neighbours: Strings<'a> = optional(Lines);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "device_claim",
        params: Args::PARAMS,
        locks: |_, params| vec![PathLock::write(format!("devices/{}", Args::read(params).device))],
        ..shared_job_params::MODIFY
    },
    run: |run| Box::pin(device_claim(run)),
};

async fn device_claim(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    let (_, device) = shared_job_params::resolve_device(&run.state(), run.params())?;
    let mut hold =
        Hold::deserialize(args.hold).map_err(|error| JobError::failed(error.to_string()))?;
    decline_if(preconditions::hold_refusal_reason(
        &run.state(),
        &device.target.name,
        run.caller(),
    ))?;
    for name in args.neighbours.to_vec() {
        set_hold(&run, &name, Hold { undo: [].into(), was: None, before: None, ..hold.clone() })?;
    }
    let serves = |node: &u32| {
        run.has_config_path(&State::node_path(*node)) && !node_selector::is_suspended(&run, *node)
    };
    if let Some(node) = device.entry.node.filter(serves) {
        run.set_config(&State::node_path(node).child("suspended"), json!(true))?;
        hold.undo.insert(EvacuationStep::Node);
    }
    set_hold(&run, &device.target.name, hold)?;
    Ok(Value::Null)
}

/// Places a hold (reservation) on a device. The new hold inherits the undo steps of any hold that
/// it replaces.
fn set_hold(run: &Run, name: &str, mut hold: Hold) -> Result<(), JobError> {
    let at = path(&["devices", name]);
    let state = run.state();
    decline_if((!run.has_config_path(&at)).then(|| format!("{name} is not registered any more")))?;
    decline_if(preconditions::own_hold_refusal_reason(&state, name, run.caller()))?;
    if let Some(earlier) = Hold::for_device(&state.config, name) {
        hold.over = earlier.user_hold().cloned().map(Box::new);
        hold.undo.extend(earlier.undo);
        hold.was = earlier.was.or(hold.was);
        hold.before = earlier.before.or(hold.before);
    }
    run.set_config(&at.child("held"), json!(hold))
}
