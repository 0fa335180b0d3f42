//! The counters of this node. The health loop renders them for `/metrics`.
//!
//! Labels are fixed words (outcomes): nothing that a client sends becomes one.

use crate::state::progress::ProgressTracker;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// A counter by how jobs ended.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct OutcomeLabel {
    /// The outcome's word.
    pub outcome: &'static str,
}

/// Everything that is counted.
#[derive(Default)]
pub struct Metrics {
    /// Jobs archived on this node, by outcome.
    pub jobs: Family<OutcomeLabel, Counter>,
    /// Reads that left no record.
    pub volatile_reads: Counter,
    /// Plans made again because what they read had changed.
    pub replans: Counter,
    /// Edits of the published configuration by hand.
    pub hand_edits: Counter,
    /// Syncs of the raft log, counted by the log writer.
    pub log_syncs: AtomicU64,
    /// Groups written to the raft log.
    pub log_groups: AtomicU64,
    pub log_held_back: CompactionBacklog,
    /// Since when the disk under the log has not answered.
    pub log_stalls: ConditionTimer,
    /// Whether room on the disk is short: then no spare segment of the log is filled.
    pub low_disk_space: AtomicBool,
    /// Outputs here that have too few copies and could not be given more.
    pub under_replicated: AtomicU64,
    /// Snapshots taken.
    pub snapshots: Counter,
    /// Snapshots that could not be written.
    pub snapshots_failed: Counter,
    /// Whether the newest one that was tried is missing.
    pub snapshot_missing: RetryState,
    pub progress: ProgressTracker,
}

/// The log entries that only wait for a majority to have their records on disk.
#[derive(Default)]
pub struct CompactionBacklog {
    entries: AtomicU64,
    waits: ConditionTimer,
}

impl CompactionBacklog {
    /// Notes how many entries wait now.
    pub fn set(&self, entries: u64) {
        self.entries.store(entries, Ordering::Relaxed);
        self.waits.set_active(entries > 0);
    }

    /// The number of such entries.
    pub fn entries(&self) -> u64 {
        self.entries.load(Ordering::Relaxed)
    }

    /// For how long entries have been waiting.
    pub fn wait_time(&self) -> Option<Duration> {
        self.waits.active_for()
    }
}

/// The time since which a condition holds, if it does.
#[derive(Default)]
pub struct ConditionTimer(Mutex<Option<Instant>>);

impl ConditionTimer {
    /// Notes whether it is so.
    pub fn set_active(&self, is_active: bool) {
        let mut since = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        *since = is_active.then(|| since.unwrap_or_else(Instant::now));
    }

    /// For how long it has been so.
    pub fn active_for(&self) -> Option<Duration> {
        let since = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        since.map(|since| since.elapsed())
    }
}

/// The time of the last failure of an operation that is retried.
#[derive(Default)]
pub struct RetryState(Mutex<Option<Instant>>);

impl RetryState {
    /// Notes how a try ended.
    pub fn record_attempt(&self, has_failed: bool) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = has_failed.then(Instant::now);
    }

    /// The time since the last attempt, if it failed.
    pub fn since_failure(&self) -> Option<Duration> {
        let tried = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        tried.map(|tried| tried.elapsed())
    }
}
