//! The problems of databases, and the scan for directories that belong to no database.

use crate::engine::Engine;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::State;
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_databases::config::{self, directories_lock_path};
use tiebeam_databases::node_requests::DatabaseNodeSettings;
use tiebeam_databases::problems::DatabaseProblem;
use tiebeam_history::timeline::{Problem, kinds};

const SCAN_INTERVAL: Duration = Duration::from_secs(5);

/// The health problems of all databases. Call this only on the master, because no other node
/// collects the statuses of all instances.
pub(super) fn cluster_problems(engine: &Engine, state: &State) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (name, database) in config::databases(state) {
        if !has_job_on_directories(state, &name) {
            let own = engine.database_health(state, database).problems_by_kind(state);
            problems.extend(own.into_iter().map(|DatabaseProblem { kind, text }| {
                let problem = Problem::new("database", format!("database {name}: {text}"));
                problem.about(&kinds::DATABASE, &name).of_kind(kind)
            }));
        }
    }
    problems
}

/// A job that creates, restores or deletes a database takes its instances down on purpose.
pub(super) fn has_job_on_directories(state: &State, name: &str) -> bool {
    state.locks_held.conflicts_with_any(&[PathLock::write(directories_lock_path(name))])
}

pub(super) fn is_hidden(engine: &Engine, state: &State, id: &str) -> bool {
    let Some((name, kind)) = id.strip_prefix("database/").and_then(|it| it.split_once('#')) else {
        return false;
    };
    config::databases(state).remove(name).is_some_and(|database| {
        has_job_on_directories(state, name)
            || !engine.database_health(state, database).can_observe(kind)
    })
}

pub(super) fn local_problems(engine: &Engine) -> Vec<String> {
    let describe = |path: &PathBuf| {
        format!(
            "{} belongs to no instance of this node, and is left alone: stop any PostgreSQL in \
             it, save what you need, and remove it",
            path.display()
        )
    };
    engine.database_statuses.unknown_directories.borrow().iter().map(describe).collect()
}

/// Periodically searches this node's volumes for directories that belong to no database, until the
/// node stops. Only one scan runs at a time, so a hung disk blocks at most one thread.
pub async fn scan_volume_directories(engine: Arc<Engine>) {
    while engine.wait_for_next_poll(SCAN_INTERVAL).await {
        let settings = engine.settings.load().databases.clone();
        if settings.disks.is_empty() || !engine.cluster.is_caught_up() {
            continue;
        }
        let scanner = engine.clone();
        let scan =
            tokio::task::spawn_blocking(move || find_orphaned_directories(&scanner, &settings));
        if let Some(Ok(found)) = engine.stop.run_until_cancelled(scan).await {
            engine.database_statuses.unknown_directories.send_replace(found);
        }
    }
}

fn find_orphaned_directories(engine: &Engine, settings: &DatabaseNodeSettings) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for (name, volume) in config::volumes(&engine.applied.state()) {
        let Some(disk) = settings.disks.get(&volume.disk) else { continue };
        let entries = std::fs::read_dir(disk.join(name)).into_iter().flatten().flatten();
        found.extend(entries.map(|entry| entry.path()));
    }
    // Read the replicated state after listing the directories. A database is added to the state
    // before its directories are created, so a new directory is never reported as unknown.
    let databases = config::databases(&engine.applied.state()).into_values();
    let own = databases.filter(|one| one.agent_nodes().contains(&engine.identity.node_id));
    let known = Vec::from_iter(own.map(|database| database.directory_name()));
    found.retain(|path| !path.ends_with("lost+found") && !known.iter().any(|k| path.ends_with(k)));
    found.sort();
    found
}
