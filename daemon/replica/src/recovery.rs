//! Recovers a node's snapshot and log from its data directory, and creates them for a new node.
//!
//! This module defines how the newest intact snapshot is combined with the log. It is called once
//! at startup by the daemon or a simulation, and by `tiebeamd check` ([`verify`]). It never
//! guesses. An inconsistency is an error that names the files, and the node then does not vote.

use crate::io_traits::{Disk, Rng};
use crate::log_types::{HardState, RaftLogEntry, RaftLogPosition, RaftLogWriteBatch};
use crate::membership::RaftMembership;
use crate::raft_log::{
    self, RaftLogCorruption, RaftLogError, RaftLogFinding, RaftLogOpenResult, RaftLogSettings,
    RaftLogWriter, RecoveredRaftLog,
};
use crate::snapshot::{self, SnapshotError, SnapshotMeta};

/// Folder of the log's segments, inside the data folder.
pub const LOG_FOLDER: &str = "log";
/// Folder of the snapshots, inside the data folder.
pub const SNAPSHOT_FOLDER: &str = "snapshots";
/// Position of a new cluster's first snapshot. The index is not zero, so the log never starts at
/// the first index, and raft must send a joining member a snapshot, which contains the membership.
/// Without a snapshot, the member would replay the log's conf changes on an empty membership, which
/// makes raft panic.
pub const FIRST_POSITION: RaftLogPosition = RaftLogPosition { index: 1, term: 1 };

/// Number of entries per batch when a log is rewritten.
const REWRITE_BATCH_LEN: usize = 256;

/// The recovered input of [`crate::RaftNode::new`].
#[derive(Debug, Clone)]
pub struct RaftNodeStartState {
    /// The snapshot that the state was restored from.
    pub snapshot: SnapshotMeta,
    /// Position before the log's first entry.
    pub floor: RaftLogPosition,
    /// The entries of the log, in order.
    pub entries: Vec<RaftLogEntry>,
    pub hard_state: HardState,
}

/// The log, snapshot and start state that were recovered from a node's data directory.
#[derive(Debug)]
pub struct RecoveredRaftStorage<D> {
    /// The log, open for writing.
    pub log: RaftLogWriter<D>,
    /// The state from which to create the node.
    pub start: RaftNodeStartState,
    /// The snapshot's body, which is the application state at `start.snapshot.position.index`.
    pub body: Vec<u8>,
    /// Number of bytes discarded as a torn tail.
    pub torn_bytes: u64,
    /// Problems that should be reported, but do not prevent the node from starting.
    pub findings: Vec<RaftLogFinding>,
}

