//! Takes a call that [`super::admission`] has admitted into the log.
//!
//! A repeated call gets its first job. Any other is checked against State and the limits. The job
//! then runs at once and is logged as a single entry if possible, and is queued otherwise. After
//! the checks, the work runs in its own task, so a client that disconnects does not interrupt it.

use super::admission::{Origin, admit};
use super::{
    admission_limits, job_function_runner, large_output, saved_plan_lookup, upgrade_floor,
};
use crate::background::membership::cluster_key_rotation;
use crate::engine::Engine;
use crate::engine::proposed_job_locks::InflightLockGuard;
use crate::features::DueJob;
use crate::pipeline::environment::JobExecutionIdentity;
use serde_json::Value;
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_core::job::call_validation::CallOptions;
use tiebeam_core::job::declaration::{Caller, ExecutionMode};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::raft_proposal::{Body, JobFunctionResult, JobSubmission};
pub use tiebeam_executor::job_call_admission::AcceptedJob;
use tiebeam_executor::job_call_admission::{
    self, AdmittedJobCall, JobConflictRetryDecision, JobReplanCounter, JobSubmitOutcome,
};
use tiebeam_jobs::Job;
use tiebeam_jobs::shared::future_job_names;
use tiebeam_proto::nearest::nearest;
use tiebeam_proto::time::Time;
use tiebeam_proto::{ErrorCode, Outcome, RpcError, canonical, report};
use tiebeamd_front::bucket_request_types::FILES_PROTOCOL;
use tiebeamd_front::service_trait::{LoginSourceAddress, RpcCallContext};

/// Looks up a job definition by name. Returns `unknown_job` if no such job exists at the cluster's
/// feature level.
pub fn find_job_definition(engine: &Engine, name: &str) -> Result<&'static Job, RpcError> {
    let state = engine.applied.state();
    tiebeam_jobs::find_available_job(&state, name).ok_or_else(|| {
        if future_job_names::is_reserved_job_name(name) {
            return future_job_names::reserved_name_error(name);
        }
        let sanitized: String = name.chars().filter(|c| !c.is_control()).take(64).collect();
        let names =
            tiebeam_jobs::available_jobs(&state).into_iter().map(|job| job.declaration.name);
        let suggestion = nearest(&sanitized, names).map(|job| format!("did you mean `{job}`? "));
        RpcError::new(ErrorCode::UnknownJob, format!("there is no job {sanitized:?}"))
            .field("name")
            .hint(format!("{}job_list lists the jobs", suggestion.unwrap_or_default()))
    })
}

/// Starts a job by name. On success, the job has an id and is durable.
///
/// # Errors
/// Any refusal or failure that prevents the job from being created.
pub async fn start_job_by_name(
    engine: &Arc<Engine>,
    call: &RpcCallContext,
    name: &str,
    kwargs: CallOptions,
) -> Result<AcceptedJob, RpcError> {
    let key = kwargs.request_id.clone();
    let job = find_job_definition(engine, name);
    if job.as_ref().is_ok_and(|job| job.declaration.awaits_new_key) {
        Box::pin(cluster_key_rotation::wait_for_new_key(engine)).await;
    }
    let is_upload = name == "file_put" && call.facts.protocol == FILES_PROTOCOL;
    let started = match job {
        Ok(job) => {
            let job = if is_upload { &tiebeam_jobs::FILE_UPLOAD } else { job };
            start_job(engine, Origin::Client(call), job, kwargs).await
        }
        Err(error) => Err(error),
    };
    started.map_err(|error| {
        let error = RpcError { request_id: error.request_id.clone().or(key), ..error };
        name_job_of_request_id(engine, call, error)
    })
}

/// A repeated call can be refused although its first attempt has started a job, as after an update
/// of its plug-in. The caller must not conclude that nothing has run.
fn name_job_of_request_id(engine: &Engine, call: &RpcCallContext, mut error: RpcError) -> RpcError {
    let Some((caller, key)) = call.caller.as_ref().zip(error.request_id.as_ref()) else {
        return error;
    };
    let (state, user) = (engine.applied.state(), &caller.user);
    let job = state.requests.job_of(user, key).filter(|_| !error.retryable);
    if let Some(job) = job.filter(|it| engine.job_visibility_for_user(user).owns_job(user, it)) {
        error.message += &format!("; this request_id has already started job {job}");
        error.hint = Some(format!("`tiebeam show {job}` or job_result gives that job's outcome"));
    }
    error
}

/// Starts a job for one of the daemon's background controllers.
///
/// # Errors
/// Any refusal or failure that prevents the job from being created.
pub async fn start_as_root(engine: &Arc<Engine>, due: &DueJob) -> Result<AcceptedJob, RpcError> {
    let name = due.name;
    let params = due.params.as_object().cloned().unwrap_or_default();
    let kwargs = CallOptions { params, reason: Some(due.reason.clone()), ..CallOptions::default() };
    let job = tiebeam_jobs::find_public_or_internal_job(name)
        .ok_or_else(|| RpcError::new(ErrorCode::UnknownJob, format!("there is no job {name}")))?;
    start_job(engine, Origin::Controller(due), job, kwargs).await
}

