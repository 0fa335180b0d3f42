//! Counters of this node, and the text of `/metrics`.
//!
//! Labels come from bounded sets, such as outcomes and the names of databases.

use crate::engine::Engine;
use crate::engine::gauges::Gauges;
use crate::features;
use crate::state::metrics::JobOutcomeMetricLabel;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use std::sync::atomic::Ordering;

/// Renders this node's metrics in the Prometheus text format.
pub fn render_metrics(engine: &Engine) -> String {
    let mut registry = Registry::with_prefix("tiebeam");
    let metrics = &engine.metrics;
    // Initialize each counter with 0, because Prometheus misses the first increase of a counter
    // that appears later.
    for outcome in tiebeam_proto::Outcome::ALL {
        metrics.jobs.get_or_create(&JobOutcomeMetricLabel { outcome: outcome.name() }).inc_by(0);
    }
    registry.register("jobs", "Jobs archived, by outcome", metrics.jobs.clone());
    for state in tiebeamd_front::service_trait::AlertState::ALL {
        metrics.alerts.get_or_create(&[("state", state.name())]).inc_by(0);
    }
    registry.register("alerts", "Alerts that were posted, by state", metrics.alerts.clone());
    let counters = [
        ("volatile_reads", "Reads that left no record", &metrics.volatile_reads),
        (
            "firmware_updates_failed",
            "Firmware updates that did not end ok",
            &metrics.firmware_updates_failed,
        ),
        ("replans", "Plans made again because a read had changed", &metrics.replans),
        ("hand_edits", "Edits of the published configuration by hand", &metrics.hand_edits),
        ("snapshots", "Snapshots taken", &metrics.snapshots),
        ("snapshots_failed", "Snapshots that were not written", &metrics.snapshots_failed),
    ];
    for (name, help, counter) in counters {
        registry.register(name, help, counter.clone());
    }
    for (name, help, value) in log_and_peer_counters(engine) {
        let counter: Counter = Counter::default();
        counter.inc_by(value);
        registry.register(name, help, counter);
    }
    let problems = super::problems(engine).len();
    let problems = [("problems", "Entries of `problems` on this node", problems as u64)];
    let gauges = collect_gauges(engine).into_iter();
    for (name, help, value) in gauges.chain(problems).chain(certificate_gauges(engine)) {
        let gauge: Gauge = Gauge::default();
        gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
        registry.register(name, help, gauge);
    }
    let mut more = Gauges::default();
    let version = [("version", env!("CARGO_PKG_VERSION"))];
    more.set("build_info", "Always 1; the label has the version", &version, 1);
    let backup_s = crate::local::last_backup::read(&engine.data).map_or(0, |at| at.0 / 1_000_000);
    let help = "End of the last backup on this node, Unix time; 0 without one";
    more.count("cluster_backup_end_seconds", help, usize::try_from(backup_s).unwrap_or(0));
    let state = engine.applied.state();
    super::expiry::add_gauges(engine, &state, &mut more);
    for feature in features::ALL {
        feature.metrics(engine, &state, &mut more);
    }
    more.register_in(&mut registry);
    let mut text = String::new();
    match encode(&mut text, &registry) {
        Ok(()) => text,
        Err(_) => String::new(),
    }
}

/// The counters that other threads keep in atomics.
fn log_and_peer_counters(engine: &Engine) -> Vec<(&'static str, &'static str, u64)> {
    let metrics = &engine.metrics;
    let mut counted = vec![
        ("log_syncs", "Syncs of the raft log", metrics.log_syncs.load(Ordering::Relaxed)),
        ("log_groups", "Groups written to it", metrics.log_groups.load(Ordering::Relaxed)),
    ];
    if let Some(peers) = engine.cluster.peers() {
        let peers = peers.counters();
        let of_peers = [
            ("peer_refused", "Refused connections from other nodes", &peers.refused),
            (
                "peer_dates_wrong",
                "Node certificates that were expired or not yet valid",
                &peers.dates_wrong,
            ),
            ("peer_streams", "Streams to other nodes that were connected", &peers.streams_dialled),
            ("peer_frames_sent", "Frames sent to other nodes", &peers.frames_sent),
            ("peer_bytes_sent", "Their bytes, before TLS", &peers.bytes_sent),
            ("peer_frames_dropped", "Frames that found no way", &peers.frames_dropped),
            ("peer_frames_received", "Frames received from other nodes", &peers.frames_received),
            ("peer_bytes_received", "Their bytes", &peers.bytes_received),
        ];
        counted.extend(of_peers.map(|(name, help, n)| (name, help, n.load(Ordering::Relaxed))));
    }
    counted
}

/// Gauges for the expiry times of the certificates.
fn certificate_gauges(engine: &Engine) -> impl Iterator<Item = (&'static str, &'static str, u64)> {
    let gauge = |(name, end)| match name {
        "node" => ("certificate_node_end_seconds", "End of the node's certificate, Unix time", end),
        "clients" => ("certificate_clients_end_seconds", "End of the one that clients see", end),
        _ => ("certificate_authority_end_seconds", "Expiry of the CA certificate", end),
    };
    crate::background::certificates::renewal::certificate_expiry_times(engine)
        .into_iter()
        .map(gauge)
}

