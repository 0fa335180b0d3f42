//! The master's conductor: drives [`tiebeam_executor::conductor`] and, for each job that it runs,
//! [`tiebeam_executor::run`], with the node's clocks, tasks and log. It decides nothing itself.

use super::execute;
use crate::engine::Engine;
use crate::home::keys::ClusterKeys;
use crate::pipeline::told::told;
use crate::pipeline::waits::wait_for_key;
use crate::pipeline::world::{LiveJob, WorldFacts};
use crate::state::proposer::ProposeError;
use crate::state::supervisor;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tiebeam_core::declaration::Params;
use tiebeam_core::proposal::{Body, Plan};
use tiebeam_core::{Job, State};
use tiebeam_executor::conductor::{Act, Conductor, Rest, Round, Sight};
use tiebeam_executor::faults::Sound;
use tiebeam_executor::run::{self, Moment, Next, Run, STOP_GRACE_US};
use tiebeam_proto::{Outcome, time::Time};
use tokio::sync::watch;

/// What a function gets to say what is known of its commands once they are not waited for.
const LAST_WORD: Duration = Duration::from_millis(250);

/// The conductor, shared with the tasks that run jobs.
type Shared = Arc<Mutex<Conductor>>;

fn lock(conductor: &Shared) -> MutexGuard<'_, Conductor> {
    conductor.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Conducts until the node stops.
pub async fn conduct(engine: Arc<Engine>) {
    let conductor = Shared::default();
    let mut due = engine.board.due();
    let mut role = engine.role.clone();
    loop {
        let round = look(&engine, &conductor);
        for act in round.acts {
            match act {
                Act::Run(sequence) => {
                    tiebeamd_host::crash_point("scheduler.run");
                    spawn(&engine, &conductor, sequence);
                }
                act => propose_act(&engine, &act).await,
            }
        }
        match round.rest {
            Rest::For(us) => tokio::time::sleep(Duration::from_micros(us)).await,
            Rest::UntilTold(us) => tokio::select! {
                // Who leads is the master once it has applied the first entry of its term.
                _ = due.changed(), if role.borrow().leads => {}
                _ = role.changed() => {}
                () = tokio::time::sleep(Duration::from_micros(us)) => {}
                () = engine.stop.cancelled() => return,
            },
        }
    }
}

fn look(engine: &Engine, conductor: &Shared) -> Round {
    let state = engine.board.state();
    let office = engine.role.borrow().office();
    let Moment { now_us, clock_us } = moment(engine);
    let sight = Sight { own: engine.identity.node_id, office, state: &state, now_us, clock_us };
    lock(conductor).look(sight, &engine.cluster.hearsay(office.term))
}

/// Proposes an act. What the log says to it stands in State.
async fn propose_act(engine: &Engine, act: &Act) {
    if let Some(body) = act.body(engine.proposer.wall()) {
        let _ = engine.proposer.propose(body).await;
    }
}

/// This node's clocks now.
fn moment(engine: &Engine) -> Moment {
    Moment { now_us: now_us(engine), clock_us: engine.board.clock_us() }
}

/// The monotonic clock: microseconds since the daemon started.
fn now_us(engine: &Engine) -> u64 {
    u64::try_from(engine.started.elapsed().as_micros()).unwrap_or(u64::MAX)
}

/// Runs a job's function in a task of its own.
fn spawn(engine: &Arc<Engine>, conductor: &Shared, sequence: u64) {
    let (engine, conductor) = (engine.clone(), conductor.clone());
    // A panic of the job's own function is caught further in, and only fails that job.
    tokio::spawn(supervisor::stop_on_panic("job-runner", async move {
        let state = engine.board.state();
        if let Some(job) = state.jobs.get(&sequence) {
            run_to_end(&engine, &state, job).await;
        }
        lock(&conductor).left(sequence);
        engine.board.note_due();
    }));
}

async fn run_to_end(engine: &Arc<Engine>, state: &Arc<State>, job: &Arc<Job>) {
    let began = (engine.role.borrow().office(), moment(engine));
    let mut run = Run::begin(state, job, began, engine.proposer.wall(), (STOP_GRACE_US, Sound));
    loop {
        let plan = match run.conflict() {
            Some(ended) => ended,
            None => plan(engine, &mut run).await,
        };
        if !finish(engine, &mut run, plan, engine.proposer.wall()).await {
            return;
        }
    }
}

