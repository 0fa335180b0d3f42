//! `db_backup_list`: lists a database's backups, from the remote volumes themselves.

use super::backup_lookup::{self, RemoteVolumeBackups, format_time};
use super::backup_params;
use super::database_lookup::{self, DB_NAME};
use crate::framework::params::params;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::job::declaration::Declaration;
use tiebeam_databases::backup_catalog::DatabaseBackupCatalogEntry;

params! { struct Args<'a> {
    db_name: &'a str = DB_NAME;
    /// those of other databases too
    show_foreign: bool = optional(Bool);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "db_backup_list",
        summary: "List the backups of a database",
        description: "Reads all remote volumes, so it also finds the backups of another cluster. \
            Returns `[{bid, dependencies, error, expire, expired, id, level, path, system, \
            timestamp, ts, usable, usage, volume}]`, oldest first. `error` is true if a page has a \
            wrong checksum. Times are in UTC.",
        params: Args::PARAMS,
        ..backup_params::READ
    },
    run: |run| Box::pin(db_backup_list(run)),
};

async fn db_backup_list(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    let database = database_lookup::find_database(&run.state(), run.params())?;
    let node = backup_lookup::find_online_database_node(&run, &database)?;
    let own_volume = database.config.archive.as_ref().map(|archive| archive.volume.as_str());
    let volumes = backup_lookup::list_backups_per_volume(&run, node, own_volume, None).await?;
    let mut backups = Vec::from_iter(backup_lookup::all_backups(&volumes));
    backups.retain(|(_, one)| one.database == database.name || args.show_foreign);
    backups.sort_by_key(|(_, backup)| (backup.started_s, backup.bid));
    let now_s = run.clock().now().0 / 1_000_000;
    Ok(backups.into_iter().map(|(volume, backup)| describe_backup(volume, backup, now_s)).collect())
}

fn describe_backup(
    volume: &RemoteVolumeBackups,
    backup: &DatabaseBackupCatalogEntry,
    now_s: i64,
) -> Value {
    let to_minute = |seconds: i64| format!("{:.16}", format_time(seconds));
    let needed = volume.listing.dependencies(backup).map(|prior| prior.bid.to_string());
    let dependencies = Vec::from_iter(needed).join(",");
    json!({
        "bid": backup.bid,
        "dependencies": if dependencies.is_empty() { "-" } else { &dependencies },
        "error": backup.has_error,
        "expire": backup.expires_s.map(to_minute).unwrap_or_default(),
        "expired": backup.has_expired(now_s),
        "id": backup_lookup::backup_id(volume.id, backup),
        "level": backup.level,
        "path": backup_lookup::backup_path(backup),
        "system": backup.database,
        "timestamp": to_minute(backup.started_s),
        "ts": backup_lookup::start_time_yyyymmddhhmm(backup),
        "usable": backup.confirmed_us.is_some(),
        "usage": format!("{:.3} GiB", backup.stored_bytes as f64 / f64::from(1 << 30)),
        "volume": volume.name,
    })
}
