//! The node's agent: drives [`tiebeam_executor::agent`] with this node's host, keys and channel to
//! the master. It decides nothing itself.

use crate::background::outputs::replicate;
use crate::engine::Engine;
use crate::engine::propose::propose_via_master;
use crate::local::keys::cluster::random;
use crate::pipeline::waits::asked_to_stop;
use crate::pipeline::waits::wait_for_key;
use crate::state::supervisor;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tiebeam_core::State;
use tiebeam_core::job::{Command, parse_job_id};
use tiebeam_core::level;
use tiebeam_core::proposal::Body;
use tiebeam_executor::agent::{ActionResult, Agent, AgentAction, CommandTracker};
use tiebeam_executor::fault_injection::NoFaults;
use tiebeam_executor::run;
use tiebeam_jobs::CommandRequest;
use tiebeamd_host::{CommandEnd, CommandSpec, CommandStart, Fence, HostError, ProgramOrigin};

/// Pause between two looks whether this node has caught up.
const POLL_AGAIN: Duration = Duration::from_millis(20);
/// The interval for deleting old journals.
const SWEEP_EVERY: Duration = Duration::from_secs(3600);

/// The agent, shared with the tasks that track commands.
type Shared = Arc<Mutex<Agent>>;

fn lock(agent: &Shared) -> MutexGuard<'_, Agent> {
    agent.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs this node's commands until the node stops.
pub async fn run(engine: Arc<Engine>) {
    let agent = Arc::new(Mutex::new(Agent::new(engine.identity.node_id, NoFaults)));
    let mut due = engine.applied.follow_running();
    loop {
        let caught_up = engine.cluster.is_caught_up();
        let term = engine.role.borrow().term;
        for tracker in lock(&agent).untracked_commands(&engine.applied.state(), caught_up, term) {
            let task = track_command(engine.clone(), agent.clone(), tracker);
            tokio::spawn(supervisor::stop_on_panic("command-runner", task));
        }
        tokio::select! {
            _ = due.changed() => {}
            // Catching up sends no notification, so it is polled.
            () = tokio::time::sleep(POLL_AGAIN), if !caught_up => {}
            () = engine.stop.cancelled() => return,
        }
    }
}

async fn track_command(engine: Arc<Engine>, agent: Shared, mut tracker: CommandTracker) {
    loop {
        let next = tracker.next(&engine.applied.state());
        if next == AgentAction::Leave {
            break;
        }
        let saw = tokio::select! {
            saw = carry_out(&engine, &tracker, next) => Some(saw),
            () = asked_to_stop(&engine, tracker.name().0), if tracker.can_be_stopped() => None,
            () = engine.stop.cancelled(), if tracker.can_be_left() => return,
        };
        match saw {
            Some(saw) => tracker.on_result(saw),
            None => tracker.stop(),
        }
    }
    lock(&agent).left(&tracker);
    if engine.applied.state().doubts.contains_key(&tracker.name().0) {
        // The command came into doubt while it was tracked, so it needs another check.
        engine.applied.notify_due();
    }
}

/// Does one step for a command and tells what came of it.
async fn carry_out(engine: &Engine, tracker: &CommandTracker, next: AgentAction) -> ActionResult {
    let (id, (_, key)) = (tracker.id(), tracker.name());
    let failed = |error: HostError| ActionResult::Failed(error.chain());
    let warned = |what: &str, error: HostError| {
        tracing::warn!(job = id, key, error = %error.chain(), "cannot {what}");
        ActionResult::Failed(error.chain())
    };
    match next {
        AgentAction::Ask => {
            engine.host.status(id, key).await.map_or_else(failed, ActionResult::Where)
        }
        AgentAction::Start => match tracker.command() {
            Some(command) => start(engine, tracker, command).await,
            None => ActionResult::Sealed,
        },
        AgentAction::Wait => match engine.host.wait(id, key).await {
            Ok(end) => ActionResult::Ended(Box::new(held(engine, tracker, end).await)),
            Err(error) => failed(error),
        },
        AgentAction::Fence(why) => {
            let fenced = engine.host.fence(id, key, tracker.epoch(), &why).await;
            let never = |fence| ActionResult::Fenced(fence == Fence::Refused);
            fenced.map_or_else(|error| warned("fence", error), never)
        }
        AgentAction::Stop => {
            let stopped = engine.host.stop(id, key).await;
            stopped.map_or_else(|error| warned("stop", error), |()| ActionResult::Done)
        }
        AgentAction::Report(mut ended) => {
            let ran = ended.record.started.is_some();
            ended.record.clock_offset_us = ran.then(|| ahead_of_master(engine)).flatten();
            if !ended.record.output.is_empty() {
                ended.record.salt = salt(engine);
            }
            ActionResult::Told(propose_via_master(engine, Body::CommandEnded(ended)).await)
        }
        AgentAction::Rest(us) => {
            tokio::time::sleep(Duration::from_micros(us)).await;
            ActionResult::Done
        }
        AgentAction::Leave => ActionResult::Done,
    }
}

/// A salt, so that an erased output cannot be guessed from its hash. A cluster below that feature
/// level would drop it.
fn salt(engine: &Engine) -> Option<String> {
    let is_kept = engine.applied.state().feature_level >= level::RECORDED;
    let random = is_kept.then(random::<16>)?.ok()?;
    Some(tiebeam_proto::canonical::hex(&random))
}

