//! Proposes the log entries of a running job: values that its function memoizes, and requests to
//! run a command on a node.

use super::proposal_outcome::to_proposal_outcome;
use crate::engine::Engine;
use crate::state::proposer::ProposeError;
use serde_json::Value;
use std::time::Duration;
use tiebeam_core::raft_proposal::{Body, MemoizedJobValueProposal};
use tiebeam_executor::node_command_next_step::{self, CommandProposalRetryDecision};
use tiebeam_jobs::JobError;

/// Memoizes a value in the log, so that every later run of the live job's function sees the same
/// value. The first recorded value wins.
///
/// # Errors
/// The job has ended, or this node is not the master any more.
pub async fn memoize_job_value(
    engine: &Engine,
    job: u64,
    key: String,
    value: Value,
) -> Result<Value, JobError> {
    loop {
        if let Some(known) =
            node_command_next_step::recorded_value(&engine.applied.state(), job, &key)
        {
            return Ok(known);
        }
        let recorded = MemoizedJobValueProposal { job, key: key.clone(), value: value.clone() };
        propose_job_entry(engine, job, Body::Recorded(recorded)).await?;
    }
}

/// Proposes a log entry for a running job. The caller must check in State whether the entry was
/// applied.
///
/// # Errors
/// The job has ended, this node has lost leadership, or the entry is too long for the log.
pub async fn propose_job_entry(engine: &Engine, job: u64, body: Body) -> Result<(), JobError> {
    let answer = engine.proposer.propose(body).await;
    if let Err(error @ ProposeError::TooLong) = &answer {
        return Err(JobError::failed(error.to_string()));
    }
    let leadership = engine.role.borrow().leadership();
    match node_command_next_step::decide_after_intent_proposal(
        &engine.applied.state(),
        job,
        to_proposal_outcome(&answer),
        leadership,
    ) {
        CommandProposalRetryDecision::RetryIn(us) => {
            tokio::time::sleep(Duration::from_micros(us)).await
        }
        CommandProposalRetryDecision::Refused(refusal) => return Err(refusal.into()),
    }
    Ok(())
}
