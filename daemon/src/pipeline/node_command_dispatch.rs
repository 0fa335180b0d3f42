//! The master's side of running a job's command on a node: waits for the node to be online,
//! proposes the log entry that tells the node to run the command (the intent entry), and awaits the
//! result.
//!
//! [`tiebeam_executor::node_command_steps`] makes the decisions. This module provides the clock,
//! the log and the waiting.

use super::environment::RunningJobHandle;
use super::job_stop::wait_for_job_stop;
use super::offline_timer::OfflineTimer;
use super::propose_job_entries::{memoize_job_value, propose_job_entry};
use crate::engine::Engine;
use crate::engine::command_queue::{Awaited, Slot};
use crate::engine::config_secrets::wait_for_cluster_key;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::raft_proposal::{Body, ExpireDeviceRequestProposal, NodeCommandIntentProposal};
use tiebeam_executor::command_slots::SlotClass;
use tiebeam_executor::device_request_expiry;
use tiebeam_executor::node_command_next_step::{self, NodeCommandDispatchStep};
use tiebeam_jobs::{CommandRequest, JobError};
use tiebeam_proto::plugin::PluginResultFile;
use tiebeam_proto::record::CommandRecord;
use tiebeam_proto::{canonical, report};

/// The interval between checks of whether a node is online, and whether a device request has
/// expired.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs a command of a live job. Proposes a log entry that announces the command (its intent
/// entry), and awaits the result. If the scheduler has stopped waiting for the job's commands,
/// returns a result only if one is already known.
pub async fn run_node_command(
    engine: &Arc<Engine>,
    RunningJobHandle { sequence, mut given_up, .. }: RunningJobHandle,
    request: CommandRequest,
) -> Result<CommandRecord, JobError> {
    let plain = serde_json::to_value(&request)
        .map_err(|error| log_internal_error("write a command", &error))?;
    let plain = zeroize::Zeroizing::new(canonical::to_vec(&plain));
    // Hash the command request with a secret key. The digest is stored in the replicated state, and
    // the request's `stdin` and `env` may contain secrets. With an unkeyed hash, anyone who reads
    // the state could test guesses for those secrets.
    let digest = engine.keys.cluster.keyed_digest(&plain);
    let command = (sequence, request.key.as_str());
    let mut timer = OfflineTimer::new(engine, sequence, &request);
    let _note = engine.command_queue.note_wait(sequence, Awaited::End, request.node);
    let mut turn = None;
    loop {
        let slot = turn.take();
        let is_given_up = *given_up.borrow_and_update();
        let state = engine.applied.state();
        let mut node = timer.liveness();
        if request.skips_suspended {
            node = node.or_suspended(&state, command, request.node);
        }
        if let Some(due_us) = device_request_expiry::request_expiry_us(&state, command) {
            expire_device_request_if_due(engine, command, due_us).await?;
            continue;
        }
        let step = node_command_next_step::next_command_action(
            &state,
            command,
            &digest,
            is_given_up,
            node,
        );
        drop(state);
        let slot = slot.filter(|_| step == NodeCommandDispatchStep::ProposeIntent);
        match step {
            NodeCommandDispatchStep::Ended(record) => return Ok(*record),
            NodeCommandDispatchStep::Refused(refusal) => return Err(refusal.into()),
            // Wait until the command ends, the scheduler gives up on it, or its node times out. The
            // loop then reads the newest replicated state and decides again.
            NodeCommandDispatchStep::Await => tokio::select! {
                _ = engine.applied.wait_for_command_end(sequence, &request.key) => {}
                Ok(()) = given_up.changed() => {}
                () = timer.expired() => {}
            },
            NodeCommandDispatchStep::AwaitNode => tokio::time::sleep(POLL_INTERVAL).await,
            NodeCommandDispatchStep::GiveUpNode(key) => {
                memoize_job_value(engine, sequence, key, node.marker()).await?;
            }
            NodeCommandDispatchStep::ProposeIntent if slot.is_none() => tokio::select! {
                biased;
                slot = wait_for_turn(engine, sequence, &request) => turn = Some(slot),
                Ok(()) = given_up.changed() => {}
                () = timer.expired_in_queue() => {}
            },
            NodeCommandDispatchStep::ProposeIntent if !timer.confirm_node_is_alive().await => {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            NodeCommandDispatchStep::ProposeIntent => {
                timer.restart();
                propose_intent(engine, sequence, &request, &plain, &digest).await?;
            }
        }
    }
}

async fn propose_intent(
    engine: &Engine,
    job: u64,
    request: &CommandRequest,
    plain: &[u8],
    digest: &str,
) -> Result<(), JobError> {
    let sealed = engine.keys.cluster.seal(plain);
    let intent = NodeCommandIntentProposal {
        job,
        key: request.key.clone(),
        node: request.node,
        digest: digest.to_owned(),
        spec: sealed.map_err(|error| log_internal_error("seal a command", &error))?,
        deadline_us: request.timeout_s.saturating_mul(1_000_000),
        time: engine.proposer.wall_now(),
        terms: request.terms,
    };
    propose_job_entry(engine, job, Body::Intent(intent)).await
}

/// Returns `None` if the job stops first. The log then refuses the command, and gives the reason.
async fn wait_for_turn<'a>(
    engine: &'a Engine,
    job: u64,
    request: &CommandRequest,
) -> Option<Slot<'a>> {
    let class = SlotClass {
        is_device_request: request.act.is_some(),
        is_urgent: request.template.is_some() || request.volume.is_some() || request.terms.restores,
    };
    tokio::select! {
        biased;
        slot = engine.acquire_command_slot(job, request.node, class) => Some(slot),
        () = wait_for_job_stop(engine, job), if !request.terms.restores => None,
    }
}

/// Decrypts the structured result that a command's program wrote. Returns an empty result if the
/// program wrote none.
pub async fn decrypt_program_result(
    engine: Arc<Engine>,
    sealed: Option<String>,
) -> Result<PluginResultFile, JobError> {
    let Some(sealed) = sealed else { return Ok(PluginResultFile::default()) };
    wait_for_cluster_key(&engine.keys.cluster, &sealed).await;
    let plain = engine.keys.cluster.open(&sealed);
    let plain = plain.map_err(|error| log_internal_error("open the program's result", &error))?;
    serde_json::from_slice(plain.expose())
        .map_err(|_| JobError::failed("the program's result cannot be read"))
}

/// Proposes a log entry that marks the job's pending request to a device as expired, if its
/// deadline `due_us` has passed on the cluster's replicated clock. Then sleeps for one poll
/// interval.
async fn expire_device_request_if_due(
    engine: &Engine,
    (job, key): (u64, &str),
    due_us: u64,
) -> Result<(), JobError> {
    if engine.applied.cluster_time_us() >= due_us {
        propose_job_entry(
            engine,
            job,
            Body::Expire(ExpireDeviceRequestProposal { job, key: key.to_owned() }),
        )
        .await?;
    }
    tokio::time::sleep(POLL_INTERVAL).await;
    Ok(())
}

/// Logs an internal error, and returns a job error that points to the log.
pub fn log_internal_error(what: &str, error: &dyn std::error::Error) -> JobError {
    tracing::error!(error = %report::chain(error), "cannot {what}");
    JobError::Failed(format!("cannot {what}"))
}
