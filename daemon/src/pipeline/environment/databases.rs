//! Gives database jobs access to the cluster: reads a database's health, proposes failover steps,
//! and runs read-only queries on a node's database volumes.

use super::DaemonJobEnvironment;
use crate::engine::Engine;
use crate::features::databases::volume_requests::send_volume_query_to_node;
use async_trait::async_trait;
use serde_json::Value;
use std::time::{Duration, Instant};
use tiebeam_core::database_failover::DatabaseFailoverStepProposal;
use tiebeam_core::raft_proposal::Body;
use tiebeam_databases::config;
use tiebeam_databases::health::Health;
use tiebeam_databases::node_requests::NodeRequest;
use tiebeam_jobs::JobError;
use tiebeam_jobs::framework::environment::Databases;

/// The time for which a job waits until every database instance has reported its status. A newly
/// elected master has no reports yet.
const STATUS_WAIT: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_millis(100);

#[async_trait]
impl Databases for DaemonJobEnvironment {
    async fn health(&self, name: String) -> Option<Health> {
        database_health(&self.engine, &name).await
    }

    async fn query_volume_on_node(&self, node: u32, request: NodeRequest) -> Result<Value, String> {
        send_volume_query_to_node(&self.engine, node, request).await
    }

    async fn propose_failover_step(
        &self,
        step: DatabaseFailoverStepProposal,
    ) -> Result<(), JobError> {
        self.require_side_effects_allowed()?;
        propose_step(&self.engine, step).await
    }

    async fn cancel_backup(&self, job: u64, user: String) -> Result<(), JobError> {
        self.require_side_effects_allowed()?;
        crate::pipeline::child_job::cancel_job(&self.engine, job, user).await;
        Ok(())
    }
}

async fn database_health(engine: &Engine, name: &str) -> Option<Health> {
    let deadline = Instant::now() + STATUS_WAIT;
    loop {
        let state = engine.applied.state();
        let database = config::database(&state, name)?;
        let health = engine.database_health(&state, database);
        let mut observed = health.instances.values().chain(health.spares.values());
        let is_known = observed.all(|one| one.is_offline || one.status.is_some());
        if is_known || health.database.failover.is_none() || Instant::now() > deadline {
            return Some(health);
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Proposes a job's change to a database's failover state, and retries until the change is in the
/// raft log. A retry may log the change twice, but the duplicate has no effect. Each change names
/// the value that it expects in one of the database's counters (of primary elections or of
/// restarts). Applying the change advances that counter, so the duplicate no longer matches.
async fn propose_step(
    engine: &Engine,
    proposal: DatabaseFailoverStepProposal,
) -> Result<(), JobError> {
    while engine.proposer.propose(Body::Database(proposal.clone())).await.is_err() {
        if !engine.is_master() || !engine.sleep_unless_stopped(RETRY_DELAY).await {
            return Err(JobError::Indeterminate("another master goes on with the job".to_owned()));
        }
    }
    Ok(())
}
