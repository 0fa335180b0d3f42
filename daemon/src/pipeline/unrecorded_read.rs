//! Runs a read or a preview with a read index, and without a log entry.

use super::admission::{Origin, admit};
use super::environment::JobExecutionIdentity;
use super::job_function_runner;
use super::submit::{calling_user_and_time, find_job_definition};
use crate::engine::Engine;
use std::sync::Arc;
use tiebeam_core::job::call_validation::CallOptions;
use tiebeam_core::job::declaration::ExecutionMode;
use tiebeam_executor::job_call_admission;
use tiebeam_proto::{ErrorCode, RpcError};
use tiebeamd_front::service_trait::RpcCallContext;

/// Runs a read-only job without writing a history record, as the call option `volatile` requests.
/// The result still gets a job id, which `ReadJobResultCache` issues, so that this node can cache
/// the result under that id.
///
/// # Errors
/// Any refusal or failure that prevents a result.
pub async fn run_unrecorded_read(
    engine: &Arc<Engine>,
    call: &RpcCallContext,
    name: &str,
    kwargs: CallOptions,
) -> Result<tiebeam_proto::ResultObject, RpcError> {
    let job = find_job_definition(engine, name)?;
    let admitted = admit(engine, Origin::Unrecorded(call), &job.declaration, kwargs)?;
    if job.declaration.execution == ExecutionMode::Long {
        return Err(RpcError::new(ErrorCode::InvalidParameter, "this job always leaves a record")
            .field("volatile"));
    }
    let state = engine.master_state().await.map_err(|error| error.to_rpc_error(true))?;
    super::base_revision_check::check_base_revision(engine, &admitted, &state, false)?;
    let job_call_admission::AdmittedJobCall { user, params, nonce, request, kwargs, .. } = admitted;
    (job.declaration.state_check)(&state, calling_user_and_time(engine, &user), &params)?;
    let facts = JobExecutionIdentity {
        is_unrecorded: kwargs.dry_run,
        ..JobExecutionIdentity::new(nonce, &request, false)
    };
    let plan = job_function_runner::run_job_function(
        engine,
        job,
        &user,
        &params,
        state,
        facts,
        kwargs.dry_run,
    )
    .await;
    let id = engine.volatile.next_id();
    let mut result =
        tiebeam_proto::ResultObject::finished(&id, plan.outcome, plan.error.as_deref());
    result.result_cause = plan.cause;
    result.result_output = plan.output.map(Arc::unwrap_or_clone);
    result.result_plan = plan.dry_run;
    result.result_warnings = plan.warnings;
    engine.metrics.volatile_reads.inc();
    Ok(result)
}
