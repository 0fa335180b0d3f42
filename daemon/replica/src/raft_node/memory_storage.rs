//! Raft's in-memory storage. It holds the log entries since the last compaction.
//!
//! Entries are stored here before they are on disk, because raft reads them immediately. The node
//! reports to raft separately which ones are persisted. Only [`super::RaftNode`] uses this.

use crate::log_types::{HardState, RaftLogEntry, RaftLogEntryKind, RaftLogPosition};
use crate::membership::RaftMembership;
use bytes::Bytes;
use raft::eraftpb;
use raft::{GetEntriesContext, RaftState, Storage, StorageError};
use std::cell::Cell;
use std::collections::VecDeque;

/// Raft's in-memory storage, with the entries since the last compaction and the newest snapshot's
/// metadata.
#[derive(Debug)]
pub(super) struct InMemoryRaftStorage {
    floor: RaftLogPosition,
    entries: VecDeque<eraftpb::Entry>,
    hard_state: HardState,
    membership: RaftMembership,
    snapshot: eraftpb::Snapshot,
    /// The raft id of a member that needs a newer snapshot than the current one, and the minimum
    /// index of that snapshot.
    snapshot_request: Cell<Option<(u64, u64)>>,
}

impl InMemoryRaftStorage {
    pub(super) fn new(
        floor: RaftLogPosition,
        entries: &[RaftLogEntry],
        hard_state: HardState,
        membership: RaftMembership,
    ) -> InMemoryRaftStorage {
        InMemoryRaftStorage {
            floor,
            entries: entries.iter().map(entry_to_eraftpb).collect(),
            hard_state,
            membership,
            snapshot: eraftpb::Snapshot::default(),
            snapshot_request: Cell::new(None),
        }
    }

    pub(super) fn last_position(&self) -> RaftLogPosition {
        self.entries
            .back()
            .map_or(self.floor, |entry| RaftLogPosition { index: entry.index, term: entry.term })
    }

    pub(super) fn compacted_position(&self) -> RaftLogPosition {
        self.floor
    }

    /// Appends entries, replacing any existing ones from the first new index on.
    pub(super) fn append(&mut self, entries: Vec<eraftpb::Entry>) {
        let Some(first) = entries.first() else { return };
        let prefix_len = first.index.checked_sub(self.floor.index + 1);
        let prefix_len = prefix_len.expect("raft never overrules committed entries") as usize;
        assert!(prefix_len <= self.entries.len(), "raft appends without a gap");
        self.entries.truncate(prefix_len);
        self.entries.extend(entries);
    }

    /// Drops the entries up to `index`, and stores the index and term of the last dropped entry in
    /// `floor`.
    pub(super) fn compact(&mut self, index: u64) {
        while self.entries.front().is_some_and(|entry| entry.index <= index) {
            if let Some(entry) = self.entries.pop_front() {
                self.floor = RaftLogPosition { index: entry.index, term: entry.term };
            }
        }
    }

    /// Discards all entries in favour of a snapshot at `position`.
    pub(super) fn reset_to_snapshot(&mut self, position: RaftLogPosition) {
        self.floor = position;
        self.entries.clear();
    }

    /// Sets the snapshot that is sent to members that need compacted entries.
    pub(super) fn set_snapshot(
        &mut self,
        position: RaftLogPosition,
        membership: &RaftMembership,
        manifest: Bytes,
    ) {
        let mut snapshot = eraftpb::Snapshot { data: manifest, ..Default::default() };
        let meta = snapshot.mut_metadata();
        (meta.index, meta.term) = (position.index, position.term);
        meta.set_conf_state(membership.to_conf_state());
        self.snapshot = snapshot;
    }

    pub(super) fn take_snapshot_request(&self) -> Option<(u64, u64)> {
        self.snapshot_request.take()
    }

    fn entry(&self, index: u64) -> Option<&eraftpb::Entry> {
        let nth = index.checked_sub(self.floor.index + 1)?;
        self.entries.get(nth as usize)
    }
}

