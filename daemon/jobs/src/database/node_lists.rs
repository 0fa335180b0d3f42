//! The jobs that change a database's active, reserve and suspended nodes.

use super::database_lookup::{self, DB_NAME, TIMEOUT};
use super::{db_set, db_switchover, node_checks};
use crate::data_volumes::{self, VolumeRequester};
use crate::database_handle::DatabaseHandle;
use crate::database_switchover::InstanceRestart;
use crate::error::check_param_range;
use crate::{Job, JobError, Run, node_selector};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tiebeam_core::job_declaration::{JobDeclaration, Param, ParamType};
use tiebeam_databases::database_config::{DatabaseConfig, INSTANCES_MAX};
use tiebeam_databases::database_health::DatabaseHealth;
use tiebeam_databases::node_requests::VolumeOperation;

const WITH_NODE_LIST: JobDeclaration = JobDeclaration {
    params: &[DB_NAME, Param::mandatory("node_list", ParamType::Nodes, "the nodes"), TIMEOUT],
    examples: &[r#"{"db_name": "shop", "node_list": [13]}"#],
    ..database_lookup::CHANGE
};

pub(crate) static ADD_RESERVES: Job = Job {
    declaration: JobDeclaration {
        name: "db_add_reserve_nodes",
        summary: "Add reserve nodes to a database",
        description: "A reserve has no copy of the data. It takes the place of an active node that \
            is suspended, or that has been offline for `volume_move_delay`. The job checks each \
            node, and creates the volume's directory there. Give clients the new `connect` of \
            `db_info`.",
        ..WITH_NODE_LIST
    },
    run: |run| Box::pin(change_nodes(run, NodeListOperation::AddReserves)),
};

pub(crate) static REMOVE_RESERVES: Job = Job {
    declaration: JobDeclaration {
        name: "db_remove_reserve_nodes",
        summary: "Remove reserve or suspended nodes from a database",
        description: "A node that has data of the database keeps it, and lists it under \
            `problems`.",
        ..WITH_NODE_LIST
    },
    run: |run| Box::pin(change_nodes(run, NodeListOperation::RemoveReserves)),
};

pub(crate) static SUSPEND: Job = Job {
    declaration: JobDeclaration {
        name: "db_suspend_nodes",
        summary: "Take nodes of a database out of service",
        description: "A primary switches over first. Each instance stops and keeps its data, and a \
            reserve takes its place if there is one. The job ends when that reserve has caught \
            up. It is declined if a node would stay the primary.",
        ..WITH_NODE_LIST
    },
    run: |run| Box::pin(change_nodes(run, NodeListOperation::Suspend)),
};

pub(crate) static RESUME: Job = Job {
    declaration: JobDeclaration {
        name: "db_resume_nodes",
        summary: "Put suspended nodes of a database back into service",
        description: "A node becomes active again if no reserve has taken its place. Otherwise it \
            becomes a reserve.",
        ..WITH_NODE_LIST
    },
    run: |run| Box::pin(change_nodes(run, NodeListOperation::Resume)),
};

pub(crate) static ENLARGE: Job = Job {
    declaration: JobDeclaration {
        name: "db_enlarge",
        summary: "Make reserve nodes of a database active",
        description: "Each new node copies the primary, and becomes a standby. The job ends when \
            all have caught up.",
        params: &[
            DB_NAME,
            Param::mandatory("num_new_nodes", ParamType::Int, "the number of reserves to take"),
            TIMEOUT,
        ],
        examples: &[r#"{"db_name": "shop", "num_new_nodes": 1}"#],
        precheck: |params| {
            (database_lookup::ACT.precheck)(params)?;
            check_param_range(params, "num_new_nodes", 1..=INSTANCES_MAX as i64 - 1)
        },
        ..database_lookup::CHANGE
    },
    run: |run| Box::pin(change_nodes(run, NodeListOperation::Enlarge)),
};

#[derive(Clone, Copy)]
enum NodeListOperation {
    AddReserves,
    RemoveReserves,
    Suspend,
    Resume,
    Enlarge,
}

/// The result of the checks, which is memoized.
#[derive(Default, Serialize, Deserialize)]
struct NodeListChange {
    old: DatabaseConfig,
    new: DatabaseConfig,
    switchover: Option<InstanceRestart>,
    /// The nodes that lack the volume's directory.
    without_volume: Vec<u32>,
    /// The removed nodes whose instance directory has no data.
    empty_directories: Vec<u32>,
    warnings: Vec<String>,
}

/// Plans one change against the newest health.
struct NodeListPlanner<'a> {
    database: &'a DatabaseHandle<'a>,
    health: DatabaseHealth,
    change: NodeListChange,
}

impl NodeListPlanner<'_> {
    fn decline(&self, node: u32, why: &str) -> JobError {
        JobError::Declined(format!("{} {why}", self.database.node_name(node)))
    }

    /// The nodes of `node_list`. A node that has left the cluster is known by its id.
    fn given_nodes(&self) -> Result<Vec<u32>, JobError> {
        let run = self.database.run;
        let listed = self.change.old.listed_nodes();
        let mut nodes = Vec::new();
        for selector in run.list_param("node_list") {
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

    fn given_listed_nodes(&self) -> Result<Vec<u32>, JobError> {
        let nodes = self.given_nodes()?;
        let listed = self.change.old.listed_nodes();
        let why = format!("is no node of {}, whose nodes are {listed:?}", self.database.name);
        match nodes.iter().find(|node| !listed.contains(node)) {
            Some(node) => Err(self.decline(*node, &why)),
            None => Ok(nodes),
        }
    }

    async fn add_reserves(&mut self) -> Result<(), JobError> {
        let database = &self.health.database;
        let config = &database.config;
        let requester = VolumeRequester::for_database(self.database.run, database);
        for node in self.given_nodes()?.into_iter().filter(|node| !config.reserve.contains(node)) {
            if config.active.contains(&node) {
                return Err(self.decline(node, "is an active node already"));
            }
            if config.suspended.contains(&node) {
                return Err(self.decline(node, "is suspended: use db_resume_nodes"));
            }
            let found = node_checks::inspect_node(&requester, node, &[config.port]).await?;
            if !found.versions.contains(&config.version) {
                let why = format!("lacks PostgreSQL {}: install it", config.version);
                return Err(self.decline(node, &why));
            }
            node_checks::check_room(&requester, node, &found)?;
            node_checks::check_memory(&requester, node, &found, config)?;
            if found.entries.is_none() {
                self.change.without_volume.push(node);
            }
            node_checks::unused_ports(&requester, node, found.free_ports, Some(config.port))?;
            self.change.new.reserve.push(node);
        }
        Ok(())
    }

    fn remove_reserves(&mut self) -> Result<(), JobError> {
        let nodes = self.given_listed_nodes()?;
        for node in nodes.iter().copied() {
            if self.change.old.active.contains(&node) {
                return Err(self.decline(node, "is an active node: use db_suspend_nodes first"));
            }
            if self.health.instances.contains_key(&node) {
                return Err(self.decline(node, "may still have the only copy of some commits"));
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
        self.change.new.remove_spare_nodes(&nodes);
        Ok(())
    }

    fn suspend(&mut self) -> Result<(), JobError> {
        let nodes = self.given_listed_nodes()?;
        let health = &self.health;
        self.change.new.suspend_nodes(&nodes, |node| health.is_usable(node));
        let last = health.database.failover.as_ref().map_or(0, |state| state.last);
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
        let mut nodes = self.given_listed_nodes()?;
        nodes.retain(|node| self.change.old.suspended.contains(node));
        if let Some(node) = nodes.iter().find(|n| !data_volumes::is_online(self.database.run, **n))
        {
            return Err(self.decline(*node, "is offline: start it first"));
        }
        self.change.new.resume_nodes(&nodes);
        Ok(())
    }

    fn enlarge(&mut self) -> Result<(), JobError> {
        let count = self.database.run.int_param("num_new_nodes").unwrap_or(1) as usize;
        let NodeListChange { old, new, .. } = &mut self.change;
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
                "`num_new_nodes` is {count}, and {usable} of {} reserves are online and in order: \
                 use db_add_reserve_nodes",
                old.reserve.len()
            )));
        }
        Ok(())
    }
}

