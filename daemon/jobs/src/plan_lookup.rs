//! Finds the record behind a plan's id, for saved dry runs and for firmware updates alike.

use crate::environment_traits::HistoryAccess;
use serde_json::Value;
use std::sync::Arc;
use tiebeam_proto::Outcome;
use tiebeam_proto::record::{JobRecord, Mode};

/// The job that takes its own plans in the parameter `plan`.
pub const FIRMWARE_UPDATE: &str = "firmware_update";
/// The parameters for applying a firmware plan. All others are for creating a plan.
pub(crate) const FIRMWARE_APPLY_PARAMS: [&str; 7] =
    ["batch", "beside", "limit_s", "plan", "stop_after_failures", "tell", "when"];

/// The record of the job `id`, if that job ended ok and made a plan of either kind.
pub fn find_plan(history: &dyn HistoryAccess, id: &str) -> Option<Arc<JobRecord>> {
    let is_plan = |record: &Arc<JobRecord>| record.mode == Mode::DryRun || is_firmware_plan(record);
    history.job_record(id).filter(|record| record.outcome == Some(Outcome::Ok)).filter(is_plan)
}

/// The parameters for applying that a firmware plan's call had. Only a dry run with `unseen` has
/// any.
pub fn firmware_apply_params(record: &JobRecord) -> impl Iterator<Item = (&String, &Value)> {
    record.parameters.iter().filter(|(name, _)| FIRMWARE_APPLY_PARAMS.contains(&name.as_str()))
}

/// Whether the record lists the firmware that an update would write.
pub fn is_firmware_plan(record: &JobRecord) -> bool {
    let output = record.result.result_output.as_ref();
    *record.name == *FIRMWARE_UPDATE && output.is_some_and(|output| output["next"].is_string())
}
