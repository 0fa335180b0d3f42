//! The steps that `db_failover` and `db_restore` take for a database that is held after a recovery
//! or restore of the cluster.

use super::{database_lookup, db_create, db_set};
use crate::JobError;
use crate::shared::data_volume_access::{VolumeRequester, is_online};
use crate::shared::database_handle::DatabaseHandle;
use serde_json::json;
use tiebeam_core::database_failover::SECTION;
use tiebeam_databases::config::{PASSWORDS_KEY, Passwords, ResolvedDatabase};
use tiebeam_databases::health::Health;
use tiebeam_databases::node_requests::NodeOperation;

const REPORT_TIMEOUT_S: u64 = 60;

/// A restore without the cluster's keys loses the stored passwords. In that case a new superuser
/// password is generated, and the new primary's agent sets it in PostgreSQL.
pub(super) async fn set_running(
    database: &DatabaseHandle<'_>,
    running: bool,
) -> Result<(), JobError> {
    let DatabaseHandle { run, name, id, .. } = database;
    let mut change = json!({"set": {"running": running, "stop_immediately": null}});
    if run.state().config.get_by_segments(&[SECTION, name, PASSWORDS_KEY]).is_none() {
        let superuser = run.secrets().derive_secret_plaintext(db_create::SUPERUSER_PURPOSE, id)?;
        change["password"] = json!(Passwords { admin: None, superuser });
    }
    db_set::run_db_set_job(database, if running { "start" } else { "stop" }, change).await
}

/// Waits until `is_ready` holds for each online node, and returns those nodes. Declines the job if
/// an instance has survived, because its commits may be newer than any backup.
pub(super) async fn wait_for_empty_instances(
    database: &DatabaseHandle<'_>,
    is_ready: fn(&Health, u32) -> bool,
) -> Result<Vec<u32>, JobError> {
    let DatabaseHandle { run, name, .. } = database;
    let online = |health: &Health| {
        Vec::from_iter(health.instances.keys().copied().filter(|node| is_online(run, *node)))
    };
    let is_done = |health: &Health| match health.surviving_instance() {
        None => Ok(online(health).into_iter().all(|node| is_ready(health, node))),
        Some(node) => Err(JobError::Declined(format!(
            "the instance of {name} on {} runs or has data, which may be newer than any backup: \
             run db_failover db_name: {name}",
            database.node_name(node)
        ))),
    };
    let waiter = DatabaseHandle::new(run, &database.health().await?.database);
    let waiter = waiter.with_timeout_s(REPORT_TIMEOUT_S);
    match waiter.wait_until("heard from its instances", is_done).await {
        Err(JobError::Timeout(_)) => {
            let health = database.health().await?;
            let instances = health.describe_instances(&run.state(), &online(&health));
            Err(JobError::Timeout(format!("the instances of {name} are not ready: {instances}")))
        }
        waited => Ok(online(&waited?)),
    }
}

/// Prepares the new disks of a held database for a forced `db_restore`. Returns false for any other
/// restore. The database stays held until it has its new data.
pub(super) async fn prepare_restore(
    database: &DatabaseHandle<'_>,
    resolved: &ResolvedDatabase,
) -> Result<bool, JobError> {
    let run = database.run;
    if !database_lookup::SharedArgs::read(run.params()).force {
        return Ok(false);
    }
    let find_nodes = async {
        if !resolved.is_held_after_recovery() {
            return Ok(None);
        }
        wait_for_empty_instances(database, |health, node| health.status(node).is_some())
            .await
            .map(Some)
    };
    let Some(nodes) = run.memoize_across_reruns("held", find_nodes).await? else {
        return Ok(false);
    };
    for node in resolved.instance_nodes().into_iter().filter(|node| !nodes.contains(node)) {
        run.warn(format!(
            "{} was not asked. If it returns with newer data, that is set aside for 7 days",
            database.node_name(node)
        ));
    }
    let requester = VolumeRequester::for_database(run, resolved);
    for node in nodes {
        requester.run_command("volume", node, NodeOperation::CreateVolume).await?;
    }
    set_running(database, false).await?;
    Ok(true)
}
