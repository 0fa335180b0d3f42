//! The master's side of running a job's command on a node: waits for the node to be online,
//! proposes the log entry that tells the node to run the command (the intent entry), and awaits the
//! result.
//!
//! [`tiebeam_executor::node_command_steps`] makes the decisions. This module provides the clock,
//! the log and the waiting.

use super::job_runtime_services::RunningJobHandle;
use super::propose_job_entries::{memoize_job_value, propose_job_entry};
use crate::engine::Engine;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::raft_proposal::{Body, ExpireDeviceRequestProposal, NodeCommandIntentProposal};
use tiebeam_executor::device_request_expiry;
use tiebeam_executor::job_function_driver::should_stop_commands;
use tiebeam_executor::node_command_next_step::{
    self, CommandNodeLiveness, NodeCommandDispatchStep,
};
use tiebeam_jobs::{JobError, JobOsCommandRequest};
use tiebeam_proto::canonical;
use tiebeam_proto::plugin::PluginResultFile;
use tiebeam_proto::record::CommandRecord;
use tiebeam_proto::report;
use tokio::time::Instant;

/// The interval between checks of whether a node is online, whether it can take another device
/// request, and whether a device request has expired.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs a command of a live job. Proposes a log entry that announces the command (its intent
/// entry), and awaits the result. If the scheduler has stopped waiting for the job's commands,
/// returns a result only if one is already known.
pub async fn run_node_command(
    engine: &Arc<Engine>,
    RunningJobHandle { sequence, mut given_up, .. }: RunningJobHandle,
    request: JobOsCommandRequest,
) -> Result<CommandRecord, JobError> {
    let plain = serde_json::to_value(&request)
        .map_err(|error| log_internal_error("write a command", &error))?;
    let plain = zeroize::Zeroizing::new(canonical::to_vec(&plain));
    // Hash the command request with a secret key. The digest is stored in the replicated state, and
    // the request's `stdin` and `env` may contain secrets. With an unkeyed hash, anyone who reads
    // the state could test guesses for those secrets.
    let digest = engine.keys.cluster.keyed_digest(&plain);
    let command = (sequence, request.key.as_str());
    let begun = Instant::now();
    loop {
        let is_given_up = *given_up.borrow_and_update();
        let state = engine.applied.state();
        let node = command_node_liveness(engine, sequence, &request, begun);
        if let Some(due_us) = device_request_expiry::request_expiry_us(&state, command) {
            expire_device_request_if_due(engine, command, due_us).await?;
            continue;
        }
        match node_command_next_step::next_command_action(
            &state,
            command,
            &digest,
            is_given_up,
            node,
        ) {
            NodeCommandDispatchStep::Ended(record) => return Ok(*record),
            NodeCommandDispatchStep::Refused(refusal) => return Err(refusal.into()),
            // Wait until the command ends, the scheduler gives up on it, or its node times out. The
            // loop then reads the newest replicated state and decides again.
            NodeCommandDispatchStep::Await => tokio::select! {
                _ = engine.applied.wait_for_command_end(sequence, &request.key) => {}
                Ok(()) = given_up.changed() => {}
                () = wait_for_offline_node_timeout(engine, sequence, &request, begun) => {}
            },
            NodeCommandDispatchStep::AwaitNode => tokio::time::sleep(POLL_INTERVAL).await,
            NodeCommandDispatchStep::GiveUpNode(key) => {
                memoize_job_value(engine, sequence, key, Value::Null).await?;
            }
            NodeCommandDispatchStep::ProposeIntent
                if request.act.is_some()
                    && !device_request_expiry::has_free_device_request_slot(
                        &state,
                        request.node,
                    ) =>
            {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            NodeCommandDispatchStep::ProposeIntent => {
                let sealed = engine.keys.cluster.seal(&plain);
                let intent = NodeCommandIntentProposal {
                    job: sequence,
                    key: request.key.clone(),
                    node: request.node,
                    digest: digest.clone(),
                    spec: sealed.map_err(|error| log_internal_error("seal a command", &error))?,
                    deadline_us: request.timeout_s.saturating_mul(1_000_000),
                    time: engine.proposer.wall_now(),
                    terms: request.terms,
                };
                propose_job_entry(engine, sequence, Body::Intent(intent)).await?;
            }
        }
    }
}

/// Decrypts the structured result that a command's program wrote. Returns an empty result if the
/// program wrote none.
pub async fn decrypt_program_result(
    engine: Arc<Engine>,
    sealed: Option<String>,
) -> Result<PluginResultFile, JobError> {
    let Some(sealed) = sealed else { return Ok(PluginResultFile::default()) };
    super::wait_for_job_stop_or_key::wait_for_cluster_key(&engine.keys.cluster, &sealed).await;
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

/// Determines whether the node that is to run a command is online, is offline and still awaited, or
/// has been offline for too long. The wait started at `begun`. If the job is being stopped, the
/// node is reported as online in order to end the wait. That cannot start the command, because the
/// log entry that would start it is refused for a stopping job.
fn command_node_liveness(
    engine: &Engine,
    job: u64,
    request: &JobOsCommandRequest,
    begun: Instant,
) -> CommandNodeLiveness {
    let state = engine.applied.state();
    let online = !engine.cluster.is_offline(request.node)
        || should_stop_commands(&state, job, engine.applied.cluster_time_us());
    let waited_us = u64::try_from(begun.elapsed().as_micros()).unwrap_or(u64::MAX);
    CommandNodeLiveness::from_offline_duration(
        online,
        waited_us,
        request.timeout_s.saturating_mul(1_000_000),
    )
}

/// Resolves when the command's node is offline and the command's timeout has elapsed.
async fn wait_for_offline_node_timeout(
    engine: &Engine,
    job: u64,
    request: &JobOsCommandRequest,
    begun: Instant,
) {
    tokio::time::sleep_until(begun + Duration::from_secs(request.timeout_s)).await;
    while command_node_liveness(engine, job, request, begun) != CommandNodeLiveness::TimedOut {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Logs an internal error, and returns a job error that points to the log.
pub fn log_internal_error(what: &str, error: &dyn std::error::Error) -> JobError {
    tracing::error!(error = %report::chain(error), "cannot {what}");
    JobError::Failed(format!("cannot {what}"))
}
