//! The master's failover loop for databases. It collects the statuses of all PostgreSQL instances,
//! and proposes each step of a failover. A step is proposed directly as a raft log entry. It does
//! not run as a job, because a job might have to wait for another job's lock.
//!
//! The loop also finds three kinds of job. One replaces a dead node with one of the database's
//! spare (reserve) nodes. One stops WAL archiving when unarchived WAL fills the disk, or the
//! archive volume is gone. The third is the backup that begins the next archive.

use super::agents::wait_for_database_change;
use crate::engine::Engine;
use crate::engine::database_statuses::NodeDatabaseStatuses;
use crate::engine::peer_request::{PeerRequest, Refusal, Route};
use crate::features::DueJob;
use parking_lot::Mutex;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::database_failover::DatabaseFailoverStepProposal;
use tiebeam_core::raft_proposal::Body;
use tiebeam_databases::config;
use tiebeam_databases::failover_controller::DatabaseFailoverController;
use tiebeam_databases::health::Health;
use tiebeam_databases::size_units::format_size;
use tiebeam_databases::wal_archive_state::WalArchiveConfig;
use tiebeam_history::cause::Trigger;
use tokio_util::task::AbortOnDropHandle;

/// The longest pause between two rounds of failover decisions. A new instance status or an applied
/// failover step starts the next round early.
const TICK: Duration = Duration::from_millis(100);
const IDLE_TICK: Duration = Duration::from_millis(250);
const POLL_TIMEOUT: Duration = Duration::from_millis(1500);
/// The pause between two long polls for a node's database statuses. A long poll returns as soon as
/// a status changes, so without the pause a constantly changing status would cause a busy loop.
const POLL_PAUSE: Duration = Duration::from_millis(10);

/// The jobs that the last round found due.
pub(super) static DUE_JOBS: Mutex<Vec<DueJob>> = Mutex::new(Vec::new());

/// Runs the failover loop whenever this node is the master and there are databases, until the node
/// stops.
pub async fn run_database_failover(engine: Arc<Engine>) {
    let mut role = engine.role.clone();
    while !engine.stop.is_cancelled() {
        tokio::select! {
            _ = engine.wait_for_next_poll(IDLE_TICK) => {}
            Ok(()) = role.changed() => engine.cluster.wait_for_election().await,
        }
        if engine.is_master() && !engine.applied.state().databases.is_empty() {
            engine.stop.run_until_cancelled(run_failover_for_term(&engine)).await;
            engine.database_statuses.clear_node_statuses();
            DUE_JOBS.lock().clear();
        }
    }
}

