//! `db_backup_start`: backs a running database up. The first backup begins its WAL archive.

use super::backup_params::{self, EXPIRE, LEVEL, VOLUME_ID, VOLUME_NAME, resolve_backup_volume};
use super::backup_schedule_jobs::backup_schedules;
use super::database_lookup::{self, DB_NAME};
use super::{backup_lookup, db_set, rolling_restart};
use crate::framework::params::params;
use crate::shared::backup_store_lookup::{list_stored_backups, remote_volume_operation};
use crate::shared::data_volume_access::{VolumeRequester, is_online};
use crate::shared::database_handle::{DatabaseHandle, declined_to_failed};
use crate::{Job, JobError, Run};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_core::job::live::parse_job_id;
use tiebeam_databases::archive_history::Lineage;
use tiebeam_databases::backup_catalog::DatabaseBackupCatalogEntry;
use tiebeam_databases::backup_upgrade_node_requests::{
    DatabaseBackupOptions, DatabaseBackupStoreOperation,
};
use tiebeam_databases::config::{BackupDamage, ResolvedDatabase};
use tiebeam_databases::wal_archive_state::{WalArchiveConfig, backed_up_since_recovery};
use tiebeam_proto::record::Mode;
use tiebeam_proto::time::Time;

params! { struct Args<'a> {
    db_name: &'a str = DB_NAME;
    backup_volume_name: Option<&'a str> = VOLUME_NAME;
    backup_volume_id: Option<i64> = VOLUME_ID;
    level: Option<i64> = LEVEL;
    expire: Option<&'a str> = EXPIRE.with_alternative_params(&["expire_time"]);
    /// the same as `expire`
    expire_time: Option<&'a str> = optional(IntOrLine);
    /// as in the master's own backups: remove no expired one, and take the lifetime of the last
    /// full one in place of `expire` (default: false)
    renew: bool = optional(Bool);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "db_backup_start",
        summary: "Back a running database up to a remote volume",
        description: "The first backup is full, and from then on the database archives its WAL to \
            that volume. The job then removes the backups that have expired and are not needed. \
            The newest backup without damage always stays. Returns `{id}` when the backup is done.",
        params: Args::PARAMS,
        examples: &[
            r#"{"db_name": "shop", "backup_volume_name": "depot", "level": 0, "expire": "2w"}"#,
        ],
        precheck: backup_params::check_expiry_syntax,
        state_check: |state, _, params| {
            database_lookup::find_database(state, params)?;
            resolve_backup_volume(state, params).map(drop)
        },
        // It writes to its store, and data on a disk that runs short needs a backup most.
        runs_on_full_disk: true,
        ..backup_params::ACT
    },
    run: |run| Box::pin(db_backup_start(run)),
};

/// The key under which the job memoizes its [`DatabaseBackupPlan`].
pub(super) const PLAN_KEY: &str = "plan";

#[derive(Serialize, Deserialize)]
pub(super) struct DatabaseBackupPlan {
    pub primary: u32,
    pub options: DatabaseBackupOptions,
    archive: WalArchiveConfig,
    is_new_archive: bool,
}

/// A stored schedule with a doubtful expiry must go on, so its backups stay for ever.
fn expiry_s(run: &Run, now: Time) -> Result<Option<i64>, JobError> {
    let params = run.params();
    if let Err(error) = backup_params::check_expiry_unit(params) {
        if run.environment().own_job().is_none_or(|job| job.record.mode != Mode::Scheduled) {
            return Err(JobError::Declined(error.with_hint()));
        }
        run.warn(format!("this backup never expires: {}", error.with_hint()));
        return Ok(None);
    }
    let field = if Args::read(params).expire.is_some() { Args::expire } else { Args::expire_time };
    Ok(backup_params::parse_expiry_s(params, field, now)?)
}

/// A backup that never expires would keep all later WAL. So in a new store, where there is no last
/// backup, a schedule gives the lifetime.
async fn inherited_expiry_s(
    run: &Run,
    database: &ResolvedDatabase,
    node: u32,
    volume: &str,
) -> Result<Option<i64>, JobError> {
    let listing = list_stored_backups(run, node, volume, None).await?.map_err(JobError::Failed)?;
    let mut full = listing.backups;
    full.retain(|it| it.database_id == database.config.id && it.level == 0);
    let own = database.config.archive.as_ref().map(|archive| &archive.name);
    let now = run.clock().now();
    if let Some(last) = full.iter().max_by_key(|it| own == Some(&it.archive)) {
        return Ok(last.expires_s.map(|end_s| now.0 / 1_000_000 + (end_s - last.started_s).max(0)));
    }
    let schedules = backup_schedules(&run.state(), &database.name).into_values();
    let expiry_s = |params: Params| {
        backup_params::check_expiry_unit(&params).ok()?;
        backup_params::parse_expiry_s(&params, EXPIRE, now).ok()?
    };
    Ok(schedules.filter_map(|schedule| expiry_s(schedule.params_without_secrets())).max())
}

