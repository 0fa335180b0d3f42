//! Evaluates the statuses of a database's instances: its state, and its problems with their remedy.

use crate::agent_protocol::{InstanceRole, InstanceStatus, ObservedInstance, ObservedInstances};
use crate::agent_rules::FREE_BYTES_MIN;
use crate::database_config::ResolvedDatabase;
use crate::size_units::format_size;
use serde::Serialize;
use tiebeam_core::State;
use tiebeam_core::database_failover::{DatabaseFailoverState, RequiredElectionReports};

/// The state of a database, in ConfD's words.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum DatabaseRunState {
    /// The database takes writes.
    Running,
    Startup,
    Shutdown,
    /// The database is stopped.
    Setup,
}

/// A database together with the master's knowledge of its instances.
#[derive(Clone, Debug)]
pub struct DatabaseHealth {
    pub database: ResolvedDatabase,
    pub instances: ObservedInstances,
}

impl DatabaseHealth {
    pub fn role(&self, node: u32) -> InstanceRole {
        self.instances.get(&node).map_or(InstanceRole::Offline, ObservedInstance::role)
    }

    /// The primary and its status, if it runs as the primary of this epoch.
    pub fn primary(&self) -> Option<(u32, &InstanceStatus)> {
        let state = self.database.failover.as_ref()?;
        let status = self.instances.get(&state.primary?)?.status_in_epoch(state.epoch)?;
        (status.role == InstanceRole::Primary).then_some((state.last, status))
    }

    /// Whether the instance has said that it is stopped, since the configuration last changed.
    pub fn has_stopped(&self, node: u32) -> bool {
        let status = self.instances.get(&node).and_then(|instance| instance.status.as_ref());
        let is_current = status.is_some_and(|status| status.revision >= self.database.revision);
        is_current && self.role(node) == InstanceRole::Stopped
    }

    pub fn run_state(&self) -> DatabaseRunState {
        let Some(state) = &self.database.failover else { return DatabaseRunState::Setup };
        if !self.database.config.running {
            // Unless these instances have stopped, a cut-off primary could acknowledge commits.
            let is_stopped = !state.held && state.is_decided_by(|node| self.has_stopped(node));
            return if is_stopped { DatabaseRunState::Setup } else { DatabaseRunState::Shutdown };
        }
        // A primary runs on without its daemon, and then its standbys are the evidence.
        let runs_without_daemon = self.role(state.last) == InstanceRole::Offline
            && self.instances.keys().any(|node| self.role(*node) == InstanceRole::Standby);
        let is_open = self.primary().is_some_and(|(_, status)| status.is_open);
        if state.writable && (is_open || runs_without_daemon) {
            return DatabaseRunState::Running;
        }
        DatabaseRunState::Startup
    }

    /// Whether the database takes writes and would survive the loss of its primary.
    pub fn is_failover_ready(&self) -> bool {
        let Some(state) = &self.database.failover else { return false };
        let is_ready = |node: &u32| {
            self.role(*node) == InstanceRole::Standby
                && self.primary().is_some_and(|(_, status)| status.standbys.contains_key(node))
        };
        self.run_state() == DatabaseRunState::Running
            && !state.held
            && !state.quorum.is_empty()
            && state.quorum == state.synchronous
            && state.quorum.iter().all(is_ready)
    }

    /// Says for each of these nodes why it cannot report, such as `n11 is offline`.
    pub fn describe_instances(&self, cluster: &State, nodes: &[u32]) -> String {
        let describe = |node: &u32| {
            let status = self.instances.get(node).and_then(|instance| instance.status.as_ref());
            let condition = match (self.role(*node), status) {
                (InstanceRole::Offline, _) if !cluster.members.contains_key(node) => {
                    "is not in the cluster"
                }
                (InstanceRole::Offline, _) => "is offline",
                (InstanceRole::Failed, _) => "has failed",
                (InstanceRole::Rebuilding, _) => "is rebuilding",
                (_, Some(status)) if !status.has_data => "has no complete data",
                (_, Some(status)) if !status.is_trusted => "has data that may be stale",
                (InstanceRole::Standby, _) => "is catching up",
                (InstanceRole::Stopped, _) => "is stopped",
                (InstanceRole::Primary, _) => "still runs as the primary",
                (InstanceRole::Starting, _) => "is starting",
            };
            format!("{} {condition}", cluster.node_name(*node))
        };
        Vec::from_iter(nodes.iter().map(describe)).join(", ")
    }

