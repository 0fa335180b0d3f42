//! Restarts one instance of a database, and moves primaries off a node that is about to go down.
//!
//! A switchover is a restart of the primary. The primary shuts down cleanly, so its standbys have
//! all of its WAL, and the preferred one wins the election that follows.

use super::database_handle::{DatabaseHandle, ensure_desired_run_state, has_serving_primary};
use crate::{JobError, Run};
use serde::{Deserialize, Serialize};
use tiebeam_core::database_failover::DatabaseFailoverStep;
use tiebeam_core::feature_level;
use tiebeam_databases::agent_protocol::PostgresInstanceRole;
use tiebeam_databases::config;
use tiebeam_databases::health::{Health, RunState};

/// Seconds that a job waits for a standby to catch up or for an election to end. A forced job also
/// waits at most this long for a switchover.
const BRIEF_WAIT_S: u64 = 30;
const STANDBY_POLL_MS: u64 = 250;

/// A request to restart one PostgreSQL instance. It carries a sequence number, so the state machine
/// applies it only once even if it is proposed repeatedly.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct RestartRequest {
    pub node: u32,
    /// For a primary, the standby that should take over.
    pub prefer: Option<u32>,
    is_primary: bool,
    epoch: u32,
    number: u64,
    /// Whether the preferred standby has removed WAL that the archive may lack.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    leaves_gap: bool,
}

/// The result of a [`RestartRequest`].
#[derive(Serialize, Deserialize)]
pub(crate) struct RestartResult {
    /// The node that won the database's most recent primary election.
    pub primary: u32,
    /// Whether the instance runs again. Otherwise it has failed, or its node has gone away.
    pub is_back: bool,
    /// PostgreSQL's error, if the instance does not start.
    pub start_error: Option<String>,
}

impl RestartRequest {
    pub(crate) fn new(health: &Health, node: u32, prefer: Option<u32>) -> RestartRequest {
        let state = health.database.failover.clone().unwrap_or_default();
        RestartRequest {
            node,
            prefer,
            is_primary: state.primary == Some(node),
            epoch: state.epoch,
            number: state.restart_count(node) + 1,
            leaves_gap: prefer.is_some_and(|standby| health.lacks_unarchived_wal(standby)),
        }
    }

    /// Requests the restart, and waits until the database takes writes and the instance is back.
    pub(crate) async fn run(
        self,
        database: &DatabaseHandle<'_>,
    ) -> Result<RestartResult, JobError> {
        let RestartRequest { node, prefer, number, .. } = self;
        let run = database.run;
        let what = if prefer.is_some() { "a switchover" } else { "a restart" };
        let why = format!("{} asked for {what} by job {}", run.caller(), run.job_id());
        let step = DatabaseFailoverStep::Restart { node, number, prefer, why };
        database.propose_step(self.epoch, step).await?;
        let goal = format!("restarted on {}", database.node_name(node));
        let health = database.wait_until(&goal, |health| self.has_ended(health)).await?;
        let primary = health.database.failover.as_ref().map_or(node, |state| state.last);
        if self.leaves_gap && prefer == Some(primary) {
            run.warn(format!(
                "the WAL archive of {} may have a gap, because {} had removed unarchived WAL for \
                 lack of space",
                database.name,
                database.node_name(primary)
            ));
        }
        let is_back = matches!(
            health.role(node),
            PostgresInstanceRole::Primary | PostgresInstanceRole::Standby
        );
        Ok(RestartResult { primary, is_back, start_error: self.start_error(&health) })
    }

    fn start_error(&self, health: &Health) -> Option<String> {
        let status = health.status(self.node).filter(|status| status.restart == self.number)?;
        (status.role == PostgresInstanceRole::Failed)
            .then(|| status.error.clone().unwrap_or_default())
    }