/// Runs the function until it ends, or is not waited for any more.
async fn plan(engine: &Arc<Engine>, run: &mut Run) -> Plan {
    let (job, view) = (run.job().clone(), run.view().clone());
    let indeterminate = |why: &str| Plan::ended(view.revision, Outcome::Indeterminate, why);
    let Some(found) = tiebeam_jobs::find_any(&job.record.name) else {
        return indeterminate("this version has no such job any more");
    };
    let (give_up, given_up) = watch::channel(false);
    let facts = WorldFacts {
        nonce: job.record.nonce.clone().unwrap_or_else(|| fresh_nonce(engine)),
        live: Some(LiveJob { sequence: job.sequence, id: job.record.job.to_string(), given_up }),
    };
    let dry_run = job.record.mode == tiebeam_proto::record::Mode::DryRun;
    let user = &job.record.user;
    let function = async {
        let Some(params) = open_inputs(&engine.keys.cluster, &job).await else {
            return indeterminate("the job's parameters cannot be opened with this node's keys");
        };
        execute::once(engine, found, user, &params, view.clone(), facts, dry_run).await
    };
    tokio::pin!(function);
    let mut due = engine.board.follow_running();
    loop {
        let stopping = run.is_stopping(&engine.board.state(), now_us(engine));
        let last_word = if *give_up.borrow() { LAST_WORD } else { Duration::ZERO };
        let patience = Duration::from_micros(run.patience_us()) + last_word;
        tokio::select! {
            biased;
            plan = &mut function => {
                let (state, now_us) = (engine.board.state(), now_us(engine));
                // It may have ended because it is to stop, which was not looked at here since.
                run.is_stopping(&state, now_us);
                return run.ended(&state, now_us, plan);
            }
            _ = due.changed(), if !stopping => {}
            () = tokio::time::sleep_until((engine.started + patience).into()) => {
                if run.extend_grace(&engine.board.state(), now_us(engine)) {
                    continue;
                }
                // Once more it is asked what it knows of its commands: that is the evidence.
                if stopping && give_up.send_replace(true) {
                    return run.abandoned(&engine.board.state());
                }
            }
        }
    }
}

fn fresh_nonce(engine: &Engine) -> String {
    engine.keys.cluster.fresh_nonce().unwrap_or_default()
}

async fn open_inputs(keys: &ClusterKeys, job: &Job) -> Option<Params> {
    let sealed = job.inputs.as_ref()?;
    wait_for_key(keys, sealed).await;
    let opened = keys.open(sealed).ok()?;
    serde_json::from_slice(opened.expose()).ok()
}

/// Proposes the end, as often as it takes; true if the plan has to be made again.
async fn finish(engine: &Engine, run: &mut Run, mut plan: Plan, finished: Time) -> bool {
    loop {
        let office = engine.role.borrow().office();
        let Some(finish) = run.finish(office, plan.clone(), finished) else { return false };
        let member = finish.plan.member.clone();
        let body = Body::Finish(Box::new(finish));
        let answer = match &member {
            Some(change) => engine.proposer.propose_member(change, body).await,
            None => engine.proposer.propose(body).await,
        };
        if matches!(answer, Err(ProposeError::TooLong)) {
            plan = run::too_long(plan);
            continue;
        }
        let office = engine.role.borrow().office();
        match run.told(told(&answer), office, &engine.board.state()) {
            Next::Plan => return true,
            Next::Over => return false,
            Next::ProposeIn(us) => tokio::time::sleep(Duration::from_micros(us)).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::home::keys::Keys;
    use tiebeam_core::fixture;
    use tiebeam_core::proposal::Submission;
    use tiebeamd_store::durable::scratch::Folder;

    #[tokio::test]
    async fn a_new_master_waits_for_the_key_of_a_jobs_parameters() {
        let data = Folder::new();
        let keys = Keys::create(data.path()).unwrap();
        let newer = keys.cluster.rotated().unwrap();
        let mut state = fixture::state();
        let inputs = Some(newer.seal(br#"{"path": "app"}"#).unwrap());
        let call = Submission { inputs, ..fixture::submission(&state) };
        fixture::apply(&mut state, Body::Submit(Box::new(call)));
        let comes = async { keys.keep_earlier(data.path(), &newer).unwrap() };
        let (params, ()) = tokio::join!(open_inputs(&keys.cluster, &state.jobs[&1]), comes);
        assert_eq!(params.unwrap()["path"], "app");
    }

    #[test]
    fn a_first_password_may_wait_for_its_lock() {
        assert!(
            tiebeam_jobs::find_any("user_init").is_some()
                && tiebeam_jobs::find_any("config_set").is_some()
        );
        assert!(tiebeam_jobs::find_any("no_such_job").is_none());
    }
}
