//! Looks up the plan that a call names in `plan`, and completes the call from it.

use super::job_environment::{JobNonceAndLiveJob, JobWorld};
use crate::engine::Engine;
use serde_json::json;
use std::sync::Arc;
use tiebeam_core::job_call_validation::{
    JobCallOptions, check_options_fit_feature_level, check_options_fit_job,
};
use tiebeam_core::job_declaration::JobDeclaration;
use tiebeam_core::saved_plans::{PlanToApply, plan_mismatch_error, unknown_plan_error};
use tiebeam_executor::call_admission::AdmittedCall;
use tiebeam_executor::saved_plan_binding::bind_call_to_plan;
use tiebeam_jobs::plan_lookup::{self, FIRMWARE_UPDATE};
use tiebeam_proto::{ErrorCode, RpcError};

/// Returns the saved plan that the call applies. A firmware plan becomes the parameter `plan` of
/// `firmware_update` instead, because that job checks its plans itself.
pub(super) fn resolve_saved_plan(
    engine: &Arc<Engine>,
    user: &str,
    declaration: &JobDeclaration,
    kwargs: &mut JobCallOptions,
) -> Result<Option<PlanToApply>, RpcError> {
    let Some(id) = kwargs.plan.clone() else { return Ok(None) };
    check_options_fit_job(declaration, kwargs)?;
    check_options_fit_feature_level(declaration, kwargs, engine.applied.state().feature_level)?;
    let world =
        JobWorld::new(engine.clone(), JobNonceAndLiveJob { nonce: String::new(), live: None });
    let record = plan_lookup::find_plan(&world, &id)
        .filter(|record| engine.job_visibility_for_user(user).owns_job(&record.user, &record.job))
        .ok_or_else(|| unknown_plan_error(&id))?;
    if !plan_lookup::is_firmware_plan(&record) {
        return bind_call_to_plan(declaration, kwargs, &record).map(Some);
    }
    if declaration.name != FIRMWARE_UPDATE {
        return Err(plan_mismatch_error(&id, &format!("the job {FIRMWARE_UPDATE}")));
    }
    for (name, value) in plan_lookup::firmware_apply_params(&record) {
        kwargs.params.entry(name.clone()).or_insert_with(|| value.clone());
    }
    kwargs.params.insert("plan".to_owned(), json!(kwargs.plan.take()));
    Ok(None)
}

/// Turns a failed check against State into a conflict if the call applies a plan. The same
/// parameters passed that check in the dry run.
pub(super) fn as_stale_plan_error(call: &AdmittedCall, error: RpcError) -> RpcError {
    match &call.controls.plan {
        Some(plan) if error.code == ErrorCode::InvalidParameter => {
            let text = format!("the plan {} is stale: {}", plan.id, error.message);
            RpcError::new(ErrorCode::Conflict, text).field("plan").hint("plan again")
        }
        _ => error,
    }
}
