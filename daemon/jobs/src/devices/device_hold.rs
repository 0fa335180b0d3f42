//! `device_hold`: blocks other users' actions on devices.

use super::result_summary::MultiDeviceResultSummary;
use super::shared_params::{self, DEVICES};
use crate::framework::params::{Strings, params};
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::config::path::path;
use tiebeam_core::feature_level;
use tiebeam_core::job::declaration::Declaration;
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_devices::config::Device;
use tiebeam_devices::hold::Hold;
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_proto::RpcError;
use tiebeam_proto::limits::HOLD_WHY_BYTES_MAX;

params! { struct Args<'a> {
    devices: Strings<'a> = DEVICES;
    /// the explanation shown to users whose jobs are declined
    why: &'a str = mandatory(Line);
    /// also block your own calls that name it alone, until device_release (default: false)
    strict: Option<bool> = optional(Bool);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "device_hold",
        group: "devices",
        summary: "Put devices aside, and block other users' actions on them",
        description: "A job that is already running starts no further escalation step. `force` \
            does not override a hold. Returns the host lists `{held, summary}`.",
        params: Args::PARAMS,
        examples: &[r#"{"devices": "n0017", "why": "on loan"}"#],
        locks: |_, _| vec![PathLock::write("devices")],
        precheck: |params| match Args::read(params).why.trim().len() {
            1..=HOLD_WHY_BYTES_MAX => Ok(()),
            _ => Err(RpcError::invalid("why", format!("give 1 to {HOLD_WHY_BYTES_MAX} bytes"))),
        },
        state_check: shared_params::check_device_selectors,
        since_level: feature_level::ACTS,
        ..Declaration::MODIFY
    },
    run: |run| Box::pin(device_hold(run)),
};

async fn device_hold(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    run.depend_on(&path(&["devices"]));
    let why = args.why.trim().to_owned();
    let hold = Hold { by: run.caller().to_owned(), why, ..Hold::default() };
    let mut tally = MultiDeviceResultSummary::default();
    for Device { target, .. } in shared_params::selected_devices(
        &DeviceRegistry::from_config(&run.state().config),
        run.params(),
    )? {
        let held = Hold::for_device(&run.state().config, &target.name);
        let strict = args.strict.unwrap_or(held.as_ref().is_some_and(|held| held.strict));
        if let Some(other) = held.filter(|other| other.job.is_some() || other.by != hold.by) {
            let name = target.name;
            return Err(JobError::Declined(format!("{name} is {other}; see device_release")));
        }
        let hold = Hold { strict, ..hold.clone() };
        run.set_config(&path(&["devices", &target.name, "held"]), json!(hold))?;
        tally.add_device("held", &target.name);
    }
    Ok(tally.to_job_output())
}
