//! The latest statuses of PostgreSQL instances. Every node stores the statuses that its own agent
//! processes report, and the master also collects those of all nodes. Statuses are never
//! replicated, so a new master collects them again.

use super::Engine;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tiebeam_core::State;
use tiebeam_databases::agent_protocol::{
    ObservedPostgresInstance, PostgresInstanceRole, PostgresInstanceStatus,
};
use tiebeam_databases::config::ResolvedDatabase;
use tiebeam_databases::health::Health;
use tokio::sync::watch;

/// A node answers the master's poll after this time, even if no status has changed.
const LONG_POLL: Duration = Duration::from_millis(400);
/// A status that is older than this counts as unknown.
const STATUS_AGE_MAX: Duration = Duration::from_secs(3);
/// The process that supervises a PostgreSQL instance (its agent) counts as failed if it reports no
/// status for this long. The most likely cause is a hung disk.
const AGENT_TIMEOUT: Duration = Duration::from_secs(15);
/// A node is offline when it has not answered for this long.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// The shorter timeout after which a node counts as offline if it neither answers the status poll
/// nor sends raft messages. It applies instead of `NODE_TIMEOUT`.
const DISCONNECTED_NODE_TIMEOUT: Duration = Duration::from_millis(600);

/// A node's response to the master's poll.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct NodeDatabaseStatuses {
    /// A counter that increases whenever one of the node's statuses changes.
    pub version: u64,
    /// Each status with its age in milliseconds, by the database's id.
    pub statuses: BTreeMap<String, (PostgresInstanceStatus, u64)>,
}

#[derive(Default)]
pub struct LatestPostgresInstanceStatuses {
    local: Mutex<BTreeMap<String, (PostgresInstanceStatus, Instant)>>,
    local_version: watch::Sender<u64>,
    /// Each node's last response to the master's poll, with its arrival time. Until a node has
    /// responded, the time is that of the first poll.
    collected: watch::Sender<BTreeMap<u32, (Instant, Option<NodeDatabaseStatuses>)>>,
    /// Directories in this node's volumes that belong to no database.
    pub unknown_directories: watch::Sender<Vec<std::path::PathBuf>>,
    /// The last good certificate of the site, and the error of the last attempt to read one.
    pub certificate: Mutex<(Option<SiteCertificate>, Option<String>)>,
}

pub struct SiteCertificate {
    /// The chain and the key.
    pub pem: crate::local::secret_wrapper::Secret<String>,
    pub warn_from: tiebeam_proto::time::Time,
    pub expires: tiebeam_proto::time::Time,
}

impl LatestPostgresInstanceStatuses {
    /// Stores the status of one of this node's agents, or removes it.
    pub fn set_local_status(&self, id: &str, status: Option<PostgresInstanceStatus>) {
        let before = match status.clone() {
            Some(status) => self.local.lock().insert(id.to_owned(), (status, Instant::now())),
            None => self.local.lock().remove(id),
        };
        if before.map(|(before, _)| before) != status {
            self.local_version.send_modify(|version| *version += 1);
        }
    }

    /// The status of this node's instance of a database, or `None` if it is missing or older than
    /// `STATUS_AGE_MAX`.
    pub fn recent_local_status(&self, id: &str) -> Option<PostgresInstanceStatus> {
        let (status, received) = self.local.lock().get(id).cloned()?;
        (received.elapsed() <= STATUS_AGE_MAX).then_some(status)
    }

    /// Answers the master's long poll. Waits up to `LONG_POLL` until the change counter differs
    /// from `known`, and returns this node's statuses.
    pub async fn long_poll_local_statuses(&self, known: u64) -> NodeDatabaseStatuses {
        let mut versions = self.local_version.subscribe();
        let _ = tokio::time::timeout(LONG_POLL, versions.wait_for(|now| *now != known)).await;
        let version = *versions.borrow();
        let with_age = |(id, (status, received)): (&String, &(PostgresInstanceStatus, Instant))| {
            let age_ms = u64::try_from(received.elapsed().as_millis()).unwrap_or(u64::MAX);
            (id.clone(), (status.clone(), age_ms))
        };
        NodeDatabaseStatuses { version, statuses: self.local.lock().iter().map(with_age).collect() }
    }

