//! Remote volumes as stores of backups, for the groups `storage` and `database`.

use crate::data_volumes::{VolumeOperationClient, is_online};
use crate::{JobError, Run};
use serde_json::Value;
use std::collections::BTreeMap;
use tiebeam_core::State;
use tiebeam_core::job_declaration::Params;
use tiebeam_databases::backup_catalog::BackupListing;
use tiebeam_databases::backup_requests::BackupStoreOperation;
use tiebeam_databases::database_config;
use tiebeam_databases::volume_node_requests::VolumeOperation;
use tiebeam_devices::firmware::image_store_protocol::DirectoryOrS3Volume;
use tiebeam_devices::registry::{find_entry, parse_config_entries};
use tiebeam_proto::RpcError;

pub(crate) const SECTION: &str = "remote_volumes";

pub(crate) fn remote_volumes(state: &State) -> BTreeMap<String, DirectoryOrS3Volume> {
    parse_config_entries(&state.config, &[SECTION])
}

/// The remote volume that one of two parameters names: the first by name, the second by id.
pub(crate) fn find_remote_volume(
    state: &State,
    params: &Params,
    [name_field, id_field]: [&str; 2],
) -> Result<(String, DirectoryOrS3Volume), RpcError> {
    let volumes = remote_volumes(state);
    let Some(id) = params.get(id_field) else {
        let name = params.get(name_field).and_then(Value::as_str).unwrap_or_default();
        let volume = find_entry(&volumes, (name_field, "remote volume"), name)?;
        return Ok((name.to_owned(), volume.clone()));
    };
    let found = volumes.into_iter().find(|(_, volume)| *id == volume.id);
    found.ok_or_else(|| RpcError::invalid(id_field, "no remote volume has this number"))
}

/// pgBackRest speaks S3 only over TLS.
pub(crate) fn can_hold_backups(volume: &DirectoryOrS3Volume) -> bool {
    !volume.url.starts_with("http://")
}

pub(crate) fn remote_volume_operation(
    volume: &str,
    operation: BackupStoreOperation,
) -> VolumeOperation {
    VolumeOperation::Store { remote_volume: volume.to_owned(), operation }
}

/// An online node of any database, which is likely to have pgBackRest, or else the master.
pub(crate) fn node_with_pgbackrest(run: &Run) -> u32 {
    let databases = database_config::databases(&run.state()).into_values();
    let mut nodes = databases.flat_map(|database| database.config.active);
    nodes.find(|node| is_online(run, *node)).unwrap_or(run.master_node_id())
}

/// Sends requests that need no data volume.
pub(crate) fn backup_store_client(run: &Run) -> VolumeOperationClient<'_> {
    VolumeOperationClient { run, disk: "", volume: "" }
}

/// Lists a store from one node. The inner error is the store's, and the outer one the node's.
pub(crate) async fn list_stored_backups(
    run: &Run,
    node: u32,
    volume: &str,
    with_wal_of: Option<&str>,
) -> Result<Result<BackupListing, String>, JobError> {
    let list = BackupStoreOperation::List { with_wal_of: with_wal_of.map(str::to_owned) };
    backup_store_client(run).query(node, remote_volume_operation(volume, list)).await
}
