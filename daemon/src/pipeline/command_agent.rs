//! The command agent, which runs jobs' commands on this node. This module drives
//! [`tiebeam_executor::command_agent`] with this node's process host, keys and channel to the
//! master, and makes no decisions itself.

use super::job_stop::wait_for_job_stop;
use crate::background::output_replication::replicate;
use crate::engine::Engine;
use crate::engine::config_secrets::wait_for_cluster_key;
use crate::engine::propose_to_master::propose_via_master;
use crate::engine::record_lookup::is_job_archived;
use crate::features::databases::volume_requests::prepare_volume_command;
use crate::features::{SetupError, plugins};
use crate::local::keys::cluster_key::random_bytes;
use crate::state::task_supervisor;
use parking_lot::Mutex;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::job::live::{NodeCommand, parse_job_id};
use tiebeam_core::raft_proposal::{Body, CommandEndedProposal};
use tiebeam_core::{State, feature_level};
use tiebeam_executor::command_agent::{
    CommandAgentAction, CommandAgentActionResult, NodeCommandStateMachine, TrackedNodeCommands,
};
use tiebeam_executor::fault_injection::NoFaults;
use tiebeam_executor::job_function_driver;
use tiebeam_jobs::CommandRequest;
use tiebeamd_host::{
    CommandFenceResult, CommandRunnerError, NodeCommandResult, ProgramOrigin, SpawnSpec,
    StartRequest,
};

/// The interval for polling whether this node has caught up.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The interval for deleting old command journals.
const SWEEP_EVERY: Duration = Duration::from_secs(3600);

/// The agent, shared with the tasks that track commands.
type SharedTrackedCommands = Arc<Mutex<TrackedNodeCommands>>;

/// Runs this node's commands until the node stops.
pub async fn run_command_agent(engine: Arc<Engine>) {
    let agent = Arc::new(Mutex::new(TrackedNodeCommands::new(engine.identity.node_id, NoFaults)));
    let mut due = engine.applied.watch_due_work_while_jobs_run();
    loop {
        let caught_up = engine.cluster.is_caught_up();
        let term = engine.role.borrow().term;
        for tracker in agent.lock().track_new_commands(&engine.applied.state(), caught_up, term) {
            let task = track_command(engine.clone(), agent.clone(), tracker);
            tokio::spawn(task_supervisor::exit_on_task_panic("command-runner", task));
        }
        tokio::select! {
            _ = due.changed() => {}
            // There is no notification when this node has caught up with the log, so poll for that.
            () = tokio::time::sleep(POLL_INTERVAL), if !caught_up => {}
            () = engine.stop.cancelled() => return,
        }
    }
}

async fn track_command(
    engine: Arc<Engine>,
    agent: SharedTrackedCommands,
    mut tracker: NodeCommandStateMachine,
) {
    loop {
        let next = tracker.next_action(&engine.applied.state());
        if next == CommandAgentAction::Leave {
            break;
        }
        let result = tokio::select! {
            result = perform_agent_action(&engine, &tracker, next) => Some(result),
            () = wait_for_job_stop(&engine, tracker.command_id().0),
                if tracker.can_be_stopped() =>
            {
                None
            }
            () = engine.stop.cancelled(), if tracker.can_resume_after_restart() => return,
        };
        match result {
            Some(result) => tracker.on_result(result),
            None => tracker.begin_stopping(),
        }
    }
    agent.lock().untrack(&tracker);
    if engine.applied.state().doubts.contains_key(&tracker.command_id().0) {
        // The job has ended, but the outcome of one of its commands is still unknown. Wake the loop
        // in `run_command_agent`, so that it examines this command again. That loop has skipped the
        // command so far, because this task was responsible for it.
        engine.applied.notify_work_due();
    }
}

/// Performs one action for a command and returns its result.
async fn perform_agent_action(
    engine: &Engine,
    tracker: &NodeCommandStateMachine,
    next: CommandAgentAction,
) -> CommandAgentActionResult {
    let (id, (_, key)) = (tracker.job_id(), tracker.command_id());
    let failed =
        |error: CommandRunnerError| CommandAgentActionResult::Failed(error.format_with_sources());
    let warned = |what: &str, error: CommandRunnerError| {
        tracing::warn!(job = id, key, error = %error.format_with_sources(), "cannot {what}");
        CommandAgentActionResult::Failed(error.format_with_sources())
    };
    match next {
        CommandAgentAction::Query => {
            engine.host.status(id, key).await.map_or_else(failed, CommandAgentActionResult::State)
        }
        CommandAgentAction::Start => match tracker.command() {
            Some(command) => start_command(engine, tracker, command).await,
            None => CommandAgentActionResult::Sealed,
        },
        CommandAgentAction::Wait => match engine.host.wait(id, key).await {
            Ok(end) => CommandAgentActionResult::Ended(Box::new(
                replicate_output(engine, tracker, end).await,
            )),
            Err(error) => failed(error),
        },
        CommandAgentAction::Fence(why) => {
            let fenced = engine.host.fence(id, key, tracker.epoch(), &why).await;
            let never =
                |fence| CommandAgentActionResult::Fenced(fence == CommandFenceResult::Refused);
            fenced.map_or_else(|error| warned("fence", error), never)
        }
        CommandAgentAction::Stop => {
            let stopped = engine.host.stop(id, key).await;
            stopped.map_or_else(|error| warned("stop", error), |()| CommandAgentActionResult::Done)
        }
        CommandAgentAction::Report(ended) => {
            CommandAgentActionResult::Reported(report_command_result(engine, id, ended).await)
        }
        CommandAgentAction::Sleep(us) => {
            tokio::time::sleep(Duration::from_micros(us)).await;
            CommandAgentActionResult::Done
        }
        CommandAgentAction::Leave => CommandAgentActionResult::Done,
    }
}

