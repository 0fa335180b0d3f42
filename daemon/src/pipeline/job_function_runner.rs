//! Runs a job function once to produce a plan: the job's outcome and the changes that it would
//! make.

use super::environment::DaemonJobEnvironment;
use crate::engine::Engine;
use crate::pipeline::environment::JobExecutionIdentity;
use futures_util::FutureExt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_core::job::declaration::Params;
use tiebeam_core::raft_proposal::JobFunctionResult;
use tiebeam_jobs::{Job, JobError, Run};

/// Runs the job function against `state`. This never fails, because an error or a panic becomes a
/// failed plan.
pub async fn run_job_function(
    engine: &Arc<Engine>,
    job: &'static Job,
    user: &str,
    params: &Params,
    state: Arc<State>,
    facts: JobExecutionIdentity,
    dry_run: bool,
) -> JobFunctionResult {
    #[cfg(feature = "crash-points")]
    tiebeamd_host::crash_point(&format!("plan.{}", job.declaration.name));
    let JobExecutionIdentity {
        has_api_token,
        has_stale_code,
        is_unrecorded,
        is_follow_up,
        exemption,
        ..
    } = facts;
    let admission_warning = facts.admission_warning.clone();
    let reason = facts.reason.as_deref().map(Arc::from);
    let mut environment = DaemonJobEnvironment::new(engine.clone(), facts);
    environment.is_dry_run = dry_run;
    let mut run = Run::new(user.to_owned(), params.clone(), state, Arc::new(environment));
    run.has_api_token = has_api_token;
    run.has_stale_code = has_stale_code;
    run.is_unrecorded = is_unrecorded;
    run.is_follow_up = is_follow_up;
    run.reason = reason;
    run.exemption = exemption;
    admission_warning.into_iter().for_each(|warning| run.warn(warning));
    for warning in
        tiebeam_core::job::call_validation::non_string_value_warnings(&job.declaration, params)
    {
        run.warn(warning);
    }
    if job.declaration.kind != tiebeam_proto::Kind::Read && engine.is_in_safe_mode() {
        run.warn("the master is in safe mode: rollouts, reverts and schedules wait until it ends");
    }
    let function =
        AssertUnwindSafe(tiebeam_jobs::run_job_and_build_commit_plan(job, run.clone(), dry_run));
    let mut plan = function.catch_unwind().await.unwrap_or_else(|_| {
        tracing::error!(job = job.declaration.name, "a job function panicked");
        let why = "the job failed by a fault of the daemon; its log names the place";
        run.into_plan(Err(JobError::failed(why)), dry_run)
    });
    if let Some(preview) = &mut plan.dry_run {
        let locks = super::call_locks::of_real_run(engine, &job.declaration, user, params);
        let locks: Vec<String> = locks.iter().map(ToString::to_string).collect();
        preview["locks"] = serde_json::json!(locks);
    }
    // Command output is hashed with a random salt, so that it cannot be guessed from its hash after
    // it has been erased from the history. Results that quote such output need a salt too. A job
    // that acts on nodes or devices may quote the output of its child jobs.
    if job.declaration.kind == tiebeam_proto::Kind::Act || job.declaration.quotes_output {
        plan.salt = super::command_agent::generate_output_hash_salt(engine);
    }
    plan
}
