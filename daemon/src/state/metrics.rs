//! The counters of this node. The health loop renders them for `/metrics`.
//!
//! Labels are fixed words (outcomes): nothing that a client sends becomes one.

use crate::state::progress::Progress;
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
    pub log_stalls: ConditionSince,
    /// Whether room on the disk is short: then no spare segment of the log is filled.
    pub short_of_room: AtomicBool,
    /// Outputs here that have too few copies and could not be given more.
    pub blobs_short: AtomicU64,
    /// Snapshots taken.
    pub snapshots: Counter,
    /// Snapshots that could not be written.
    pub snapshots_failed: Counter,
    /// Whether the newest one that was tried is missing.
    pub snapshot_missing: RetryState,
    pub progress: Progress,
}

/// The log entries that only wait for a majority to have their records on disk.
#[derive(Default)]
pub struct CompactionBacklog {
    entries: AtomicU64,
    waits: ConditionSince,
}

impl CompactionBacklog {
    /// Notes how many entries wait now.
    pub fn note(&self, entries: u64) {
        self.entries.store(entries, Ordering::Relaxed);
        self.waits.note(entries > 0);
    }

    /// The number of such entries.
    pub fn entries(&self) -> u64 {
        self.entries.load(Ordering::Relaxed)
    }

    /// For how long entries have been waiting.
    pub fn waited(&self) -> Option<Duration> {
        self.waits.lasts()
    }
}

/// The time since which a condition holds, if it does.
#[derive(Default)]
pub struct ConditionSince(Mutex<Option<Instant>>);

impl ConditionSince {
    /// Notes whether it is so.
    pub fn note(&self, is_so: bool) {
        let mut since = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        *since = is_so.then(|| since.unwrap_or_else(Instant::now));
    }

    /// For how long it has been so.
    pub fn lasts(&self) -> Option<Duration> {
        let since = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        since.map(|since| since.elapsed())
    }
}

/// The time of the last failure of an operation that is retried.
#[derive(Default)]
pub struct RetryState(Mutex<Option<Instant>>);

impl RetryState {
    /// Notes how a try ended.
    pub fn note(&self, is_missing: bool) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = is_missing.then(Instant::now);
    }

    /// The time since the last attempt, if it failed.
    pub fn tried(&self) -> Option<Duration> {
        let tried = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        tried.map(|tried| tried.elapsed())
    }
}