/// Completes the report of a finished command, and proposes it through the master. The added fields
/// are this node's clock offset from the master, the program's structured result in encrypted form,
/// and a random salt for hashing the output. Returns whether the report reached the raft log.
async fn report_command_result(
    engine: &Engine,
    job: &str,
    mut ended: Box<CommandEndedProposal>,
) -> bool {
    let ran = ended.record.started.is_some();
    ended.record.clock_offset_us = ran.then(|| clock_offset_from_master(engine)).flatten();
    let key = ended.key.clone();
    let Ok(written) = engine.host.read_program_result(job, &key) else { return false };
    let Ok(sealed) = written.map(|json| engine.keys.cluster.seal(&json)).transpose() else {
        return false;
    };
    let has_result = sealed.is_some();
    ended.sealed_result = sealed;
    if has_result || !ended.record.output.is_empty() {
        ended.record.salt = generate_output_hash_salt(engine);
    }
    let is_logged = propose_via_master(engine, Body::CommandEnded(ended)).await;
    if is_logged && has_result {
        engine.host.remove_program_result(job, &key);
    }
    is_logged
}

/// Generates a random salt for the hash of a command's output. The hash stays in the history if the
/// output is erased later, and the salt keeps the output from being guessed from the hash. Returns
/// `None` until all members run a version whose records have a salt (feature level `RECORDED`).
pub(super) fn generate_output_hash_salt(engine: &Engine) -> Option<String> {
    let is_supported = engine.applied.state().feature_level >= feature_level::RECORDED;
    let random = is_supported.then(random_bytes::<16>)?.ok()?;
    Some(tiebeam_proto::canonical::hex(&random))
}

/// Returns how many microseconds this node's wall clock is ahead of the master's, or `None` if the
/// master or its clock is unknown.
fn clock_offset_from_master(engine: &Engine) -> Option<i64> {
    let leader = engine.role.borrow().leader?;
    let (master, _) = engine.applied.state().member_by_raft_id(leader)?;
    engine.cluster.clocks.offset_from_node_us(master)
}

/// Replicates an output that is too large for the record to other members, before the command is
/// reported as ended.
async fn replicate_output(
    engine: &Engine,
    tracker: &NodeCommandStateMachine,
    end: NodeCommandResult,
) -> NodeCommandResult {
    let sequence = tracker.command_id().0;
    let is_stopping = job_function_driver::should_stop_commands(
        &engine.applied.state(),
        sequence,
        engine.applied.cluster_time_us(),
    );
    let holders = match end.output_sha256.as_deref().filter(|_| end.blob) {
        Some(digest) => {
            replicate::replicate_output(
                engine,
                tracker.job_id(),
                digest,
                replicate::replication_timeout(is_stopping),
            )
            .await
        }
        None => Vec::new(),
    };
    NodeCommandResult { holders, ..end }
}

async fn start_command(
    engine: &Engine,
    tracker: &NodeCommandStateMachine,
    command: &NodeCommand,
) -> CommandAgentActionResult {
    wait_for_cluster_key(&engine.keys.cluster, &command.spec).await;
    let opened = engine.keys.cluster.open(&command.spec).ok();
    let request = opened.and_then(|plain| serde_json::from_slice(plain.expose()).ok());
    let Some(mut request): Option<CommandRequest> = request else {
        return CommandAgentActionResult::Sealed;
    };
    let plugin = request.plugin.take();
    let template = request.template.take();
    let mut start = build_command_start(engine, tracker.job_id(), command, request).await;
    let prepared = match (plugin, template) {
        (Some(plugin), _) => plugins::prepare(engine, *plugin, &mut start).await,
        (_, Some(template)) => {
            crate::features::templates::command::prepare(engine, &template, &mut start)
        }
        (None, None) => Ok(()),
    };
    match prepared {
        Ok(()) => {}
        Err(SetupError::Refused(why)) => {
            return CommandAgentActionResult::StartRefused(why);
        }
        Err(SetupError::Failed(why)) => {
            return CommandAgentActionResult::StartFailed(why);
        }
    }
    if command.terms.expires
        && let Err(why) = crate::features::devices::request_deadline::apply_master_deadline(
            engine,
            tracker.command_id(),
            &mut start.spec,
        )
        .await
    {
        return CommandAgentActionResult::StartFailed(why.to_owned());
    }
    match engine.host.start(start).await {
        Ok(()) | Err(CommandRunnerError::Unknown { .. }) => CommandAgentActionResult::Started,
        Err(error) => CommandAgentActionResult::StartFailed(error.format_with_sources()),
    }
}

