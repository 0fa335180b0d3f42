//! Spawns a node's background loops. Each loop has a name and runs under the supervisor, so that no
//! loop can exit unnoticed.

use crate::background::certificates::{ca_keys, renewal, served_certificate};
use crate::background::membership::{history_backfill, membership_loop, snapshot_install};
use crate::background::{
    cluster_event_detection, cluster_yaml, disk_space_monitor, history_checkpoints,
    history_retention, isolation, observed_event_sender, output_replication,
};
use crate::engine::Engine;
use crate::engine::shared_read_index;
use crate::pipeline::{command_agent, scheduler};
use crate::state::raft_thread::RaftThreadMessage;
use crate::state::task_supervisor;
use crate::{controllers, features};
use futures_util::FutureExt;
use std::sync::Arc;
use std::sync::mpsc::Sender;

/// Starts a loop that has to run until the node stops.
pub fn spawn_supervised(
    engine: &Engine,
    name: &'static str,
    task: impl Future<Output = ()> + Send + 'static,
) {
    tokio::spawn(task_supervisor::supervise_until_stopped(name, engine.stop.clone(), task));
}

/// Starts the loops that every node runs. `ssl_revision` is the config revision of the TLS
/// certificates being served.
pub fn spawn_background_loops(
    engine: &Arc<Engine>,
    raft: &Sender<RaftThreadMessage>,
    ssl_revision: Option<u64>,
) {
    tokio::spawn(task_supervisor::exit_on_task_panic(
        "catch-up",
        membership_loop::wait_and_mark_caught_up(engine.clone()),
    ));
    let snapshots = snapshot_install::run_snapshot_downloader(
        engine.cluster.clone(),
        engine.data.clone(),
        raft.clone(),
        engine.stop.clone(),
    );
    let loops = [
        ("scheduler", scheduler::run_scheduler(engine.clone()).boxed()),
        ("controllers", controllers::run_controllers(engine.clone()).boxed()),
        ("ldap-check", controllers::ldap_check::run(engine.clone()).boxed()),
        ("agent", command_agent::run_command_agent(engine.clone()).boxed()),
        ("journal-cleanup", command_agent::prune_command_journals(engine.clone()).boxed()),
        ("membership", membership_loop::run_membership_loop(engine.clone(), raft.clone()).boxed()),
        ("isolation", isolation::monitor(engine.clone()).boxed()),
        ("state-age", shared_read_index::confirm_while_idle(engine.clone()).boxed()),
        ("member-facts", membership_loop::poll_member_statuses(engine.clone()).boxed()),
        (
            "history-progress",
            membership_loop::broadcast_durable_ranges(engine.clone(), raft.clone()).boxed(),
        ),
        ("history-backfill", history_backfill::run_backfill(engine.clone()).boxed()),
        ("snapshot-download", snapshots.boxed()),
        ("output-repair", output_replication::blob_repair::run_blob_repair(engine.clone()).boxed()),
        ("ca-keys", ca_keys::run(engine.clone()).boxed()),
        ("certificate-renewal", renewal::run_renewal_loop(engine.clone()).boxed()),
        (
            "certificate-reload",
            served_certificate::reload_on_ssl_changes(engine.clone(), ssl_revision).boxed(),
        ),
        ("watchers", crate::engine::path_watchers::run(engine.clone()).boxed()),
        ("config-file", cluster_yaml::run_cluster_yaml_publisher(engine.clone()).boxed()),
        ("observations", observed_event_sender::run_observation_sender(engine.clone()).boxed()),
        ("events", cluster_event_detection::run_event_detection(engine.clone()).boxed()),
        ("disk-space", disk_space_monitor::monitor_disk_space(engine.clone()).boxed()),
        ("retention", history_retention::run_history_retention(engine.clone()).boxed()),
        ("checkpoints", history_checkpoints::run_checkpoint_loop(engine.clone()).boxed()),
        ("device-probe", controllers::device_probe::run_device_probe(engine.clone()).boxed()),
    ];
    let of_features = features::ALL.iter().flat_map(|feature| feature.tasks(engine));
    for (name, task) in loops.into_iter().chain(of_features) {
        spawn_supervised(engine, name, task);
    }
}
