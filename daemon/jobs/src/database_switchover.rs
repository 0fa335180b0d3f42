//! Restarts one instance of a database, and moves primaries off a node that is about to go down.
//!
//! A switchover is a restart of the primary. The primary shuts down cleanly, so its standbys have
//! all of its WAL, and the preferred one wins the election that follows.

use crate::database_handle::{DatabaseHandle, ensure_running_is, takes_writes};
use crate::{JobError, Run};
use serde::{Deserialize, Serialize};
use tiebeam_core::database_failover::DatabaseFailoverStep;
use tiebeam_databases::agent_protocol::InstanceRole;
use tiebeam_databases::database_config;
use tiebeam_databases::database_health::{DatabaseHealth, DatabaseRunState};

/// A node's outage waits this long for a standby, which may just have been restarted itself.
const STANDBY_WAIT_S: u64 = 30;
const STANDBY_POLL_MS: u64 = 250;

/// The request to restart one instance. Apply takes it once, however often it is proposed.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct InstanceRestart {
    pub node: u32,
    /// For a primary, the standby that should take over.
    pub prefer: Option<u32>,
    is_primary: bool,
    epoch: u32,
    number: u64,
}

/// The end of an [`InstanceRestart`].
#[derive(Serialize, Deserialize)]
pub(crate) enum InstanceRestartResult {
    /// The database takes writes on this node.
    Done { primary: u32 },
    /// The instance does not start, with this error.
    StartFailed(String),
}

impl InstanceRestart {
    pub(crate) fn new(health: &DatabaseHealth, node: u32, prefer: Option<u32>) -> InstanceRestart {
        let state = health.database.failover.clone().unwrap_or_default();
        InstanceRestart {
            node,
            prefer,
            is_primary: state.primary == Some(node),
            epoch: state.epoch,
            number: state.restart_count(node) + 1,
        }
    }

    /// Requests the restart, and waits until the database takes writes and the instance is back.
    pub(crate) async fn run(
        self,
        database: &DatabaseHandle<'_>,
    ) -> Result<InstanceRestartResult, JobError> {
        let InstanceRestart { node, prefer, number, .. } = self;
        let run = database.run;
        let what = if prefer.is_some() { "a switchover" } else { "a restart" };
        let why = format!("{} asked for {what} by job {}", run.caller(), run.job_id());
        let step = DatabaseFailoverStep::Restart { node, number, prefer, why };
        database.propose_step(self.epoch, step).await?;
        let goal = format!("restarted on {}", database.node_name(node));
        let health = database.wait_until(&goal, |health| self.has_ended(health)).await?;
        let primary = health.database.failover.as_ref().map_or(node, |state| state.last);
        Ok(match self.start_error(&health) {
            Some(error) => InstanceRestartResult::StartFailed(error),
            None => InstanceRestartResult::Done { primary },
        })
    }

    fn start_error(&self, health: &DatabaseHealth) -> Option<String> {
        let status = health.status(self.node).filter(|status| status.restart == self.number)?;
        (status.role == InstanceRole::Failed).then(|| status.error.clone().unwrap_or_default())
    }

    fn has_ended(&self, health: &DatabaseHealth) -> Result<bool, JobError> {
        ensure_running_is(health, true)?;
        let Some(state) = &health.database.failover else { return Ok(false) };
        if state.restart_count(self.node) < self.number {
            let name = &health.database.name;
            return Err(JobError::Conflict(format!("{name} began an election meanwhile")));
        }
        let has_failed = self.start_error(health).is_some();
        // Without a standby to take over, the database stays down.
        if has_failed && self.prefer.is_none() {
            return Ok(true);
        }
        let has_stopped = health.status(self.node).is_some_and(|own| own.restart >= self.number);
        let is_back = match health.role(self.node) {
            InstanceRole::Primary => has_stopped,
            InstanceRole::Standby => has_stopped && health.has_caught_up(self.node),
            InstanceRole::Offline | InstanceRole::Rebuilding => true,
            _ => has_failed,
        };
        let is_elected = !self.is_primary || state.epoch > self.epoch;
        let is_spare = !health.database.config.active.contains(&self.node);
        Ok(takes_writes(health)? && is_elected && (is_back || is_spare))
    }

    /// Runs a switchover. Fails unless the preferred standby wins.
    pub(crate) async fn switch_over(self, database: &DatabaseHandle<'_>) -> Result<(), JobError> {
        if let InstanceRestartResult::StartFailed(error) = self.run(database).await? {
            let old = database.node_name(self.node);
            database.run.warn(format!("{} does not start again on {old}: {error}", database.name));
        }
        let health = database.health().await?;
        let winner = health.database.failover.map_or(self.node, |state| state.last);
        match self.prefer.filter(|preferred| *preferred != winner) {
            None => Ok(()),
            Some(preferred) => Err(JobError::Failed(format!(
                "{} takes writes on {}, because {} did not report all of its WAL: try again",
                database.name,
                database.node_name(winner),
                database.node_name(preferred)
            ))),
        }
    }
}

