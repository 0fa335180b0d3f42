//! Decides how many applied entries stay in memory, so that a slightly lagging member needs no
//! snapshot.
//!
//! Eviction does not affect the log on disk, which reaches back to the older of the last two
//! snapshots.

use std::collections::VecDeque;
use tiebeam_replica::RaftLogEntry;
use tiebeam_replica::membership::RaftMembership;

/// The number of applied entries retained in a one-node cluster, where no peer needs them.
const RETAINED_ALONE: u64 = 512;
/// The number of applied entries that stay in memory if the cluster has other members.
const RETAINED_SHARED: u64 = 10_000;
/// Bytes of payload that stay in memory.
const BYTES_MAX: u64 = 16 << 20;
/// The factor by which the limits of the log entry cache grow while a member fetches a snapshot.
/// The member needs the entries after that snapshot next, and they are sent only from this cache.
/// If they were evicted during the download, the member would need another snapshot.
const SNAPSHOT_FACTOR: u64 = 8;

/// Whether this node is the only member. Learners count, because they need entries too.
pub fn is_sole_member(members: &RaftMembership, own: u64) -> bool {
    members.is_only_voter(own) && members.learners.is_empty()
}

/// Tracks the number and size of the committed entries in memory.
#[derive(Debug)]
pub struct RaftEntryCacheBudget {
    /// For each batch of entries, the log index of its last entry and the total size of its
    /// payloads in bytes.
    batches: VecDeque<(u64, u64)>,
    bytes: u64,
    floor: u64,
    keep: u64,
}

impl RaftEntryCacheBudget {
    /// Creates a cache that starts after the log index `floor`. `alone` is true if this node is the
    /// only member.
    pub fn new(floor: u64, alone: bool) -> RaftEntryCacheBudget {
        let mut memory = RaftEntryCacheBudget {
            batches: VecDeque::new(),
            bytes: 0,
            floor,
            keep: RETAINED_ALONE,
        };
        memory.set_sole_member(alone);
        memory
    }

    /// Sets the retention limit according to whether this node is the only member.
    pub fn set_sole_member(&mut self, alone: bool) {
        self.keep = if alone { RETAINED_ALONE } else { RETAINED_SHARED };
    }

    /// Adds a batch of committed entries to the accounting.
    pub fn track_committed_entries(&mut self, entries: &[RaftLogEntry]) {
        let Some(last) = entries.last() else { return };
        let bytes = entries.iter().map(|entry| entry.payload.len() as u64).sum();
        self.bytes += bytes;
        self.batches.push_back((last.index, bytes));
    }

    /// Returns the smaller of `index` and the index up to which entries are already evicted from
    /// memory. `index` is the point up to which the on-disk log is being compacted. The limit keeps
    /// compaction from evicting cached entries that lagging members may still need.
    pub fn clamp_to_eviction_floor(&self, index: u64) -> u64 {
        index.min(self.floor)
    }

    /// Given the applied index, returns the index up to which entries can be evicted from memory.
    /// `awaited` is true if a member was recently offered a snapshot or is waiting for a snapshot.
    pub fn advance_eviction_floor(&mut self, index: u64, awaited: bool) -> Option<u64> {
        let times = if awaited { SNAPSHOT_FACTOR } else { 1 };
        let mut floor = self.floor;
        while let Some((last, bytes)) = self.batches.front().copied() {
            let over_limit = last + times * self.keep < index || self.bytes > times * BYTES_MAX;
            if !over_limit || last > index {
                break;
            }
            self.batches.pop_front();
            self.bytes -= bytes;
            floor = last;
        }
        (floor > self.floor).then(|| {
            self.floor = floor;
            floor
        })
    }

    /// Empties the cache after a snapshot at `index` was installed.
    pub fn reset(&mut self, index: u64) {
        self.batches.clear();
        (self.bytes, self.floor) = (0, index);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use tiebeam_replica::RaftLogEntryKind;
    use tiebeam_replica::membership::RaftMemberChange;

    fn entry(index: u64, bytes: usize) -> RaftLogEntry {
        let payload = Bytes::from(vec![0; bytes]);
        RaftLogEntry { index, term: 1, kind: RaftLogEntryKind::Normal, payload }
    }

    #[test]
    fn a_node_with_a_learner_is_not_alone() {
        let alone = RaftMembership::from_voters([1]);
        assert!(is_sole_member(&alone, 1) && !is_sole_member(&alone, 2));
        let joined = alone.with_change(RaftMemberChange::AddLearner(2)).expect("it can be added");
        assert!(!is_sole_member(&joined, 1));
    }

    #[test]
    fn evicts_only_applied_entries_over_the_limits() {
        let mut memory = RaftEntryCacheBudget::new(0, false);
        for index in 1..=RETAINED_SHARED + 10 {
            memory.track_committed_entries(&[entry(index, 1)]);
        }
        assert_eq!(memory.advance_eviction_floor(100, false), None);
        assert_eq!(
            memory.advance_eviction_floor(RETAINED_SHARED + 10, true),
            None,
            "somebody will need them"
        );
        assert_eq!(memory.advance_eviction_floor(RETAINED_SHARED + 10, false), Some(9));
        memory.set_sole_member(true);
        assert_eq!(
            memory.advance_eviction_floor(RETAINED_SHARED + 10, false),
            Some(RETAINED_SHARED + 9 - RETAINED_ALONE)
        );
        memory.track_committed_entries(&[entry(RETAINED_SHARED + 11, 20 << 20)]);
        assert_eq!(
            memory.advance_eviction_floor(RETAINED_SHARED + 10, false),
            Some(RETAINED_SHARED + 10),
            "the big one is not applied"
        );
        assert_eq!(
            memory.advance_eviction_floor(RETAINED_SHARED + 11, false),
            Some(RETAINED_SHARED + 11)
        );
    }
}
