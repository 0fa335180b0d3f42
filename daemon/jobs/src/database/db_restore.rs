//! `db_restore`: replaces the data of a stopped database by a backup, or by its state at a time.

use super::backup_lookup::{self, RemoteVolumeBackups};
use super::data_directory_replacement::{self, DatabaseSeedNode};
use super::database_lookup::{self, DB_NAME, TIMEOUT};
use super::{db_set, hold};
use crate::framework::params::params;
use crate::shared::backup_store_lookup::remote_volume_operation;
use crate::shared::data_volume_access::VolumeRequester;
use crate::shared::database_handle::{DatabaseHandle, declined_to_failed};
use crate::{Job, JobError, Run};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tiebeam_core::feature_level;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_databases::archive_history::{ArchiveHistory, Lineage};
use tiebeam_databases::backup_catalog::DatabaseBackupCatalogEntry;
use tiebeam_databases::backup_upgrade_node_requests::{
    DatabaseBackupStoreOperation, DatabaseRecoveryTarget, DatabaseRestoreOptions,
    DatabaseRestoreResult,
};
use tiebeam_databases::config::{self, ResolvedDatabase};
use tiebeam_databases::health::Health;
use tiebeam_databases::node_requests::{InitOptions, NodeOperation};
use tiebeam_proto::RpcError;
use tiebeam_proto::time::Time;

params! { struct Args<'a> {
    db_name: &'a str = DB_NAME;
    /// an id from db_backup_list
    backup_id: Option<&'a str> = mandatory(Line).with_alternative_params(&["time"]);
    /// a time with its zone, such as 2026-11-21T14:01:59+01:00, or latest
    time: Option<&'a str> = optional(Line);
    /// with `time`: the database whose backups are used (default: db_name)
    from: Option<&'a str> = optional(Line);
    /// with `time`: an id from db_backup_list; only the archive of that backup is used
    archive_of: Option<&'a str> = optional(Line);
    /// ConfD's types all do the same
    restore_type: Option<&'a str> = optional(Line);
    /// also if db_stop could not reach every instance, if `latest` lacks the newest commits, or if
    /// the database is held and no instance has data (default: false)
    force: bool = optional(Bool);
    timeout: Option<i64> = TIMEOUT;
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "db_restore",
        summary: "Restore a backup or a point in time into a stopped database",
        effect: "replaces all data of the database {db_name} by those of a backup",
        description: "The backup may be of any database or cluster. The database keeps its name, \
            nodes, parameters and the password of `admin`, and then starts. Each instance keeps \
            its old data directory for 7 days, and a failure leaves it in use. Returns `{until}`, \
            the time of the last commit that was restored.",
        params: Args::PARAMS,
        examples: &[r#"{"db_name": "shop", "time": "2026-11-21T14:01:59+01:00"}"#],
        precheck: |params| restore_target(params).map(drop),
        since_level: feature_level::BACKUPS,
        ..data_directory_replacement::DECLARATION
    },
    run: |run| Box::pin(db_restore(run)),
};

fn restore_target(params: &Params) -> Result<DatabaseRecoveryTarget, RpcError> {
    let args = Args::read(params);
    match args.time {
        None if args.from.is_some() => {
            Err(RpcError::invalid("from", "`backup_id` names its database: leave `from` out"))
        }
        None if args.archive_of.is_some() => {
            Err(RpcError::invalid("archive_of", "it goes with `time`, in place of `backup_id`"))
        }
        None => Ok(DatabaseRecoveryTarget::EndOfBackup),
        Some("latest") => Ok(DatabaseRecoveryTarget::EndOfArchive),
        Some(text) => {
            Time::parse(text).map(|time| DatabaseRecoveryTarget::Time(time.0)).ok_or_else(|| {
                let why = "give a time with its zone, such as 2026-11-21T14:01:59+01:00, or latest";
                RpcError::invalid("time", why)
            })
        }
    }
}

#[derive(Serialize, Deserialize)]
struct DatabaseRestorePlan {
    volume: String,
    backup: DatabaseBackupCatalogEntry,
}

async fn choose_restore_node(
    database: &DatabaseHandle<'_>,
    is_held: bool,
) -> Result<DatabaseSeedNode, JobError> {
    if is_held {
        hold::wait_for_empty_instances(database, Health::has_stopped).await?;
        return DatabaseSeedNode::choose(database, &database.health().await?);
    }
    let health = database_lookup::ensure_initialized_and_not_held(database).await?;
    if health.database.config.running || !Args::read(database.run.params()).force {
        database_lookup::ensure_stopped(&health, "db_restore")?;
    }
    DatabaseSeedNode::choose(database, &health)
}

/// If the database `source` is running in this cluster, makes its primary archive its newest
/// commits, so that the restore can include them. Returns the reason if that fails.
async fn archive_latest_wal(run: &Run, source: &str) -> Result<Option<String>, JobError> {
    let Some(source) = config::database(&run.state(), source) else { return Ok(None) };
    let find_primary = async {
        let health = DatabaseHandle::new(run, &source).health().await?;
        Ok(health.database.active_wal_archive().and(health.primary()).map(|(node, _)| node))
    };
    let Some(primary) = run.memoize_across_reruns("source", find_primary).await? else {
        return Ok(None);
    };
    let commit = NodeOperation::ArchiveCommit((&source).into());
    match VolumeRequester::for_database(run, &source).run_command("commit", primary, commit).await {
        Err(JobError::Failed(why)) => Ok(Some(why)),
        result => result.map(|()| None),
    }
}

