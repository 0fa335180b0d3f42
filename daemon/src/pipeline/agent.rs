//! The node's agent: drives [`tiebeam_executor::agent`] with this node's host, keys and channel to
//! the master. It decides nothing itself.

use crate::engine::Engine;
use crate::engine::propose::tell_master;
use crate::home::keys::cluster::random;
use crate::pipeline::waits::asked_to_stop;
use crate::pipeline::waits::wait_for_key;
use crate::state::supervisor;
use crate::upkeep::outputs::spread;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tiebeam_core::State;
use tiebeam_core::job::{Command, parse_job_id};
use tiebeam_core::level;
use tiebeam_core::proposal::Body;
use tiebeam_executor::agent::{Agent, Do, Saw, Tending};
use tiebeam_executor::faults::Sound;
use tiebeam_executor::run;
use tiebeam_jobs::CommandWish;
use tiebeamd_host::{Authority, CommandEnd, CommandSpec, CommandStart, Fence, HostError};

/// Pause between two looks whether this node has caught up.
const LOOK_AGAIN: Duration = Duration::from_millis(20);
/// How often the journal is swept.
const SWEEP_EVERY: Duration = Duration::from_secs(3600);

/// The agent, shared with the tasks that tend commands.
type Shared = Arc<Mutex<Agent>>;

fn lock(agent: &Shared) -> MutexGuard<'_, Agent> {
    agent.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Tends this node's commands until the node stops.
pub async fn tend(engine: Arc<Engine>) {
    let agent = Arc::new(Mutex::new(Agent::new(engine.identity.node_id, Sound)));
    let mut due = engine.board.follow_running();
    loop {
        let caught_up = engine.cluster.is_caught_up();
        let term = engine.role.borrow().term;
        for tending in lock(&agent).look(&engine.board.state(), caught_up, term) {
            let task = tend_one(engine.clone(), agent.clone(), tending);
            tokio::spawn(supervisor::stop_on_panic("command-runner", task));
        }
        tokio::select! {
            _ = due.changed() => {}
            // Nobody tells that this node has caught up.
            () = tokio::time::sleep(LOOK_AGAIN), if !caught_up => {}
            () = engine.stop.cancelled() => return,
        }
    }
}

async fn tend_one(engine: Arc<Engine>, agent: Shared, mut tending: Tending) {
    loop {
        let next = tending.next(&engine.board.state());
        if next == Do::Leave {
            break;
        }
        let saw = tokio::select! {
            saw = carry_out(&engine, &tending, next) => Some(saw),
            () = asked_to_stop(&engine, tending.name().0), if tending.can_be_stopped() => None,
            () = engine.stop.cancelled(), if tending.can_be_left() => return,
        };
        match saw {
            Some(saw) => tending.saw(saw),
            None => tending.stop(),
        }
    }
    lock(&agent).left(&tending);
    if engine.board.state().doubts.contains_key(&tending.name().0) {
        // The doubt came while the command was tended: it is to be looked at, too.
        engine.board.note_due();
    }
}

/// Does one step for a command and tells what came of it.
async fn carry_out(engine: &Engine, tending: &Tending, next: Do) -> Saw {
    let (id, (_, key)) = (tending.id(), tending.name());
    let failed = |error: HostError| Saw::Failed(error.chain());
    let warned = |what: &str, error: HostError| {
        tracing::warn!(job = id, key, error = %error.chain(), "cannot {what}");
        Saw::Failed(error.chain())
    };
    match next {
        Do::Ask => engine.host.status(id, key).await.map_or_else(failed, Saw::Where),
        Do::Start => match tending.command() {
            Some(command) => start(engine, tending, command).await,
            None => Saw::Sealed,
        },
        Do::Wait => match engine.host.wait(id, key).await {
            Ok(end) => Saw::Ended(Box::new(held(engine, tending, end).await)),
            Err(error) => failed(error),
        },
        Do::Fence(why) => {
            let fenced = engine.host.fence(id, key, tending.epoch(), &why).await;
            let never = |fence| Saw::Fenced(fence == Fence::Refused);
            fenced.map_or_else(|error| warned("fence", error), never)
        }
        Do::Stop => {
            let stopped = engine.host.stop(id, key).await;
            stopped.map_or_else(|error| warned("stop", error), |()| Saw::Done)
        }
        Do::Report(mut ended) => {
            let ran = ended.record.started.is_some();
            ended.record.clock_offset_us = ran.then(|| ahead_of_master(engine)).flatten();
            if !ended.record.output.is_empty() {
                ended.record.salt = salt(engine);
            }
            Saw::Told(tell_master(engine, Body::CommandEnded(ended)).await)
        }
        Do::Rest(us) => {
            tokio::time::sleep(Duration::from_micros(us)).await;
            Saw::Done
        }
        Do::Leave => Saw::Done,
    }
}