    /// The database's problems, worst first, without its name.
    pub fn problems(&self, cluster: &State) -> Vec<String> {
        let name = &self.database.name;
        let Some(state) = &self.database.failover else {
            return vec![format!("it has no data; remove it with db_delete db_name: {name}")];
        };
        let mut problems = Vec::new();
        if state.held {
            problems.push(format!(
                "it is held since the cluster was recovered or restored; join its nodes again, \
                 then run db_failover db_name: {name}"
            ));
        } else if self.run_state() == DatabaseRunState::Startup {
            problems.push(self.describe_outage(cluster, state));
        } else if self.run_state() == DatabaseRunState::Running {
            problems.extend(self.describe_lost_standbys(cluster, state));
        }
        for (node, instance) in &self.instances {
            let texts = instance.status.iter().flat_map(instance_problems);
            problems.extend(texts.map(|text| format!("on {}, {text}", cluster.node_name(*node))));
        }
        problems
    }

    fn describe_outage(&self, cluster: &State, state: &DatabaseFailoverState) -> String {
        let primary = cluster.node_name(state.last);
        match self.primary() {
            Some(_) if state.writable => return format!("the primary {primary} is read-only"),
            Some(_) => return format!("the primary {primary} waits for a standby to take writes"),
            None => {}
        }
        let needed = match state.needs {
            RequiredElectionReports::Usual => {
                [&state.last].into_iter().chain(&state.quorum).collect()
            }
            _ => Vec::from_iter(self.instances.keys()),
        };
        let has_reported = |node: &u32| {
            let instance = self.instances.get(node);
            let status = instance.and_then(|instance| instance.status_in_epoch(state.epoch));
            match state.primary {
                None => status.is_some_and(|status| status.report.is_some()),
                Some(primary) => *node != primary && instance.is_some_and(|i| i.can_report()),
            }
        };
        let missing = Vec::from_iter(needed.into_iter().copied().filter(|n| !has_reported(n)));
        if missing.is_empty() {
            return "there is no primary; an election is under way".to_owned();
        }
        format!(
            "there is no primary, and these instances may have the newest commits: {}; bring them \
             back, or accept a loss with db_failover db_name: {} force: true",
            self.describe_instances(cluster, &missing),
            self.database.name
        )
    }

    fn describe_lost_standbys(
        &self,
        cluster: &State,
        state: &DatabaseFailoverState,
    ) -> Option<String> {
        let primary = cluster.node_name(state.last);
        let Some((_, status)) = self.primary() else {
            return Some(format!("the primary runs, but the daemon of {primary} is offline"));
        };
        let is_lost = |node: &u32| {
            !status.standbys.contains_key(node) || self.role(*node) != InstanceRole::Standby
        };
        let standbys = self.instances.keys().copied().filter(|node| *node != state.last);
        let lost = self.describe_instances(cluster, &Vec::from_iter(standbys.filter(is_lost)));
        if lost.is_empty() {
            return None;
        }
        let effect = if state.quorum.is_empty() {
            format!("no failover is possible, and commits are on {primary} alone")
        } else if state.quorum.iter().all(is_lost) {
            "commits may wait for a standby".to_owned()
        } else if state.quorum.iter().any(is_lost) {
            "no failover is possible".to_owned()
        } else {
            "a standby is missing".to_owned()
        };
        Some(format!("{lost}: {effect}"))
    }
}

fn instance_problems(status: &InstanceStatus) -> Vec<String> {
    let mut problems = Vec::new();
    problems.extend(status.error.iter().map(|error| format!("the instance fails: {error}")));
    if let Some([free, total]) = status.disk_bytes
        && (free < total / 10 || free < FREE_BYTES_MIN)
    {
        problems.push(format!(
            "the disk has {} of {} free; below {} the primary is read-only",
            format_size(free),
            format_size(total),
            format_size(FREE_BYTES_MIN)
        ));
    }
    for directory in &status.set_aside {
        problems.push(format!(
            "data of another history is kept for 7 days in {}; save what you need, then remove it",
            directory.display()
        ));
    }
    problems
}
