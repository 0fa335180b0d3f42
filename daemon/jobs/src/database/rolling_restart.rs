//! Restarts all instances of a database, one at a time. If an instance does not start with the new
//! parameters, the previous parameters are restored.

use super::{database_lookup, db_set};
use crate::JobError;
use crate::shared::database_handle::{
    DatabaseHandle, declined_to_failed, ensure_desired_run_state, has_serving_primary,
};
use crate::shared::database_switchover::RestartRequest;
use tiebeam_databases::agent_protocol::PostgresInstanceRole;
use tiebeam_databases::config::DatabaseConfig;
use tiebeam_databases::health::Health;

const RETURN_WAIT_S: u64 = 30;

/// The database's configuration with the parameter values that its primary runs with.
pub(super) fn effective_config(health: &Health) -> DatabaseConfig {
    let mut config = health.database.config.clone();
    if let Some((primary, _)) = health.primary() {
        config.parameters.extend(health.parameters_pending_restart(primary));
    }
    config
}

/// Waits until each running instance has loaded the newest configuration.
pub(super) async fn wait_for_config_reload(
    database: &DatabaseHandle<'_>,
) -> Result<Health, JobError> {
    let has_loaded = |health: &Health, node: u32| {
        let loaded = health.status(node).and_then(|status| status.loaded.as_ref());
        loaded.is_some_and(|loaded| loaded.revision >= health.database.revision)
            || !matches!(
                health.role(node),
                PostgresInstanceRole::Primary | PostgresInstanceRole::Standby
            )
    };
    let have_all_loaded =
        |health: &Health| Ok(health.instances.keys().all(|node| has_loaded(health, *node)));
    database.wait_until("loaded its parameters", have_all_loaded).await
}

/// Whether the PostgreSQL instance on `node` is starting or is a standby, and reports no error.
/// Such an instance either streams WAL from the primary or will do so soon.
fn may_stream_soon(health: &Health, node: u32) -> bool {
    matches!(health.role(node), PostgresInstanceRole::Starting | PostgresInstanceRole::Standby)
        && health.status(node).is_some_and(|status| status.error.is_none())
}

pub(super) struct DatabaseRollingRestart<'a> {
    pub database: &'a DatabaseHandle<'a>,
    /// The memory and the parameters to go back to if an instance does not start.
    pub fallback: &'a DatabaseConfig,
}

