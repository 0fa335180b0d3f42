//! Looks up a plan in the job history by the id of the job that created it. A plan is either a
//! saved dry run or a firmware update plan.

use crate::framework::environment::History;
use serde_json::Value;
use std::sync::Arc;
use tiebeam_proto::Outcome;
use tiebeam_proto::record::{JobRecord, Mode};

/// The name of the job that creates firmware update plans, and applies the plan given in its
/// parameter `plan`.
pub const FIRMWARE_UPDATE: &str = "firmware_update";
/// The parameters for applying a firmware plan. All others are for creating a plan.
pub(crate) const FIRMWARE_APPLY_PARAMS: [&str; 8] = [
    "batch",
    "beside",
    "limit_s",
    "plan",
    "restart_limit_s",
    "stop_after_failures",
    "tell",
    "when",
];

/// Returns the record of job `id` if that job succeeded and was a dry run or created a firmware
/// update plan.
pub fn find_plan(history: &dyn History, id: &str) -> Option<Arc<JobRecord>> {
    let is_plan = |record: &Arc<JobRecord>| record.mode == Mode::DryRun || is_firmware_plan(record);
    history.job_record(id).filter(|record| record.outcome == Some(Outcome::Ok)).filter(is_plan)
}

/// Extracts the parameters that control how a firmware plan is applied, such as `batch`, from the
/// record of the job that created the plan. Most records have none, because a call that only
/// creates a plan rejects them. The exception is a dry run with `unseen: true`, the option that
/// makes `firmware_update` create and apply a plan in one call.
pub fn firmware_plan_apply_params(record: &JobRecord) -> impl Iterator<Item = (&String, &Value)> {
    record.parameters.iter().filter(|(name, _)| FIRMWARE_APPLY_PARAMS.contains(&name.as_str()))
}

/// Whether the record belongs to a `firmware_update` job whose output is an update plan.
pub fn is_firmware_plan(record: &JobRecord) -> bool {
    let output = record.result.result_output.as_ref();
    *record.name == *FIRMWARE_UPDATE && output.is_some_and(|output| output["next"].is_string())
}

/// Whether a call of `firmware_update` changes machines. Any other call only makes a plan.
pub(crate) fn applies_firmware_plan(params: &tiebeam_core::job::declaration::Params) -> bool {
    params.contains_key("plan") || params.get("unseen").is_some_and(|unseen| unseen == true)
}
