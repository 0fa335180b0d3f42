//! The list of a node's background loops. Each has a name and runs under the supervisor, so none
//! can end unnoticed.

use crate::background::certificates::{renewal, serving};
use crate::background::members::{history_backfill, reconcile, snapshot_install};
use crate::background::{
    disk_space, events, feeds, images, observations, outputs, publish, retention,
};
use crate::controllers;
use crate::engine::Engine;
use crate::pipeline::{agent, scheduler};
use crate::state::raft::ToRaft;
use crate::state::supervisor;
use futures_util::FutureExt;
use std::sync::Arc;
use std::sync::mpsc::Sender;

/// Starts a loop that has to run until the node stops.
pub fn spawn(engine: &Engine, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
    tokio::spawn(supervisor::run_until(name, engine.stop.clone(), task));
}

/// Starts the loops that every node runs. `ssl_revision` is the revision of the certificates being
/// served.
pub fn spawn_all(engine: &Arc<Engine>, raft: &Sender<ToRaft>, ssl_revision: Option<u64>) {
    tokio::spawn(supervisor::stop_on_panic("catch-up", reconcile::catch_up(engine.clone())));
    let snapshots = snapshot_install::fetch_snapshots(
        engine.cluster.clone(),
        engine.data.clone(),
        raft.clone(),
        engine.stop.clone(),
    );
    let loops = [
        ("scheduler", scheduler::run(engine.clone()).boxed()),
        ("controllers", controllers::run_controllers(engine.clone()).boxed()),
        ("agent", agent::run(engine.clone()).boxed()),
        ("journal-cleanup", agent::sweep_journals(engine.clone()).boxed()),
        ("membership", reconcile::run(engine.clone(), raft.clone()).boxed()),
        ("member-facts", reconcile::poll_member_facts(engine.clone()).boxed()),
        (
            "history-progress",
            reconcile::broadcast_durable_ranges(engine.clone(), raft.clone()).boxed(),
        ),
        ("history-backfill", history_backfill::run_backfill(engine.clone()).boxed()),
        ("snapshot-download", snapshots.boxed()),
        ("output-repair", outputs::repair::run(engine.clone()).boxed()),
        ("image-repair", images::run(engine.clone()).boxed()),
        ("certificate-renewal", renewal::run(engine.clone()).boxed()),
        ("certificate-reload", serving::watch_ssl_section(engine.clone(), ssl_revision).boxed()),
        ("config-file", publish::publish(engine.clone()).boxed()),
        ("observations", observations::run(engine.clone()).boxed()),
        ("events", events::watch(engine.clone()).boxed()),
        ("disk-space", disk_space::watch(engine.clone()).boxed()),
        ("retention", retention::enforce_retention(engine.clone()).boxed()),
        ("feeds", feeds::run_feeds(engine.clone()).boxed()),
    ];
    for (name, task) in loops {
        spawn(engine, name, task);
    }
}
