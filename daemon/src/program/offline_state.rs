//! Reads State from a data directory without a daemon, by replaying the log on a snapshot. It
//! writes nothing.
//!
//! `tiebeamd check --digest`, `recover` and `backup` use it. Data that is corrupt, missing or not
//! known to be committed causes an error. A running daemon may delete a file between two reads, in
//! which case the caller retries.

use crate::local::raft_disk::FilesystemRaftDisk;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use tiebeam_core::State;
use tiebeam_core::apply_effects::RaftApplyEffect;
use tiebeam_core::feature_level;
use tiebeam_core::membership::MemberRole;
use tiebeam_core::raft_proposal::{Proposal, ProposalDecodeError};
use tiebeam_core::replicated_state::HistoryChainEnds;
use tiebeam_proto::chain::Head;
use tiebeam_proto::record::Archived;
use tiebeam_replica::membership::{RaftMemberChange, RaftMemberChangeError, decode_member_change};
use tiebeam_replica::raft_log::{self, RaftLogCorruption, RaftLogError, RecoveredRaftLog};
use tiebeam_replica::recovery::{LOG_FOLDER, SNAPSHOT_FOLDER};
use tiebeam_replica::snapshot::{self, Snapshot, SnapshotError, snapshot_path};
use tiebeam_replica::{HardState, RaftLogEntry, RaftLogEntryKind, RaftLogPosition};

#[derive(Debug, thiserror::Error)]
pub enum OfflineStateLoadError {
    /// The log could not be read.
    #[error("the log cannot be read")]
    Log(#[source] RaftLogError),
    /// The raft log is corrupt, and has lost data that this node had acknowledged as durable.
    #[error("the log is damaged: {0}")]
    Damaged(RaftLogCorruption),
    /// There is a snapshot and no log.
    #[error("the log is gone; what this node acknowledged cannot be known")]
    LogGone,
    /// The snapshots could not be read.
    #[error("the snapshots cannot be read")]
    Snapshots(#[source] SnapshotError),
    /// An intact snapshot does not decode to a State.
    #[error("the snapshot at index {index} cannot be read")]
    State {
        /// The snapshot's index.
        index: u64,
        #[source]
        source: tiebeam_core::state_snapshot::StateSnapshotDecodeError,
    },
    /// The index is older than the retained snapshots and log.
    #[error(
        "index {wanted} is not kept on this node: its oldest snapshot is at index {oldest}, and \
         its log begins behind index {floor}"
    )]
    TooOld {
        wanted: u64,
        /// Index of the oldest intact snapshot.
        oldest: u64,
        /// Index before the first entry of the log.
        floor: u64,
    },
    /// No intact snapshot connects to the start of the log.
    #[error(
        "there is no complete snapshot that the log, which begins after index {floor}, \
        continues from"
    )]
    NoSnapshot {
        /// Index before the first entry of the log.
        floor: u64,
    },
    /// The index is not known to be committed.
    #[error(
        "index {wanted} is not known to be committed on this node: it knows up to {known}, and \
         its log ends at {last}"
    )]
    NotCommitted {
        wanted: u64,
        /// The highest index known to be committed.
        known: u64,
        last: u64,
    },
    /// An entry does not decode to a proposal.
    #[error("entry {index} cannot be read")]
    Entry {
        index: u64,
        #[source]
        source: ProposalDecodeError,
    },
    /// An entry does not decode to a membership change.
    #[error("entry {index} is no change of membership")]
    Change {
        index: u64,
        #[source]
        source: RaftMemberChangeError,
    },
    /// An entry raises the feature level beyond the levels that this version supports.
    #[error(
        "with entry {index} the cluster rose to feature level {level}; this version supports \
         levels up to {supported}: use the newer version",
        supported = feature_level::supported()
    )]
    Level { index: u64, level: u32 },
    /// Applying an entry panics.
    #[error(
        "entry {index} cannot be applied; if every node stops at it, `tiebeamd recover \
            --skip-entry {index}` on all of them is the way past it"
    )]
    Panicked { index: u64 },
}

/// The snapshots and the log of a data folder.
pub struct OfflineRaftStorage {
    disk: FilesystemRaftDisk,
    /// The newest intact snapshot.
    newest: Snapshot,
    /// The indices of all snapshots.
    snapshots: Vec<u64>,
    log: RecoveredRaftLog,
}