    /// Stores a node's response to the master's poll. Pass `None` when polling of the node begins,
    /// to start its timeout.
    pub fn store_node_statuses(&self, node: u32, response: Option<NodeDatabaseStatuses>) {
        self.collected.send_modify(|nodes| drop(nodes.insert(node, (Instant::now(), response))));
    }

    pub fn clear_node_statuses(&self) {
        self.collected.send_modify(BTreeMap::clear);
    }

    /// Notifies of each response that the master receives.
    pub fn watch_node_statuses(
        &self,
    ) -> watch::Receiver<BTreeMap<u32, (Instant, Option<NodeDatabaseStatuses>)>> {
        self.collected.subscribe()
    }
}

impl Engine {
    /// Returns the status of one database instance as the master last collected it, and whether the
    /// instance's node is offline.
    fn database_instance_status(
        &self,
        state: &State,
        id: &str,
        node: u32,
    ) -> ObservedPostgresInstance {
        let Some(member) = state.members.get(&node) else {
            return ObservedPostgresInstance { is_offline: true, status: None };
        };
        let collected = self.database_statuses.collected.borrow();
        let Some((answered, response)) = collected.get(&node) else {
            return ObservedPostgresInstance::default();
        };
        let is_connected = self.cluster.is_online(member.raft_id);
        let timeout = if is_connected { NODE_TIMEOUT } else { DISCONNECTED_NODE_TIMEOUT };
        if answered.elapsed() > timeout {
            return ObservedPostgresInstance { is_offline: true, status: None };
        }
        let known = response.as_ref().and_then(|response| response.statuses.get(id));
        let status = known.and_then(|(status, age_ms)| {
            let age = Duration::from_millis(*age_ms);
            let error = Some("its agent has not answered for 15 s; check the disk".to_owned());
            let failed = PostgresInstanceStatus {
                role: PostgresInstanceRole::Failed,
                error,
                ..status.clone()
            };
            match age {
                _ if age > AGENT_TIMEOUT => Some(PostgresInstanceStatus { report: None, ..failed }),
                _ if age > STATUS_AGE_MAX => None,
                _ => Some(status.clone()),
            }
        });
        ObservedPostgresInstance { is_offline: false, status }
    }

    /// Combines a database with the statuses that this master has collected.
    pub fn database_health(&self, state: &State, database: ResolvedDatabase) -> Health {
        let observe =
            |node| (node, self.database_instance_status(state, &database.config.id, node));
        let instance_nodes = database.instance_nodes();
        let observed = database.agent_nodes().into_iter().map(observe);
        let (instances, spares) = observed.partition(|(node, _)| instance_nodes.contains(node));
        Health { database, instances, spares }
    }

    pub fn is_current_standby(&self, database: &ResolvedDatabase) -> bool {
        let status = self.database_statuses.recent_local_status(&database.config.id);
        database.config.running
            && status
                .is_some_and(|it| it.role == PostgresInstanceRole::Standby && !it.is_replay_late)
    }

    /// Whether this node's instance of a database takes writes, as far as this node can know.
    pub fn is_writable_primary(&self, database: &ResolvedDatabase) -> bool {
        let Some(state) = &database.failover else { return false };
        let Some(status) = self.database_statuses.recent_local_status(&database.config.id) else {
            return false;
        };
        // A primary that can reach neither the cluster's master nor any synchronous standby has
        // probably been replaced by a failover.
        let is_cut_off = self.cluster.online_leader().is_none()
            && !state.synchronous.is_empty()
            && !state.synchronous.iter().any(|node| status.standbys.contains_key(node));
        state.primary == Some(self.identity.node_id)
            && database.config.running
            && status.role == PostgresInstanceRole::Primary
            && status.is_open
            && !is_cut_off
    }
}