fn collect_gauges(engine: &Engine) -> Vec<(&'static str, &'static str, u64)> {
    let state = engine.applied.state();
    let count = |n: usize| u64::try_from(n).unwrap_or(u64::MAX);
    let online =
        state.members.values().filter(|member| engine.cluster.is_reachable(member.raft_id));
    [
        ("applied_index", "Log index applied here", state.applied),
        ("term", "Newest raft term known here", engine.role.borrow().term),
        ("is_master", "Whether this node is the master", u64::from(engine.is_master())),
        ("members", "Members of the cluster", count(state.members.len())),
        ("members_online", "Members that this node hears and reaches", count(online.count())),
        ("feature_level", "Feature level of the cluster", u64::from(state.feature_level)),
        (
            "clock_suspect",
            "Whether this node's wall clock differs from the voters'",
            u64::from(engine.cluster.clocks.is_suspect(&state)),
        ),
        ("config_revision", "Revision of the configuration", state.revision),
        ("config_bytes", "Bytes of the configuration", count(state.config.size_bytes())),
        ("config_bytes_max", "Bytes that users may give it", count(state.size_limit().bytes)),
        ("config_values", "Values in the configuration", count(state.config.root().value_count())),
        ("published_revision", "Revision of the published file", engine.published.revision()),
        ("live_jobs", "Jobs that are not archived", count(state.jobs.len())),
        ("waiting_jobs", "Jobs that wait for locks", count(state.waiting.len())),
        (
            "oldest_wait_seconds",
            "Longest present wait of a job for its locks",
            state.oldest_wait_us(engine.applied.cluster_time_us()) / 1_000_000,
        ),
        ("waiting_commands", "Commands that wait for a slot", count(engine.command_queue.count())),
        ("locks_in_doubt", "Jobs whose locks are in doubt", count(state.locks_in_doubt().count())),
        (
            "waiting_calls",
            "Calls that wait for a job",
            count(engine.wait_limits.waiting_call_count()),
        ),
        ("watchers", "Calls that watch a path", count(engine.path_watchers.slots.count())),
        ("request_ids", "Idempotency keys kept", count(state.requests.len())),
        ("request_ids_dropped_early", "Keys dropped before 24 h", state.requests.dropped_early),
        ("uptime_seconds", "Seconds since the daemon started", engine.started.elapsed().as_secs()),
    ]
    .into_iter()
    .chain(storage_gauges(engine))
    .collect()
}

fn storage_gauges(engine: &Engine) -> Vec<(&'static str, &'static str, u64)> {
    let state = engine.applied.state();
    let (free, total) = engine.space.free_and_total();
    let (history_records, _) = engine.history_thread.unwritten_count_and_bytes();
    let job_files_lag = engine.job_files.lag.load(Ordering::Relaxed);
    let skipped = engine.job_files.skipped.load(Ordering::Relaxed);
    let count = |n: usize| u64::try_from(n).unwrap_or(u64::MAX);
    vec![
        ("chain_index", "Newest record of the history", state.chain.index),
        ("history_unsigned_records", "Records that no checkpoint covers", state.unsigned_records()),
        ("history_floor", "Oldest record that the cluster keeps", state.chain.floor_index),
        ("history_reads_from", "Oldest record of a read that is kept", state.chain.reads_below),
        (
            "log_held_back_entries",
            "Entries kept because no majority has their records in its history",
            engine.metrics.log_held_back.blocked_entries(),
        ),
        (
            "log_stalls",
            "Whether the disk under the log does not answer",
            u64::from(engine.metrics.log_stalls.active_for().is_some()),
        ),
        (
            "history_index_out_of_use",
            "Whether the hot index is out of use, for want of room, say",
            u64::from(engine.history_thread.metrics().index_out_of_use.load(Ordering::Relaxed)),
        ),
        ("history_bytes", "Bytes of the history on this node", engine.history.disk_bytes()),
        (
            "history_bytes_max",
            "Bytes that it may use",
            crate::background::history_retention::history_size_limit(engine),
        ),
        ("history_lag_records", "Records not yet written", count(history_records)),
        (
            "history_gap_records",
            "Records not here and not fetched yet",
            engine.history.missing_record_count(),
        ),
        (
            "history_whole_from",
            "Oldest record without a gap above it",
            engine.history.contiguous_tail_start_index(),
        ),
        (
            "blobs_short",
            "Outputs of commands with fewer copies than there should be",
            engine.metrics.under_replicated.load(Ordering::Relaxed),
        ),
        ("job_files_bytes", "Bytes of job files and chain lines", engine.job_files.total_bytes()),
        ("job_files_lag_records", "Records whose job file is not written", job_files_lag),
        ("job_files_skipped", "Job files left out because there were newer ones", skipped),
        ("disk_free_bytes", "Free bytes on the file system of the data directory", free),
        ("disk_reserve_bytes", "Bytes that the reserve file holds", engine.space.reserve_bytes()),
        ("disk_bytes", "Total bytes on the file system of the data directory", total),
    ]
}
