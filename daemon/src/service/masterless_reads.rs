//! Answers `what_happened` and `history_export` from this node's own data while there is no master.
//! Operators need both most during such an outage.

use super::rpc_methods::arguments::RpcArguments;
use super::rpc_methods::history_export::{HISTORY_EXPORT, history_export};
use crate::auth::AccessDetails;
use crate::engine::Engine;
use crate::pipeline::environment::JobExecutionIdentity;
use crate::pipeline::job_function_runner;
use serde_json::{Value, json};
use std::sync::Arc;
use tiebeam_core::job::call_validation::check_params;
use tiebeam_proto::{ErrorCode, Params, ResultObject, RpcError};
use tiebeamd_front::service_trait::RpcCallContext;

/// The only job that runs without a master.
const JOB: &str = "what_happened";

/// Whether this node can answer the call without a master. That is true for the method
/// `history_export`, and for a `job_exec` of the diagnostic job `what_happened`.
pub fn can_answer_locally(method: &str, params: &Params) -> bool {
    method == HISTORY_EXPORT.name
        || method == "job_exec" && super::rpc_methods::requested_job_name(params) == Some(JOB)
}

/// Answers a call from this node's own data, after no master was found for the call. Returns `None`
/// if the call needs a master, the caller is not logged in, or the arguments of `job_exec` are
/// malformed.
pub async fn answer_locally(
    engine: &Arc<Engine>,
    call: &RpcCallContext,
    method: &str,
    params: Params,
) -> Option<Result<Value, RpcError>> {
    if !can_answer_locally(method, &params) {
        return None;
    }
    let user = call.caller.as_ref()?.user.clone();
    let state = engine.applied.state();
    if !state.can_see_all_jobs(&user) {
        let text = "without a master only root, exaadm and auditor are answered";
        return Some(Err(RpcError::new(ErrorCode::NoMaster, text)));
    }
    if method == HISTORY_EXPORT.name {
        return Some(export_locally(engine, call, params).await);
    }
    let arguments = RpcArguments::from_params("job_exec", &["name", "kwargs"], params).ok()?;
    let job = tiebeam_jobs::find_job(JOB)?;
    let given = arguments.value_at(1)["params"].as_object().cloned().unwrap_or_default();
    let given = match check_params(&job.declaration, &given) {
        Ok(given) => given,
        Err(error) => return Some(Err(error)),
    };
    let warning = no_master_warning(engine);
    engine.auth.audit_job_record_read(
        &user,
        &crate::pipeline::submit::format_request_source(call.source),
        JOB,
        AccessDetails::of_call(call),
    );
    let facts = JobExecutionIdentity::default();
    let plan =
        job_function_runner::run_job_function(engine, job, &user, &given, state, facts, false)
            .await;
    let mut result = ResultObject::finished("", plan.outcome, plan.error.as_deref());
    result.result_cause = plan.cause;
    result.result_output = plan.output.map(Arc::unwrap_or_clone);
    result.result_warnings = plan.warnings;
    result.result_warnings.push(warning);
    Some(Ok(json!(result)))
}

async fn export_locally(
    engine: &Arc<Engine>,
    call: &RpcCallContext,
    params: Params,
) -> Result<Value, RpcError> {
    let arguments =
        RpcArguments::from_params(HISTORY_EXPORT.name, HISTORY_EXPORT.arguments, params)?;
    let is_first_page = arguments.value_at(0)["cursor"].is_null();
    let mut page = history_export(engine.clone(), call.clone(), arguments).await?;
    if is_first_page {
        let mut warnings = page["warnings"].as_array().cloned().unwrap_or_default();
        warnings.push(json!(no_master_warning(engine)));
        page["warnings"] = json!(warnings);
    }
    Ok(page)
}

fn no_master_warning(engine: &Engine) -> String {
    let state = engine.applied.state();
    format!(
        "there is no master: node {} answers from its own disk, as of {} (entry {})",
        engine.identity.node_id, state.wall, state.applied
    )
}