/// The replicated state at a log index, and the history records that the replay produced.
#[derive(Debug)]
pub struct OfflineLogReplayResult {
    pub state: State,
    /// The head of the history's hash chain in the snapshot from which replay began. The records up
    /// to that head were durable before the snapshot was written.
    pub from: HistoryChainEnds,
    /// The records produced by the replay, in order.
    pub records: Vec<Archived>,
}

impl OfflineRaftStorage {
    /// Reads the newest snapshot and the log.
    ///
    /// # Errors
    /// The log is corrupt or missing, or an I/O error occurs.
    pub fn read(data: &Path) -> Result<OfflineRaftStorage, OfflineStateLoadError> {
        let mut disk = FilesystemRaftDisk::new(data);
        // Read the snapshots before the log, because a running node may save a new snapshot between
        // the two reads. In the opposite order, that snapshot could be newer than the last log
        // entry that was read, and the log would not continue from it.
        let loaded = snapshot::load_newest_intact(&mut disk, SNAPSHOT_FOLDER)
            .map_err(OfflineStateLoadError::Snapshots)?;
        let snapshots = snapshot::list_snapshot_indices(&mut disk, SNAPSHOT_FOLDER)
            .map_err(OfflineStateLoadError::Snapshots)?;
        let (mut log, damage) = raft_log::read_intact_prefix(&mut disk, LOG_FOLDER)
            .map_err(OfflineStateLoadError::Log)?;
        if let Some(damage) = damage {
            return Err(OfflineStateLoadError::Damaged(damage));
        }
        if log.hard_state == HardState::default() && log.entries.is_empty() {
            return Err(OfflineStateLoadError::LogGone);
        }
        let floor = log.floor.index;
        let newest = loaded.snapshot.ok_or(OfflineStateLoadError::NoSnapshot { floor })?;
        let position = newest.meta.position;
        if position.index >= floor && !log_contains_position(&log, position) {
            // The log does not contain the snapshot's last entry, so the snapshot was received from
            // a leader and supersedes the log. Treat the log as empty after the snapshot, as the
            // daemon does at its next startup.
            log.hard_state.commit = position.index;
            log = RecoveredRaftLog { floor: position, entries: Vec::new(), ..log };
        }
        Ok(OfflineRaftStorage { disk, newest, snapshots, log })
    }

    /// The raft log, which is empty if it does not continue from the newest snapshot.
    pub fn log(&self) -> &RecoveredRaftLog {
        &self.log
    }

    /// Index of the newest intact snapshot.
    pub fn newest_snapshot_index(&self) -> u64 {
        self.newest.meta.position.index
    }

    /// The cluster's name in the newest snapshot.
    ///
    /// # Errors
    /// The snapshot does not decode to a State.
    pub fn cluster_name(&self) -> Result<String, OfflineStateLoadError> {
        decode_snapshot(&self.newest).map(|replayed| replayed.state.cluster.name)
    }

    /// Index of the last entry.
    pub fn last_index(&self) -> u64 {
        self.log.last_position().index
    }

    /// The highest index that the files prove committed. A snapshot only ever covers committed
    /// entries.
    pub fn known_commit_index(&self) -> u64 {
        self.newest.meta.position.index.max(self.log.hard_state.commit)
    }

    /// Replays the state up to exactly `index`, which must be known to be committed.
    ///
    /// # Errors
    /// [`OfflineStateLoadError::NotCommitted`], [`OfflineStateLoadError::TooOld`], or the data
    /// directory is damaged.
    pub fn replay_committed_to(
        &self,
        index: u64,
        own: u64,
    ) -> Result<OfflineLogReplayResult, OfflineStateLoadError> {
        if index <= self.known_commit_index() {
            return self.replay_to(index);
        }
        let newest = self.replay_committed(own)?.state.applied;
        if index > newest {
            let last = self.last_index();
            return Err(OfflineStateLoadError::NotCommitted { wanted: index, known: newest, last });
        }
        self.replay_to(index)
    }

