//! Takes snapshots of State, so that the log before them can be dropped.
//!
//! A snapshot is taken every 100,000 entries or 64 MiB of log. If snapshots take little time, they
//! are taken more often, which shortens the replay at startup. A snapshot is also taken when the
//! history's retention floor (its oldest record to keep) rises, because older records can be
//! deleted only after a snapshot has stored the new floor.
//!
//! A separate thread writes the snapshot from a shallow copy of State, once the history is durable
//! up to the newest record in that State.

use super::raft_thread::RaftThreadMessage;
use crate::local::raft_disk::FilesystemRaftDisk;
use crate::state::metrics::NodeMetrics;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};
use tiebeam_core::State;
use tiebeam_core::replicated_state::HistoryChainEnds;
use tiebeam_proto::report;
use tiebeam_replica::RaftLogPosition;
use tiebeam_replica::membership::RaftMembership;
use tiebeam_replica::recovery::SNAPSHOT_FOLDER;
use tiebeam_replica::snapshot::{self, SNAPSHOTS_KEPT, SnapshotError, SnapshotMeta, snapshot_path};
use tiebeamd_store::history::HistoryWriterHandle;

/// The maximum number of entries between two snapshots.
const EVERY_ENTRIES: u64 = 100_000;
/// The number of log entries after which a snapshot is taken ahead of the regular interval,
/// provided that snapshots take little time. Replaying this many entries at startup takes about 100
/// ms, at about 40 µs per entry.
const CHEAP_ENTRIES: u64 = 2_500;
/// The amount of log, in bytes, after which a snapshot is taken ahead of the regular interval to
/// keep the replay at startup short. This threshold matters for workloads with few but large
/// entries.
const CHEAP_BYTES: u64 = 2 << 20;
/// The minimum pause between early snapshots (those taken ahead of the regular interval), as a
/// multiple of the time that the last snapshot took.
const CHEAP_SHARE: u32 = 20;
/// The minimum interval between two early snapshots, which are taken before the regular thresholds
/// to keep the replay at startup short.
const CHEAP_PAUSE: Duration = Duration::from_secs(1);
/// Bytes of log between two snapshots.
const EVERY_BYTES: u64 = 64 << 20;

/// A guard that allows only one snapshot at a time. It is released on drop, even if the snapshot
/// thread fails to start.
struct SnapshotInProgressGuard(Arc<AtomicBool>);

impl SnapshotInProgressGuard {
    /// Returns `None` while another guard exists.
    fn try_acquire(busy: &Arc<AtomicBool>) -> Option<SnapshotInProgressGuard> {
        (!busy.swap(true, Ordering::AcqRel)).then(|| SnapshotInProgressGuard(busy.clone()))
    }
}

impl Drop for SnapshotInProgressGuard {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

/// Decides when to take snapshots, and writes them on a background thread.
pub struct Snapshotter {
    data: PathBuf,
    history: HistoryWriterHandle,
    metrics: Arc<NodeMetrics>,
    raft: Sender<RaftThreadMessage>,
    entries: u64,
    bytes: u64,
    /// The history's retention floor in the most recently started snapshot.
    floor: u64,
    /// A snapshot is wanted, but another one was in progress or has just been taken.
    is_postponed: bool,
    busy: Arc<AtomicBool>,
    /// The last log index that is replayed at startup. No snapshot is taken ahead of the regular
    /// interval until this index is applied.
    replay_to: u64,
    /// The start time of the last snapshot, if any.
    last: Option<Instant>,
    /// The duration of the last snapshot, in microseconds.
    took_us: Arc<AtomicU64>,
}

impl Snapshotter {
    /// Creates a snapshotter that notifies the raft thread of each snapshot. `chain` gives the
    /// range of history records that the newest snapshot retains, and `last` is the last log index.
    ///
    /// Also deletes the history records before that range, in case a crash interrupted their
    /// deletion.
    pub fn new(
        data: PathBuf,
        history: HistoryWriterHandle,
        metrics: Arc<NodeMetrics>,
        raft: Sender<RaftThreadMessage>,
        (chain, last): (HistoryChainEnds, u64),
    ) -> Snapshotter {
        history.set_digest_chain_start(chain.proof.first, chain.proof.begin);
        history.drop_segments_below(chain.floor_index);
        history.prune_read_jobs_below(chain.reads_below);
        let busy = Arc::default();
        Snapshotter {
            data,
            history,
            metrics,
            raft,
            entries: 0,
            bytes: 0,
            floor: chain.floor_index,
            is_postponed: false,
            busy,
            replay_to: last,
            last: None,
            took_us: Arc::default(),
        }
    }

    /// Whether a snapshot is worth taking before the regular limits are reached. The first such
    /// snapshot may be taken as soon as the log replay at startup ends. Otherwise a node that is
    /// repeatedly killed soon after it starts would never take one, and would have more entries to
    /// replay each time.
    fn is_early_snapshot_due(&self, applied: u64) -> bool {
        let took = Duration::from_micros(self.took_us.load(Ordering::Relaxed));
        let pause = (took * CHEAP_SHARE).max(CHEAP_PAUSE);
        let rested = match self.last {
            Some(last) => last.elapsed() >= pause,
            None => applied >= self.replay_to,
        };
        self.is_replay_long() && rested
    }

    fn is_replay_long(&self) -> bool {
        self.entries >= CHEAP_ENTRIES || self.bytes >= CHEAP_BYTES
    }

