//! `db_backups_delete` and `db_backup_change_expiration`: remove backups, or change how long they
//! are kept.

use super::backup_lookup::{self, RemoteVolumeBackups, backup_path};
use super::backup_params::{self, VOLUME_ID, VOLUME_NAME, resolve_backup_volume};
use super::database_lookup::{self, DB_NAME};
use crate::framework::params::{Strings, params};
use crate::shared::backup_store_lookup::{SECTION, backup_store_client, remote_volume_operation};
use crate::{Job, JobError, Run};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use tiebeam_core::job::declaration::Declaration;
use tiebeam_core::saved_plan_targets::JobTargets;
use tiebeam_databases::backup_catalog::DatabaseBackupCatalogEntry;
use tiebeam_databases::backup_upgrade_node_requests::DatabaseBackupStoreOperation;
use tiebeam_databases::config;

params! { struct DeleteArgs<'a> {
    db_name: &'a str = DB_NAME;
    /// the ids from db_backup_list
    backup_list: Strings<'a> = mandatory(Lines);
    /// also those of an earlier or another cluster's database of this name
    force: bool = optional(Bool);
}}

pub(crate) static DELETE: Job = Job {
    declaration: Declaration {
        name: "db_backups_delete",
        summary: "Delete backups of a database",
        effect: "deletes these backups of {db_name} for good: {backup_list}",
        description: "Also removes the WAL that only they need. This cannot be undone. The job is \
            declined for a backup that another one builds on, and for the last backup of the \
            archive that is in use.",
        params: DeleteArgs::PARAMS,
        examples: &[r#"{"db_name": "shop",
            "backup_list": ["10000 shop/id_7/level_0/node_0/backup_202611210200 shop"]}"#],
        ..backup_params::ACT
    },
    run: |run| Box::pin(async move { run_backup_store_plan(&run, plan_deletion(&run)).await }),
};

params! { struct ChangeExpirationArgs<'a> {
    backup_volume_name: Option<&'a str> = VOLUME_NAME;
    backup_volume_id: Option<i64> = VOLUME_ID;
    /// the start of the backups' `path`, such as shop/id_7/level_0
    backup_files: &'a str = mandatory(Line);
    /// a time in UTC such as 2027-05-14 05:00:00, a duration, or empty for never
    expire_time: &'a str = mandatory(IntOrLine);
}}

pub(crate) static CHANGE_EXPIRATION: Job = Job {
    declaration: Declaration {
        name: "db_backup_change_expiration",
        summary: "Change when backups expire",
        effect: "replaces the expiry of the backups below {backup_files}",
        description: "A backup that has expired is removed by the database's next backup.",
        params: ChangeExpirationArgs::PARAMS,
        examples: &[r#"{"backup_volume_name": "depot", "backup_files": "shop/id_7/level_0",
            "expire_time": "2027-05-14 05:00:00"}"#],
        locks: |_, params| {
            let files = ChangeExpirationArgs::read(params).backup_files;
            vec![backup_params::backups_lock(files.split('/').next().unwrap_or_default())]
        },
        precheck: backup_params::check_expiry_params,
        state_check: |state, _, params| resolve_backup_volume(state, params).map(drop),
        targets: |state, _, params| {
            let (volume, _) = resolve_backup_volume(state, params)?;
            Ok(JobTargets::default().with_config_dependency(state, &[SECTION, &volume]))
        },
        ..backup_params::ACT
    },
    run: |run| {
        Box::pin(async move { run_backup_store_plan(&run, plan_backup_expiry_change(&run)).await })
    },
};

/// The backup store operations that a job will run, each with the name of its remote volume, and
/// the node that runs them.
#[derive(Serialize, Deserialize)]
struct BackupStoreOperationPlan {
    node: u32,
    requests: Vec<(String, DatabaseBackupStoreOperation)>,
}

async fn run_backup_store_plan(
    run: &Run,
    decide: impl Future<Output = Result<BackupStoreOperationPlan, JobError>>,
) -> Result<Value, JobError> {
    let plan = run.memoize_across_reruns("plan", decide).await?;
    for (number, (volume, request)) in plan.requests.into_iter().enumerate() {
        let operation = remote_volume_operation(&volume, request);
        backup_store_client(run)
            .run_command(&format!("store-{number}"), plan.node, operation)
            .await?;
    }
    Ok(Value::Null)
}