    /// Replays the state up to the newest index that is certainly committed. `own` is this node's
    /// raft id. If this node is the only voter, every entry in its log is committed.
    ///
    /// # Errors
    /// The data directory is damaged.
    pub fn replay_committed(
        &self,
        own: u64,
    ) -> Result<OfflineLogReplayResult, OfflineStateLoadError> {
        let mut replayed = self.replay_to(self.known_commit_index())?;
        for entry in self.entries_after(replayed.state.applied) {
            let alone = replayed.state.voters().all(|(_, member)| member.raft_id == own);
            if !alone || replayed.state.voters().next().is_none() {
                break;
            }
            replayed.apply_entry(entry)?;
        }
        Ok(replayed)
    }

    /// Replays the entire log, including entries that are not known to be committed.
    ///
    /// # Errors
    /// The data directory is damaged.
    pub fn replay_all(&self) -> Result<OfflineLogReplayResult, OfflineStateLoadError> {
        self.replay_to(self.last_index())
    }

    pub(super) fn replay_to(
        &self,
        index: u64,
    ) -> Result<OfflineLogReplayResult, OfflineStateLoadError> {
        let mut replayed = self.load_snapshot_at_or_before(index)?;
        let oldest = replayed.state.applied;
        let floor = self.log.floor.index;
        if oldest < index && oldest < floor {
            return Err(OfflineStateLoadError::TooOld { wanted: index, oldest, floor });
        }
        for entry in self.entries_after(oldest).iter().take_while(|entry| entry.index <= index) {
            replayed.apply_entry(entry)?;
        }
        if replayed.state.applied < index {
            let known = replayed.state.applied;
            let last = self.last_index();
            return Err(OfflineStateLoadError::NotCommitted { wanted: index, known, last });
        }
        Ok(replayed)
    }

    /// Loads the newest intact snapshot at or below `index`.
    fn load_snapshot_at_or_before(
        &self,
        index: u64,
    ) -> Result<OfflineLogReplayResult, OfflineStateLoadError> {
        let mut disk = self.disk.clone();
        let floor = self.log.floor.index;
        let newest = self.newest.meta.position.index;
        let mut oldest = newest;
        if oldest <= index {
            return decode_snapshot(&self.newest);
        }
        for at in self.snapshots.iter().rev().copied().filter(|at| *at < newest) {
            let found =
                match snapshot::read_and_verify(&mut disk, &snapshot_path(SNAPSHOT_FOLDER, at)) {
                    Ok(found) => found,
                    Err(SnapshotError::Damaged { .. }) => continue,
                    Err(error) => return Err(OfflineStateLoadError::Snapshots(error)),
                };
            oldest = at;
            if at <= index {
                return decode_snapshot(&found);
            }
        }
        Err(OfflineStateLoadError::TooOld { wanted: index, oldest, floor })
    }

    fn entries_after(&self, index: u64) -> &[RaftLogEntry] {
        let after = self.log.entries.partition_point(|entry| entry.index <= index);
        self.log.entries.get(after..).unwrap_or_default()
    }
}

fn decode_snapshot(snapshot: &Snapshot) -> Result<OfflineLogReplayResult, OfflineStateLoadError> {
    let index = snapshot.meta.position.index;
    let state = tiebeam_core::state_snapshot::decode(&snapshot.body)
        .map_err(|source| OfflineStateLoadError::State { index, source })?;
    Ok(OfflineLogReplayResult { from: state.chain, state, records: Vec::new() })
}

/// The State of the newest intact snapshot, without a look at the log.
///
/// # Errors
/// There is no such snapshot.
pub fn newest_snapshot_state(data: &Path) -> Result<OfflineLogReplayResult, OfflineStateLoadError> {
    let loaded = snapshot::load_newest_intact(&mut FilesystemRaftDisk::new(data), SNAPSHOT_FOLDER)
        .map_err(OfflineStateLoadError::Snapshots)?;
    decode_snapshot(&loaded.snapshot.ok_or(OfflineStateLoadError::NoSnapshot { floor: 0 })?)
}

/// Whether the log contains this index with this term.
fn log_contains_position(log: &RecoveredRaftLog, position: RaftLogPosition) -> bool {
    match position.index.checked_sub(log.floor.index) {
        None => false,
        Some(0) => position == log.floor,
        Some(nth) => {
            let nth = usize::try_from(nth - 1).unwrap_or(usize::MAX);
            log.entries.get(nth).is_some_and(|entry| entry.position() == position)
        }
    }
}

