//! Evaluates the statuses of a database's instances: its state, and which standbys can take over.

use crate::agent_protocol::{
    ObservedPostgresInstance, ObservedPostgresInstances, PostgresInstanceRole,
    PostgresInstanceStatus,
};
use crate::config::ResolvedDatabase;
use serde::Serialize;
use std::collections::BTreeMap;

/// The run state of a database. The names are those of the legacy ConfD API.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum RunState {
    /// The database takes writes.
    Running,
    Startup,
    Shutdown,
    /// The database is stopped.
    Setup,
}

/// A database together with the master's knowledge of its instances.
#[derive(Clone, Debug)]
pub struct Health {
    pub database: ResolvedDatabase,
    pub instances: ObservedPostgresInstances,
    /// The reserve and suspended nodes that run no instance.
    pub spares: ObservedPostgresInstances,
}

impl Health {
    fn observed_instance(&self, node: u32) -> Option<&ObservedPostgresInstance> {
        self.instances.get(&node).or(self.spares.get(&node))
    }

    pub fn status(&self, node: u32) -> Option<&PostgresInstanceStatus> {
        self.observed_instance(node)?.status.as_ref()
    }

    pub fn role(&self, node: u32) -> PostgresInstanceRole {
        self.observed_instance(node)
            .map_or(PostgresInstanceRole::Offline, ObservedPostgresInstance::role)
    }

    /// Whether the node's agent answers and reports no failure.
    pub fn is_usable(&self, node: u32) -> bool {
        self.observed_instance(node).is_some_and(ObservedPostgresInstance::is_usable)
    }

    /// Whether the standby on `node` streams from the current primary, according to both the
    /// standby and the primary.
    pub fn is_streaming(&self, node: u32) -> bool {
        self.role(node) == PostgresInstanceRole::Standby
            && self.primary().is_some_and(|(_, status)| status.standbys.contains_key(&node))
    }

    /// Whether the standby streams and, if the database replicates synchronously, is a confirmed
    /// synchronous standby.
    pub fn has_caught_up(&self, node: u32) -> bool {
        let is_in_quorum =
            self.database.failover.as_ref().is_some_and(|state| {
                state.quorum.contains(&node) && state.quorum == state.synchronous
            });
        self.is_streaming(node) && (is_in_quorum || !self.database.is_synchronous())
    }

    /// The active standbys that could become the primary now, the least lag first. One that would
    /// leave a gap in the archive comes last.
    pub fn switchover_candidates(&self) -> Vec<u32> {
        let Some((_, primary)) = self.primary() else { return Vec::new() };
        let mut nodes = self.database.config.active.clone();
        nodes.retain(|node| self.is_streaming(*node));
        let replay_lag = |node: &u32| self.status(*node)?.replay_lag_bytes;
        let lag = |node: &u32| primary.standbys.get(node).copied().max(replay_lag(node));
        nodes.sort_by_key(|node| (self.lacks_unarchived_wal(*node), lag(node)));
        nodes
    }

    pub fn lacks_unarchived_wal(&self, node: u32) -> bool {
        self.status(node).is_some_and(|status| status.lacks_unarchived_wal)
    }

    /// The parameters for which this instance needs a restart, each with the value in force.
    pub fn parameters_pending_restart(&self, node: u32) -> BTreeMap<String, String> {
        let loaded = self.status(node).and_then(|status| status.loaded.as_ref());
        loaded.map(|loaded| loaded.pending_restart.clone()).unwrap_or_default()
    }

    /// The names of the parameters for which any instance needs a restart.
    pub fn parameter_names_pending_restart(&self) -> Vec<String> {
        let pending = self.instances.keys().flat_map(|node| self.parameters_pending_restart(*node));
        BTreeMap::from_iter(pending).into_keys().collect()
    }

    /// The primary and its status, if it runs as the primary of this epoch.
    pub fn primary(&self) -> Option<(u32, &PostgresInstanceStatus)> {
        let state = self.database.failover.as_ref()?;
        let status = self.instances.get(&state.primary?)?.status_in_epoch(state.epoch)?;
        (status.role == PostgresInstanceRole::Primary).then_some((state.last, status))
    }

    /// Whether the instance has said that it is stopped, since the configuration last changed.
    pub fn has_stopped(&self, node: u32) -> bool {
        let is_current =
            |status: &PostgresInstanceStatus| status.revision >= self.database.revision;
        self.status(node).is_some_and(is_current)
            && self.role(node) == PostgresInstanceRole::Stopped
    }

    /// A node that has found data or a running server. An agent that cannot open its directory
    /// claims data without having looked.
    pub fn surviving_instance(&self) -> Option<u32> {
        self.instances.keys().copied().find(|node| {
            let opened = self.status(*node).filter(|it| !it.directory.as_os_str().is_empty());
            opened.is_some_and(|it| it.has_data || it.is_diverged || it.pid.is_some())
        })
    }

    pub fn run_state(&self) -> RunState {
        let Some(state) = &self.database.failover else { return RunState::Setup };
        if !self.database.config.running {
            // The database counts as stopped only once its most recent primary, or all of that
            // primary's synchronous standbys, have reported that they stopped. A primary that is
            // cut off from the master may still be running, but it cannot acknowledge commits
            // without a synchronous standby.
            let is_stopped =
                !state.held && state.has_enough_election_reports(|node| self.has_stopped(node));
            return if is_stopped { RunState::Setup } else { RunState::Shutdown };
        }
        // PostgreSQL keeps running when its node's daemon is down. A standby that still streams
        // then shows that the primary is alive.
        let runs_without_daemon = self.role(state.last) == PostgresInstanceRole::Offline
            && self.instances.keys().any(|node| self.role(*node) == PostgresInstanceRole::Standby);
        let is_open = self.primary().is_some_and(|(_, status)| status.is_open);
        if state.writable && (is_open || runs_without_daemon) {
            return RunState::Running;
        }
        RunState::Startup
    }

    /// Whether the primary would take writes if its disk had room.
    pub fn is_primary_disk_full(&self) -> bool {
        self.database.failover.as_ref().is_some_and(|state| state.writable)
            && self.primary().is_some_and(|(_, status)| status.is_disk_full())
    }

    /// Whether the database takes writes and would survive the loss of its primary.
    pub fn is_failover_ready(&self) -> bool {
        let skips_standbys = |status: &PostgresInstanceStatus| {
            status.has_unprotected_commits
                || !status.findings.asynchronous_defaults.is_empty()
                || !status.findings.asynchronous_subscriptions.is_empty()
        };
        self.has_streaming_quorum() && !self.primary().is_some_and(|(_, own)| skips_standbys(own))
    }

    /// Whether the database takes writes, and all standbys that an election needs are streaming.
    pub fn has_streaming_quorum(&self) -> bool {
        let Some(state) = &self.database.failover else { return false };
        let can_report = |node: &u32| {
            self.is_streaming(*node) && self.status(*node).is_some_and(|own| !own.is_diverged)
        };
        self.run_state() == RunState::Running
            && !state.held
            && !state.quorum.is_empty()
            && state.quorum == state.synchronous
            && state.quorum.iter().all(can_report)
    }
}