/// What keeps an output from being found by trying, should it be erased. A cluster below that level
/// would lose it.
fn salt(engine: &Engine) -> Option<String> {
    let is_kept = engine.board.state().feature_level >= level::RECORDED;
    let random = is_kept.then(random::<16>)?.ok()?;
    Some(tiebeam_proto::canonical::hex(&random))
}

/// By how many microseconds this node's wall clock is ahead of the master's, if there is one.
fn ahead_of_master(engine: &Engine) -> Option<i64> {
    let leader = engine.role.borrow().leader?;
    let (master, _) = engine.board.state().member_of(leader)?;
    engine.cluster.clocks.ahead_of(master)
}

/// An output that the record cannot hold is on further members before the command counts as ended.
async fn held(engine: &Engine, tending: &Tending, end: CommandEnd) -> CommandEnd {
    let sequence = tending.name().0;
    let is_to_stop = run::is_to_stop(&engine.board.state(), sequence, engine.board.clock_us());
    let holders = match end.output_sha256.as_deref().filter(|_| end.blob) {
        Some(digest) => spread::hold(engine, tending.id(), digest, spread::wait(is_to_stop)).await,
        None => Vec::new(),
    };
    CommandEnd { holders, ..end }
}

async fn start(engine: &Engine, tending: &Tending, command: &Command) -> Saw {
    wait_for_key(&engine.keys.cluster, &command.spec).await;
    let Some(mut start) = start_of(engine, tending.id(), command).await else { return Saw::Sealed };
    if command.terms.expires
        && let Err(why) = super::expiry::limit(engine, tending.name(), &mut start.spec).await
    {
        return Saw::Unrun(why.to_owned());
    }
    match engine.host.start(start).await {
        Ok(()) | Err(HostError::Unknown { .. }) => Saw::Started,
        Err(error) => Saw::Unrun(error.chain()),
    }
}

async fn start_of(engine: &Engine, id: &str, command: &Command) -> Option<CommandStart> {
    let opened = engine.keys.cluster.open(&command.spec).ok()?;
    let wish: CommandWish = serde_json::from_slice(opened.expose()).ok()?;
    let mut spec = CommandSpec::new(wish.argv.iter().map(String::as_str));
    spec.env = wish.env.clone();
    spec.cwd = wish.cwd.as_ref().map(PathBuf::from);
    spec.user = wish.user.clone();
    spec.stdin = zeroize::Zeroizing::new(wish.stdin.clone().into_bytes());
    spec.timeout_us = Some(wish.timeout_s.saturating_mul(1_000_000));
    let most = engine.settings.load().exec.output_bytes_max.0;
    spec.output_bytes_max = wish.output_bytes_max.map_or(most, |wanted| wanted.min(most));
    spec.secrets = wish.secrets().map(|text| zeroize::Zeroizing::new(text.to_owned())).collect();
    spec.stdin_is_secret = true;
    spec.leave = wish.leave;
    let authority = match wish.act {
        Some(act) => {
            super::devices::as_command(engine, *act, &mut spec).await;
            Authority::BuiltIn
        }
        None if wish.own => Authority::Declared,
        None => Authority::Caller,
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
            let now_us = crate::home::clock::wall_now().0;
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
    if !is_settled(&engine.board.state(), job) {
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
    parse_job_id(job).is_some() && spread::is_past(state, job)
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
