//! Drives [`tiebeam_executor::scheduler`] with the node's clocks, tasks and log. It decides
//! nothing itself.

use super::crash_guard::{self, Clearance, CrashGuard};
use super::job_function_runner::run_job_function;
use crate::background::history_checkpoints;
use crate::engine::Engine;
use crate::engine::config_secrets::wait_for_cluster_key;
use crate::local::keys::ClusterKeyRingHandle;
use crate::pipeline::environment::{JobExecutionIdentity, RunningJobHandle};
use crate::pipeline::proposal_outcome::to_proposal_outcome;
use crate::state::proposer::ProposeError;
use crate::state::task_supervisor;
use futures_util::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::Job;
use tiebeam_core::job::declaration::Params;
use tiebeam_core::raft_proposal::{Body, JobFunctionResult};
use tiebeam_executor::fault_injection::NoFaults;
use tiebeam_executor::job_function_driver::{
    self, JobDriverAction, JobFunctionDriver, MonotonicAndClusterTime, STOP_GRACE_US,
};
use tiebeam_executor::scheduler::{
    JobScheduler, JobSchedulerAction, JobSchedulerInput, JobSchedulerOutput, NextSchedulerWakeup,
};
use tiebeam_proto::{Outcome, record::Mode, time::Time};
use tokio::sync::watch;

/// The extra time that a stopping job's function gets after the scheduler has stopped waiting for
/// the job's commands. The function uses that time to return the command results that it already
/// has.
const FINAL_GRACE: Duration = Duration::from_millis(250);

/// The most jobs that one round starts. They run from the next round on, which follows at once.
const STARTS_MAX: usize = 64;

/// The scheduler, shared with the tasks that run jobs.
type SharedScheduler = Arc<Mutex<JobScheduler>>;

/// Runs the scheduler loop until the node stops.
pub async fn run_scheduler(engine: Arc<Engine>) {
    let scheduler = SharedScheduler::default();
    let guard = Arc::new(CrashGuard::default());
    let is_held = |job| {
        let state = engine.applied.state();
        state.jobs.get(&job).is_some_and(|job| crash_guard::pause_of(&engine, job).is_some())
    };
    let mut due = engine.applied.watch_due_work();
    let mut role = engine.role.clone();
    loop {
        let round = step_scheduler(&engine, &scheduler);
        let mut starts = 0;
        for act in round.actions {
            match act {
                JobSchedulerAction::Run(sequence) => {
                    tiebeamd_host::crash_point("scheduler.run");
                    spawn_job(&engine, &scheduler, guard.clone(), sequence);
                }
                JobSchedulerAction::Schedule(job) if starts == STARTS_MAX || is_held(job) => {}
                JobSchedulerAction::Schedule(_) => {
                    starts += 1;
                    propose_scheduler_action(&engine, &act).await;
                }
                act => propose_scheduler_action(&engine, &act).await,
            }
        }
        match round.wakeup {
            NextSchedulerWakeup::After(us) => tokio::time::sleep(Duration::from_micros(us)).await,
            NextSchedulerWakeup::OnNotify(us) => tokio::select! {
                // On the raft leader, also wake when newly applied log entries may have given the
                // scheduler work. Test for the leader and not for the master, because a leader
                // becomes the master only by applying the first entry of its term, and that entry
                // must wake the scheduler too.
                _ = due.changed(), if role.borrow().leads => {}
                _ = role.changed() => {}
                () = tokio::time::sleep(Duration::from_micros(us)) => {}
                () = engine.stop.cancelled() => return,
            },
        }
    }
}

fn step_scheduler(engine: &Engine, scheduler: &SharedScheduler) -> JobSchedulerOutput {
    let state = engine.applied.state();
    let leadership = engine.role.borrow().leadership();
    let MonotonicAndClusterTime { now_us, clock_us } = read_clocks(engine);
    let input = JobSchedulerInput {
        own: engine.identity.node_id,
        leadership,
        state: &state,
        now_us,
        clock_us,
    };
    scheduler.lock().next_actions(input, &engine.cluster.member_progress_source(leadership.term))
}

/// Proposes a scheduler action. The proposal's result is ignored, because the scheduler sees the
/// effect in the replicated state when it next runs.
async fn propose_scheduler_action(engine: &Engine, act: &JobSchedulerAction) {
    if let Some(body) = act.proposal_body(engine.proposer.wall_now()) {
        let _ = engine.proposer.propose(body).await;
    }
}

