//! `device_claim`: an internal child job that writes a job's hold. `job_list` omits it.

use super::options::{self, DEVICE};
use super::preconditions;
use crate::devices::act::preconditions::decline_if;
use crate::{Job, JobError, Run, select};
use serde::Deserialize;
use serde_json::{Value, json};
use tiebeam_core::State;
use tiebeam_core::declaration::{Declaration, Param, ParamType};
use tiebeam_core::lock::Lock;
use tiebeam_core::path::path;
use tiebeam_devices::hold::{Hold, Undo};

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "device_claim",
        params: &[
            DEVICE,
            Param::mandatory("hold", ParamType::Dict, "the field `held`"),
            Param::optional("neighbours", ParamType::Lines, "devices that are only held"),
        ],
        locks: |_, params| {
            vec![Lock::write(format!("devices/{}", crate::devices::params::text(params, "device")))]
        },
        ..options::MODIFY
    },
    run: |run| Box::pin(device_claim(run)),
};

async fn device_claim(run: Run) -> Result<Value, JobError> {
    let (_, device) = options::device(&run.state(), run.params())?;
    let mut hold = Hold::deserialize(&run.params()["hold"])
        .map_err(|error| JobError::failed(error.to_string()))?;
    for name in run.texts("neighbours") {
        claim(&run, &name, Hold { undo: [].into(), was: None, ..hold.clone() })?;
    }
    let serves =
        |node: &u32| run.has(&State::node_path(*node)) && !select::is_suspended(&run, *node);
    if let Some(node) = device.entry.node.filter(serves) {
        run.set(&State::node_path(node).child("suspended"), json!(true))?;
        hold.undo.insert(Undo::Node);
    }
    claim(&run, &device.target.name, hold)?;
    Ok(Value::Null)
}

/// The new hold inherits the undo steps of an earlier one.
fn claim(run: &Run, name: &str, mut hold: Hold) -> Result<(), JobError> {
    let at = path(&["devices", name]);
    let state = run.state();
    decline_if((!run.has(&at)).then(|| format!("{name} is not registered any more")))?;
    decline_if(preconditions::of_hold(&state, name, run.caller()))?;
    if let Some(earlier) = Hold::on(&state.config, name) {
        hold.over = earlier.personal().cloned().map(Box::new);
        hold.undo.extend(earlier.undo);
        hold.was = earlier.was.or(hold.was);
    }
    run.set(&at.child("held"), json!(hold))
}
