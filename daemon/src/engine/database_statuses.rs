//! The latest statuses of database instances: those of this node's agents, and on the master those
//! of all nodes. Statuses are never replicated, so a new master collects them anew.

use super::Engine;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tiebeam_core::State;
use tiebeam_databases::agent_protocol::{InstanceRole, InstanceStatus, ObservedInstance};
use tiebeam_databases::database_config::ResolvedDatabase;
use tiebeam_databases::database_health::DatabaseHealth;
use tokio::sync::watch;

/// A node answers the master's poll after this time, even if no status has changed.
const LONG_POLL: Duration = Duration::from_millis(400);
/// An older status decides nothing.
const STATUS_AGE_MAX: Duration = Duration::from_secs(3);
/// An agent that is silent for this long has failed, most likely on a hung disk.
const AGENT_TIMEOUT: Duration = Duration::from_secs(15);
/// A node is offline when it has not answered for this long.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// The shorter timeout for a node that raft has lost contact with, too.
const DISCONNECTED_NODE_TIMEOUT: Duration = Duration::from_millis(600);

/// A node's response to the master's poll.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct NodeInstanceStatuses {
    /// Rises with each change of a status.
    pub version: u64,
    /// Each status with its age in milliseconds, by the database's id.
    pub statuses: BTreeMap<String, (InstanceStatus, u64)>,
}

#[derive(Default)]
pub struct DatabaseStatusTable {
    local: Mutex<BTreeMap<String, (InstanceStatus, Instant)>>,
    local_version: watch::Sender<u64>,
    /// The time of each node's last response, or of the first poll while there is none.
    collected: watch::Sender<BTreeMap<u32, (Instant, Option<NodeInstanceStatuses>)>>,
    /// Directories in this node's volumes that belong to no database.
    pub unknown_directories: watch::Sender<Vec<std::path::PathBuf>>,
}

impl DatabaseStatusTable {
    fn lock_local(&self) -> MutexGuard<'_, BTreeMap<String, (InstanceStatus, Instant)>> {
        self.local.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stores the status of one of this node's agents, or removes it.
    pub fn set_local(&self, id: &str, status: Option<InstanceStatus>) {
        let before = match status.clone() {
            Some(status) => self.lock_local().insert(id.to_owned(), (status, Instant::now())),
            None => self.lock_local().remove(id),
        };
        if before.map(|(before, _)| before) != status {
            self.local_version.send_modify(|version| *version += 1);
        }
    }

    /// The status of one of this node's agents, unless it is too old to decide anything.
    pub fn fresh_local(&self, id: &str) -> Option<InstanceStatus> {
        let (status, received) = self.lock_local().get(id).cloned()?;
        (received.elapsed() <= STATUS_AGE_MAX).then_some(status)
    }

    /// Waits briefly for a version other than `known`, and returns this node's statuses.
    pub async fn poll_local(&self, known: u64) -> NodeInstanceStatuses {
        let mut versions = self.local_version.subscribe();
        let _ = tokio::time::timeout(LONG_POLL, versions.wait_for(|now| *now != known)).await;
        let version = *versions.borrow();
        let with_age = |(id, (status, received)): (&String, &(InstanceStatus, Instant))| {
            let age_ms = u64::try_from(received.elapsed().as_millis()).unwrap_or(u64::MAX);
            (id.clone(), (status.clone(), age_ms))
        };
        NodeInstanceStatuses { version, statuses: self.lock_local().iter().map(with_age).collect() }
    }

    /// Stores a node's response. `None` marks the first poll of the node.
    pub fn set_collected(&self, node: u32, response: Option<NodeInstanceStatuses>) {
        self.collected.send_modify(|nodes| drop(nodes.insert(node, (Instant::now(), response))));
    }

    pub fn clear_collected(&self) {
        self.collected.send_modify(BTreeMap::clear);
    }

    /// Notifies of each response that the master receives.
    pub fn watch_collected(
        &self,
    ) -> watch::Receiver<BTreeMap<u32, (Instant, Option<NodeInstanceStatuses>)>> {
        self.collected.subscribe()
    }
}

impl Engine {
    /// The master's knowledge of one instance.
    fn observe_instance(&self, state: &State, id: &str, node: u32) -> ObservedInstance {
        let Some(member) = state.members.get(&node) else {
            return ObservedInstance { is_offline: true, status: None };
        };
        let collected = self.database_statuses.collected.borrow();
        let Some((answered, response)) = collected.get(&node) else {
            return ObservedInstance::default();
        };
        let is_connected = self.cluster.is_online(member.raft_id);
        let timeout = if is_connected { NODE_TIMEOUT } else { DISCONNECTED_NODE_TIMEOUT };
        if answered.elapsed() > timeout {
            return ObservedInstance { is_offline: true, status: None };
        }
        let known = response.as_ref().and_then(|response| response.statuses.get(id));
        let status = known.and_then(|(status, age_ms)| {
            let age = Duration::from_millis(*age_ms);
            let error = Some("its agent has not answered for 15 s; check the disk".to_owned());
            let failed = InstanceStatus { role: InstanceRole::Failed, error, ..status.clone() };
            match age {
                _ if age > AGENT_TIMEOUT => Some(InstanceStatus { report: None, ..failed }),
                _ if age > STATUS_AGE_MAX => None,
                _ => Some(status.clone()),
            }
        });
        ObservedInstance { is_offline: false, status }
    }

    /// Combines a database with the statuses that this master has collected.
    pub fn database_health(&self, state: &State, database: ResolvedDatabase) -> DatabaseHealth {
        let observe = |node| (node, self.observe_instance(state, &database.config.id, node));
        let instance_nodes = database.instance_nodes();
        let observed = database.agent_nodes().into_iter().map(observe);
        let (instances, spares) = observed.partition(|(node, _)| instance_nodes.contains(node));
        DatabaseHealth { database, instances, spares }
    }

    /// Whether this node's instance of a database takes writes, as far as this node can know.
    pub fn is_writable_primary(&self, database: &ResolvedDatabase) -> bool {
        let Some(state) = &database.failover else { return false };
        let Some(status) = self.database_statuses.fresh_local(&database.config.id) else {
            return false;
        };
        // A primary that has lost both the master and its standbys has probably been replaced.
        let is_cut_off = self.cluster.online_leader().is_none()
            && !state.synchronous.is_empty()
            && !state.synchronous.iter().any(|node| status.standbys.contains_key(node));
        state.primary == Some(self.identity.node_id)
            && database.config.running
            && status.role == InstanceRole::Primary
            && status.is_open
            && !is_cut_off
    }
}
