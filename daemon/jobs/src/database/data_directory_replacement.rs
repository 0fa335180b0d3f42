//! Replaces the data of a stopped database by a directory that a command has built on one node.
//! `db_reset`, `db_restore` and an upgrade share these steps.

use super::{database_lookup, db_set, node_capacity_checks};
use crate::shared::data_volume_access::{VolumeRequester, is_online};
use crate::shared::database_handle::DatabaseHandle;
use crate::{JobError, Run};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tiebeam_core::database_failover::DatabaseFailoverStep;
use tiebeam_core::job::declaration::Declaration;
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_databases::config::{self, ResolvedDatabase, directories_lock_path};
use tiebeam_databases::disk_space::OWN_DISK;
use tiebeam_databases::health::Health;
use tiebeam_databases::size_units::format_size;

/// The declaration defaults for a job that replaces a database's data directory.
pub(super) const DECLARATION: Declaration = Declaration {
    locks: |_, params| {
        vec![PathLock::write(directories_lock_path(database_lookup::database_name(params)))]
    },
    ..database_lookup::CHANGE
};

/// The node that builds a database's new data directory, which the other instances then copy.
#[derive(Serialize, Deserialize)]
pub(super) struct DatabaseSeedNode {
    /// The number of the database's latest primary election when the job checked that the database
    /// was stopped. The switch to the new data is refused if another election has begun since.
    pub epoch: u32,
    pub node: u32,
}

impl DatabaseSeedNode {
    /// Chooses the node that builds the new data directory. It is the first node in the database's
    /// `active` list whose PostgreSQL instance has stopped. Declines the job if there is none.
    pub(super) fn choose(
        database: &DatabaseHandle<'_>,
        health: &Health,
    ) -> Result<DatabaseSeedNode, JobError> {
        let mut active = health.database.config.active.iter().copied();
        let Some(node) = active.find(|node| health.has_stopped(*node)) else {
            let why = database.describe_health(health);
            return Err(JobError::Declined(format!("no active node can take the new data: {why}")));
        };
        let epoch = health.database.failover.as_ref().map_or(0, |state| state.epoch);
        Ok(DatabaseSeedNode { epoch, node })
    }

    /// Switches the database to the data directory that this job built, and waits until the node
    /// has moved it into place. The old directory is kept under another name.
    pub(super) async fn switch_to_new_data_directory(
        &self,
        database: &DatabaseHandle<'_>,
        timeline: u32,
        version: u32,
    ) -> Result<(), JobError> {
        let job = database.run.job_id();
        let seeded = DatabaseFailoverStep::Seeded { node: self.node, timeline, job: job.clone() };
        database.propose_step(self.epoch, seeded).await?;
        let new_base = |health: &Health| {
            let state = health.database.failover.as_ref().filter(|state| state.seed == job);
            let started =
                || JobError::Conflict(format!("another job has started {}", database.name));
            state.map(|state| state.base).ok_or_else(started)
        };
        let health = database.health().await?;
        new_base(&health)?;
        if health.database.config.version != version {
            set_postgres_version(database, version).await?;
        }
        let has_new_data = |health: &Health| {
            let base = new_base(health)?;
            Ok(health.status(self.node).is_some_and(|status| status.data_base == base))
        };
        database.wait_until("taken its new data", has_new_data).await.map(drop)
    }
}

pub(super) async fn set_postgres_version(
    database: &DatabaseHandle<'_>,
    version: u32,
) -> Result<(), JobError> {
    db_set::run_db_set_job(database, "version", json!({"set": {"version": version}}))
        .await
        .map(drop)
}

/// Declines the job unless each online node has this version of PostgreSQL, and each active one has
/// room for `bytes` beside its old data.
pub(super) async fn check_version_and_disk_space(
    requester: &VolumeRequester<'_>,
    database: &ResolvedDatabase,
    version: u32,
    bytes: u64,
) -> Result<(), JobError> {
    let nodes = database.config.all_configured_nodes().into_iter();
    for node in nodes.filter(|node| is_online(requester.run, *node)) {
        let found = node_capacity_checks::inspect_node(requester, node, &[]).await?;
        if !found.versions.contains(&version) {
            let why = format!("PostgreSQL {version} is not installed: install it first");
            return Err(requester.decline(node, why));
        }
        let needed = bytes + OWN_DISK.read_only;
        if !database.config.active.contains(&node) || found.free_bytes >= needed {
            continue;
        }
        let room = found.free_bytes + kept_wal_bytes(requester.run, database, node).await;
        if room < needed {
            let [needed, free] = [needed, room].map(format_size);
            let why = format!("the new data needs {needed} beside the old, and {free} is free");
            return Err(requester.decline(node, why));
        }
    }
    Ok(())
}

/// The WAL that the instances on the database's disk give up while the new data is written.
async fn kept_wal_bytes(run: &Run, database: &ResolvedDatabase, node: u32) -> u64 {
    let mut databases = config::databases(&run.state());
    databases.retain(|_, other| other.volume.disk == database.volume.disk);
    let mut bytes = 0;
    for other in databases.values() {
        if let Ok(health) = DatabaseHandle::new(run, other).health().await {
            bytes += health.status(node).map_or(0, |status| status.kept_wal_bytes);
        }
    }
    bytes
}
