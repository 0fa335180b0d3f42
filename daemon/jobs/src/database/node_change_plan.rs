//! Computes a database's new lists of active, reserve and suspended nodes, and checks that the
//! database's health allows the change.

use super::{database_lookup, db_switchover, node_capacity_checks, node_change_jobs};
use crate::JobError;
use crate::shared::data_volume_access::{self, VolumeRequester};
use crate::shared::database_handle::DatabaseHandle;
use crate::shared::database_switchover::RestartRequest;
use crate::shared::node_selector;
use serde::{Deserialize, Serialize};
use tiebeam_databases::config::{DatabaseConfig, INSTANCES_MAX};
use tiebeam_databases::health::Health;

#[derive(Clone, Copy)]
pub(super) enum DatabaseNodeChangeKind {
    AddReserves,
    RemoveReserves,
    Suspend,
    Resume,
    Enlarge,
}

/// A validated change of a database's nodes. It is memoized, so that a new master continues with
/// the same plan.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct DatabaseNodeChangePlan {
    pub old: DatabaseConfig,
    pub new: DatabaseConfig,
    pub switchover: Option<RestartRequest>,
    /// The nodes on which the directory of the database's data volume does not exist yet.
    pub without_volume: Vec<u32>,
    /// The removed nodes whose instance directory has no data.
    pub empty_directories: Vec<u32>,
    pub warnings: Vec<String>,
}

/// Plans one change of a database's nodes, based on the database's current health.
struct DatabaseNodeChangePlanner<'a> {
    database: &'a DatabaseHandle<'a>,
    health: Health,
    change: DatabaseNodeChangePlan,
}