async fn plan_backup(database: &DatabaseHandle<'_>) -> Result<DatabaseBackupPlan, JobError> {
    let run = database.run;
    let health = database_lookup::ensure_initialized_and_not_held(database).await?;
    let primary = database_lookup::require_running_primary(database, &health)?;
    let resolved = &health.database;
    let state = resolved.failover.clone().unwrap_or_default();
    let (volume, _) = resolve_backup_volume(&run.state(), run.params())?;
    let in_use = resolved.active_wal_archive().filter(|archive| archive.volume == volume).cloned();
    let is_new_archive = in_use.is_none();
    let archive = in_use.unwrap_or_else(|| {
        let random = run.secrets().derive("WAL archive", &database.id).hash;
        let name = format!("{}-{random:.12}", database.name);
        let previous_backup_end_s = resolved.config.backup_end_s;
        WalArchiveConfig {
            volume,
            name,
            base: state.base,
            previous_backup_end_s,
            ended: None,
            is_given_up: false,
        }
    });
    let now = run.clock().now();
    let expires_s = match Args::read(run.params()).renew {
        true => inherited_expiry_s(run, resolved, primary, &archive.volume).await?,
        false => expiry_s(run, now)?,
    };
    // A wrong clock must cause no deletion. Nor must a drill, whose new archive does not overlap
    // that of its original yet.
    let keeps_expired = Args::read(run.params()).renew
        || run.clock().suspect_offset_us().is_some()
        || !backed_up_since_recovery(&run.state(), resolved);
    let options = DatabaseBackupOptions {
        instance: resolved.into(),
        archive: archive.name.clone(),
        database: database.name.clone(),
        database_id: database.id.clone(),
        epoch: state.epoch,
        bid: parse_job_id(&run.job_id()).map_or(0, |(_, sequence)| sequence),
        level: Args::read(run.params()).level.and_then(|level| level.try_into().ok()).unwrap_or(0),
        expires_s,
        // At the time 0, no backup counts as expired.
        now_s: if keeps_expired { 0 } else { now.0 / 1_000_000 },
        lineage: Lineage {
            archive: Some(archive.name.clone()),
            is_archiving: true,
            ..Lineage::of(&run.state(), resolved)
        },
    };
    Ok(DatabaseBackupPlan { primary, options, archive, is_new_archive })
}

/// Checks that every online standby can see the new WAL archive on the remote volume. A standby
/// must write to that archive if it becomes the primary.
async fn check_standbys_reach_wal_archive(
    run: &Run,
    database: &ResolvedDatabase,
    plan: &DatabaseBackupPlan,
) -> Result<(), JobError> {
    let WalArchiveConfig { volume, name, .. } = &plan.archive;
    let others = database.config.active.iter().filter(|node| **node != plan.primary);
    for node in others.filter(|node| is_online(run, **node)) {
        let why = match list_stored_backups(run, *node, volume, None).await? {
            Ok(listing) if listing.archives.contains(name) => continue,
            Ok(_) => "it must be one shared directory on all nodes".to_owned(),
            Err(why) => why,
        };
        let node = run.state().node_name(*node);
        return Err(JobError::Declined(format!(
            "{node} does not see the archive in {volume}: {why}"
        )));
    }
    Ok(())
}

async fn start_wal_archiving(
    database: &DatabaseHandle<'_>,
    resolved: &ResolvedDatabase,
    plan: &DatabaseBackupPlan,
) -> Result<(), JobError> {
    let run = database.run;
    let archive = &plan.archive;
    let instance = plan.options.instance.clone();
    let create =
        DatabaseBackupStoreOperation::CreateArchive { instance, archive: archive.name.clone() };
    let create = remote_volume_operation(&archive.volume, create);
    VolumeRequester::for_database(run, resolved)
        .run_command("archive", plan.primary, create)
        .await?;
    run.memoize_across_reruns("shared", check_standbys_reach_wal_archive(run, resolved, plan))
        .await?;
    if let Some(old) = resolved.active_wal_archive() {
        run.warn(format!(
            "the WAL goes to {} now, and no longer to {}",
            archive.volume, old.volume
        ));
    }
    // An archive that begins after a stop would hide the last one from `latest`.
    let change = json!({"set": {"archive": archive}, "expect": {"running": true}});
    db_set::run_db_set_job(database, "archive", change).await?;
    rolling_restart::wait_for_config_reload(database).await.map(drop).map_err(declined_to_failed)
}

async fn db_backup_start(run: Run) -> Result<Value, JobError> {
    let database = database_lookup::database_handle_from_params(&run)?;
    let resolved = database_lookup::find_database(&run.state(), run.params())?;
    let (volume, volume_id) = resolve_backup_volume(&run.state(), run.params())?;
    let plan = run.memoize_across_reruns(PLAN_KEY, plan_backup(&database)).await?;
    if plan.is_new_archive {
        start_wal_archiving(&database, &resolved, &plan).await?;
    }
    let operation = remote_volume_operation(
        &volume,
        DatabaseBackupStoreOperation::Backup(plan.options.clone()),
    );
    let requester = VolumeRequester::for_database(&run, &resolved);
    let output = requester.run_command_for_output("backup", plan.primary, operation).await?;
    let backup: DatabaseBackupCatalogEntry = backup_lookup::parse_command_output(&output)?;
    if backup.level != plan.options.level {
        run.warn("the backup is a full one, because there was none to build on");
    }
    let ended_s = backup.confirmed_us.map(|time_us| time_us / 1_000_000);
    let files = backup.damaged_files.clone();
    let damage = backup.has_error.then_some(BackupDamage { end_s: ended_s, files });
    damage.iter().for_each(|damage| run.warn(damage.describe()));
    let ended = json!({"set": {"backup_end_s": ended_s, "backup_damage": damage}});
    db_set::run_db_set_job(&database, "ended", ended).await?;
    Ok(json!({"id": backup_lookup::backup_id(volume_id, &backup)}))
}