    fn has_ended(&self, health: &Health) -> Result<bool, JobError> {
        ensure_desired_run_state(health, true)?;
        let Some(state) = &health.database.failover else { return Ok(false) };
        if state.restart_count(self.node) < self.number {
            let name = &health.database.name;
            return Err(JobError::Conflict(format!(
                "{name} changed its primary meanwhile: try again"
            )));
        }
        let has_failed = self.start_error(health).is_some();
        // Stop waiting if the instance failed to start and no standby is going to take over. That
        // is the case if the request names no successor, or if the database has no synchronous
        // standbys, without which no new primary can be elected while the old one is down.
        if has_failed && (self.prefer.is_none() || state.quorum.is_empty()) {
            return Ok(true);
        }
        let has_stopped = health.status(self.node).is_some_and(|own| own.restart >= self.number);
        let is_back = match health.role(self.node) {
            PostgresInstanceRole::Primary => has_stopped,
            PostgresInstanceRole::Standby => has_stopped && health.has_caught_up(self.node),
            PostgresInstanceRole::Offline | PostgresInstanceRole::Rebuilding => true,
            _ => has_failed,
        };
        let is_elected = !self.is_primary || state.epoch > self.epoch;
        let is_spare = !health.database.config.active.contains(&self.node);
        Ok(has_serving_primary(health)? && is_elected && (is_back || is_spare))
    }

    /// Runs a switchover. Returns the new primary, and fails if the old one stays.
    async fn switch_over(self, database: &DatabaseHandle<'_>) -> Result<u32, JobError> {
        let name = &database.name;
        let old = database.node_name(self.node);
        let result = self.run(database).await?;
        let failure =
            result.start_error.map(|why| format!("{name} does not start on {old}: {why}"));
        if result.primary == self.node {
            let stayed = || format!("no standby has taken {name} over from {old}: try again");
            return Err(JobError::Failed(failure.unwrap_or_else(stayed)));
        }
        failure.into_iter().for_each(|failure| database.run.warn(failure));
        Ok(result.primary)
    }

    /// Runs the switchover and memoizes the new primary, so that a rerun of the job does not repeat
    /// it. Fails unless the preferred standby becomes the primary.
    pub(crate) async fn switch_over_to_preferred_standby(
        self,
        database: &DatabaseHandle<'_>,
    ) -> Result<(), JobError> {
        let switchover = self.switch_over(database);
        let winner = database.run.memoize_across_reruns("winner", switchover).await?;
        if self.prefer == Some(winner) {
            return Ok(());
        }
        let winner = database.node_name(winner);
        Err(JobError::Failed(format!("{winner} has won {} instead: try again", database.name)))
    }
}

/// The reason why a database would take no writes while `node` is down, even after a switchover.
fn reason_writes_would_stop(health: &Health, node: u32, node_name: &str) -> Option<String> {
    let database = &health.database;
    let state = database.failover.as_ref()?;
    if health.run_state() != RunState::Running && !health.is_primary_disk_full() {
        return None;
    }
    // Find the standbys that could replace the primary. If the primary's node sends no status, a
    // planned switchover is impossible, but the synchronous standbys can still take over by
    // failover.
    let is_standby = |node: &u32| health.role(*node) == PostgresInstanceRole::Standby;
    let standbys = match health.primary() {
        Some(_) => health.switchover_candidates(),
        None if state.quorum.iter().all(is_standby) => state.quorum.iter().copied().collect(),
        None => Vec::new(),
    };
    let name = &database.name;
    if state.last == node && (standbys.is_empty() || state.held) {
        return Some(format!("{node_name} is the primary of {name}, and no standby can take over"));
    }
    let is_serving = state.last == node || standbys.contains(&node);
    (database.config.strict && is_serving && standbys.len() == 1)
        .then(|| format!("{name} is strict, and would have no standby without {node_name}"))
}

/// The running databases that have an instance on a node which is about to go down.
pub(crate) struct Evacuation<'a> {
    pub run: &'a Run,
    pub node: u32,
    /// Whether the node's PostgreSQL goes down too, and not only its daemon.
    pub stops_instances: bool,
    /// The advice that is appended to the job's error if a database would become unavailable.
    /// `None` means that the caller forced the job, which then warns instead of failing.
    pub remedy: Option<&'a str>,
}