async fn plan_change(
    database: &DatabaseHandle<'_>,
    operation: NodeListOperation,
) -> Result<NodeListChange, JobError> {
    let health = database_lookup::changeable_health(database).await?;
    let old = health.database.config.clone();
    let change = NodeListChange { new: old.clone(), old, ..NodeListChange::default() };
    let mut planner = NodeListPlanner { database, health, change };
    match operation {
        NodeListOperation::AddReserves => planner.add_reserves().await?,
        NodeListOperation::RemoveReserves => planner.remove_reserves()?,
        NodeListOperation::Suspend => planner.suspend()?,
        NodeListOperation::Resume => planner.resume()?,
        NodeListOperation::Enlarge => planner.enlarge()?,
    }
    let redundancy = planner.health.database.volume.redundancy;
    planner.change.new.check_strict(redundancy).map_err(JobError::Declined)?;
    Ok(planner.change)
}

/// Whether the nodes that became active have caught up, and those that left have stopped.
fn has_taken_effect(health: &DatabaseHealth, change: &NodeListChange) -> bool {
    let config = &health.database.config;
    let is_primary = |node| health.primary().is_some_and(|(primary, _)| primary == node);
    let has_followed = |node: &u32| match config.active.contains(node) {
        _ if change.old.active.contains(node) == config.active.contains(node) => true,
        true => health.has_caught_up(*node) || is_primary(*node),
        false => {
            !health.instances.contains_key(node)
                && (health.has_stopped(*node) || !health.is_usable(*node))
        }
    };
    !config.running || change.old.active.iter().chain(&change.new.active).all(has_followed)
}

async fn change_nodes(run: Run, operation: NodeListOperation) -> Result<Value, JobError> {
    let database = database_lookup::named_database(&run)?;
    let change = run.memoize_across_reruns("plan", plan_change(&database, operation)).await?;
    change.warnings.iter().for_each(|warning| run.warn(warning));
    let resolved = database_lookup::find_database(&run.state(), run.params())?;
    let requester = VolumeRequester::for_database(&run, &resolved);
    for node in &change.without_volume {
        requester.run_command("volume", *node, VolumeOperation::CreateVolume).await?;
    }
    if let Some(switchover) = change.switchover {
        run.memoize_across_reruns("switchover", switchover.switch_over(&database)).await?;
    }
    db_set::write_change(&database, "nodes", &change.old, &change.new).await?;
    for node in &change.empty_directories {
        let remove = VolumeOperation::RemoveInstance { directory: resolved.directory_name() };
        requester.run_command("remove", *node, remove).await?;
    }
    let is_done = |health: &DatabaseHealth| Ok(has_taken_effect(health, &change));
    let health = database.wait_until("changed its nodes", is_done).await?;
    if health.database.config.vacancies > change.old.vacancies {
        run.warn("no reserve is online, so the database has fewer standbys");
    }
    Ok(Value::Null)
}
