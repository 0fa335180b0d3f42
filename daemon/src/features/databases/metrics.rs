//! Prometheus metrics for databases. Each node reports its own PostgreSQL instances. The master
//! also reports the overall health of each database.

use crate::engine::Engine;
use crate::engine::gauges::Gauges;
use tiebeam_databases::agent_protocol::PostgresInstanceRole;
use tiebeam_databases::config::{self, ResolvedDatabase};
use tiebeam_databases::health::{Health, RunState};

/// A gauge's name and help text, and its value if it is known.
type GaugeSample = (&'static str, &'static str, Option<u64>);

pub(super) fn add_database_gauges(engine: &Engine, gauges: &mut Gauges) {
    let state = engine.applied.state();
    for (name, database) in config::databases(&state) {
        let mut samples = Vec::new();
        if database.instance_nodes().contains(&engine.identity.node_id) {
            samples.extend(local_instance_gauges(engine, &database));
        }
        if engine.is_master() {
            let backup_end_s = database.config.backup_end_s.map(i64::unsigned_abs);
            samples.push((
                "backup_end_seconds",
                "End of the newest backup, Unix time",
                backup_end_s,
            ));
            samples.extend(database_health_gauges(&engine.database_health(&state, database)));
        }
        for (metric, help, value) in samples {
            let Some(value) = value else { continue };
            gauges.set(&format!("database_{metric}"), help, &[("database", &name)], value);
        }
    }
}

fn local_instance_gauges(engine: &Engine, database: &ResolvedDatabase) -> [GaugeSample; 7] {
    let status =
        engine.database_statuses.recent_local_status(&database.config.id).unwrap_or_default();
    let is_up =
        matches!(status.role, PostgresInstanceRole::Primary | PostgresInstanceRole::Standby);
    let is_primary = engine.is_writable_primary(database);
    let lag_bytes = status.replay_lag_bytes.filter(|_| is_up).or(is_primary.then_some(0));
    [
        ("up", "Whether this node's instance is the primary, or streams", Some(is_up.into())),
        ("primary", "Whether this node's instance takes writes", Some(is_primary.into())),
        ("timeline", "Timeline of this node's instance", status.timeline.map(u64::from)),
        ("lag_bytes", "WAL of the primary that this instance has not replayed", lag_bytes),
        (
            "free_bytes",
            "Free bytes on the instance's disk",
            status.disk_bytes.map(|[free, _]| free),
        ),
        (
            "archive_waiting_segments",
            "WAL segments that wait for the store",
            status.archiver.map(|archiver| archiver.waiting_segments),
        ),
        ("disk_bytes", "Size of the instance's disk", status.disk_bytes.map(|[_, total]| total)),
    ]
}

fn database_health_gauges(health: &Health) -> [GaugeSample; 5] {
    let config = &health.database.config;
    let has_standbys = config.active.len() + config.vacancies > 1;
    let wants_failover = config.running && has_standbys && health.database.is_synchronous();
    let is_writable = health.run_state() == RunState::Running;
    let is_unarchived = config.running && health.wal_archiving_problem().is_some();
    [
        ("archive_failing", "Whether it has backups, and its WAL is not archived", is_unarchived),
        ("wanted", "Whether the database should run", config.running),
        ("writable", "Whether the database takes writes", is_writable),
        ("failover_wanted", "Whether it is set up for automatic failover", wants_failover),
        ("failover_ready", "Whether it would survive its primary", health.is_failover_ready()),
    ]
    .map(|(metric, help, holds)| (metric, help, Some(holds.into())))
}