/// Admits a call, and makes it a job.
///
/// # Errors
/// Any refusal or failure that prevents the job from being created.
pub async fn start_job(
    engine: &Arc<Engine>,
    origin: Origin<'_>,
    job: &'static Job,
    kwargs: CallOptions,
) -> Result<AcceptedJob, RpcError> {
    let call = admit(engine, origin, &job.declaration, kwargs)?;
    let state = engine.applied.state();
    if let Some(id) = call.existing_job_id(&state) {
        if !engine.job_visibility_for_user(&call.user).owns_job(&call.user, &id) {
            let text = "a deleted user of your name has used this `request_id`";
            return Err(RpcError::invalid("request_id", text).hint("give another one"));
        }
        return Ok(AcceptedJob { id, record: None });
    }
    upgrade_floor::check(engine, &state, &call)?;
    (job.declaration.state_check)(&state, calling_user_and_time(engine, &call.user), &call.params)
        .map_err(|error| saved_plan_lookup::as_stale_plan_error(&call, error))?;
    admission_limits::check_admission_limits(engine, &state, &call)?;
    let engine = engine.clone();
    let task = tokio::spawn(async move { run_or_queue_job(&engine, job, &call).await });
    task.await.unwrap_or_else(|_| Err(RpcError::new(ErrorCode::Internal, "the call failed here")))
}

pub(super) fn calling_user_and_time<'a>(engine: &Engine, user: &'a str) -> Caller<'a> {
    Caller { user, now: engine.now_for_expiry() }
}

/// Formats a call's source for audit records.
pub fn format_request_source(source: LoginSourceAddress) -> String {
    match source {
        LoginSourceAddress::Address(address) => address.to_string(),
        LoginSourceAddress::Unix => "unix".to_owned(),
    }
}

pub(super) fn internal_error(what: &str, error: &dyn std::error::Error) -> RpcError {
    tracing::error!(error = %report::chain(error), "cannot {what}");
    RpcError::new(ErrorCode::Internal, format!("cannot {what}"))
}

async fn run_or_queue_job(
    engine: &Arc<Engine>,
    job: &'static Job,
    call: &AdmittedJobCall,
) -> Result<AcceptedJob, RpcError> {
    if let Some(lock) = call.overwrite_lock(&engine.applied.state()) {
        let Some((_turn, state)) = wait_for_turn(engine, call, &lock).await else {
            return Box::pin(queue_job(engine, call, &engine.applied.state())).await;
        };
        if let Some(started) = try_overwrite(engine, job, call, &state).await? {
            return Ok(started);
        }
    }
    match wait_for_turn(engine, call, &call.locks).await {
        Some((_turn, state)) => run_single_entry_job(engine, job, call, state).await,
        None => Box::pin(queue_job(engine, call, &engine.applied.state())).await,
    }
}

/// Returns the locks in memory and the newest State, or `None` if the job must be queued.
async fn wait_for_turn<'a>(
    engine: &'a Engine,
    call: &AdmittedJobCall,
    locks: &'a Arc<[PathLock]>,
) -> Option<(InflightLockGuard<'a>, Arc<State>)> {
    if !call.fits_single_entry(&engine.applied.state()) {
        return None;
    }
    let turn = engine.inflight_locks.acquire(call, locks).await?;
    let state = engine.applied.state();
    call.fits_single_entry(&state).then_some((turn, state))
}

/// Proposes the call beside other overwrites of its path. Returns `None` if nothing has happened,
/// and the call needs the path for itself.
async fn try_overwrite(
    engine: &Arc<Engine>,
    job: &'static Job,
    call: &AdmittedJobCall,
    state: &Arc<State>,
) -> Result<Option<AcceptedJob>, RpcError> {
    let scheduled = engine.proposer.wall_now();
    let plan = plan_call(engine, job, call, state).await;
    let Some(plan) = plan.into_overwrite(&state.config) else { return Ok(None) };
    propose_plan(engine, call, state, plan, scheduled).await
}

/// Submits the job to the queue in State, where the job waits for its locks.
async fn queue_job(
    engine: &Arc<Engine>,
    call: &AdmittedJobCall,
    state: &State,
) -> Result<AcceptedJob, RpcError> {
    super::base_revision_check::check_base_revision(
        engine,
        call,
        state,
        call.declaration.execution == ExecutionMode::Once || state.has_lock_conflict(&call.locks),
    )?;
    admission_limits::check_queued_parameter_bytes(state, call)?;
    let inputs = encrypt_params(engine, call)?;
    let submission = build_submission(engine, call, state, Some(inputs))?;
    let started = propose_job_submission(engine, call, Body::Submit(Box::new(submission))).await?;
    // `started` is `None` if the state machine rejected the log entry as outdated (stale). An entry
    // that queues a job can be stale only if the job is a run of a cron schedule. No retry is
    // needed here, because the cron controller submits the run again at its next poll if it is
    // still due.
    started.ok_or_else(|| RpcError::new(ErrorCode::Internal, "the submission is stale"))
}

