//! Finds the database that a job names, and waits until its instances reach a condition.

use crate::error::check_param_range;
use crate::{JobError, Run};
use serde_json::Value;
use tiebeam_core::database_failover::{DatabaseFailoverStep, DatabaseStepProposal};
use tiebeam_core::job_declaration::{JobDeclaration, Param, ParamType, Params};
use tiebeam_core::{State, feature_level};
use tiebeam_databases::agent_protocol::InstanceRole;
use tiebeam_databases::database_config::{self, ResolvedDatabase};
use tiebeam_databases::database_health::DatabaseHealth;
use tiebeam_proto::RpcError;

const TIMEOUT_DEFAULT_S: u64 = 600;
const TIMEOUT_MAX_S: i64 = 86_400;
const POLL_INTERVAL_MS: u64 = 50;

pub(super) const DB_NAME: Param =
    Param::mandatory("db_name", ParamType::Line, "the database's name");
pub(super) const TIMEOUT: Param = Param::optional(
    "timeout",
    ParamType::Int,
    "seconds to wait for the instances; the change stays afterwards (default: 600)",
);

/// The defaults for a job that reads one database.
pub(super) const READ: JobDeclaration = JobDeclaration {
    group: "database",
    params: &[DB_NAME],
    groups: &["root", "exaadm", "exadbadm"],
    examples: &[r#"{"db_name": "shop"}"#],
    state_check: |state, _, params| find_database(state, params).map(drop),
    since_level: feature_level::DATABASES,
    ..JobDeclaration::READ
};

/// The defaults for a job that acts on one database. It holds no lock while it waits, because
/// `db_failover` may be the remedy for that wait.
pub(super) const ACT: JobDeclaration = JobDeclaration {
    kind: JobDeclaration::ACT.kind,
    execution: JobDeclaration::ACT.execution,
    deadline_s: Some(7 * 86_400),
    precheck: |params| check_param_range(params, "timeout", 0..=TIMEOUT_MAX_S),
    ..READ
};

pub(super) fn database_name(params: &Params) -> &str {
    params.get("db_name").and_then(Value::as_str).unwrap_or_default()
}

pub(super) fn find_database(state: &State, params: &Params) -> Result<ResolvedDatabase, RpcError> {
    let name = database_name(params);
    let mut databases = database_config::databases(state);
    databases.remove(name).ok_or_else(|| {
        RpcError::no_such("db_name", "database", name, databases.keys().map(String::as_str))
    })
}

/// The newest configuration and status of the database with this id.
pub(super) async fn current_health(run: &Run, id: &str) -> Result<DatabaseHealth, JobError> {
    let name = database_name(run.params());
    let health = run.world().databases().health(name.to_owned()).await;
    let health = health.filter(|health| health.database.config.id == id);
    health.ok_or_else(|| JobError::Conflict(format!("{name} was deleted meanwhile")))
}

/// The newest configuration and status of the database that the job names.
pub(super) async fn named_health(run: &Run) -> Result<DatabaseHealth, JobError> {
    current_health(run, &find_database(&run.state(), run.params())?.config.id).await
}

/// Proposes a step that was decided in `epoch`. The caller checks in State whether it was applied.
pub(super) async fn propose_step(
    run: &Run,
    id: &str,
    epoch: u32,
    step: DatabaseFailoverStep,
) -> Result<(), JobError> {
    let name = database_name(run.params()).to_owned();
    let proposal = DatabaseStepProposal { name, id: id.to_owned(), epoch, step };
    run.world().databases().propose_step(proposal).await
}

/// Polls until `is_done` holds. `goal` completes the sentence "NAME has not …" of a timeout.
pub(super) async fn wait_until(
    run: &Run,
    id: &str,
    goal: &str,
    is_done: impl Fn(&DatabaseHealth) -> Result<bool, JobError>,
) -> Result<DatabaseHealth, JobError> {
    let given_s = run.int_param("timeout").map(i64::unsigned_abs).filter(|seconds| *seconds > 0);
    let timeout_s = given_s.unwrap_or(TIMEOUT_DEFAULT_S);
    let deadline = async { Ok(run.clock().cluster_time_us() + timeout_s * 1_000_000) };
    let deadline_us = run.memoize_across_reruns("deadline", deadline).await?;
    let mut reported = String::new();
    loop {
        let health = current_health(run, id).await?;
        if is_done(&health)? {
            return Ok(health);
        }
        run.ensure_not_stopped()?;
        let state = run.world().latest_state();
        let mut problems = health.problems(&state);
        if problems.is_empty() {
            let nodes = Vec::from_iter(health.instances.keys().copied());
            problems.push(health.describe_instances(&state, &nodes));
        }
        let problems = problems.join(". ");
        if run.clock().cluster_time_us() >= deadline_us {
            return Err(JobError::Timeout(format!(
                "{} has not {goal} within {timeout_s} s, and the change stays: {problems}",
                health.database.name
            )));
        }
        if problems != reported {
            run.report_progress(0, 1, &problems);
            reported = problems;
        }
        run.clock().sleep(POLL_INTERVAL_MS).await;
    }
}

/// Fails a wait whose change was taken back by another job.
pub(super) fn ensure_running_is(health: &DatabaseHealth, running: bool) -> Result<(), JobError> {
    if health.database.config.running == running {
        return Ok(());
    }
    let verb = if running { "stopped" } else { "started" };
    Err(JobError::Conflict(format!("another job has {verb} {}", health.database.name)))
}

pub(super) fn warn_about_offline_nodes(run: &Run, health: &DatabaseHealth) {
    let offline = health.instances.keys().filter(|n| health.role(**n) == InstanceRole::Offline);
    for node in offline {
        let name = run.state().node_name(*node);
        run.warn(format!("{name} is offline: its instance follows when the node is back"));
    }
}
