//! Submits one run of a schedule as a job of the schedule's owner.

use super::admission::Origin;
use super::child_job::is_transient_error;
use super::submit;
use crate::engine::Engine;
use crate::local::keys::KeyManagementError;
use std::sync::Arc;
use tiebeam_core::Body;
use tiebeam_core::job::call_validation::CallOptions;
use tiebeam_core::job::declaration::Declaration;
use tiebeam_core::schedules::CronRunTrigger;
use tiebeam_executor::refused_scheduled_run::submission_for_refused_run;
use tiebeam_jobs::schedules::due_runs::DueScheduledRun;
use tiebeam_proto::{ErrorCode, RpcError};

/// Submits a due run of a schedule as a job, or records why the job cannot start. If no entry
/// reaches the raft log, the schedule stays due, and the next poll tries again.
pub async fn submit_due_scheduled_run(engine: &Arc<Engine>, run: DueScheduledRun) {
    let opened = run.sealed_secrets.as_deref().map(|sealed| engine.keys.cluster.open(sealed));
    // A new master may not yet have the cluster key that decrypts the schedule's secrets. In that
    // case, return without starting the job, so that the next poll of the schedules tries again.
    // Stop postponing once the run is `start_within_s` seconds late.
    let late_s = (engine.proposer.wall_now().0 - run.claim.due.0).unsigned_abs() / 1_000_000;
    if matches!(opened, Some(Err(KeyManagementError::UnknownKey(_))))
        && late_s < run.schedule.start_within_s
    {
        return;
    }
    let secrets = opened.and_then(|plain| serde_json::from_slice(plain.ok()?.expose()).ok());
    let refusal = match run.call_options(secrets) {
        Ok(kwargs) => match start(engine, &run, kwargs).await {
            Err(error) if is_permanent_error(&error) => error.with_hint(),
            _ => return,
        },
        Err(why) => why,
    };
    let Ok(caller) = Origin::Schedule(&run).call_context(engine) else { return };
    let job = tiebeam_jobs::find_available_job(&engine.applied.state(), &run.schedule.job);
    let unknown = Declaration { name: "unknown", ..Declaration::MODIFY };
    let mut submission = submission_for_refused_run(
        &engine.applied.state(),
        job.map_or(&unknown, |job| &job.declaration),
        caller,
        (engine.identity.node_id, engine.role.borrow().term),
        CronRunTrigger { refusal: Some(refusal), ..run.claim },
    );
    Arc::make_mut(&mut submission.needs).team = run.schedule.team;
    let _ = engine.proposer.propose(Body::Submit(Box::new(submission))).await;
}

async fn start(
    engine: &Arc<Engine>,
    run: &DueScheduledRun,
    kwargs: CallOptions,
) -> Result<(), RpcError> {
    let job = submit::find_job_definition(engine, &run.schedule.job)?;
    submit::start_job(engine, Origin::Schedule(run), job, kwargs).await.map(drop)
}

fn is_permanent_error(error: &RpcError) -> bool {
    !is_transient_error(error) && error.code != ErrorCode::Internal
}
