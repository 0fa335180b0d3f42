//! Measures the job history, truncates it to its size limit, and prunes the records of read-only
//! jobs.
//!
//! The master decides on a truncation from its own disk usage and proposes it as a log entry. All
//! nodes therefore agree on the oldest retained record (the retention floor), and ids of older jobs
//! are unknown everywhere. The records of read-only jobs are pruned by their age and number,
//! according to the replicated state. Other nodes only measure and warn. This module deletes
//! nothing. The history's writer thread deletes the records once a snapshot with the new floor is
//! durable.

use crate::engine::Engine;
use crate::local::poll_timer::next_poll;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::ApplyResult;
use tiebeam_core::raft_proposal::{Body, TruncateHistoryProposal};
use tiebeam_proto::chain::{self, Hash};
use tiebeam_proto::report;

/// The interval for measuring the history's size. It is shorter than the time needed to fill one 64
/// MiB segment.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The percentage of `history.bytes_max` at which the warning starts.
const WARN_PERCENT: u64 = 80;

/// Monitors the history's size until the node stops. On the master, also proposes truncations.
pub async fn run_history_retention(engine: Arc<Engine>) {
    let mut warned = false;
    loop {
        let bytes = engine.history.disk_bytes();
        let bytes_max = history_size_limit(&engine);
        let nearly_full = is_near_history_size_limit(bytes, bytes_max);
        if nearly_full && !warned {
            tracing::warn!(bytes, bytes_max, "the history is nearly as large as it may become");
        }
        warned = nearly_full;
        if engine.is_master() {
            propose_history_truncation(&engine, bytes_max).await;
            propose_pruning_read_jobs(&engine).await;
        }
        tokio::select! {
            () = next_poll(POLL_INTERVAL) => {}
            () = engine.stop.cancelled() => return,
        }
    }
}

/// The lowest value that is used for the cluster-wide size limit of the history. It is the size of
/// one segment file.
const CLUSTER_LIMIT_MIN: u64 = 64 << 20;

/// The history's size limit: the smaller of this node's setting and the cluster-wide limit that the
/// job `job_retention` sets.
pub fn history_size_limit(engine: &Engine) -> u64 {
    let own = engine.settings.load().history.bytes_max.0;
    match tiebeam_core::config::general_settings::integer_setting(
        &engine.applied.state().config,
        "history",
        "bytes_max",
    ) {
        0 => own,
        cluster_limit => own.min(cluster_limit.max(CLUSTER_LIMIT_MIN)),
    }
}

fn is_near_history_size_limit(bytes: u64, bytes_max: u64) -> bool {
    bytes >= bytes_max / 100 * WARN_PERCENT
}

/// Proposes to delete the oldest records if the job history exceeds its size limit.
async fn propose_history_truncation(engine: &Arc<Engine>, bytes_max: u64) {
    let Some((floor_index, floor_previous)) =
        engine.history.retention_floor_for_size_limit(bytes_max)
    else {
        return;
    };
    // Do not propose the same truncation again. Truncated records still count toward the history's
    // size until their files are deleted.
    if floor_index <= engine.applied.state().chain.floor_index {
        return;
    }
    let floor_proof = digest_chain_hash_before_floor(engine, floor_index).await;
    let cut = TruncateHistoryProposal { floor_index, floor_previous, floor_proof, reads_below: 0 };
    match engine.proposer.propose(Body::Cut(cut)).await {
        Ok(ApplyResult::Done) => tracing::warn!(
            floor = floor_index,
            previous = chain::to_text(&floor_previous),
            bytes_max,
            "records below the floor are given up: the history was over history.bytes_max"
        ),
        Ok(_) => {}
        Err(error) => tracing::warn!(error = %report::chain(&error), "the history was not cut"),
    }
}

/// Returns the value of the history's digest chain just before `floor`, the oldest record to
/// retain. That hash chain covers the digest of each record, and after the truncation it is
/// verified from this value on. Computing the value reads all records that are being dropped, about
/// one segment file per truncation.
async fn digest_chain_hash_before_floor(engine: &Arc<Engine>, floor: u64) -> Option<Hash> {
    let history = engine.history.clone();
    let link = tokio::task::spawn_blocking(move || history.digest_chain_link_before(floor)).await;
    link.ok()?.unwrap_or_else(|error| {
        tracing::warn!(error = %report::chain(&error), "the second chain begins anew");
        None
    })
}

/// Proposes to prune the history records of read-only jobs that exceed the age or count limit.
async fn propose_pruning_read_jobs(engine: &Engine) {
    let Some(cut) =
        engine.applied.state().proposal_to_prune_read_jobs(engine.applied.cluster_time_us())
    else {
        return;
    };
    let reads_below = cut.reads_below;
    match engine.proposer.propose(Body::Cut(cut)).await {
        Ok(ApplyResult::Done) => tracing::debug!(reads_below, "records of reads are pruned"),
        Ok(_) => {}
        Err(error) => tracing::warn!(error = %report::chain(&error), "reads were not pruned"),
    }
}

/// Returns a warning if the history has reached 80 % of its size limit and has never been
/// truncated. After the first truncation there is no warning, because it is then normal for the
/// history to stay near its limit.
pub fn history_size_warning(engine: &Engine) -> Option<String> {
    let bytes = engine.history.disk_bytes();
    let bytes_max = history_size_limit(engine);
    let uncut = engine.applied.state().chain.floor_index <= 1;
    (uncut && is_near_history_size_limit(bytes, bytes_max)).then(|| {
        format!(
            "the history has {bytes} of {bytes_max} bytes: the oldest records are given up when \
             it reaches history.bytes_max"
        )
    })
}