/// By how many microseconds this node's wall clock is ahead of the master's, if there is one.
fn ahead_of_master(engine: &Engine) -> Option<i64> {
    let leader = engine.role.borrow().leader?;
    let (master, _) = engine.applied.state().member_of(leader)?;
    engine.cluster.clocks.ahead_of(master)
}

/// An output that the record cannot hold is on further members before the command counts as ended.
async fn held(engine: &Engine, tracker: &CommandTracker, end: CommandEnd) -> CommandEnd {
    let sequence = tracker.name().0;
    let is_to_stop = run::should_stop(&engine.applied.state(), sequence, engine.applied.clock_us());
    let holders = match end.output_sha256.as_deref().filter(|_| end.blob) {
        Some(digest) => {
            replicate::hold(engine, tracker.id(), digest, replicate::wait(is_to_stop)).await
        }
        None => Vec::new(),
    };
    CommandEnd { holders, ..end }
}

async fn start(engine: &Engine, tracker: &CommandTracker, command: &Command) -> ActionResult {
    wait_for_key(&engine.keys.cluster, &command.spec).await;
    let Some(mut start) = start_of(engine, tracker.id(), command).await else {
        return ActionResult::Sealed;
    };
    if command.terms.expires
        && let Err(why) =
            super::request_deadline::limit(engine, tracker.name(), &mut start.spec).await
    {
        return ActionResult::Unrun(why.to_owned());
    }
    match engine.host.start(start).await {
        Ok(()) | Err(HostError::Unknown { .. }) => ActionResult::Started,
        Err(error) => ActionResult::Unrun(error.chain()),
    }
}

async fn start_of(engine: &Engine, id: &str, command: &Command) -> Option<CommandStart> {
    let opened = engine.keys.cluster.open(&command.spec).ok()?;
    let request: CommandRequest = serde_json::from_slice(opened.expose()).ok()?;
    let mut spec = CommandSpec::new(request.argv.iter().map(String::as_str));
    spec.env = request.env.clone();
    spec.cwd = request.cwd.as_ref().map(PathBuf::from);
    spec.user = request.user.clone();
    spec.stdin = zeroize::Zeroizing::new(request.stdin.clone().into_bytes());
    spec.timeout_us = Some(request.timeout_s.saturating_mul(1_000_000));
    let most = engine.settings.load().exec.output_bytes_max.0;
    spec.output_bytes_max = request.output_bytes_max.map_or(most, |wanted| wanted.min(most));
    spec.secrets = request.secrets().map(|text| zeroize::Zeroizing::new(text.to_owned())).collect();
    spec.stdin_is_secret = true;
    spec.leave = request.leave;
    let authority = match request.act {
        Some(act) => {
            super::devices::as_command(engine, *act, &mut spec).await;
            ProgramOrigin::BuiltIn
        }
        None if request.own => ProgramOrigin::Declared,
        None => ProgramOrigin::Caller,
    };
    Some(CommandStart {
        job: id.to_owned(),
        key: command.key.clone(),
        epoch: command.epoch,
        digest: command.digest.clone(),
        authority,
        spec,
    })
}

/// Drops old journals of jobs that are archived, now and then; not those of jobs in doubt: an empty
/// journal would prove that the command never ran.
pub async fn sweep(engine: Arc<Engine>) {
    loop {
        tokio::select! {
            () = tokio::time::sleep(SWEEP_EVERY) => {}
            () = engine.stop.cancelled() => return,
        }
        let sweeper = engine.clone();
        let swept = tokio::task::spawn_blocking(move || {
            let now_us = crate::local::clock::wall_now().0;
            sweeper.host.sweep(now_us, |job| past(&sweeper, job))
        });
        if let Ok(Err(error)) = swept.await {
            tracing::warn!(error = %error.chain(), "cannot sweep the command journal");
        }
    }
}

/// When a job was archived, by its last stage's time, in microseconds, or, if its record is gone,
/// when its journals were last written; `None` if it is live, or if the end of one of its commands
/// is still in doubt: an empty journal proves that a command never ran, so that one must stay.
fn past(engine: &Engine, job: &str) -> Option<i64> {
    if !is_settled(&engine.applied.state(), job) {
        return None;
    }
    let Some(archived) = engine.history.job(job).ok()? else {
        // Records of reads are pruned, and others cut, before their journals are old enough.
        return engine.host.written_us(job);
    };
    let record: tiebeam_proto::record::JobRecord =
        serde_json::from_slice(&archived.canonical).ok()?;
    record.stages.committed.or(record.stages.finished).map(|time| time.0)
}

/// Whether a job has ended in State as applied here, and no end of a command is in doubt.
fn is_settled(state: &State, job: &str) -> bool {
    parse_job_id(job).is_some() && replicate::is_past(state, job)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tiebeam_core::fixture;

    #[test]
    fn only_the_journal_of_a_job_that_is_over_may_go() {
        let mut state = fixture::state();
        let call = fixture::submission(&state);
        fixture::apply(&mut state, Body::Submit(Box::new(call)));
        assert!(!is_settled(&state, "11.1"), "it is live");
        assert!(!is_settled(&state, "11.2"), "it is to come");
        state.jobs.remove(&1);
        assert!(is_settled(&state, "11.1"));
    }
}