impl Storage for InMemoryRaftStorage {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let mut hard_state = eraftpb::HardState::default();
        hard_state.term = self.hard_state.term;
        hard_state.vote = self.hard_state.vote;
        hard_state.commit = self.hard_state.commit;
        Ok(RaftState::new(hard_state, self.membership.to_conf_state()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<eraftpb::Entry>> {
        if low <= self.floor.index {
            return Err(StorageError::Compacted.into());
        }
        if high > self.last_position().index + 1 {
            return Err(StorageError::Unavailable.into());
        }
        let from = (low - self.floor.index - 1) as usize;
        let to = (high - self.floor.index - 1) as usize;
        let bytes_max = max_size.into().unwrap_or(u64::MAX);
        let mut bytes = 0;
        let fits = |entry: &&eraftpb::Entry| {
            let first = bytes == 0;
            bytes += entry.data.len() as u64 + ENTRY_OVERHEAD;
            first || bytes <= bytes_max
        };
        Ok(self.entries.range(from..to).take_while(fits).cloned().collect())
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.floor.index {
            return Ok(self.floor.term);
        }
        match self.entry(index) {
            Some(entry) => Ok(entry.term),
            None if index < self.floor.index => Err(StorageError::Compacted.into()),
            None => Err(StorageError::Unavailable.into()),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.floor.index + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last_position().index)
    }

    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<eraftpb::Snapshot> {
        let meta = self.snapshot.get_metadata();
        let newer_than = request_index.max(self.floor.index);
        if meta.index == 0 || meta.index < newer_than {
            self.snapshot_request.set(Some((to, newer_than)));
            return Err(StorageError::SnapshotTemporarilyUnavailable.into());
        }
        // Ask for a newer snapshot if the receiver joined after this snapshot was taken. Raft on
        // the receiver would ignore a snapshot that does not list it as a member.
        if !RaftMembership::from_conf_state(meta.get_conf_state()).contains(to) {
            self.snapshot_request.set(Some((to, meta.index + 1)));
            return Err(StorageError::SnapshotTemporarilyUnavailable.into());
        }
        Ok(self.snapshot.clone())
    }
}

/// An entry's overhead in a message: tags, index, term.
const ENTRY_OVERHEAD: u64 = 24;

pub(super) fn entry_to_eraftpb(entry: &RaftLogEntry) -> eraftpb::Entry {
    let mut raft = eraftpb::Entry::default();
    (raft.index, raft.term) = (entry.index, entry.term);
    raft.data = entry.payload.clone();
    if entry.kind == RaftLogEntryKind::Conf {
        raft.set_entry_type(eraftpb::EntryType::EntryConfChangeV2);
    }
    raft
}

pub(super) fn entry_from_eraftpb(entry: &eraftpb::Entry) -> RaftLogEntry {
    let kind = match entry.get_entry_type() {
        eraftpb::EntryType::EntryConfChangeV2 => RaftLogEntryKind::Conf,
        eraftpb::EntryType::EntryConfChange => {
            unreachable!("nothing in this crate proposes changes of the first form")
        }
        eraftpb::EntryType::EntryNormal if entry.data.is_empty() => RaftLogEntryKind::Empty,
        eraftpb::EntryType::EntryNormal => RaftLogEntryKind::Normal,
    };
    RaftLogEntry { index: entry.index, term: entry.term, kind, payload: entry.data.clone() }
}

/// Whether an entry changes the members.
pub(super) fn is_conf_change(entry: &eraftpb::Entry) -> bool {
    entry.get_entry_type() == eraftpb::EntryType::EntryConfChangeV2
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_storage() -> InMemoryRaftStorage {
        let entry = |index| RaftLogEntry {
            index,
            term: 2,
            kind: RaftLogEntryKind::Normal,
            payload: Bytes::from(vec![0; 100]),
        };
        let entries: Vec<RaftLogEntry> = (6..=10).map(entry).collect();
        InMemoryRaftStorage::new(
            RaftLogPosition { index: 5, term: 1 },
            &entries,
            HardState::default(),
            RaftMembership::from_voters([1]),
        )
    }

    #[test]
    fn reads_are_bounded_by_size_and_never_empty() {
        let tail = sample_storage();
        let read = |low, high, size: u64| {
            tail.entries(low, high, size, GetEntriesContext::empty(false)).map(|read| read.len())
        };
        assert_eq!(read(6, 11, u64::MAX), Ok(5));
        assert_eq!(read(6, 11, 0), Ok(1));
        assert_eq!(read(6, 11, 2 * (100 + ENTRY_OVERHEAD)), Ok(2));
        assert_eq!(read(5, 8, 0), Err(StorageError::Compacted.into()));
        assert_eq!(tail.term(5), Ok(1));
        assert_eq!(tail.term(4), Err(StorageError::Compacted.into()));
        assert_eq!(tail.term(11), Err(StorageError::Unavailable.into()));
    }

    #[test]
    fn a_prefix_is_dropped_and_a_suffix_replaced() {
        let mut tail = sample_storage();
        tail.compact(7);
        assert_eq!((tail.first_index(), tail.term(7)), (Ok(8), Ok(2)));
        let mut entry = eraftpb::Entry::default();
        (entry.index, entry.term) = (9, 3);
        tail.append(vec![entry]);
        assert_eq!(tail.last_position(), RaftLogPosition { index: 9, term: 3 });
        tail.compact(100);
        assert_eq!(
            (tail.last_position(), tail.first_index()),
            (RaftLogPosition { index: 9, term: 3 }, Ok(10))
        );
    }

    #[test]
    fn a_new_snapshot_is_requested_if_the_current_one_is_too_old() {
        let mut tail = sample_storage();
        assert!(tail.snapshot(0, 7).is_err());
        assert_eq!(tail.take_snapshot_request(), Some((7, 5)));
        let strangers = RaftMembership::from_voters([1]);
        tail.set_snapshot(RaftLogPosition { index: 7, term: 2 }, &strangers, Bytes::new());
        assert!(tail.snapshot(0, 7).is_err());
        assert_eq!(tail.take_snapshot_request(), Some((7, 8)), "one that knows the member");
        let members = RaftMembership::from_voters([1, 7]);
        tail.set_snapshot(RaftLogPosition { index: 8, term: 2 }, &members, Bytes::new());
        assert_eq!(tail.snapshot(0, 7).unwrap().get_metadata().index, 8);
        assert!(tail.snapshot(9, 7).is_err());
    }
}
