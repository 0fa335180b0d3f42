//! Looks up the remote volumes (directories or S3 buckets) that store database backups, and lists
//! their contents. Shared by the `storage` and `database` jobs.

use super::data_volume_access::{VolumeRequester, is_online};
use crate::{JobError, Run};
use serde_json::Value;
use std::collections::BTreeMap;
use tiebeam_core::State;
use tiebeam_core::job::declaration::Params;
use tiebeam_databases::backup_catalog::DatabaseBackupListing;
use tiebeam_databases::backup_upgrade_node_requests::DatabaseBackupStoreOperation;
use tiebeam_databases::config;
use tiebeam_databases::node_requests::NodeOperation;
use tiebeam_devices::firmware::image_store_protocol::RemoteVolumeConfig;
use tiebeam_devices::registry::find_entry;
use tiebeam_proto::RpcError;

pub(crate) const SECTION: &str = "remote_volumes";

pub(crate) fn remote_volumes(state: &State) -> BTreeMap<String, RemoteVolumeConfig> {
    state.config.parse_children(&[SECTION]).collect()
}

/// Finds the remote volume that a job selects, by name in the parameter `name_field` or by id in
/// `id_field`.
pub(crate) fn find_remote_volume(
    state: &State,
    params: &Params,
    [name_field, id_field]: [&str; 2],
) -> Result<(String, RemoteVolumeConfig), RpcError> {
    let volumes = remote_volumes(state);
    let Some(id) = params.get(id_field) else {
        let name = params.get(name_field).and_then(Value::as_str).unwrap_or_default();
        let volume = find_entry(&volumes, (name_field, "remote volume"), name)?;
        return Ok((name.to_owned(), volume.clone()));
    };
    let found = volumes.into_iter().find(|(_, volume)| *id == volume.id);
    found.ok_or_else(|| RpcError::invalid(id_field, "no remote volume has this number"))
}

/// Whether the volume can store backups. An `http://` volume cannot, because pgBackRest requires
/// TLS for S3.
pub(crate) fn can_hold_backups(volume: &RemoteVolumeConfig) -> bool {
    !volume.url.starts_with("http://")
}

pub(crate) fn remote_volume_operation(
    volume: &str,
    operation: DatabaseBackupStoreOperation,
) -> NodeOperation {
    NodeOperation::Store { remote_volume: volume.to_owned(), operation }
}

/// Chooses a node to run pgBackRest on. It is an online node of any database, because such a node
/// is likely to have pgBackRest installed. The master is the fallback.
pub(crate) fn choose_pgbackrest_node(run: &Run) -> u32 {
    let databases = config::databases(&run.state()).into_values();
    let mut nodes = databases.flat_map(|database| database.config.active);
    nodes.find(|node| is_online(run, *node)).unwrap_or(run.master_node_id())
}

/// Returns a client that asks nodes to run operations on a backup store (a remote directory or S3
/// bucket). It reuses the client type for local data volumes. The fields `disk` and `volume` are
/// empty, because backup store operations use no local volume.
pub(crate) fn backup_store_client(run: &Run) -> VolumeRequester<'_> {
    VolumeRequester { run, disk: "", volume: "" }
}

/// Asks `node` to list the backups on the remote volume `volume`. The outer error means that the
/// node could not be queried, and the inner error that it could not read the volume.
pub(crate) async fn list_stored_backups(
    run: &Run,
    node: u32,
    volume: &str,
    with_wal_of: Option<&str>,
) -> Result<Result<DatabaseBackupListing, String>, JobError> {
    let list = DatabaseBackupStoreOperation::List { with_wal_of: with_wal_of.map(str::to_owned) };
    backup_store_client(run).query(node, remote_volume_operation(volume, list)).await
}