impl Evacuation<'_> {
    fn affected_database_handles(&self) -> Vec<DatabaseHandle<'_>> {
        let state = self.run.environment().latest_state();
        // Skip all databases until the cluster's feature level supports switchovers. A node with an
        // older version could not read a switchover's raft log entry.
        if state.feature_level < feature_level::DATABASE_CHANGES {
            return Vec::new();
        }
        let mut databases = config::databases(&state);
        databases.retain(|_, one| one.config.running && one.instance_nodes().contains(&self.node));
        databases.values().map(|database| DatabaseHandle::new(self.run, database)).collect()
    }

    fn is_primary(&self, health: &Health) -> bool {
        health.primary().is_some_and(|(primary, _)| primary == self.node)
    }

    /// The standbys to switch over to. Empty unless the node is the primary.
    fn switchover_targets(&self, health: &Health) -> Vec<u32> {
        let is_settled =
            has_serving_primary(health) == Ok(true) && !health.database.is_held_after_recovery();
        if self.is_primary(health) && is_settled {
            return health.switchover_candidates();
        }
        Vec::new()
    }

    fn refusal_reason(&self, health: &Health) -> Option<String> {
        let stays_primary = self.is_primary(health) && self.switchover_targets(health).is_empty();
        if !self.stops_instances && !stays_primary {
            return None;
        }
        reason_writes_would_stop(health, self.node, &self.run.state().node_name(self.node))
    }

    /// Declines the job if this database would take no writes while the node is down, or only warns
    /// if the job is forced. An unforced job first waits briefly for a running election or a
    /// standby that is catching up. Returns the database's current health.
    async fn check_database_stays_writable(
        &self,
        database: &DatabaseHandle<'_>,
    ) -> Result<Health, JobError> {
        let clock = self.run.clock();
        let deadline_us = clock.cluster_time_us() + BRIEF_WAIT_S * 1_000_000;
        loop {
            let health = database.health().await?;
            let refusal = self.refusal_reason(&health);
            let is_joining = |node: &u32| {
                !matches!(
                    health.role(*node),
                    PostgresInstanceRole::Primary | PostgresInstanceRole::Offline
                ) && !health.is_streaming(*node)
            };
            let is_changing = match refusal {
                Some(_) => health.database.config.active.iter().any(is_joining),
                None => has_serving_primary(&health) == Ok(false) && health.is_usable(self.node),
            };
            if self.remedy.is_some() && is_changing && clock.cluster_time_us() < deadline_us {
                self.run.ensure_not_stopped()?;
                clock.sleep(STANDBY_POLL_MS).await;
                continue;
            }
            if let Some((why, remedy)) = refusal.as_ref().zip(self.remedy) {
                return Err(JobError::Declined(format!("{why}: {remedy}")));
            }
            refusal.into_iter().for_each(|why| self.run.warn(why));
            return Ok(health);
        }
    }

    /// Declines the job if a database would take no writes. Changes nothing, and returns the names
    /// of the databases that need a switchover.
    pub(crate) async fn check_all_stay_writable(&self) -> Result<Vec<String>, JobError> {
        let mut names = Vec::new();
        for database in self.affected_database_handles() {
            if !self
                .switchover_targets(&self.check_database_stays_writable(&database).await?)
                .is_empty()
            {
                names.push(database.name);
            }
        }
        Ok(names)
    }

    /// Checks that all databases stay writable, and then switches each primary on this node over to
    /// a standby. Standbys on the nodes in `next` are the last choice, because the job takes those
    /// nodes down next.
    pub(crate) async fn switch_over_primaries(&self, next: &[u32]) -> Result<(), JobError> {
        let names = self.check_all_stay_writable().await?;
        let is_forced = self.remedy.is_none();
        for database in
            self.affected_database_handles().into_iter().filter(|one| names.contains(&one.name))
        {
            let database = if is_forced { database.with_timeout_s(BRIEF_WAIT_S) } else { database };
            let health = database.health().await?;
            let target =
                self.switchover_targets(&health).into_iter().min_by_key(|n| next.contains(n));
            if target.is_none() {
                continue;
            }
            match RestartRequest::new(&health, self.node, target).switch_over(&database).await {
                Err(JobError::Failed(why) | JobError::Conflict(why) | JobError::Timeout(why))
                    if is_forced =>
                {
                    self.run.warn(why);
                }
                Err(error) => return Err(error),
                Ok(_) => {}
            }
        }
        Ok(())
    }
}