/// The reason why the archive of `backup` may lack the newest commits of the database.
async fn describe_missing_commits(
    run: &Run,
    database: &ResolvedDatabase,
    backup: &DatabaseBackupCatalogEntry,
) -> Result<Option<String>, JobError> {
    if database.config.archive.as_ref().is_some_and(|own| own.name != backup.archive) {
        return Ok(Some("the newest archive has no usable backup".to_owned()));
    }
    let unarchived = DatabaseHandle::new(run, database).health().await?;
    let unarchived = unarchived.describe_unarchived_commits();
    let unarchived = unarchived.map(|why| format!("{why}, which db_start would mend"));
    Ok(database.describe_archive_end().or(unarchived))
}

/// The backups of the database `source`. Another cluster may have stored backups under the same
/// name. If any backup has the id of this cluster's database `own`, only such backups count.
fn history_of_source<'a>(
    run: &Run,
    volumes: &'a [RemoteVolumeBackups],
    source: &str,
    own: Option<&ResolvedDatabase>,
) -> Result<ArchiveHistory<'a>, JobError> {
    let mut backups = Vec::from_iter(backup_lookup::all_backups(volumes).map(|(_, it)| it));
    backups.retain(|backup| backup.database == source && backup.confirmed_us.is_some());
    if let Some(id) = Args::read(run.params()).archive_of {
        let (_, named) = backup_lookup::find_backup(&backup_lookup::index_by_path(volumes), id)?;
        backups.retain(|backup| backup.archive == named.archive);
        if backups.is_empty() {
            let text = format!("`archive_of` names a backup of {}: give `from`", named.database);
            return Err(JobError::Declined(text));
        }
        return Ok(ArchiveHistory::new(backups.into_iter(), &Lineage::default()));
    }
    let own = own.filter(|own| backups.iter().any(|backup| backup.database_id == own.config.id));
    backups.retain(|backup| own.is_none_or(|own| backup.database_id == own.config.id));
    let Some(first) = backups.first() else {
        return Err(JobError::Declined(format!(
            "no remote volume has a backup of {source}: db_backup_list show_foreign: true lists all"
        )));
    };
    if backups.iter().any(|backup| backup.database_id != first.database_id) {
        return Err(JobError::Declined(format!(
            "the backups are of several databases with the name {source}: give `backup_id`"
        )));
    }
    let lineage = own.map(|own| Lineage::of(&run.state(), own)).unwrap_or_default();
    let history = ArchiveHistory::new(backups.into_iter(), &lineage);
    for archive in history.foreign_archives() {
        run.warn(format!(
            "the archive {archive} is passed over, because another cluster wrote it, as in a \
             drill. `backup_id` restores its backups"
        ));
    }
    Ok(history)
}

fn refuse(history: &ArchiveHistory<'_>, source: &str, cause: &str) -> JobError {
    let ranges = history.restorable_ranges_us().into_iter().map(|(from, until)| {
        format!("from {} to {}", Time(from).to_rfc3339(), Time(until).to_rfc3339())
    });
    let ranges = Vec::from_iter(ranges).join(", and ");
    JobError::Declined(format!("{cause}: {source} can be restored {ranges}"))
}

/// Only a person knows whether a later archive is that of a recovery or of a drill.
fn refuse_rivals(
    volumes: &[RemoteVolumeBackups],
    rivals: &[&DatabaseBackupCatalogEntry],
) -> Result<(), JobError> {
    if rivals.is_empty() {
        return Ok(());
    }
    let described = rivals.iter().filter_map(|rival| {
        let (volume, _) = backup_lookup::all_backups(volumes).find(|(_, it)| it == rival)?;
        let id = backup_lookup::backup_id(volume.id, rival);
        let (_, until) = rival.restorable_range_us()?;
        Some(format!("{id:?} has commits until {}", Time(until).to_rfc3339()))
    });
    let described = Vec::from_iter(described).join(", and that of ");
    Err(JobError::Declined(format!(
        "a restored cluster has begun a later archive, in a drill or in a recovery. The archive of \
         the backup {described}. Repeat the call with --archive-of and the id of the right one, or \
         delete the other backups"
    )))
}

