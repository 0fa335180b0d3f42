//! Measures the job history, truncates it to its size limit, and prunes the records of read-only
//! jobs.
//!
//! The master decides on a truncation from its own disk usage and proposes it as a log entry. All
//! nodes therefore agree on the oldest retained record (the retention floor), and ids of older jobs
//! are unknown everywhere. The records of read-only jobs are pruned by their age and number,
//! according to the replicated state. Other nodes only measure and warn. This module deletes
//! nothing. The history's writer thread deletes the records once a snapshot with the new floor is
//! durable.
//!
//! At the size limit, reads go first: a change is deleted only if the history is too large without
//! its reads. Young reads may thus take it past the limit, but not onto a disk that is nearly full.

use crate::engine::Engine;
use crate::local::poll_timer::next_poll;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};
use tiebeam_core::ApplyResult;
use tiebeam_core::raft_proposal::{Body, TruncateHistoryProposal};
use tiebeam_proto::chain::{self, Hash};
use tiebeam_proto::report;
use tiebeamd_store::history::ReadUsage;

/// The interval for measuring the history's size. It is shorter than the time needed to fill one 64
/// MiB segment.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The percentage of `history.bytes_max` at which the warning starts.
const WARN_PERCENT: u64 = 80;

/// Monitors the history's size until the node stops. On the master, also proposes truncations.
pub async fn run_history_retention(engine: Arc<Engine>) {
    let mut warned = false;
    let mut usage = ReadUsage::default();
    let mut ages = SegmentAges::default();
    loop {
        let bytes = engine.history.disk_bytes();
        let bytes_max = history_size_limit(&engine);
        let nearly_full = is_near_history_size_limit(bytes, bytes_max);
        if nearly_full && !warned {
            tracing::warn!(bytes, bytes_max, "the history is nearly as large as it may become");
        }
        warned = nearly_full;
        let young = Duration::from_micros(engine.applied.state().young_read_us());
        let old_below = ages.old_below(engine.history.open_segment_start(), young, Instant::now());
        if engine.is_master() {
            if bytes > bytes_max {
                make_room(&engine, &mut usage, bytes_max, old_below).await;
            }
            let due = engine
                .applied
                .state()
                .proposal_to_prune_read_jobs(engine.applied.cluster_time_us());
            prune_reads(&engine, due.map_or(0, |cut| cut.reads_below)).await;
        }
        if nearly_full && engine.history.needs_snapshot_to_prune() {
            engine.proposer.request_snapshot();
        }
        tokio::select! {
            () = next_poll(POLL_INTERVAL) => {}
            () = engine.stop.cancelled() => return,
        }
    }
}

/// When this process first saw each of the newest segments, by its first record. The times in the
/// records would not do, because a wall clock can jump.
#[derive(Default)]
struct SegmentAges(BTreeMap<u64, Instant>);

impl SegmentAges {
    /// The index below which all records are in full segments, and older than `young`.
    fn old_below(&mut self, open_segment: u64, young: Duration, now: Instant) -> u64 {
        self.0.entry(open_segment).or_insert(now);
        let old = self.0.iter().rfind(|(_, seen)| now - **seen >= young);
        let below = old.map_or(0, |(first, _)| *first);
        self.0.retain(|first, _| *first >= below);
        below
    }
}

async fn make_room(engine: &Arc<Engine>, usage: &mut ReadUsage, bytes_max: u64, old_below: u64) {
    let history = engine.history.clone();
    let excess = history.disk_bytes().saturating_sub(bytes_max);
    let mut taken = std::mem::take(usage);
    let measuring = tokio::task::spawn_blocking(move || (taken.oldest(&history, excess), taken));
    let Ok((reads, taken)) = measuring.await else { return };
    *usage = taken;
    match &reads {
        Ok(reads) => prune_reads(engine, reads.below.min(old_below)).await,
        Err(error) => tracing::warn!(error = %report::chain(error), "reads cannot be measured"),
    }
    if !engine.space.has_enough_space() {
        propose_history_truncation(engine, bytes_max).await;
    } else if let Some(reads) = reads.ok().filter(|reads| reads.bytes < excess) {
        propose_history_truncation(engine, bytes_max + reads.bytes).await;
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

async fn prune_reads(engine: &Engine, reads_below: u64) {
    if reads_below <= engine.applied.state().chain.reads_below.max(1) {
        return;
    }
    let cut = TruncateHistoryProposal { reads_below, ..TruncateHistoryProposal::default() };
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
             it reaches history.bytes_max, and those of reads go first. A service that polls \
             should call with `volatile`, which leaves no record"
        )
    })
}

/// The lines in `jobs/` outlive pruned reads, so they can grow far beyond the history.
pub fn chain_lines_problem(engine: &Engine) -> Option<String> {
    let bytes = engine.job_files.line_bytes.load(Relaxed);
    (bytes > history_size_limit(engine).max(1 << 30)).then(|| {
        format!(
            "the lines of the hash chains in jobs/ have {} MiB, more than history.bytes_max: set \
             history.chain_days on this node, and let services that poll call with `volatile`",
            bytes >> 20
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_is_old_only_some_time_after_the_next_one_began() {
        let (start, mut ages) = (Instant::now(), SegmentAges::default());
        for (second, open, expected) in [(0, 50, 0), (9, 90, 0), (10, 90, 50), (19, 120, 90)] {
            let now = start + Duration::from_secs(second);
            assert_eq!(ages.old_below(open, Duration::from_secs(10), now), expected);
        }
    }
}