/// Reads the monotonic clock and the cluster time.
fn read_clocks(engine: &Engine) -> MonotonicAndClusterTime {
    MonotonicAndClusterTime { now_us: now_us(engine), clock_us: engine.applied.cluster_time_us() }
}

/// The monotonic clock: microseconds since the daemon started.
fn now_us(engine: &Engine) -> u64 {
    u64::try_from(engine.started.elapsed().as_micros()).unwrap_or(u64::MAX)
}

/// Runs a job's function in a task of its own.
fn spawn_job(
    engine: &Arc<Engine>,
    scheduler: &SharedScheduler,
    guard: Arc<CrashGuard>,
    sequence: u64,
) {
    let engine = engine.clone();
    let scheduler = scheduler.clone();
    // A panic in the job function is caught in `run_job_function`, and fails only that job.
    tokio::spawn(task_supervisor::exit_on_task_panic("job-runner", async move {
        let state = engine.applied.state();
        if let Some(job) = state.jobs.get(&sequence) {
            run_job_to_end(&engine, &guard, job).await;
        }
        scheduler.lock().on_job_exit(sequence);
        engine.applied.notify_work_due();
    }));
}

async fn run_job_to_end(engine: &Arc<Engine>, guard: &CrashGuard, job: &Job) {
    let leadership = engine.role.borrow().leadership();
    let clearance = guard.clear(engine, job).await;
    let state = engine.applied.state();
    let Some(job) = state.jobs.get(&job.sequence) else { return };
    let began = (leadership, read_clocks(engine));
    let mut run = JobFunctionDriver::begin(
        &state,
        job,
        began,
        engine.proposer.wall_now(),
        (STOP_GRACE_US, NoFaults),
    );
    loop {
        let plan = match (run.replans_exhausted_result(), &clearance) {
            (_, Clearance::Leave) => return,
            (Some(ended), _) => ended,
            (None, Clearance::End(why)) => {
                run.skipped_job_result(&engine.applied.state(), why.clone())
            }
            (None, Clearance::Run { is_suspect }) => {
                run_job_function_to_plan(engine, &mut run, guard, *is_suspect).await
            }
        };
        if !propose_finish(engine, &mut run, plan, engine.proposer.wall_now()).await {
            return;
        }
    }
}

/// Runs the job's function until it returns, or until a stopping job runs out of time. Returns the
/// job's outcome and the state changes that the function asks for, which together are called the
/// plan.
async fn run_job_function_to_plan(
    engine: &Arc<Engine>,
    run: &mut JobFunctionDriver,
    guard: &CrashGuard,
    is_suspect: bool,
) -> JobFunctionResult {
    let job = run.job().clone();
    let view = run.state_seen_by_job().clone();
    let indeterminate =
        |why: &str| JobFunctionResult::unsuccessful(view.revision, Outcome::Indeterminate, why);
    let latest = engine.applied.state();
    let live = latest.jobs.get(&job.sequence).unwrap_or(&job);
    let found = match tiebeam_jobs::definition_for_scheduled_job(&latest, live) {
        Ok(found) => found,
        Err(gone) => {
            let why = gone.to_string();
            return JobFunctionResult::unsuccessful(view.revision, gone.outcome(), why);
        }
    };
    drop(latest);
    let (give_up, given_up) = watch::channel(false);
    // The record's nonce names the cluster key of the submission, which may have been replaced.
    let recorded = job.record.nonce.clone().filter(|_| !found.declaration.awaits_new_key);
    let nonce = recorded.unwrap_or_else(|| fresh_nonce(engine));
    let id = job.record.job.to_string();
    let facts = JobExecutionIdentity {
        live: Some(RunningJobHandle { sequence: job.sequence, id, given_up }),
        reason: job.record.reason.clone(),
        ..JobExecutionIdentity::new(nonce, &job.record.request, job.record.mode == Mode::Scheduled)
    };
    let (user, dry_run) = (&job.record.user, job.record.mode == Mode::DryRun);
    let function = async {
        let Some(params) = decrypt_params(&engine.keys.cluster, &job).await else {
            return indeterminate("the job's parameters cannot be opened with this node's keys");
        };
        run_job_function(engine, found, user, &params, view.clone(), facts, dry_run).await
    };
    // A set polls its future only when that was woken, and not at each turn of the loop below.
    let mut function =
        FuturesUnordered::from_iter([guard.trace(engine, &job, is_suspect, function)]);
    let mut stop = engine.applied.watch_job_stop(job.sequence);
    loop {
        let stopping = run.check_stop_requested(&engine.applied.state(), now_us(engine));
        let final_grace = if *give_up.borrow() { FINAL_GRACE } else { Duration::ZERO };
        let deadline = Duration::from_micros(run.next_deadline_us()) + final_grace;
        tokio::select! {
            biased;
            Some(plan) = function.next() => {
                let (state, now_us) = (engine.applied.state(), now_us(engine));
                // Check for a stop request again. The job function may have ended because of a
                // cancellation or deadline that this loop has not noticed yet.
                run.check_stop_requested(&state, now_us);
                return run.final_job_result(&state, now_us, plan);
            }
            _ = stop.changed(), if !stopping => {}
            () = tokio::time::sleep_until((engine.started + deadline).into()) => {
                if run.extend_grace_period(&engine.applied.state(), now_us(engine)) {
                    continue;
                }
                // A job that was told to stop gets two timeouts. At the first, stop waiting for the
                // job's commands, so that the job's function can return the results that it already
                // has. At the second, stop waiting for the function too.
                if stopping && give_up.send_replace(true) {
                    return run.abandoned_job_result(&engine.applied.state());
                }
            }
        }
    }
}