/// Declines deleting the backups in `chosen`, which belong to one WAL archive, if a remaining
/// backup depends on one of them. Also declines if an archive that is in use would have no usable
/// backup left.
fn check_backups_deletable(
    run: &Run,
    volume: &RemoteVolumeBackups,
    chosen: &[&DatabaseBackupCatalogEntry],
) -> Result<(), JobError> {
    let Some(archive) = chosen.first().map(|backup| &backup.archive) else { return Ok(()) };
    let in_archive = volume.listing.backups.iter().filter(|backup| backup.archive == *archive);
    let chosen = BTreeMap::from_iter(chosen.iter().map(|backup| (&backup.label, *backup)));
    let kept = Vec::from_iter(in_archive.filter(|backup| !chosen.contains_key(&backup.label)));
    for backup in &kept {
        if let Some(needed) = backup.prior.as_ref().and_then(|prior| chosen.get(prior).copied()) {
            let [needed, backup] = [needed, backup].map(backup_path);
            return Err(JobError::Declined(format!("{backup} builds on {needed}: delete both")));
        }
    }
    let mut databases = config::databases(&run.state()).into_values();
    let is_in_use =
        databases.any(|one| one.active_wal_archive().is_some_and(|own| own.name == *archive));
    if is_in_use && !kept.iter().any(|backup| backup.confirmed_us.is_some()) {
        let why = "the archive that is in use would have no full backup: make a new one first";
        return Err(JobError::Declined(why.to_owned()));
    }
    let is_good = |one: &&DatabaseBackupCatalogEntry| one.confirmed_us.is_some() && !one.has_error;
    if is_in_use && chosen.values().any(is_good) && !kept.iter().any(is_good) {
        let why = "only backups with wrong checksums would be left: make a good one first";
        return Err(JobError::Declined(why.to_owned()));
    }
    Ok(())
}

async fn plan_deletion(run: &Run) -> Result<BackupStoreOperationPlan, JobError> {
    let args = DeleteArgs::read(run.params());
    let database = database_lookup::find_database(&run.state(), run.params())?;
    let node = backup_lookup::find_online_database_node(run, &database)?;
    let volumes = backup_lookup::list_backups_per_volume(run, node, None, None).await?;
    let by_path = backup_lookup::index_by_path(&volumes);
    let mut by_archive = BTreeMap::new();
    for id in args.backup_list.to_vec() {
        let (volume, backup) = backup_lookup::find_backup(&by_path, &id)?;
        if backup.database != database.name {
            let why = format!("{id} is a backup of {}, not of {}", backup.database, database.name);
            return Err(JobError::Declined(why));
        }
        if backup.database_id != database.config.id && !args.force {
            return Err(JobError::Declined(format!(
                "{id} is of another database of this name, which may still use it: give force"
            )));
        }
        let key = (&volume.name, &backup.archive);
        by_archive.entry(key).or_insert((volume, Vec::new())).1.push(backup);
    }
    let mut requests = Vec::new();
    for ((name, archive), (volume, chosen)) in by_archive {
        check_backups_deletable(run, volume, &chosen)?;
        let labels = chosen.iter().map(|backup| backup.label.clone()).collect();
        requests.push((
            name.clone(),
            DatabaseBackupStoreOperation::Remove { archive: archive.clone(), labels },
        ));
    }
    Ok(BackupStoreOperationPlan { node, requests })
}

async fn plan_backup_expiry_change(run: &Run) -> Result<BackupStoreOperationPlan, JobError> {
    let node = crate::shared::backup_store_lookup::choose_pgbackrest_node(run);
    let volume = resolve_backup_volume(&run.state(), run.params())?;
    let volume = backup_lookup::list_backups_on_volume(run, node, volume, None).await?;
    let expires_s = backup_params::parse_expiry_s(
        run.params(),
        ChangeExpirationArgs::expire_time,
        run.clock().now(),
    )?;
    let files = ChangeExpirationArgs::read(run.params()).backup_files.trim_end_matches('/');
    let is_named = |one: &&DatabaseBackupCatalogEntry| {
        format!("{}/", backup_path(one)).starts_with(&format!("{files}/"))
    };
    let request = |backup: &DatabaseBackupCatalogEntry| {
        let archive = backup.archive.clone();
        let label = backup.label.clone();
        (volume.name.clone(), DatabaseBackupStoreOperation::SetExpiry { archive, label, expires_s })
    };
    let requests = Vec::from_iter(volume.listing.backups.iter().filter(is_named).map(request));
    if requests.is_empty() {
        let why =
            format!("no backup's path begins with {files:.200}: db_backup_list has the paths");
        return Err(JobError::Declined(why));
    }
    Ok(BackupStoreOperationPlan { node, requests })
}
