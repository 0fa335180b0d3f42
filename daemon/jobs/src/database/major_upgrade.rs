//! `db_configure` with `version`: upgrades a stopped database to a newer PostgreSQL.

use super::data_directory_replacement::{self, DatabaseSeedNode};
use super::{database_lookup, db_configure};
use crate::shared::data_volume_access::VolumeRequester;
use crate::shared::database_handle::DatabaseHandle;
use crate::{JobError, Run};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tiebeam_core::job::declaration::Params;
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_databases::backup_upgrade_node_requests::{PgUpgradeCheckResult, PgUpgradeOptions};
use tiebeam_databases::config::{ResolvedDatabase, directories_lock_path};
use tiebeam_databases::health::Health;
use tiebeam_databases::node_requests::{InitOptions, NodeOperation, VERSION_MIN};
use tiebeam_databases::size_units::format_size;
use tiebeam_proto::RpcError;

/// The version to upgrade to, if the job has one.
pub(super) fn version_param(params: &Params) -> Result<Option<u32>, RpcError> {
    let Some(text) = db_configure::Args::read(params).version else { return Ok(None) };
    let is_beside =
        |name: &&String| !["db_name", "version", "timeout", "force"].contains(&name.as_str());
    if let Some(other) = params.keys().find(is_beside) {
        return Err(RpcError::invalid("version", format!("change `{other}` by a call of its own")));
    }
    let version = text.parse().ok().filter(|version| *version >= VERSION_MIN);
    let wrong = || RpcError::invalid("version", "give a major version of PostgreSQL, such as 17");
    version.map(Some).ok_or_else(wrong)
}

fn upgrade_options(run: &Run, database: &ResolvedDatabase, version: u32) -> PgUpgradeOptions {
    let seed = InitOptions::for_database(database, run.job_id(), version);
    PgUpgradeOptions { instance: database.into(), seed }
}

/// Checks the upgrade on the node of the most recent primary, and returns that node with the result
/// of `pg_upgrade --check`. The database may be running.
async fn run_upgrade_prechecks(
    run: &Run,
    health: &Health,
    version: u32,
) -> Result<(DatabaseSeedNode, PgUpgradeCheckResult), JobError> {
    let database = &health.database;
    let state = database.failover.clone().unwrap_or_default();
    let requester = VolumeRequester::for_database(run, database);
    data_directory_replacement::check_version_and_disk_space(&requester, database, version, 0)
        .await?;
    let nodes = database.config.all_configured_nodes();
    let libraries = database.config.libraries();
    super::node_capacity_checks::check_libraries(&requester, &nodes, version, &libraries).await?;
    let parameters = database.config.parameters.clone();
    let check = NodeOperation::CheckParameters { version, parameters };
    let refused: BTreeMap<String, String> = requester.query(state.last, check).await?;
    if let Some((name, error)) = refused.first_key_value() {
        let why = format!("PostgreSQL {version}: {error}; remove {name} by `params_delete`");
        return Err(JobError::Declined(why));
    }
    let check = NodeOperation::CheckUpgrade(upgrade_options(run, database, version));
    let checked: PgUpgradeCheckResult = requester.query(state.last, check).await?;
    if let (Some(why), Some(_)) = (&checked.backup_obstacle, database.wanted_wal_archive()) {
        return Err(JobError::Declined(format!("no backup would work after the upgrade: {why}")));
    }
    data_directory_replacement::check_version_and_disk_space(
        &requester,
        database,
        version,
        checked.needed_bytes,
    )
    .await?;
    Ok((DatabaseSeedNode { epoch: state.epoch, node: state.last }, checked))
}

async fn plan_upgrade(
    database: &DatabaseHandle<'_>,
    version: u32,
) -> Result<(DatabaseSeedNode, PgUpgradeCheckResult), JobError> {
    let health = database_lookup::ensure_initialized_and_not_held(database).await?;
    database_lookup::ensure_stopped(&health, "a new `version`")?;
    let (seed, checked) = run_upgrade_prechecks(database.run, &health, version).await?;
    if !checked.subscriptions.is_empty() && !db_configure::Args::read(database.run.params()).force {
        let steps = checked.subscriptions.join(". ");
        return Err(JobError::Declined(format!("{steps}. Give `force` to upgrade now")));
    }
    Ok((seed, checked))
}

pub(super) async fn upgrade(
    database: &DatabaseHandle<'_>,
    version: u32,
) -> Result<Value, JobError> {
    let run = database.run;
    let resolved = database_lookup::find_database(&run.state(), run.params())?;
    let done = json!({"pending_restart": []});
    let old = resolved.config.version;
    if version < old {
        return Err(JobError::Declined(format!(
            "{} has PostgreSQL {old}: an older version comes back only by db_restore",
            database.name
        )));
    }
    if version == old {
        run.warn(format!("{} has PostgreSQL {version} already", database.name));
        return Ok(done);
    }
    if run.is_action_dry_run() {
        let health = database_lookup::ensure_initialized_and_not_held(database).await?;
        let (_, checked) = run_upgrade_prechecks(run, &health, version).await?;
        checked.subscriptions.iter().chain(&checked.warnings).for_each(|text| run.warn(text));
        return Ok(json!({
            "from": old,
            "to": version,
            "check": checked.last_line,
            "needs": format_size(checked.needed_bytes),
        }));
    }
    run.acquire_lock(PathLock::write(directories_lock_path(&database.name))).await?;
    let (seed, checked) =
        run.memoize_across_reruns("upgrade", plan_upgrade(database, version)).await?;
    checked.subscriptions.iter().chain(&checked.warnings).for_each(|text| run.warn(text));
    if checked.is_upgraded {
        data_directory_replacement::set_postgres_version(database, version).await?;
        return Ok(done);
    }
    let upgrade = NodeOperation::Upgrade(upgrade_options(run, &resolved, version));
    VolumeRequester::for_database(run, &resolved)
        .run_command("upgrade", seed.node, upgrade)
        .await?;
    seed.switch_to_new_data_directory(database, 1, version).await?;
    run.warn("after db_start, run ANALYZE: an upgrade does not keep all statistics");
    Ok(done)
}
