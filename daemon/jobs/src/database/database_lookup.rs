//! Finds the database that a job names, and declines the job if the database is in the wrong state
//! for it.

use super::{db_configure, node_change_jobs};
use crate::framework::params::params;
use crate::shared::database_handle::DatabaseHandle;
use crate::{JobError, Run};
use tiebeam_core::job::declaration::{Declaration, Param, ParamType, Params};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::saved_plan_targets::JobTargets;
use tiebeam_core::{State, feature_level};
use tiebeam_databases::agent_protocol::PostgresInstanceRole;
use tiebeam_databases::config::{self, ResolvedDatabase, restarts_lock_path};
use tiebeam_databases::health::{Health, RunState};
use tiebeam_proto::RpcError;

const TIMEOUT_MAX_S: i64 = 86_400;

pub(super) const DB_NAME: Param =
    Param::mandatory("db_name", ParamType::Line, "the database's name");
pub(super) const TIMEOUT: Param = Param::optional(
    "timeout",
    ParamType::Int,
    "seconds to wait for the instances; the change stays afterwards (default: 600)",
)
.with_range(0, TIMEOUT_MAX_S);

params! { struct Args<'a> {
    db_name: &'a str = DB_NAME;
}}

/// The defaults for a job that reads one database.
pub(super) const READ: Declaration = Declaration {
    group: "database",
    params: Args::PARAMS,
    groups: &["root", "exaadm", "exadbadm"],
    examples: &[r#"{"db_name": "shop"}"#],
    state_check: |state, _, params| find_database(state, params).map(drop),
    since_level: feature_level::DATABASES,
    ..Declaration::READ
};

/// The declaration defaults for a job that acts on one database. Such a job takes no lock. It may
/// wait for instances that only `db_failover` can bring back, and a lock would keep `db_failover`
/// from running meanwhile.
pub(super) const ACT: Declaration = Declaration {
    kind: Declaration::ACT.kind,
    execution: Declaration::ACT.execution,
    deadline_s: Some(7 * 86_400),
    targets: |state, _, params| {
        let database = find_database(state, params)?;
        let mut nodes = database.instance_nodes();
        if node_change_jobs::WithNodeListArgs::read(params).node_list.is_some() {
            // Ignore a selector that cannot be resolved. `node_list` may hold the id of a node that
            // has left the cluster, which the job function accepts.
            let named = crate::shared::node_selector::job_targets_from_nodes(
                state,
                params,
                node_change_jobs::WithNodeListArgs::node_list,
            );
            nodes.extend(named.unwrap_or_default().nodes);
        }
        if node_change_jobs::EnlargeArgs::read(params).num_new_nodes.is_some() {
            nodes.extend(&database.config.reserve);
        }
        let targets = JobTargets::from_nodes(nodes);
        Ok(targets.with_config_dependency(state, &["databases", &database.name]))
    },
    ..READ
};

/// The defaults for a job that changes a database's nodes or parameters.
pub(super) const CHANGE: Declaration =
    Declaration { since_level: feature_level::DATABASE_CHANGES, ..ACT };

/// The defaults for a job that restarts instances. Two such jobs never run at the same time.
pub(super) const RESTART: Declaration = Declaration {
    locks: |_, params| vec![PathLock::write(restarts_lock_path(database_name(params)))],
    ..CHANGE
};

params! { struct SharedArgs<'a> {
    force: bool = optional(Bool);
    mem_size: Option<&'a str> = db_configure::Args::mem_size;
    password: Option<&'a str> = db_configure::Args::password;
}}

pub(super) fn database_name(params: &Params) -> &str {
    Args::read(params).db_name
}

pub(super) fn find_database(state: &State, params: &Params) -> Result<ResolvedDatabase, RpcError> {
    let name = database_name(params);
    config::database(state, name).ok_or_else(|| {
        let databases = config::databases(state);
        RpcError::no_such("db_name", "database", name, databases.keys().map(String::as_str))
    })
}

/// The database that the job names.
pub(super) fn database_handle_from_params(run: &Run) -> Result<DatabaseHandle<'_>, JobError> {
    let database = find_database(&run.state(), run.params())?;
    Ok(DatabaseHandle::new(run, &database).with_timeout_param())
}

/// Returns the database's current health. Declines the job if the database has no data yet, or is
/// on hold after a recovery or restore of the cluster.
pub(super) async fn ensure_initialized_and_not_held(
    database: &DatabaseHandle<'_>,
) -> Result<Health, JobError> {
    let health = database.health().await?;
    if health.database.is_held_after_recovery() || health.database.failover.is_none() {
        let problems = health.problems(&database.run.state());
        let why = problems.first().map_or("", String::as_str);
        return Err(JobError::Declined(format!("{}: {why}", database.name)));
    }
    Ok(health)
}

/// Returns the node of the database's primary. Declines the job unless the primary is running and
/// its node's agent responds.
pub(super) fn require_running_primary(
    database: &DatabaseHandle<'_>,
    health: &Health,
) -> Result<u32, JobError> {
    let name = &database.name;
    match health.primary() {
        _ if !health.database.config.running => {
            Err(JobError::Declined(format!("{name} is stopped: use db_start first")))
        }
        Some((primary, _)) if health.run_state() == RunState::Running => Ok(primary),
        Some((primary, _)) if health.is_primary_disk_full() => Ok(primary),
        _ => Err(JobError::Declined(format!("{name}: {}", database.describe_health(health)))),
    }
}

/// Declines the job unless all instances that could take writes have stopped.
pub(super) fn ensure_stopped(health: &Health, purpose: &str) -> Result<(), JobError> {
    if health.run_state() == RunState::Setup {
        return Ok(());
    }
    let name = &health.database.name;
    Err(JobError::Declined(format!("{purpose} needs {name} to be stopped: use db_stop first")))
}

pub(super) fn warn_about_offline_nodes(run: &Run, health: &Health) {
    let offline =
        health.instances.keys().filter(|n| health.role(**n) == PostgresInstanceRole::Offline);
    for node in offline {
        let name = run.state().node_name(*node);
        run.warn(match run.state().members.contains_key(node) {
            true => format!("{name} is offline: its instance follows when the node is back"),
            false => format!(
                "{name} was removed from the cluster: take it out of {} with db_suspend_nodes",
                health.database.name
            ),
        });
    }
}
