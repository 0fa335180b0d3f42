//! The list of a node's background loops. Each has a name and runs under the supervisor, so none
//! can end unnoticed.

use crate::engine::Engine;
use crate::pipeline::{agent, conductor, owed};
use crate::state::raft::ToRaft;
use crate::state::supervisor;
use crate::upkeep::certificates::{renewal, serving};
use crate::upkeep::members::{catch_up, install, keeper};
use crate::upkeep::{disk_space, events, feeds, images, outputs, publish, retention, tell};
use futures_util::FutureExt;
use std::sync::Arc;
use std::sync::mpsc::Sender;

/// Starts a loop that has to run until the node stops.
pub fn spawn(engine: &Engine, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
    tokio::spawn(supervisor::run_until(name, engine.stop.clone(), task));
}

/// Starts the loops of every node. `ssl_revision` is that of the certificates that are served.
pub fn spawn_all(engine: &Arc<Engine>, raft: &Sender<ToRaft>, ssl_revision: Option<u64>) {
    tokio::spawn(supervisor::stop_on_panic("catch-up", keeper::catch_up(engine.clone())));
    let snapshots = install::fetch_snapshots(
        engine.cluster.clone(),
        engine.data.clone(),
        raft.clone(),
        engine.stop.clone(),
    );
    let loops = [
        ("scheduler", conductor::conduct(engine.clone()).boxed()),
        ("controllers", owed::settle(engine.clone()).boxed()),
        ("agent", agent::tend(engine.clone()).boxed()),
        ("journal-cleanup", agent::sweep(engine.clone()).boxed()),
        ("membership", keeper::keep(engine.clone(), raft.clone()).boxed()),
        ("member-facts", keeper::ask_facts(engine.clone()).boxed()),
        ("history-progress", keeper::tell_histories(engine.clone(), raft.clone()).boxed()),
        ("history-backfill", catch_up::from_members(engine.clone()).boxed()),
        ("snapshot-download", snapshots.boxed()),
        ("output-repair", outputs::tend::tend(engine.clone()).boxed()),
        ("image-repair", images::tend(engine.clone()).boxed()),
        ("certificate-renewal", renewal::keep(engine.clone()).boxed()),
        ("certificate-reload", serving::follow(engine.clone(), ssl_revision).boxed()),
        ("config-file", publish::publish(engine.clone()).boxed()),
        ("observations", tell::keep(engine.clone()).boxed()),
        ("events", events::watch(engine.clone()).boxed()),
        ("disk-space", disk_space::watch(engine.clone()).boxed()),
        ("retention", retention::watch(engine.clone()).boxed()),
        ("feeds", feeds::send(engine.clone()).boxed()),
    ];
    for (name, task) in loops {
        spawn(engine, name, task);
    }
}