/// `unsent` is the reason why the running source could not archive its newest commits.
async fn choose_backup<'a>(
    run: &Run,
    volumes: &'a [RemoteVolumeBackups],
    source: &str,
    unsent: Option<String>,
) -> Result<&'a DatabaseBackupCatalogEntry, JobError> {
    let own = config::database(&run.state(), source);
    let history = history_of_source(run, volumes, source, own.as_ref())?;
    let refusal = |cause: &str| refuse(&history, source, cause);
    let target = restore_target(run.params())?;
    let is_latest = target == DatabaseRecoveryTarget::EndOfArchive;
    let cause = if is_latest {
        "the newest WAL lies beyond a gap"
    } else {
        "`time` is outside the archive"
    };
    let backup = history.choose(target).ok_or_else(|| refusal(cause))?;
    refuse_rivals(volumes, &history.rivals_of(backup))?;
    if !is_latest {
        return Ok(backup);
    }
    // The State of a held database is older than its archives.
    let Some(own) = own.filter(|own| !own.is_held_after_recovery()) else { return Ok(backup) };
    let Some(why) = describe_missing_commits(run, &own, backup).await?.or(unsent) else {
        return Ok(backup);
    };
    let loss = format!("the newest commits of {source} may be missing, because {why}");
    // No time reaches an archive's last commit, because PostgreSQL looks for a later one.
    if !Args::read(run.params()).force {
        return Err(refusal(&format!("{loss}. Accept that by `force: true`, or give a time")));
    }
    run.warn(loss);
    Ok(backup)
}

async fn plan_restore(
    run: &Run,
    node: u32,
    source: &str,
    unsent: Option<String>,
) -> Result<DatabaseRestorePlan, JobError> {
    let state = run.state();
    let id = Args::read(run.params()).backup_id;
    let own_archive = config::database(&state, source).and_then(|own| own.config.archive);
    let needed = own_archive.as_ref().filter(|_| id.is_none()).map(|archive| &*archive.volume);
    let with_wal_of = id.is_none().then_some(source);
    let volumes = backup_lookup::list_backups_per_volume(run, node, needed, with_wal_of).await?;
    let (volume, backup) = match id {
        Some(id) => backup_lookup::find_backup(&backup_lookup::index_by_path(&volumes), id)?,
        None => {
            let chosen = choose_backup(run, &volumes, source, unsent).await?;
            let mut all = backup_lookup::all_backups(&volumes);
            all.find(|(_, backup)| *backup == chosen).expect("it was chosen from these")
        }
    };
    if backup.confirmed_us.is_none() {
        return Err(JobError::Declined("this backup did not finish, and is not usable".to_owned()));
    }
    let database = database_lookup::find_database(&state, run.params())?;
    let requester = VolumeRequester::for_database(run, &database);
    data_directory_replacement::check_version_and_disk_space(
        &requester,
        &database,
        backup.version,
        backup.data_bytes,
    )
    .await?;
    if backup.version != database.config.version {
        let nodes = database.config.all_configured_nodes();
        let libraries = database.config.libraries();
        super::node_capacity_checks::check_libraries(
            &requester,
            &nodes,
            backup.version,
            &libraries,
        )
        .await?;
    }
    Ok(DatabaseRestorePlan { volume: volume.name.clone(), backup: backup.clone() })
}

async fn db_restore(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    let database = database_lookup::database_handle_from_params(&run)?;
    let resolved = database_lookup::find_database(&run.state(), run.params())?;
    let target = restore_target(run.params())?;
    let source = args.from.unwrap_or(&database.name);
    let is_held = hold::prepare_restore(&database, &resolved).await?;
    let seed = run.memoize_across_reruns("node", choose_restore_node(&database, is_held)).await?;
    let unsent = match target {
        DatabaseRecoveryTarget::EndOfBackup => None,
        _ => archive_latest_wal(&run, source).await?,
    };
    let DatabaseRestorePlan { volume, backup } =
        run.memoize_across_reruns("plan", plan_restore(&run, seed.node, source, unsent)).await?;
    if backup.has_error {
        run.warn("this backup has pages with a wrong checksum: db_backup_list shows `error`");
    }
    let restore = DatabaseBackupStoreOperation::Restore(DatabaseRestoreOptions {
        seed: InitOptions::for_database(&resolved, run.job_id(), backup.version),
        archive: backup.archive,
        label: backup.label,
        is_of_namesake: backup.database == resolved.name
            && backup.database_id != resolved.config.id,
        source: backup.database,
        target,
    });
    let requester = VolumeRequester::for_database(&run, &resolved);
    let restore = remote_volume_operation(&volume, restore);
    let output = requester.run_command_for_output("restore", seed.node, restore).await?;
    let restored: DatabaseRestoreResult = backup_lookup::parse_command_output(&output)?;
    if is_held {
        // A node may have joined with its data while the backup was read.
        let check = hold::wait_for_empty_instances(&database, |_, _| true);
        run.memoize_across_reruns("still-empty", check).await.map_err(declined_to_failed)?;
    }
    seed.switch_to_new_data_directory(&database, restored.timeline, backup.version).await?;
    let start = json!({"set": {"running": true, "stop_immediately": null}});
    db_set::run_db_set_job(&database, "start", start).await.map_err(declined_to_failed)?;
    let health = database.wait_for_new_primary().await?;
    database_lookup::warn_about_offline_nodes(&run, &health);
    let end_of_backup = || backup.confirmed_us.map(|time_us| Time(time_us).to_rfc3339());
    Ok(json!({"until": restored.last_commit.or_else(end_of_backup)}))
}