/// Polls the database instances and proposes failover steps. Returns when this node loses
/// leadership, the term changes, or no database is left.
async fn run_failover_for_term(engine: &Arc<Engine>) {
    let term = engine.applied.state().term;
    let mut polls: BTreeMap<u32, AbortOnDropHandle<()>> = BTreeMap::new();
    let mut controllers: BTreeMap<String, DatabaseFailoverController> = BTreeMap::new();
    let mut collected = engine.database_statuses.watch_node_statuses();
    loop {
        let state = engine.applied.state();
        if !engine.is_master() || state.term != term || state.databases.is_empty() {
            return;
        }
        collected.mark_unchanged();
        let databases = config::databases(&state);
        let nodes = Vec::from_iter(databases.values().flat_map(|one| one.agent_nodes()));
        polls.retain(|node, _| nodes.contains(node));
        for node in nodes {
            polls.entry(node).or_insert_with(|| {
                AbortOnDropHandle::new(tokio::spawn(poll_node_statuses(engine.clone(), node)))
            });
        }
        controllers.retain(|id, _| state.databases.contains_key(id));
        let now_ms = u64::try_from(engine.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        let mut proposals = Vec::new();
        let mut due_jobs = Vec::new();
        for (name, database) in databases {
            let Some(epoch) = database.failover.as_ref().map(|own| own.epoch) else { continue };
            let id = database.config.id.clone();
            let health = engine.database_health(&state, database);
            let controller = controllers.entry(id.clone()).or_default();
            let node_name = |node| state.node_name(node);
            if let Some(step) =
                controller.next_step(&health.database, &health.instances, now_ms, &node_name)
            {
                tracing::info!(database = name, epoch, ?step, "a failover step is proposed");
                let proposal = DatabaseFailoverStepProposal { name: name.clone(), id, epoch, step };
                proposals.push(engine.proposer.propose(Body::Database(proposal)));
            }
            if let Some(archive) = health.wal_archive_to_abandon() {
                due_jobs.push(archive_end_job(engine, &health, archive));
            }
            due_jobs.extend(super::archive_renewal::due_backup(&state, &health));
            let dead_node = controller.offline_node_to_replace(&health, now_ms);
            due_jobs.extend(dead_node.map(|node| replacement_job(engine, &name, node)));
        }
        *DUE_JOBS.lock() = due_jobs;
        // If a proposal is lost or refused, the next round decides again.
        futures_util::future::join_all(proposals).await;
        tokio::select! {
            () = tokio::time::sleep(TICK) => {}
            _ = collected.changed() => {}
            () = wait_for_database_change(engine, &state) => {}
        }
    }
}

/// Lets a reserve node replace the dead `node`.
fn replacement_job(engine: &Arc<Engine>, name: &str, node: u32) -> DueJob {
    let node_name = engine.applied.state().node_name(node);
    DueJob {
        name: "db_suspend_nodes",
        key: format!("{name} {node}"),
        params: json!({"db_name": name, "node_list": [node.to_string()]}),
        reason: format!("{node_name} has been offline for longer than volume_move_delay"),
        triggers: vec![Trigger::Event("silent".into(), Some(node))],
        problem: None,
    }
}

/// Marks the database's WAL archive as ended. The primary then discards the WAL
/// segments that it could not archive.
fn archive_end_job(engine: &Arc<Engine>, health: &Health, archive: &WalArchiveConfig) -> DueJob {
    let database = &health.database;
    let ended = Some(engine.proposer.wall_now().to_rfc3339());
    let reason = if database.lacks_archive_volume {
        format!("the archive volume {} no longer exists", archive.volume)
    } else {
        let needed = health.primary().map_or(0, |(_, status)| status.daemon_limit_bytes);
        let daemon =
            (needed > 0).then(|| format!("; the daemon needs {} there", format_size(needed)));
        let (volume, daemon) = (&archive.volume, daemon.unwrap_or_default());
        format!("the disk is nearly full, and WAL waits for {volume}{daemon}")
    };
    DueJob {
        name: "db_set",
        key: archive.name.clone(),
        params: json!({
            "db_name": database.name,
            "id": database.config.id,
            "expect": {"archive": archive},
            "set": {"archive": WalArchiveConfig { ended, ..archive.clone() }},
        }),
        reason,
        triggers: vec![Trigger::Event("problem".into(), None)],
        problem: None,
    }
}

async fn poll_node_statuses(engine: Arc<Engine>, node: u32) {
    engine.database_statuses.store_node_statuses(node, None);
    let mut known = u64::MAX;
    loop {
        match engine.request(node, StatusRequest(known), POLL_TIMEOUT).await {
            Ok(response) => {
                known = response.version;
                engine.database_statuses.store_node_statuses(node, Some(response));
                tokio::time::sleep(POLL_PAUSE).await;
            }
            Err(_) => {
                known = u64::MAX;
                tokio::time::sleep(TICK).await;
            }
        }
    }
}

/// A long poll for a node's statuses. It has the version that the sender knows.
#[derive(serde::Serialize, serde::Deserialize)]
pub struct StatusRequest(u64);

impl PeerRequest for StatusRequest {
    const ROUTE: Route = Route::get("database-statuses");
    type Response = NodeDatabaseStatuses;

    async fn serve(self, engine: &Arc<Engine>) -> Result<Self::Response, Refusal> {
        Ok(engine.database_statuses.long_poll_local_statuses(self.0).await)
    }
}