fn fresh_nonce(engine: &Engine) -> String {
    engine.keys.cluster.generate_nonce().unwrap_or_default()
}

async fn decrypt_params(keys: &ClusterKeyRingHandle, job: &Job) -> Option<Params> {
    let sealed = job.inputs.as_ref()?;
    wait_for_cluster_key(keys, sealed).await;
    let opened = keys.open(sealed).ok()?;
    serde_json::from_slice(opened.expose()).ok()
}

/// Proposes the `Finish` log entry, which holds the job's result and changes, and retries if
/// necessary. Returns true if the result could not be applied and the job's function must run again
/// to compute a new one.
async fn propose_finish(
    engine: &Arc<Engine>,
    run: &mut JobFunctionDriver,
    mut plan: JobFunctionResult,
    finished: Time,
) -> bool {
    loop {
        let leadership = engine.role.borrow().leadership();
        let Some(finish) = run.build_finish_proposal(leadership, plan.clone(), finished) else {
            return false;
        };
        let member = finish.plan.member.clone();
        let body = Body::Finish(Box::new(finish));
        let answer = match &member {
            Some(change) => history_checkpoints::propose_member_change(engine, change, body).await,
            None => engine.proposer.propose(body).await,
        };
        if matches!(answer, Err(ProposeError::TooLong)) {
            plan = job_function_driver::replace_oversized_job_result(plan);
            continue;
        }
        let leadership = engine.role.borrow().leadership();
        match run.on_proposal_outcome(
            to_proposal_outcome(&answer),
            leadership,
            &engine.applied.state(),
        ) {
            JobDriverAction::Replan => return true,
            JobDriverAction::Done => return false,
            JobDriverAction::ProposeIn(us) => tokio::time::sleep(Duration::from_micros(us)).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local::keys::NodeKeys;
    use tiebeam_core::fixture;
    use tiebeam_core::raft_proposal::JobSubmission;
    use tiebeamd_store::durable_file::scratch::ScratchFolder;

    #[tokio::test]
    async fn a_new_master_waits_for_the_key_of_a_jobs_parameters() {
        let data = ScratchFolder::new();
        let keys = NodeKeys::create(data.path()).unwrap();
        let newer = keys.cluster.with_rotated_key().unwrap();
        let mut state = fixture::single_node_state();
        let inputs = Some(newer.seal(br#"{"path": "app"}"#).unwrap());
        let call = JobSubmission { inputs, ..fixture::config_set_submission(&state) };
        fixture::apply_next_entry(&mut state, Body::Submit(Box::new(call)));
        let key_arrives = async { keys.store_earlier_cluster_keys(data.path(), &newer).unwrap() };
        let (params, ()) =
            tokio::join!(decrypt_params(&keys.cluster, &state.jobs[&1]), key_arrives);
        assert_eq!(params.unwrap()["path"], "app");
    }

    #[test]
    fn find_any_includes_unlisted_jobs() {
        assert!(
            tiebeam_jobs::find_public_or_internal_job("user_init").is_some()
                && tiebeam_jobs::find_public_or_internal_job("config_set").is_some()
        );
        assert!(tiebeam_jobs::find_public_or_internal_job("no_such_job").is_none());
    }
}
