//! Handles a job call that applies a saved plan, which is the record of an earlier dry run. Looks
//! up the plan that the call's `plan` option names, and fills in the call from that plan.

use super::environment::{DaemonJobEnvironment, JobExecutionIdentity};
use crate::engine::Engine;
use serde_json::json;
use std::sync::Arc;
use tiebeam_core::job::call_validation::{CallOptions, check_options_fit_job};
use tiebeam_core::job::declaration::Declaration;
use tiebeam_core::saved_plans::{SavedPlanRef, plan_mismatch_error, unknown_plan_error};
use tiebeam_executor::job_call_admission::AdmittedJobCall;
use tiebeam_executor::saved_plan_params::{
    complete_call_from_saved_plan, keep_stored_number_types,
};
use tiebeam_jobs::shared::saved_plan_records::{self, FIRMWARE_UPDATE};
use tiebeam_proto::{ErrorCode, RpcError};

/// Returns the saved plan (an earlier dry run) that the call's `plan` option names, if any. A plan
/// for a firmware update is an exception, because the job `firmware_update` validates its plans
/// itself. For such a plan, this function passes the plan's id to that job as a parameter, and
/// returns `None`.
pub(super) fn resolve_saved_plan(
    engine: &Arc<Engine>,
    user: &str,
    declaration: &Declaration,
    kwargs: &mut CallOptions,
) -> Result<Option<SavedPlanRef>, RpcError> {
    let Some(id) = kwargs.plan.clone() else { return Ok(None) };
    check_options_fit_job(declaration, kwargs)?;
    let environment = DaemonJobEnvironment::new(engine.clone(), JobExecutionIdentity::default());
    let record = saved_plan_records::find_plan(&environment, &id)
        .filter(|record| engine.job_visibility_for_user(user).owns_job(&record.user, &record.job))
        .ok_or_else(|| unknown_plan_error(&id))?;
    kwargs.reason = kwargs.reason.take().or_else(|| record.reason.clone());
    if !saved_plan_records::is_firmware_plan(&record) {
        let plan = complete_call_from_saved_plan(declaration, kwargs, &record)?;
        keep_stored_number_types(&engine.applied.state(), &record, &mut kwargs.params);
        return Ok(Some(plan));
    }
    if declaration.name != FIRMWARE_UPDATE {
        return Err(plan_mismatch_error(&id, &format!("the job {FIRMWARE_UPDATE}")));
    }
    for (name, value) in saved_plan_records::firmware_plan_apply_params(&record) {
        kwargs.params.entry(name.clone()).or_insert_with(|| value.clone());
    }
    kwargs.params.insert("plan".to_owned(), json!(kwargs.plan.take()));
    Ok(None)
}

/// Converts an invalid-parameter error to a stale-plan conflict if the call applies a saved plan.
/// The same parameters were valid in the plan's dry run, so the cluster's state must have changed
/// since.
pub(super) fn as_stale_plan_error(call: &AdmittedJobCall, error: RpcError) -> RpcError {
    match &call.controls.plan {
        Some(plan) if error.code == ErrorCode::InvalidParameter => {
            let text = format!("the plan {} is stale: {}", plan.id, error.message);
            RpcError::new(ErrorCode::Conflict, text).field("plan").hint("plan again")
        }
        _ => error,
    }
}