async fn build_command_start(
    engine: &Engine,
    id: &str,
    command: &NodeCommand,
    request: CommandRequest,
) -> StartRequest {
    let mut spec = SpawnSpec::new(request.argv.iter().map(String::as_str));
    spec.env = request.env.clone();
    spec.cwd = request.cwd.as_ref().map(PathBuf::from);
    spec.user = request.user.clone();
    spec.stdin = zeroize::Zeroizing::new(request.stdin.clone().into_bytes());
    spec.timeout_us = Some(request.timeout_s.saturating_mul(1_000_000));
    let limit = engine.settings.load().exec.output_bytes_max.0;
    spec.output_bytes_max = request.output_bytes_max.map_or(limit, |wanted| wanted.min(limit));
    spec.secrets =
        request.secret_env_values().map(|text| zeroize::Zeroizing::new(text.to_owned())).collect();
    spec.stdin_is_secret = true;
    spec.leave_running = request.leave;
    let authority = match (request.act, request.volume) {
        (_, Some(operation)) => {
            prepare_volume_command(engine, *operation, &mut spec);
            ProgramOrigin::BuiltIn
        }
        (Some(act), None) => {
            crate::features::devices::probe_dispatch::prepare_device_action_command(
                engine, *act, &mut spec,
            )
            .await;
            ProgramOrigin::BuiltIn
        }
        (None, None) if request.own => ProgramOrigin::Declared,
        (None, None) => ProgramOrigin::Caller,
    };
    StartRequest {
        job: id.to_owned(),
        key: command.key.clone(),
        epoch: command.epoch,
        digest: command.digest.clone(),
        origin: authority,
        spec,
    }
}

/// Periodically deletes the old command journals of archived jobs. A journal is this node's on-disk
/// record of a command's run. The journal of a command with an unknown outcome is kept, because a
/// missing journal would be taken as proof that the command never ran.
pub async fn prune_command_journals(engine: Arc<Engine>) {
    loop {
        tokio::select! {
            () = tokio::time::sleep(SWEEP_EVERY) => {}
            () = engine.stop.cancelled() => return,
        }
        let sweeper = engine.clone();
        let swept = tokio::task::spawn_blocking(move || {
            let now_us = crate::local::wall_clock::wall_now().0;
            sweeper.host.prune_journals(now_us, |job| job_archived_at_us(&sweeper, job))
        });
        if let Ok(Err(error)) = swept.await {
            let error = error.format_with_sources();
            tracing::warn!(%error, "cannot sweep the command journal");
        }
    }
}

/// Returns the time at which a job was archived, in microseconds. That is the time of the job's
/// last stage or, if its history record is gone, of the last write to its command journals.
///
/// Returns `None` if the job is still active or one of its commands has an unknown outcome. The
/// journals must then be kept, because a missing journal would be taken as proof that the command
/// never ran.
fn job_archived_at_us(engine: &Engine, job: &str) -> Option<i64> {
    if !is_job_fully_archived(&engine.applied.state(), job) {
        return None;
    }
    let Some(archived) = engine.history.job_record(job).ok()? else {
        // The job's history record may have been pruned or truncated before its command journals
        // are old enough to delete. Use the time of the last journal write instead.
        return engine.host.last_journal_write_us(job);
    };
    let record: tiebeam_proto::record::JobRecord =
        serde_json::from_slice(&archived.canonical).ok()?;
    record.stages.committed.or(record.stages.finished).map(|time| time.0)
}

/// Whether a job has ended in this node's State, and none of its commands has an indeterminate
/// outcome.
fn is_job_fully_archived(state: &State, job: &str) -> bool {
    parse_job_id(job).is_some() && is_job_archived(state, job)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tiebeam_core::fixture;

    #[test]
    fn only_journals_of_ended_jobs_may_be_deleted() {
        let mut state = fixture::single_node_state();
        let call = fixture::config_set_submission(&state);
        fixture::apply_next_entry(&mut state, Body::Submit(Box::new(call)));
        assert!(!is_job_fully_archived(&state, "11.1"), "it is live");
        assert!(!is_job_fully_archived(&state, "11.2"), "it is to come");
        state.jobs.remove(&1);
        assert!(is_job_fully_archived(&state, "11.1"));
    }
}
