//! Finds backups on the remote volumes, and formats their ids and paths like the legacy ConfD
//! daemon.

use crate::shared::backup_store_lookup::{can_hold_backups, list_stored_backups, remote_volumes};
use crate::shared::data_volume_access::is_online;
use crate::{JobError, Run};
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use tiebeam_databases::backup_catalog::{DatabaseBackupCatalogEntry, DatabaseBackupListing};
use tiebeam_databases::config::ResolvedDatabase;
use tiebeam_proto::time::Time;

/// The backups on one remote volume.
pub(super) struct RemoteVolumeBackups {
    pub name: String,
    pub id: u32,
    pub listing: DatabaseBackupListing,
}

/// A time in UTC to the second, such as `2026-11-21 02:00:00`.
pub(super) fn format_time(seconds: i64) -> String {
    format!("{:.19}", Time(seconds.saturating_mul(1_000_000)).to_rfc3339()).replace('T', " ")
}

/// The minute at which a backup began, such as `202611210200`.
pub(super) fn start_time_yyyymmddhhmm(backup: &DatabaseBackupCatalogEntry) -> String {
    format_time(backup.started_s).chars().filter(char::is_ascii_digit).take(12).collect()
}

pub(super) fn backup_path(backup: &DatabaseBackupCatalogEntry) -> String {
    let DatabaseBackupCatalogEntry { database, bid, level, .. } = backup;
    format!("{database}/id_{bid}/level_{level}/node_0/backup_{}", start_time_yyyymmddhhmm(backup))
}

pub(super) fn backup_id(volume_id: u32, backup: &DatabaseBackupCatalogEntry) -> String {
    format!("{volume_id} {} {}", backup_path(backup), backup.database)
}

/// An online node of the database.
pub(super) fn find_online_database_node(
    run: &Run,
    database: &ResolvedDatabase,
) -> Result<u32, JobError> {
    let node =
        database.config.all_configured_nodes().into_iter().find(|node| is_online(run, *node));
    node.ok_or_else(|| JobError::Declined(format!("no node of {} is online", database.name)))
}

/// Asks `node` to list the backups on one remote volume. Fails if the node cannot read the volume.
pub(super) async fn list_backups_on_volume(
    run: &Run,
    node: u32,
    (name, id): (String, u32),
    with_wal_of: Option<&str>,
) -> Result<RemoteVolumeBackups, JobError> {
    let listing = list_stored_backups(run, node, &name, with_wal_of).await?.map_err(|why| {
        JobError::Failed(format!("{} cannot read {name}: {why}", run.state().node_name(node)))
    })?;
    listing.errors.iter().for_each(|error| run.warn(format!("{name}: {error}")));
    Ok(RemoteVolumeBackups { name, id, listing })
}

/// Lists the backups on all remote volumes. An unreadable volume causes only a warning, unless it
/// is the volume named in `needed` or the only volume.
pub(super) async fn list_backups_per_volume(
    run: &Run,
    node: u32,
    needed: Option<&str>,
    with_wal_of: Option<&str>,
) -> Result<Vec<RemoteVolumeBackups>, JobError> {
    let mut volumes = remote_volumes(&run.state());
    volumes.retain(|_, volume| can_hold_backups(volume));
    let lists = volumes.iter().map(|(name, volume)| {
        list_backups_on_volume(run, node, (name.clone(), volume.id), with_wal_of)
    });
    let mut listings = Vec::new();
    for (name, result) in volumes.keys().zip(join_all(lists).await) {
        match result {
            Err(JobError::Failed(why)) if needed != Some(name) && volumes.len() > 1 => {
                run.warn(why)
            }
            result => listings.push(result?),
        }
    }
    Ok(listings)
}

pub(super) fn all_backups(
    volumes: &[RemoteVolumeBackups],
) -> impl Iterator<Item = (&RemoteVolumeBackups, &DatabaseBackupCatalogEntry)> {
    volumes.iter().flat_map(|own| own.listing.backups.iter().map(move |backup| (own, backup)))
}

/// Parses the JSON in the last line of a command's output.
pub(super) fn parse_command_output<T: DeserializeOwned>(output: &str) -> Result<T, JobError> {
    serde_json::from_str(output.lines().last().unwrap_or_default())
        .map_err(|error| JobError::Failed(format!("the command's result cannot be read: {error}")))
}

type BackupsByPath<'a> =
    BTreeMap<String, Vec<(&'a RemoteVolumeBackups, &'a DatabaseBackupCatalogEntry)>>;

pub(super) fn index_by_path(volumes: &[RemoteVolumeBackups]) -> BackupsByPath<'_> {
    let mut by_path = BackupsByPath::new();
    for (volume, backup) in all_backups(volumes) {
        by_path.entry(backup_path(backup)).or_default().push((volume, backup));
    }
    by_path
}

/// Finds the backup with this id, which contains a remote volume's id and the backup's path. Only
/// the path must match, because the backup's id may come from another cluster that numbers its
/// volumes differently. The volume's id decides only if several volumes have that path.
pub(super) fn find_backup<'a>(
    backups: &BackupsByPath<'a>,
    id: &str,
) -> Result<(&'a RemoteVolumeBackups, &'a DatabaseBackupCatalogEntry), JobError> {
    let words = Vec::from_iter(id.split_whitespace());
    let named = words.iter().filter_map(|word| backups.get(*word)).flatten().copied();
    let found =
        named.max_by_key(|(volume, _)| words.first() == Some(&volume.id.to_string().as_str()));
    found.ok_or_else(|| {
        JobError::Declined(format!("there is no backup {id:.200}: db_backup_list has the ids"))
    })
}