#[derive(Debug, thiserror::Error)]
pub enum RaftRecoveryError {
    /// The folder was never bootstrapped: run `init` or `join`.
    #[error("the data folder has neither snapshot nor log: a member without them joins anew")]
    Empty,
    /// Acknowledged data is lost. The node must not vote.
    #[error("the log is damaged: {damage}")]
    Damaged { damage: RaftLogCorruption, intact: Box<RecoveredRaftLog> },
    /// There is a snapshot but no log, so this node's acknowledged entries and its vote are lost.
    #[error("the log is gone, the newest snapshot is at index {snapshot}")]
    LogLost {
        /// Index of the newest intact snapshot.
        snapshot: u64,
    },
    /// No intact snapshot covers the entries before the start of the log.
    #[error("the log begins behind index {floor}, and no whole snapshot reaches it")]
    SnapshotLost {
        /// Index before the log's first entry.
        floor: u64,
        /// Snapshots that could not be read.
        findings: Vec<RaftLogFinding>,
    },
    /// The log could not be opened or written.
    #[error("the log could not be recovered")]
    Log(#[source] RaftLogError),
    /// A snapshot could not be read or written.
    #[error("the snapshots could not be recovered")]
    Snapshot(#[source] SnapshotError),
}

/// Creates a node's first files in an empty directory: a snapshot described by `meta`, and a log
/// that begins after it. `init` uses [`FIRST_POSITION`], and `join` uses the snapshot from the
/// cluster.
///
/// The log is written first, so that a snapshot without a log always means that the log was lost.
pub fn bootstrap<D: Disk + Clone>(
    disk: D,
    settings: RaftLogSettings,
    rng: Box<dyn Rng>,
    meta: SnapshotMeta,
    body: &[u8],
) -> Result<(), RaftRecoveryError> {
    let opened = RaftLogWriter::open(disk.clone(), LOG_FOLDER, settings, rng)
        .map_err(RaftRecoveryError::Log)?;
    let mut log = match opened {
        RaftLogOpenResult::Intact(log, _) => log,
        RaftLogOpenResult::Damaged(damage, intact) => {
            return Err(RaftRecoveryError::Damaged { damage, intact: Box::new(intact) });
        }
    };
    let RaftLogPosition { index, term } = meta.position;
    let batch = RaftLogWriteBatch {
        reset: Some(meta.position),
        hard_state: Some(HardState { term, vote: 0, commit: index }),
        must_sync: true,
        ..RaftLogWriteBatch::default()
    };
    log.append(&batch).map_err(RaftRecoveryError::Log)?;
    snapshot::save(disk, SNAPSHOT_FOLDER, meta, body).map_err(RaftRecoveryError::Snapshot)?;
    Ok(())
}

/// The snapshot metadata of a new single-node cluster, as `init` creates it.
pub fn initial_snapshot_meta(raft_id: u64) -> SnapshotMeta {
    SnapshotMeta { position: FIRST_POSITION, membership: RaftMembership::from_voters([raft_id]) }
}

/// Recovers a data folder.
pub fn recover_data_folder<D: Disk + Clone>(
    mut disk: D,
    settings: RaftLogSettings,
    rng: Box<dyn Rng>,
) -> Result<RecoveredRaftStorage<D>, RaftRecoveryError> {
    let loaded = snapshot::load_newest_intact(&mut disk, SNAPSHOT_FOLDER)
        .map_err(RaftRecoveryError::Snapshot)?;
    let opened = RaftLogWriter::open(disk.clone(), LOG_FOLDER, settings, rng)
        .map_err(RaftRecoveryError::Log)?;
    let (mut log, found) = match opened {
        RaftLogOpenResult::Intact(log, found) => (log, found),
        RaftLogOpenResult::Damaged(damage, intact) => {
            return Err(RaftRecoveryError::Damaged { damage, intact: Box::new(intact) });
        }
    };
    let findings = loaded.findings;
    let floor = found.floor.index;
    let Some(snapshot) = loaded.snapshot else {
        if found.entries.is_empty() && findings.is_empty() {
            return Err(RaftRecoveryError::Empty);
        }
        return Err(RaftRecoveryError::SnapshotLost { floor, findings });
    };
    let index = snapshot.meta.position.index;
    if found.hard_state == HardState::default() && found.entries.is_empty() {
        return Err(RaftRecoveryError::LogLost { snapshot: index });
    }
    if floor > index {
        return Err(RaftRecoveryError::SnapshotLost { floor, findings });
    }
    let torn_bytes = found.torn_bytes;
    let start = align_log_with_snapshot(&mut disk, &mut log, found, snapshot.meta)?;
    Ok(RecoveredRaftStorage { log, start, body: snapshot.body, torn_bytes, findings })
}

/// Resets the log to begin after the snapshot, if the log does not contain the snapshot's position.
/// That happens if the node crashed after storing a snapshot from the leader, but before resetting
/// its log.
///
/// The snapshot directory is synced before the reset. The crash may have left the snapshot's rename
/// unsynced, and a power cut could otherwise lose both the snapshot and the old entries.
fn align_log_with_snapshot<D: Disk>(
    disk: &mut D,
    log: &mut RaftLogWriter<D>,
    found: RecoveredRaftLog,
    snapshot: SnapshotMeta,
) -> Result<RaftNodeStartState, RaftRecoveryError> {
    let position = snapshot.position;
    let RecoveredRaftLog { mut hard_state, floor, entries, .. } = found;
    let in_log = match position.index - floor.index {
        0 => Some(floor),
        nth => entries.get(nth as usize - 1).map(RaftLogEntry::position),
    };
    if in_log == Some(position) {
        return Ok(RaftNodeStartState { snapshot, floor, entries, hard_state });
    }
    if hard_state.term < position.term {
        hard_state = HardState { term: position.term, vote: 0, commit: position.index };
    }
    hard_state.commit = position.index;
    disk.sync_folder(SNAPSHOT_FOLDER).map_err(|source| {
        let path = SNAPSHOT_FOLDER.to_owned();
        RaftRecoveryError::Snapshot(SnapshotError::Write { path, source })
    })?;
    let batch = RaftLogWriteBatch {
        reset: Some(position),
        hard_state: Some(hard_state),
        must_sync: true,
        ..RaftLogWriteBatch::default()
    };
    log.append(&batch).map_err(RaftRecoveryError::Log)?;
    Ok(RaftNodeStartState { snapshot, floor: position, entries: Vec::new(), hard_state })
}

/// Durably writes a new log with `content` into a directory that has no log. The offline repair
/// tool uses this to replace one log entry: it writes a corrected copy of the whole log, and then
/// swaps that copy for the old log.
pub fn write_replacement_log<D: Disk>(
    disk: D,
    folder: &str,
    settings: RaftLogSettings,
    rng: Box<dyn Rng>,
    content: &RecoveredRaftLog,
) -> Result<(), RaftRecoveryError> {
    let mut log =
        match RaftLogWriter::open(disk, folder, settings, rng).map_err(RaftRecoveryError::Log)? {
            RaftLogOpenResult::Intact(log, _) => log,
            RaftLogOpenResult::Damaged(damage, intact) => {
                return Err(RaftRecoveryError::Damaged { damage, intact: Box::new(intact) });
            }
        };
    let begin = RaftLogWriteBatch {
        reset: Some(content.floor),
        hard_state: Some(content.hard_state),
        must_sync: content.entries.is_empty(),
        ..RaftLogWriteBatch::default()
    };
    log.append(&begin).map_err(RaftRecoveryError::Log)?;
    let batches = content.entries.chunks(REWRITE_BATCH_LEN);
    let last = batches.len();
    for (nth, entries) in batches.enumerate() {
        let must_sync = nth + 1 == last;
        let batch = RaftLogWriteBatch {
            entries: entries.to_vec(),
            must_sync,
            ..RaftLogWriteBatch::default()
        };
        log.append(&batch).map_err(RaftRecoveryError::Log)?;
    }
    Ok(())
}

/// Checks the log and all snapshots of a data directory without modifying them. The node can start
/// if there are no findings other than notes and a torn tail.
pub fn verify<D: Disk>(disk: &mut D) -> Result<Vec<RaftLogFinding>, RaftRecoveryError> {
    let mut findings = raft_log::verify(disk, LOG_FOLDER).map_err(RaftRecoveryError::Log)?;
    let names = disk.list_files(SNAPSHOT_FOLDER).map_err(|source| {
        let path = SNAPSHOT_FOLDER.to_owned();
        RaftRecoveryError::Snapshot(SnapshotError::Read { path, source })
    })?;
    for name in names.iter().filter(|name| name.starts_with("snap-")) {
        match snapshot::read_and_verify(disk, &format!("{SNAPSHOT_FOLDER}/{name}")) {
            Ok(_) => {}
            Err(error) => match error.to_corruption_finding() {
                Some(finding) => findings.push(finding),
                None => return Err(RaftRecoveryError::Snapshot(error)),
            },
        }
    }
    Ok(findings)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io_traits::memory_disk::{MemDisk, SeededRng, SimulatedCrashMode};
    use crate::log_types::RaftLogEntryKind;
    use crate::raft_log::RaftLogFindingKind;
    use crate::snapshot::{save, snapshot_path};
    use bytes::Bytes;

    fn rng() -> Box<SeededRng> {
        Box::new(SeededRng::new(3))
    }

    fn settings() -> RaftLogSettings {
        RaftLogSettings {
            segment_bytes: 16 << 10,
            first_segment_bytes: 16 << 10,
            syncs_per_watermark: 1,
        }
    }

    fn meta(index: u64, term: u64) -> SnapshotMeta {
        SnapshotMeta { position: RaftLogPosition { index, term }, ..initial_snapshot_meta(65_537) }
    }

    /// A bootstrapped disk whose log has the entries 2 to 10 of term 1.
    fn disk_with_entries() -> MemDisk {
        let disk = MemDisk::new();
        bootstrap(disk.clone(), settings(), rng(), initial_snapshot_meta(65_537), b"first")
            .unwrap();
        let mut log = recover_data_folder(disk.clone(), settings(), rng()).unwrap().log;
        let payload = Bytes::from_static(b"x");
        let entry = |index| RaftLogEntry {
            index,
            term: 1,
            kind: RaftLogEntryKind::Normal,
            payload: payload.clone(),
        };
        let entries = (2..=10).map(entry).collect();
        log.append(&RaftLogWriteBatch { entries, must_sync: true, ..RaftLogWriteBatch::default() })
            .unwrap();
        disk
    }

    #[test]
    fn a_bootstrapped_folder_starts_and_an_empty_one_does_not() {
        let empty = recover_data_folder(MemDisk::new(), settings(), rng());
        assert!(matches!(empty, Err(RaftRecoveryError::Empty)));
        let found = recover_data_folder(disk_with_entries(), settings(), rng()).unwrap();
        assert_eq!((found.start.floor, found.start.entries.len()), (FIRST_POSITION, 9));
        assert_eq!(
            (found.start.snapshot, found.body),
            (initial_snapshot_meta(65_537), b"first".to_vec())
        );
        assert!(verify(&mut disk_with_entries()).unwrap().is_empty());
    }

    #[test]
    fn a_bootstrap_cut_short_anywhere_can_be_repeated() {
        for calls in 0..30 {
            let disk = MemDisk::new();
            disk.crash_after_mutations(calls);
            let first = initial_snapshot_meta(65_537);
            let done = bootstrap(disk.clone(), settings(), rng(), first.clone(), b"first").is_ok();
            disk.crash_and_restart(SimulatedCrashMode::Random(calls));
            match recover_data_folder(disk.clone(), settings(), rng()) {
                Ok(_) => continue,
                Err(RaftRecoveryError::Empty) if !done => {}
                Err(other) => panic!("after {calls} calls: {other}"),
            }
            bootstrap(disk.clone(), settings(), rng(), first, b"first").unwrap();
            recover_data_folder(disk, settings(), rng()).unwrap();
        }
    }

    #[test]
    fn the_snapshot_used_by_recovery_survives_a_later_power_cut() {
        for calls in 0..30 {
            let disk = disk_with_entries();
            disk.crash_after_mutations(calls);
            let taken = save(disk.clone(), SNAPSHOT_FOLDER, meta(50, 2), b"fifty").is_ok();
            disk.crash_and_restart(SimulatedCrashMode::Kill);
            let first = recover_data_folder(disk.clone(), settings(), rng()).unwrap().body;
            disk.crash_and_restart(SimulatedCrashMode::LoseAll);
            let again = recover_data_folder(disk.clone(), settings(), rng());
            let again = again.unwrap_or_else(|error| panic!("after {calls} calls: {error}")).body;
            assert!(first == again || !taken, "after {calls} calls");
        }
    }

    #[test]
    fn a_rewritten_log_has_the_given_content() {
        let mut disk = disk_with_entries();
        let (mut content, damage) = raft_log::read_intact_prefix(&mut disk, LOG_FOLDER).unwrap();
        assert_eq!((content.entries.len(), damage), (9, None));
        content.entries[3].payload = Bytes::from_static(b"other");
        write_replacement_log(disk.clone(), "log-new", settings(), rng(), &content).unwrap();
        let (again, damage) = raft_log::read_intact_prefix(&mut disk, "log-new").unwrap();
        assert_eq!((again.floor, &again.entries, damage), (FIRST_POSITION, &content.entries, None));
        assert_eq!(again.hard_state, content.hard_state);
    }

    #[test]
    fn recovery_falls_back_to_an_older_snapshot_that_the_log_reaches() {
        let disk = disk_with_entries();
        save(disk.clone(), SNAPSHOT_FOLDER, meta(8, 1), b"eight").unwrap();
        assert_eq!(recover_data_folder(disk.clone(), settings(), rng()).unwrap().body, b"eight");
        disk.flip_bit(&snapshot_path(SNAPSHOT_FOLDER, 8), 4100, 0);
        let found = recover_data_folder(disk.clone(), settings(), rng()).unwrap();
        assert_eq!((found.body, found.findings.len()), (b"first".to_vec(), 1));
        assert_eq!(
            verify(&mut disk.clone()).unwrap()[0].kind,
            RaftLogFindingKind::SnapshotUnreadable
        );
        disk.flip_bit(&snapshot_path(SNAPSHOT_FOLDER, 1), 4100, 0);
        let lost = recover_data_folder(disk, settings(), rng());
        assert!(matches!(lost, Err(RaftRecoveryError::SnapshotLost { .. })), "{lost:?}");
    }

    #[test]
    fn a_node_that_lost_its_log_does_not_start() {
        let mut disk = disk_with_entries();
        for path in disk.paths().iter().filter(|path| path.starts_with(LOG_FOLDER)) {
            disk.remove(path).unwrap();
        }
        let lost = recover_data_folder(disk, settings(), rng());
        assert!(matches!(lost, Err(RaftRecoveryError::LogLost { snapshot: 1 })), "{lost:?}");
    }

    #[test]
    fn a_leader_snapshot_replaces_a_shorter_or_conflicting_log() {
        for (position, floor, entries) in [
            (RaftLogPosition { index: 8, term: 1 }, FIRST_POSITION, 9),
            (RaftLogPosition { index: 8, term: 2 }, RaftLogPosition { index: 8, term: 2 }, 0),
            (RaftLogPosition { index: 50, term: 2 }, RaftLogPosition { index: 50, term: 2 }, 0),
        ] {
            let disk = disk_with_entries();
            save(disk.clone(), SNAPSHOT_FOLDER, meta(position.index, position.term), b"theirs")
                .unwrap();
            for _ in 0..2 {
                let found = recover_data_folder(disk.clone(), settings(), rng()).unwrap();
                assert_eq!((found.start.floor, found.start.entries.len()), (floor, entries));
                assert!(found.start.hard_state.term >= position.term);
            }
        }
    }
}
