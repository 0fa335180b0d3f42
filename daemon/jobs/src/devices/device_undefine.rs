//! `device_undefine`: removes a profile, a program or a rule of advice.

use super::device_define::{WHAT, section};
use super::edit::{self, Edited};
use super::params;
use crate::{Job, JobError, Run};
use serde_json::Value;
use tiebeam_core::declaration::{Declaration, Param, ParamType, Params};
use tiebeam_devices::registry::{Registry, find};
use tiebeam_proto::RpcError;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "device_undefine",
        group: "devices",
        summary: "Remove a profile, a program or a rule of advice",
        description: "A definition that a device or a profile needs is not removed.",
        params: &[WHAT, Param::mandatory("name", ParamType::Line, "its name")],
        examples: &[r#"{"what": "profile", "name": "r750"}"#],
        state_check: |state, _, params| edit::check(state, params, undefine),
        ..edit::DECLARATION
    },
    run: |run| Box::pin(device_undefine(run)),
};

async fn device_undefine(run: Run) -> Result<Value, JobError> {
    edit::run(run.clone(), section(run.params())?, undefine).await
}

fn undefine(registry: &mut Registry, params: &Params) -> Result<Edited, RpcError> {
    let name = params::text(params, "name");
    let entries = edit::entries(registry, section(params)?);
    find(entries, ("name", params::text(params, "what")), name)?;
    entries.remove(name);
    edit::check_unused(registry)?;
    Ok(Edited::of([name]))
}
