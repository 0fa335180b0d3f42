//! Looks up stored images, snapshots and plans, and finds the jobs and snapshots that need an
//! image.

use super::{firmware_full_update, firmware_update, shared_job_params};
use crate::firmware::target_result::FirmwareTargetOutcome;
use crate::shared::saved_plan_records;
use crate::{JobError, Run};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_core::job::declaration::{Param, Params};
use tiebeam_devices::firmware::image::{FirmwareImageMetadata, images_from_config};
use tiebeam_devices::registry::find_entry;
use tiebeam_proto::RpcError;
use tiebeam_proto::record::JobRecord;

/// The key under which a `firmware_update` job memoizes its plan.
pub const PLAN_KEY: &str = "plan";

/// Looks up the image that the parameter `image` names.
pub fn find_image(state: &State, params: &Params) -> Result<FirmwareImageMetadata, RpcError> {
    find_entry(
        &images_from_config(&state.config),
        ("image", "image"),
        shared_job_params::SharedArgs::read(params).image,
    )
    .cloned()
}

/// All firmware snapshots, by name.
pub fn firmware_snapshots(state: &State) -> BTreeMap<String, Value> {
    state.config.parse_children(&["firmware", "snapshots"]).collect()
}

/// Looks up the firmware snapshot that `param` names.
pub fn find_snapshot(state: &State, params: &Params, param: Param) -> Result<Value, RpcError> {
    let field = param.name;
    find_entry(
        &firmware_snapshots(state),
        (field, "snapshot"),
        params.get(field).and_then(Value::as_str).unwrap_or_default(),
    )
    .cloned()
}

/// Iterates over the rows of a firmware snapshot. A snapshot has a separate list of rows for each
/// firmware target, because one list of all rows could exceed the limit of 64 KiB for a config
/// value.
pub fn snapshot_rows(snapshot: &Value) -> impl Iterator<Item = &Value> {
    snapshot["targets"]
        .as_object()
        .into_iter()
        .flatten()
        .flat_map(|(_, rows)| rows.as_array())
        .flatten()
}

/// Returns the record of job `id` if that job created a plan.
pub fn find_plan_record(run: &Run, id: &str) -> Option<Arc<JobRecord>> {
    saved_plan_records::find_plan(run.history(), id)
        .filter(|record| saved_plan_records::is_firmware_plan(record))
}

/// Declines a change to an image that an unfinished job is going to write.
pub fn check_image_unused_by_jobs(run: &Run, image: &str) -> Result<(), JobError> {
    let is_in = |rows: &Value| {
        rows.as_array().into_iter().flatten().any(|row| {
            row["image"] == image
                && FirmwareTargetOutcome::from_output(row) == Some(FirmwareTargetOutcome::Ready)
        })
    };
    for job in run.environment().latest_state().jobs.values().filter(|job| !job.has_ended()) {
        let params = &job.record.parameters;
        let needs = match (&*job.record.name, job.recorded.get(PLAN_KEY)) {
            ("firmware_flash", _) => shared_job_params::SharedArgs::read(params).image == image,
            ("firmware_full_update", _) => {
                firmware_full_update::Args::read(params).rows.is_some_and(is_in)
            }
            ("firmware_update", Some(own)) => is_in(&own["rows"]),
            ("firmware_update", None) => {
                find_plan_record(run, firmware_update::Args::read(params).plan.unwrap_or_default())
                    .is_some_and(|plan| {
                        plan.result.result_output.iter().any(|all| is_in(&all["rows"]))
                    })
            }
            _ => false,
        };
        if needs {
            return Err(JobError::Declined(format!("job {} needs {image}", job.record.job)));
        }
    }
    Ok(())
}

/// Declines a change to an image that a firmware snapshot needs for a rollback, unless `force` is
/// given.
pub fn check_unused_by_snapshots(run: &Run, image: &str) -> Result<(), JobError> {
    let mut all = firmware_snapshots(&run.state())
        .into_iter()
        .filter(|_| !shared_job_params::SharedArgs::read(run.params()).force);
    let needing =
        all.find(|(_, snapshot)| snapshot_rows(snapshot).any(|row| row["image"] == image));
    needing.map_or(Ok(()), |(name, _)| {
        Err(JobError::Declined(format!("the snapshot {name} needs {image}; see `force`")))
    })
}