impl OfflineLogReplayResult {
    /// Applies the next entry.
    fn apply_entry(&mut self, entry: &RaftLogEntry) -> Result<(), OfflineStateLoadError> {
        let RaftLogEntry { index, term, .. } = *entry;
        let decoded = |bytes: &[u8]| {
            Proposal::decode(bytes).map_err(|source| OfflineStateLoadError::Entry { index, source })
        };
        let (role, proposal) = match entry.kind {
            RaftLogEntryKind::Empty => (None, None),
            RaftLogEntryKind::Normal => (None, Some(decoded(&entry.payload)?)),
            RaftLogEntryKind::Conf => {
                let (change, context) = decode_member_change(&entry.payload)
                    .map_err(|source| OfflineStateLoadError::Change { index, source })?;
                (Some(role_after_conf_change(change)), Some(decoded(&context)?))
            }
        };
        let state = &mut self.state;
        // The state machine panics if an entry violates an invariant. Catch the panic, and report
        // an error that names the entry.
        let effects = catch_unwind(AssertUnwindSafe(|| match role {
            Some(role) => state.apply_conf_change(index, term, role, proposal.as_ref()).1,
            None => state.apply(index, term, proposal.as_ref()).1,
        }));
        let effects = effects.map_err(|_| OfflineStateLoadError::Panicked { index })?;
        let level = state.feature_level;
        if level > feature_level::supported() {
            return Err(OfflineStateLoadError::Level { index, level });
        }
        self.records.extend(effects.into_iter().filter_map(|effect| match effect {
            RaftApplyEffect::Archive(archived, _) => Some(archived),
            _ => None,
        }));
        Ok(())
    }

    /// The head of the history's hash chain after the replay.
    pub fn chain_head(&self) -> Head {
        Head { index: self.state.chain.index, hash: self.state.chain.head }
    }
}

/// Returns the raft id of the member that a conf change affects, and the member's new role.
fn role_after_conf_change(change: RaftMemberChange) -> (u64, MemberRole) {
    match change {
        RaftMemberChange::AddVoter(id) => (id, MemberRole::Voter),
        RaftMemberChange::AddLearner(id) => (id, MemberRole::Learner),
        RaftMemberChange::Remove(id) => (id, MemberRole::Removed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::program::recover::fixture::{
        append_log_entries, config_set_proposal, init_single_node_dir, take_snapshot,
    };

    #[tokio::test]
    async fn state_is_the_same_from_whichever_snapshot_it_is_replayed() {
        let folder = init_single_node_dir().await;
        let data = folder.path();
        let own = 11 << 16 | 1;
        let first = OfflineRaftStorage::read(data).unwrap().replay_all().unwrap().state;
        let entries =
            |from: u64| (from..from + 4).map(|n| config_set_proposal(&first, n).encode()).collect();
        append_log_entries(data, entries(100), 3);
        let before = OfflineRaftStorage::read(data).unwrap();
        // The node is the only voter, so its entire log is committed.
        assert_eq!((before.known_commit_index(), before.last_index()), (3, 5));
        let digests: Vec<_> = (1..=5)
            .map(|at| before.replay_committed_to(at, own).unwrap().state.state_digest())
            .collect();
        let beyond = before.replay_committed_to(6, own).unwrap_err();
        assert!(
            matches!(beyond, OfflineStateLoadError::NotCommitted { known: 5, last: 5, .. }),
            "{beyond}"
        );
        // Another node could not know that these entries are committed.
        let other = before.replay_committed_to(5, own + 1).unwrap_err();
        assert!(matches!(other, OfflineStateLoadError::NotCommitted { known: 3, .. }), "{other}");
        take_snapshot(data);
        append_log_entries(data, entries(200), 9);
        let after = OfflineRaftStorage::read(data).unwrap();
        for (at, digest) in (1..).zip(&digests) {
            assert_eq!(
                after.replay_committed_to(at, own).unwrap().state.state_digest(),
                *digest,
                "{at}"
            );
        }
        take_snapshot(data);
        let old = OfflineRaftStorage::read(data).unwrap().replay_committed_to(4, own).unwrap_err();
        assert!(matches!(old, OfflineStateLoadError::TooOld { wanted: 4, oldest: 5, .. }), "{old}");
    }
}