impl DatabaseRollingRestart<'_> {
    /// Restarts the database's standbys, and then its primary by a switchover. Returns the
    /// database's health after the last restart.
    pub(super) async fn run(&self) -> Result<Health, JobError> {
        self.restart_all().await.map_err(declined_to_failed)
    }

    async fn restart_all(&self) -> Result<Health, JobError> {
        let database = self.database;
        let (primary, standbys) =
            self.primary_and_streaming_standbys("standbys", |_, _| true).await?;
        for node in standbys.iter().chain([&primary]) {
            self.restart_instance("restart", *node, primary).await?;
        }
        // Restart a standby a second time if it still has pending parameters. A standby can lower a
        // limit such as `max_connections` only after the primary has lowered it.
        let is_pending =
            |health: &Health, node| !health.parameters_pending_restart(node).is_empty();
        let (_, pending) = self.primary_and_streaming_standbys("pending", is_pending).await?;
        for node in pending {
            self.restart_instance("second restart", node, primary).await?;
        }
        let health = wait_for_config_reload(database).await?;
        let is_left_out = |node: &u32| *node != primary && !standbys.contains(node);
        let left_out = Vec::from_iter(health.instances.keys().copied().filter(is_left_out));
        if !left_out.is_empty() {
            let nodes = health.describe_instances(&database.run.state(), &left_out);
            database.run.warn(format!("not all instances were restarted: {nodes}"));
        }
        Ok(health)
    }

    /// Returns the primary, and the streaming standbys for which `wanted` is true. The result is
    /// memoized under `key`.
    async fn primary_and_streaming_standbys(
        &self,
        key: &str,
        wanted: impl Fn(&Health, u32) -> bool,
    ) -> Result<(u32, Vec<u32>), JobError> {
        let choose = async {
            // Wait for the standbys first, because they need a moment to reconnect after the
            // primary has changed.
            let is_following = |health: &Health, node: &u32| {
                health.has_caught_up(*node) || !may_stream_soon(health, *node)
            };
            let have_followed = |health: &Health| {
                ensure_desired_run_state(health, true)?;
                Ok(health.database.config.active.iter().all(|node| is_following(health, node)))
            };
            self.database.wait_until("got its standbys", have_followed).await?;
            let health = wait_for_config_reload(self.database).await?;
            let primary = database_lookup::require_running_primary(self.database, &health)?;
            let mut standbys = health.switchover_candidates();
            standbys.retain(|node| wanted(&health, *node));
            Ok((primary, standbys))
        };
        self.database.run.memoize_across_reruns(key, choose).await
    }

    /// Restarts one instance. `first_primary` is the primary at the beginning of the job.
    async fn restart_instance(
        &self,
        verb: &str,
        node: u32,
        first_primary: u32,
    ) -> Result<(), JobError> {
        let database = self.database;
        let run = database.run;
        let plan = async {
            let health = database.wait_until("got a primary", has_serving_primary).await?;
            let is_primary = health.primary().is_some_and(|(primary, _)| primary == node);
            let successor = health.switchover_candidates().first().copied();
            Ok(RestartRequest::new(&health, node, successor.filter(|_| is_primary)))
        };
        let restart = run.memoize_across_reruns(&format!("{verb} n{node}"), plan).await?;
        let key = format!("result of {verb} n{node}");
        let result = run.memoize_across_reruns(&key, restart.run(database)).await?;
        let name = database.node_name(node);
        let Some(error) = result.start_error else {
            // Fail the job if a restarted standby neither came back nor reported a start error. The
            // new parameters may be the cause, so restarting further instances could take them down
            // too.
            if !result.is_back
                && node != first_primary
                && !self.wait_for_standby_to_catch_up(&key, node).await?
            {
                return Err(JobError::Failed(format!("{name} has gone away during its restart")));
            }
            return Ok(());
        };
        let failure = format!("{name} does not start: {error}");
        // Restore the previous parameters only if no switchover has happened. After a switchover,
        // the new primary is an instance that has already started with the new parameters, so they
        // are known to work.
        if result.primary == first_primary && self.roll_back_parameters(node).await? {
            return Err(JobError::Failed(format!("{failure}. The new values were taken back")));
        }
        Err(JobError::Failed(failure))
    }

    /// Waits briefly for a standby that seemed offline after its restart, and returns whether it
    /// has caught up. A running instance can seem offline, because the master has no status for it
    /// while its node's daemon restarts, or just after a new master was elected.
    async fn wait_for_standby_to_catch_up(&self, key: &str, node: u32) -> Result<bool, JobError> {
        let database = self.database;
        let clock = database.run.clock();
        let wait = async {
            let deadline_us = clock.cluster_time_us() + RETURN_WAIT_S * 1_000_000;
            let is_over = |health: &Health| {
                Ok(health.has_caught_up(node) || clock.cluster_time_us() >= deadline_us)
            };
            Ok(database.wait_until("got its standby back", is_over).await?.has_caught_up(node))
        };
        database.run.memoize_across_reruns(&format!("late {key}"), wait).await
    }

    /// Restores the previous memory size and parameters, and waits until the instance on `node` has
    /// started with them. Returns false if they equal the current ones.
    async fn roll_back_parameters(&self, node: u32) -> Result<bool, JobError> {
        let database = self.database;
        let current = async { Ok(database.health().await?.database.config) };
        let current: DatabaseConfig = database.run.memoize_across_reruns("failed", current).await?;
        let restored = DatabaseConfig {
            memory: self.fallback.memory.clone(),
            parameters: self.fallback.parameters.clone(),
            ..current.clone()
        };
        if restored == current {
            return Ok(false);
        }
        db_set::write_changed_fields(database, "take-back", &current, &restored).await?;
        let is_back = |health: &Health| {
            let is_current = |revision| revision >= health.database.revision;
            let has_tried = health.status(node).is_none_or(|status| is_current(status.revision));
            let is_up =
                health.is_streaming(node) || health.role(node) == PostgresInstanceRole::Primary;
            Ok(has_tried && (!health.is_usable(node) || is_up && has_serving_primary(health)?))
        };
        database.wait_until("started with its old values", is_back).await?;
        Ok(true)
    }
}