/// Runs the job function against the newest State, and proposes the job and its result as a single
/// log entry. Runs the function again if the values that it read have changed. If another job has
/// taken a conflicting lock in the meantime, the result is dropped and the job is queued.
async fn run_single_entry_job(
    engine: &Arc<Engine>,
    job: &'static Job,
    call: &AdmittedJobCall,
    mut state: Arc<State>,
) -> Result<AcceptedJob, RpcError> {
    let mut attempts = JobReplanCounter::default();
    loop {
        super::base_revision_check::check_base_revision(engine, call, &state, false)?;
        let scheduled = engine.proposer.wall_now();
        let plan = match attempts.replans_exhausted_result(state.revision) {
            Some(ended) => ended,
            None => plan_call(engine, job, call, &state).await,
        };
        if let Some(started) = propose_plan(engine, call, &state, plan, scheduled).await? {
            return Ok(started);
        }
        state = engine.applied.state();
        match attempts.decide_retry_after_conflict(&state, &call.locks) {
            JobConflictRetryDecision::Queue => {
                return Box::pin(queue_job(engine, call, &state)).await;
            }
            JobConflictRetryDecision::Replan => engine.metrics.replans.inc(),
        };
    }
}

async fn plan_call(
    engine: &Arc<Engine>,
    job: &'static Job,
    call: &AdmittedJobCall,
    state: &Arc<State>,
) -> JobFunctionResult {
    let AdmittedJobCall { user, params, kwargs, .. } = call;
    let is_run = call.controls.scheduled.is_some();
    let mut facts = JobExecutionIdentity::new(call.nonce.clone(), &call.request, is_run);
    facts.reason.clone_from(&kwargs.reason);
    let view = state.clone();
    job_function_runner::run_job_function(engine, job, user, params, view, facts, kwargs.dry_run)
        .await
}

/// Proposes a job with its result. Returns `None` if the plan is stale.
async fn propose_plan(
    engine: &Engine,
    call: &AdmittedJobCall,
    state: &State,
    plan: JobFunctionResult,
    scheduled: Time,
) -> Result<Option<AcceptedJob>, RpcError> {
    let submission = build_submission(engine, call, state, None)?;
    let mut entry =
        call.build_single_entry_job(submission, plan, (scheduled, engine.proposer.wall_now()));
    let output = large_output::take(call, &mut entry);
    let mut started = propose_job_submission(engine, call, Body::RunOnce(Box::new(entry))).await?;
    let record = started.as_mut().and_then(|started| started.record.as_mut());
    if let Some(record) = record.filter(|it| it.outcome == Some(Outcome::Ok) && output.is_some()) {
        Arc::make_mut(record).result.result_output = output;
    }
    Ok(started)
}

/// Proposes the log entry for a job call. Returns `None` if the entry was rejected as stale,
/// because the State that the job was planned against has changed.
async fn propose_job_submission(
    engine: &Engine,
    call: &AdmittedJobCall,
    body: Body,
) -> Result<Option<AcceptedJob>, RpcError> {
    let key = &call.kwargs.request_id;
    let with_key = |error: RpcError| RpcError { request_id: key.clone(), ..error };
    let answer = engine.proposer.propose(body).await;
    let answer = answer.map_err(|error| with_key(error.to_rpc_error(key.is_some())))?;
    match job_call_admission::to_submit_outcome(answer) {
        JobSubmitOutcome::Started(started) => Ok(Some(started)),
        JobSubmitOutcome::Stale => Ok(None),
        JobSubmitOutcome::Refused(error) => Err(with_key(error)),
    }
}

fn build_submission(
    engine: &Engine,
    call: &AdmittedJobCall,
    state: &State,
    inputs: Option<String>,
) -> Result<JobSubmission, RpcError> {
    let keys = &engine.keys.cluster;
    let commit = |name: &str, bytes: &[u8]| keys.secret_commitment(&call.nonce, name, bytes);
    let shown = call
        .redacted_params(state, commit)
        .map_err(|error| internal_error("commit to a secret", &error))?;
    let master = (engine.identity.node_id, engine.role.borrow().term);
    Ok(call.build_submission(state, master, shown, inputs))
}

/// Encrypts the job function's parameters for the log.
fn encrypt_params(engine: &Engine, call: &AdmittedJobCall) -> Result<String, RpcError> {
    let params = Value::Object(call.params.clone());
    // A change must store the same `1.0` whether it has waited or not.
    let plain = zeroize::Zeroizing::new(match call.declaration.execution {
        ExecutionMode::Once => params.to_string().into_bytes(),
        ExecutionMode::Long => canonical::to_vec(&params),
    });
    engine.keys.cluster.seal(&plain).map_err(|error| internal_error("seal the parameters", &error))
}