impl DatabaseNodeChangePlanner<'_> {
    fn decline(&self, node: u32, why: &str) -> JobError {
        JobError::Declined(format!("{} {why}", self.database.node_name(node)))
    }

    /// Resolves the `node_list` parameter. A node that has left the cluster, but that the database
    /// still lists, can be given by its id.
    fn requested_nodes(&self) -> Result<Vec<u32>, JobError> {
        let run = self.database.run;
        let listed = self.change.old.all_configured_nodes();
        let mut nodes = Vec::new();
        for selector in node_change_jobs::WithNodeListArgs::read(run.params())
            .node_list
            .unwrap_or_default()
            .to_vec()
        {
            let selected = match selector.parse().ok().filter(|node| listed.contains(node)) {
                Some(node) => vec![node],
                None => node_selector::nodes_from_selectors(run, "node_list", &[selector].into())?,
            };
            nodes.extend(Vec::from_iter(selected.into_iter().filter(|n| !nodes.contains(n))));
        }
        if nodes.is_empty() {
            return Err(JobError::Declined("`node_list` is empty: name a node".to_owned()));
        }
        Ok(nodes)
    }

    fn requested_database_nodes(&self) -> Result<Vec<u32>, JobError> {
        let nodes = self.requested_nodes()?;
        let listed = self.change.old.all_configured_nodes();
        let why = format!("is no node of {}, whose nodes are {listed:?}", self.database.name);
        match nodes.iter().find(|node| !listed.contains(node)) {
            Some(node) => Err(self.decline(*node, &why)),
            None => Ok(nodes),
        }
    }

    async fn add_reserve_nodes(&mut self) -> Result<(), JobError> {
        let database = &self.health.database;
        let config = &database.config;
        let requester = VolumeRequester::for_database(self.database.run, database);
        for node in
            self.requested_nodes()?.into_iter().filter(|node| !config.reserve.contains(node))
        {
            if config.active.contains(&node) {
                return Err(self.decline(node, "is an active node already"));
            }
            if config.suspended.contains(&node) {
                return Err(self.decline(node, "is suspended: use db_resume_nodes"));
            }
            let found =
                node_capacity_checks::inspect_node(&requester, node, &[config.port]).await?;
            if !found.versions.contains(&config.version) {
                let why = format!("lacks PostgreSQL {}: install it", config.version);
                return Err(self.decline(node, &why));
            }
            node_capacity_checks::check_disk_space(&requester, node, &found)?;
            node_capacity_checks::check_memory(&requester, node, &found, config)?;
            node_capacity_checks::check_locale(&requester, node, config).await?;
            let libraries = config.libraries();
            node_capacity_checks::check_libraries(&requester, &[node], config.version, &libraries)
                .await?;
            if found.entries.is_none() {
                self.change.without_volume.push(node);
            }
            node_capacity_checks::exclude_assigned_ports(
                &requester,
                node,
                found.free_ports,
                Some(config.port),
            )?;
            self.change.new.reserve.push(node);
        }
        super::access::note_source_addresses(&requester, &mut self.change.new).await
    }

    fn remove_reserve_nodes(&mut self) -> Result<(), JobError> {
        let nodes = self.requested_database_nodes()?;
        for node in nodes.iter().copied() {
            if self.change.old.active.contains(&node) {
                return Err(self.decline(node, "is an active node: use db_suspend_nodes first"));
            }
            if self.health.instances.contains_key(&node) {
                return Err(self.decline(node, "is needed until a standby has caught up: wait"));
            }
            let status = self.health.status(node);
            if status.is_some_and(|status| !status.has_data && status.set_aside.is_empty()) {
                self.change.empty_directories.push(node);
                continue;
            }
            self.change.warnings.push(format!(
                "{} keeps {}/{}",
                self.database.node_name(node),
                self.change.old.volume,
                self.health.database.directory_name()
            ));
        }
        self.change.new.remove_reserve_and_suspended(&nodes);
        Ok(())
    }

    fn suspend(&mut self) -> Result<(), JobError> {
        let nodes = self.requested_database_nodes()?;
        let health = &self.health;
        self.change.new.suspend_nodes(&nodes, |node| health.is_usable(node));
        let last = health.database.failover.as_ref().map_or(0, |state| state.last);
        let DatabaseNodeChangePlan { old, new, .. } = &self.change;
        if old.running && new.active != old.active {
            database_lookup::require_running_primary(self.database, health)?;
            let usable = new.active.iter().filter(|node| health.is_usable(**node)).count();
            if new.strict && usable < 2 {
                let why = format!("`strict` needs 2 healthy active nodes, and {usable} would stay");
                return Err(JobError::Declined(why));
            }
        }
        if !nodes.contains(&last) {
            return Ok(());
        }
        if !self.change.old.running {
            return Err(self.decline(last, "has the newest data: use db_start first"));
        }
        let mut staying = self.change.old.active.clone();
        staying.retain(|node| !nodes.contains(node));
        let switchover = db_switchover::plan_switchover(self.database, health, staying)?;
        self.change.switchover = Some(switchover);
        Ok(())
    }

    fn resume(&mut self) -> Result<(), JobError> {
        let mut nodes = self.requested_database_nodes()?;
        nodes.retain(|node| self.change.old.suspended.contains(node));
        if let Some(node) =
            nodes.iter().find(|n| !data_volume_access::is_online(self.database.run, **n))
        {
            return Err(self.decline(*node, "is offline: start it first"));
        }
        self.change.new.resume_nodes(&nodes);
        Ok(())
    }

    fn activate_reserve_nodes(&mut self) -> Result<(), JobError> {
        let count = node_change_jobs::EnlargeArgs::read(self.database.run.params())
            .num_new_nodes
            .unwrap_or(1) as usize;
        let DatabaseNodeChangePlan { old, new, .. } = &mut self.change;
        if old.active.len() + count > INSTANCES_MAX {
            return Err(JobError::Declined(format!(
                "`num_new_nodes` is {count}, and {} are active: a database has {INSTANCES_MAX} \
                 instances at most",
                old.active.len()
            )));
        }
        new.activate_reserves(count, |node| self.health.is_usable(node));
        let usable = new.active.len() - old.active.len();
        if usable < count {
            return Err(JobError::Declined(format!(
                "`num_new_nodes` is {count}, and {usable} of {} reserves are healthy: \
                 use db_add_reserve_nodes",
                old.reserve.len()
            )));
        }
        Ok(())
    }
}

pub(super) async fn plan_change(
    database: &DatabaseHandle<'_>,
    operation: DatabaseNodeChangeKind,
) -> Result<DatabaseNodeChangePlan, JobError> {
    let health = database_lookup::ensure_initialized_and_not_held(database).await?;
    let old = health.database.config.clone();
    let change =
        DatabaseNodeChangePlan { new: old.clone(), old, ..DatabaseNodeChangePlan::default() };
    let mut planner = DatabaseNodeChangePlanner { database, health, change };
    match operation {
        DatabaseNodeChangeKind::AddReserves => planner.add_reserve_nodes().await?,
        DatabaseNodeChangeKind::RemoveReserves => planner.remove_reserve_nodes()?,
        DatabaseNodeChangeKind::Suspend => planner.suspend()?,
        DatabaseNodeChangeKind::Resume => planner.resume()?,
        DatabaseNodeChangeKind::Enlarge => planner.activate_reserve_nodes()?,
    }
    let redundancy = planner.health.database.volume.redundancy;
    planner.change.new.validate_strict_replication(redundancy).map_err(JobError::Declined)?;
    Ok(planner.change)
}
