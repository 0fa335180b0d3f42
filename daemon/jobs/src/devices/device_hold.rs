//! `device_hold`: blocks other users' actions on devices.

use super::params::{self, DEVICES};
use super::summary::ResultSummary;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::declaration::{Declaration, Param, ParamType};
use tiebeam_core::level;
use tiebeam_core::lock::Lock;
use tiebeam_core::path::path;
use tiebeam_devices::device_config::Device;
use tiebeam_devices::hold::Hold;
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_proto::RpcError;
use tiebeam_proto::limits::HOLD_WHY_BYTES_MAX;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "device_hold",
        group: "devices",
        summary: "Block other users' actions on devices",
        description: "A job that is already running starts no further escalation step. `force` \
            does not override a hold. Returns the host lists `{held, summary}`.",
        params: &[
            DEVICES,
            Param::mandatory(
                "why",
                ParamType::Line,
                "the explanation shown to users whose jobs are declined",
            ),
        ],
        examples: &[r#"{"devices": "n0017", "why": "on loan"}"#],
        locks: |_, _| vec![Lock::write("devices")],
        precheck: |params| match params::text(params, "why").trim().len() {
            1..=HOLD_WHY_BYTES_MAX => Ok(()),
            _ => Err(RpcError::invalid("why", format!("give 1 to {HOLD_WHY_BYTES_MAX} bytes"))),
        },
        state_check: params::check_devices,
        since_level: level::ACTS,
        ..Declaration::MODIFY
    },
    run: |run| Box::pin(device_hold(run)),
};

async fn device_hold(run: Run) -> Result<Value, JobError> {
    run.revision_at(&path(&["devices"]));
    let why = params::text(run.params(), "why").trim().to_owned();
    let hold = Hold { by: run.caller().to_owned(), why, ..Hold::default() };
    let mut tally = ResultSummary::default();
    for Device { target, .. } in
        params::selected_devices(&DeviceRegistry::from_config(&run.state().config), run.params())?
    {
        let held = Hold::for_device(&run.state().config, &target.name);
        if let Some(other) = held.filter(|other| !other.allows_action(&hold.by, None)) {
            let name = target.name;
            return Err(JobError::Declined(format!("{name} is {other}; see device_release")));
        }
        run.set(&path(&["devices", &target.name, "held"]), json!(hold))?;
        tally.add("held", &target.name);
    }
    Ok(tally.output())
}
