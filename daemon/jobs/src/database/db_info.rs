//! `db_info`: describes a database and its instances.

use super::backup_schedule_jobs::{backup_schedules, describe_pause, describe_schedule};
use super::database_lookup;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use tiebeam_core::State;
use tiebeam_core::job::declaration::Declaration;
use tiebeam_databases::agent_protocol::PostgresInstanceRole;
use tiebeam_databases::config::node_host;
use tiebeam_databases::health::{Health, RunState};
use tiebeam_proto::time::Time;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "db_info",
        summary: "Show a database, its instances and its problems",
        description: "Returns ConfD's keys `name`, `state`, `connectible`, `connection string`, \
            `info` (the problems), `nodes`, `persistent volume` and `config`. It adds `connect`, \
            `primary`, `failover_ready`, `version`, `suspended`, `problems`, `pending_restart`, \
            `last_backup` and `instances`, which are those of active and suspended nodes. Each \
            has `node`, `name`, `role`, `timeline`, `lag_bytes` (WAL that it has not received), \
            `unreplayed_bytes` (WAL that it has not replayed), `pid`, `folder` and the \
            `version` that runs. A role is \
            `primary`, `standby`, `starting`, `rebuilding`, `stopped`, `failed` or `offline`. \
            `config.backups` has the backup schedules. If some are paused, `warning` says so.",
        ..database_lookup::READ
    },
    run: |run| Box::pin(db_info(run)),
};

async fn db_info(run: Run) -> Result<Value, JobError> {
    let health = database_lookup::database_handle_from_params(&run)?.health().await?;
    let state = run.environment().latest_state();
    let config = &health.database.config;
    let names = |nodes: &[u32]| Vec::from_iter(nodes.iter().map(|node| state.node_name(*node)));
    let has_failed = |node: &u32| {
        matches!(health.role(*node), PostgresInstanceRole::Offline | PostgresInstanceRole::Failed)
    };
    let failed = Vec::from_iter(config.active.iter().copied().filter(has_failed));
    let is_running = health.run_state() == RunState::Running;
    let elected = health.database.failover.as_ref().and_then(|failover| failover.primary);
    let primary = elected.filter(|_| is_running || health.primary().is_some());
    let host = primary.and_then(|node| node_host(&state, node));
    let address = host.map(|host| format!("{host}:{}", config.port));
    let nodes = BTreeSet::from_iter(health.instances.keys().chain(&config.suspended));
    let instances = nodes.into_iter().map(|node| describe_instance(&state, &health, *node));
    let problems = health.problems(&state);
    let schedules = backup_schedules(&state, &health.database.name);
    let mut shown_config = json!(config);
    shown_config["backups"] =
        schedules.iter().map(|(name, schedule)| (name, describe_schedule(schedule))).collect();
    let mut info = json!({
        "name": health.database.name,
        "state": health.run_state(),
        "connectible": if is_running { "Yes" } else { "No" },
        "connection string": address.unwrap_or_default(),
        "info": problems.join(". "),
        "nodes": {
            "active": names(&config.active),
            "reserve": names(&config.reserve),
            "failed": names(&failed),
        },
        "persistent volume": config.volume,
        "config": shown_config,
        "last_backup": config.backup_end_s.map(|seconds| Time(seconds * 1_000_000)),
        "connect": health.database.connection_uri(&state),
        "primary": primary.map(|node| state.node_name(node)),
        "failover_ready": health.is_failover_ready(),
        "version": config.version,
        "suspended": names(&config.suspended),
        "problems": problems,
        "pending_restart": health.parameter_names_pending_restart(),
        "instances": Vec::from_iter(instances),
    });
    if let Some(pause) = describe_pause(&run, &health.database.name).await {
        info["warning"] = pause.into();
    }
    Ok(info)
}

fn describe_instance(state: &State, health: &Health, node: u32) -> Value {
    let status = health.status(node);
    let lag_bytes = health.primary().and_then(|(primary, status)| {
        if primary == node { Some(0) } else { status.standbys.get(&node).copied() }
    });
    json!({
        "node": node,
        "name": state.node_name(node),
        "role": health.role(node),
        "timeline": status.and_then(|status| status.timeline),
        "lag_bytes": lag_bytes,
        "pid": status.and_then(|status| status.pid),
        "folder": status.map(|status| &status.directory),
        // A new key must sort last, because scripts find `pid` in the line before `role`.
        "unreplayed_bytes": status.and_then(|status| status.replay_lag_bytes),
        "version": status.and_then(|status| status.server_version.as_ref()),
    })
}