/// The reason why a database would take no writes while `node` is down, even after a switchover.
fn outage_reason(health: &DatabaseHealth, node: u32, node_name: &str) -> Option<String> {
    let database = &health.database;
    let state = database.failover.as_ref()?;
    if health.run_state() != DatabaseRunState::Running || !health.instances.contains_key(&node) {
        return None;
    }
    let standbys = health.switchover_candidates();
    let name = &database.name;
    if state.last == node && (standbys.is_empty() || state.held) {
        return Some(format!("{node_name} is the primary of {name}, and no standby can take over"));
    }
    let is_serving = state.last == node || standbys.contains(&node);
    (database.config.strict && is_serving && standbys.len() == 1)
        .then(|| format!("{name} is strict, and would have no standby without {node_name}"))
}

/// The running databases that have an instance on a node which is about to go down.
pub(crate) struct DatabasesOnNode<'a> {
    pub run: &'a Run,
    pub node: u32,
    /// Whether the node's PostgreSQL goes down too, and not only its daemon.
    pub stops_instances: bool,
    /// Completes the message of a refusal. `None` turns each refusal into a warning.
    pub remedy: Option<&'a str>,
}

impl DatabasesOnNode<'_> {
    fn handles(&self) -> Vec<DatabaseHandle<'_>> {
        let databases = database_config::databases(&self.run.world().latest_state()).into_values();
        let affected =
            databases.filter(|one| one.config.running && one.instance_nodes().contains(&self.node));
        affected.map(|database| DatabaseHandle::new(self.run, &database)).collect()
    }

    fn is_primary(&self, health: &DatabaseHealth) -> bool {
        health.primary().is_some_and(|(primary, _)| primary == self.node)
    }

    fn refusal(&self, health: &DatabaseHealth) -> Option<String> {
        let is_switchable = !health.switchover_candidates().is_empty();
        if !self.stops_instances && (is_switchable || !self.is_primary(health)) {
            return None;
        }
        outage_reason(health, self.node, &self.run.state().node_name(self.node))
    }

    /// Waits briefly for a standby that is on its way. Returns the newest health.
    async fn check_one(&self, database: &DatabaseHandle<'_>) -> Result<DatabaseHealth, JobError> {
        let clock = self.run.clock();
        let deadline_us = clock.cluster_time_us() + STANDBY_WAIT_S * 1_000_000;
        loop {
            let health = database.health().await?;
            let Some(why) = self.refusal(&health) else { return Ok(health) };
            let Some(remedy) = self.remedy else {
                self.run.warn(why);
                return Ok(health);
            };
            let is_on_its_way = |node: &u32| {
                health.role(*node) != InstanceRole::Primary
                    && health.role(*node) != InstanceRole::Offline
                    && !health.is_streaming(*node)
            };
            let may_pass = health.database.config.active.iter().any(is_on_its_way);
            if !may_pass || clock.cluster_time_us() >= deadline_us {
                return Err(JobError::Declined(format!("{why}: {remedy}")));
            }
            self.run.ensure_not_stopped()?;
            clock.sleep(STANDBY_POLL_MS).await;
        }
    }

    /// Declines the job if a database would take no writes. Changes nothing, and returns the names
    /// of the databases that need a switchover.
    pub(crate) async fn check(&self) -> Result<Vec<String>, JobError> {
        let mut names = Vec::new();
        for database in self.handles() {
            let health = self.check_one(&database).await?;
            if self.is_primary(&health) && !health.switchover_candidates().is_empty() {
                names.push(database.name);
            }
        }
        Ok(names)
    }

    /// Checks all databases, and then moves each primary to a standby. A standby on a node of
    /// `next` is the last choice, because that node goes down soon, too.
    pub(crate) async fn switch_over(&self, next: &[u32]) -> Result<(), JobError> {
        let names = self.check().await?;
        for database in self.handles().iter().filter(|one| names.contains(&one.name)) {
            let health = database.health().await?;
            let candidates = health.switchover_candidates();
            let target = candidates.into_iter().min_by_key(|node| next.contains(node));
            if !self.is_primary(&health) || target.is_none() || health.database.is_held() {
                continue;
            }
            let ended = InstanceRestart::new(&health, self.node, target).run(database).await?;
            if matches!(ended, InstanceRestartResult::Done { primary } if primary == self.node) {
                let name = &database.name;
                return Err(JobError::Failed(format!("no standby has taken {name} over")));
            }
        }
        Ok(())
    }
}