    /// Counts applied entries and bytes, and takes a snapshot when a threshold is reached or the
    /// history's retention floor has changed.
    pub fn on_applied(&mut self, state: &State, entries: u64, bytes: u64) {
        self.entries += entries;
        self.bytes += bytes;
        let floor = state.chain.floor_index;
        let many = self.entries >= EVERY_ENTRIES || self.bytes >= EVERY_BYTES;
        if many || floor != self.floor || self.is_early_snapshot_due(state.applied) {
            self.start_snapshot(state);
        }
        self.is_postponed = floor != self.floor || self.is_replay_long();
    }

    pub fn is_postponed(&self) -> bool {
        self.is_postponed
    }

    /// Deletes all but the newest two snapshots, after a snapshot from the leader was installed.
    /// Old snapshots are otherwise deleted only when this node takes a snapshot itself, so repeated
    /// installs would fill the disk.
    pub fn delete_old_snapshots(&self) {
        // A snapshot that is in progress deletes the old snapshots when it finishes.
        let Some(_guard) = SnapshotInProgressGuard::try_acquire(&self.busy) else { return };
        let all = snapshot::list_snapshot_indices(
            &mut FilesystemRaftDisk::new(&self.data),
            SNAPSHOT_FOLDER,
        );
        for index in all.unwrap_or_default().into_iter().rev().skip(SNAPSHOTS_KEPT) {
            // A leftover file only wastes space.
            let _ = std::fs::remove_file(self.data.join(snapshot_path(SNAPSHOT_FOLDER, index)));
        }
    }

    /// Starts a snapshot on a background thread, unless a snapshot is already in progress.
    pub fn start_snapshot(&mut self, state: &State) {
        let HistoryChainEnds { floor_index: floor, reads_below, .. } = state.chain;
        let Some(guard) = SnapshotInProgressGuard::try_acquire(&self.busy) else { return };
        (self.entries, self.bytes, self.floor) = (0, 0, floor);
        self.is_postponed = false;
        self.last = Some(Instant::now());
        let record = state.chain.index;
        let state = state.clone();
        let data = self.data.clone();
        let history = self.history.clone();
        let metrics = self.metrics.clone();
        let raft = self.raft.clone();
        let took_us = self.took_us.clone();
        let thread = std::thread::Builder::new().name("snapshot".to_owned());
        let spawned = thread.spawn(move || {
            let begin = Instant::now();
            match write_snapshot(&state, &data, &history) {
                Ok(SnapshotMeta { position: mark, membership }) => {
                    metrics.snapshots.inc();
                    metrics.snapshot_missing.record_attempt(false);
                    history.drop_segments_below(floor);
                    history.prune_read_jobs_below(reads_below);
                    // The send fails only during shutdown.
                    let _ = raft.send(RaftThreadMessage::Snapshotted {
                        position: mark,
                        membership,
                        record,
                    });
                }
                Err(error) => {
                    metrics.snapshots_failed.inc();
                    metrics.snapshot_missing.record_attempt(true);
                    tracing::error!(error = %report::chain(&error), "no snapshot taken");
                }
            }
            let took = u64::try_from(begin.elapsed().as_micros()).unwrap_or(u64::MAX);
            took_us.store(took, Ordering::Relaxed);
            drop(guard);
        });
        if let Err(error) = spawned {
            self.metrics.snapshots_failed.inc();
            self.metrics.snapshot_missing.record_attempt(true);
            tracing::error!(%error, "no thread for a snapshot");
        }
    }
}

/// The reason that taking a snapshot failed. The log stays uncompacted until a later snapshot
/// succeeds.
#[derive(Debug, thiserror::Error)]
enum TakeSnapshotError {
    #[error("the history is not durable")]
    History(#[source] tiebeamd_store::history::HistoryError),
    #[error("the snapshot cannot be written")]
    Write(#[source] SnapshotError),
    #[error("the snapshot cannot be written")]
    Body(#[source] std::io::Error),
}

/// The metadata for a snapshot of this State.
pub fn snapshot_meta(state: &State) -> SnapshotMeta {
    let ids = |votes: bool| {
        state.members.values().filter(move |one| one.voter == votes).map(|one| one.raft_id)
    };
    let membership = RaftMembership { voters: ids(true).collect(), learners: ids(false).collect() };
    SnapshotMeta {
        position: RaftLogPosition { index: state.applied, term: state.term },
        membership,
    }
}

fn write_snapshot(
    state: &State,
    data: &std::path::Path,
    history: &HistoryWriterHandle,
) -> Result<SnapshotMeta, TakeSnapshotError> {
    history.wait_until_durable(state.chain.index).map_err(TakeSnapshotError::History)?;
    let disk = FilesystemRaftDisk::new(data);
    let mut file = snapshot::SnapshotWriter::begin(disk, SNAPSHOT_FOLDER, snapshot_meta(state))
        .map_err(TakeSnapshotError::Write)?;
    tiebeam_core::state_snapshot::write(state, &mut file).map_err(TakeSnapshotError::Body)?;
    file.finish().map_err(TakeSnapshotError::Write)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guard_is_released_if_the_thread_fails_to_start() {
        let busy = Arc::default();
        let guard = SnapshotInProgressGuard::try_acquire(&busy).expect("nobody has it");
        assert!(SnapshotInProgressGuard::try_acquire(&busy).is_none());
        // The stack exceeds any address space, so the spawn fails and drops the closure.
        let thread = std::thread::Builder::new().stack_size(usize::MAX / 4);
        assert!(thread.spawn(move || drop(guard)).is_err());
        assert!(SnapshotInProgressGuard::try_acquire(&busy).is_some());
    }
}
