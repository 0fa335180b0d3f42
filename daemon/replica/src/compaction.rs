//! Decides how far the raft log may be compacted. A prefix of the log may be dropped once a
//! snapshot other than the newest covers it, and a majority of voters has durably stored the job
//! history records that its entries produced.
//!
//! This module only does the bookkeeping and never touches the log. The daemon reports its
//! snapshots, and the range of history records that is durable on each member. An offline member
//! does not block compaction while a majority is online. Without a majority nothing is committed,
//! so the log does not grow.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Maximum number of remembered snapshot positions to which the log has not been compacted yet.
/// Beyond this limit, the position in the middle of the queue is forgotten, so that the oldest and
/// the newest ones remain.
const POSITIONS_MAX: usize = 64;

/// A snapshot's position in the raft log and in the job history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotCompactionPoint {
    /// Index of the last entry that the snapshot covers.
    pub index: u64,
    /// The number of the newest job history record that the log entries up to `index` produced.
    pub record: u64,
}

/// The newest contiguous range of history records that is durable on a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DurableJobHistoryRange {
    /// The first record of the range.
    pub from: u64,
    /// The last record of the range. Less than `from` if the range is empty.
    pub to: u64,
}

#[derive(Clone, Debug)]
pub struct RaftLogCompactionPlanner {
    own_id: u64,
    /// Snapshots that the log has not been compacted to yet, oldest first. The log always retains
    /// the entries after the second newest snapshot.
    positions: VecDeque<SnapshotCompactionPoint>,
    compacted_to: u64,
    durable_ranges: BTreeMap<u64, DurableJobHistoryRange>,
}

impl RaftLogCompactionPlanner {
    /// Creates the compaction state for a log that begins after index `floor`. `snapshot` is the
    /// snapshot recovered at startup, and counts as the first known one. Compaction needs two known
    /// snapshots, so without it a node that restarts after every snapshot would never compact its
    /// log.
    pub fn new(
        own_id: u64,
        floor: u64,
        snapshot: SnapshotCompactionPoint,
    ) -> RaftLogCompactionPlanner {
        RaftLogCompactionPlanner {
            own_id,
            positions: VecDeque::from([snapshot]),
            compacted_to: floor,
            durable_ranges: BTreeMap::new(),
        }
    }

    /// Registers a snapshot that this node has taken. The job history records that the snapshot's
    /// log entries produced must already be durable on this node.
    pub fn on_snapshot_taken(&mut self, position: SnapshotCompactionPoint) {
        if self.positions.back().is_some_and(|newest| newest.index >= position.index) {
            return;
        }
        self.positions.push_back(position);
        if self.positions.len() > POSITIONS_MAX {
            self.positions.remove(POSITIONS_MAX / 2);
        }
    }

    /// Records that a snapshot from the leader has replaced the log.
    pub fn on_snapshot_installed(&mut self, position: SnapshotCompactionPoint) {
        self.positions = VecDeque::from([position]);
        self.compacted_to = position.index;
    }

    /// Updates the range of history records that is durable on each member, by raft id.
    pub fn set_durable_history_ranges(&mut self, ranges: BTreeMap<u64, DurableJobHistoryRange>) {
        self.durable_ranges = ranges;
    }

    /// Returns the position up to which the log should be compacted, or `None` if nothing new can
    /// be dropped.
    pub fn take_compaction_target(
        &mut self,
        voters: &BTreeSet<u64>,
    ) -> Option<SnapshotCompactionPoint> {
        let older = self.positions.len().saturating_sub(1);
        let nth = (0..older).rev().find(|nth| {
            self.positions
                .get(*nth)
                .is_some_and(|place| self.is_history_durable_on_majority(place, voters))
        })?;
        let position = self.positions.drain(..=nth).next_back()?;
        self.compacted_to = self.compacted_to.max(position.index);
        Some(position)
    }

    /// Number of raft log entries that cannot be compacted yet, only because the job history
    /// records that they produced are not on the disks of a majority of voters.
    pub fn entries_awaiting_history_quorum(&self) -> u64 {
        let older = self.positions.len().checked_sub(2).and_then(|nth| self.positions.get(nth));
        older.map_or(0, |place| place.index.saturating_sub(self.compacted_to))
    }

    /// Whether a majority of voters has durably stored the job history records up to `position`.
    ///
    /// A voter need not have the whole history. It counts if its records start no later than this
    /// node's newest contiguous range of records. Any gap before that range was left by installing
    /// a snapshot, which also discarded this node's log. The current log therefore cannot reproduce
    /// the older records, and delaying its compaction would not protect them.
    fn is_history_durable_on_majority(
        &self,
        position: &SnapshotCompactionPoint,
        voters: &BTreeSet<u64>,
    ) -> bool {
        let own_from = self.durable_ranges.get(&self.own_id).map(|held| held.from);
        let has = |voter: &&u64| {
            let held = self.durable_ranges.get(voter).copied().unwrap_or_default();
            **voter == self.own_id
                || (held.to >= position.record && own_from.is_some_and(|from| held.from <= from))
        };
        voters.iter().filter(has).count() > voters.len() / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn position_at(index: u64, record: u64) -> SnapshotCompactionPoint {
        SnapshotCompactionPoint { index, record }
    }

    fn report_ranges(prefix: &mut RaftLogCompactionPlanner, held: [(u64, u64, u64); 3]) {
        prefix.set_durable_history_ranges(
            held.into_iter()
                .map(|(id, from, to)| (id, DurableJobHistoryRange { from, to }))
                .collect(),
        );
    }

    fn compact(prefix: &mut RaftLogCompactionPlanner, voters: &BTreeSet<u64>) -> Option<u64> {
        prefix.take_compaction_target(voters).map(|place| place.index)
    }

    #[test]
    fn a_prefix_is_dropped_when_a_majority_has_its_records() {
        let voters = BTreeSet::from([1, 2, 3]);
        let mut prefix = RaftLogCompactionPlanner::new(1, 5, position_at(10, 4));
        assert_eq!(
            (compact(&mut prefix, &voters), prefix.entries_awaiting_history_quorum()),
            (None, 0),
            "two are kept"
        );
        prefix.on_snapshot_taken(position_at(20, 8));
        assert_eq!(
            (compact(&mut prefix, &voters), prefix.entries_awaiting_history_quorum()),
            (None, 5),
            "nobody said a word"
        );
        report_ranges(&mut prefix, [(1, 1, 8), (2, 1, 3), (3, 0, 0)]);
        assert_eq!(
            (compact(&mut prefix, &voters), prefix.entries_awaiting_history_quorum()),
            (None, 5),
            "3 of 4 records"
        );
        prefix.on_snapshot_taken(position_at(30, 9));
        assert_eq!(prefix.entries_awaiting_history_quorum(), 15);
        report_ranges(&mut prefix, [(1, 1, 9), (2, 1, 4), (3, 0, 0)]);
        assert_eq!(
            (compact(&mut prefix, &voters), prefix.entries_awaiting_history_quorum()),
            (Some(10), 10)
        );
        report_ranges(&mut prefix, [(1, 1, 9), (2, 1, 8), (3, 1, 9)]);
        assert_eq!(
            (compact(&mut prefix, &voters), prefix.entries_awaiting_history_quorum()),
            (Some(20), 0)
        );
        assert_eq!(compact(&mut prefix, &voters), None, "once");
    }

    #[test]
    fn a_member_with_a_gap_counts_when_it_has_what_this_node_has() {
        let voters = BTreeSet::from([1, 2, 3]);
        let mut prefix = RaftLogCompactionPlanner::new(1, 0, position_at(10, 4));
        prefix.on_snapshot_taken(position_at(20, 8));
        report_ranges(&mut prefix, [(1, 1, 8), (2, 3, 8), (3, 5, 8)]);
        assert_eq!(
            compact(&mut prefix, &voters),
            None,
            "both could still lack records of the prefix"
        );
        report_ranges(&mut prefix, [(1, 1, 8), (2, 1, 8), (3, 5, 8)]);
        assert_eq!(compact(&mut prefix, &voters), Some(10));
        // This node installs a snapshot at record 50, so its log holds no earlier records.
        prefix.on_snapshot_installed(position_at(90, 50));
        prefix.on_snapshot_taken(position_at(99, 52));
        report_ranges(&mut prefix, [(1, 51, 52), (2, 40, 52), (3, 1, 7)]);
        assert_eq!(compact(&mut prefix, &voters), Some(90));
    }

    /// A repeated snapshot has the same name and file, so the log must still reach back to the
    /// previous snapshot.
    #[test]
    fn a_repeated_snapshot_counts_once() {
        let mut prefix = RaftLogCompactionPlanner::new(1, 0, position_at(10, 4));
        prefix.on_snapshot_taken(position_at(10, 4));
        assert_eq!(compact(&mut prefix, &BTreeSet::from([1])), None);
    }

    #[test]
    fn a_single_voter_compacts_alone_and_learners_do_not_count() {
        let mut prefix = RaftLogCompactionPlanner::new(1, 0, position_at(10, 4));
        prefix.on_snapshot_taken(position_at(20, 8));
        report_ranges(&mut prefix, [(1, 1, 8), (2, 1, 8), (3, 1, 8)]);
        assert_eq!(compact(&mut prefix, &BTreeSet::from([1, 4, 5])), None, "2 and 3 are learners");
        assert_eq!(compact(&mut prefix, &BTreeSet::from([1])), Some(10));
    }

    #[test]
    fn pending_snapshot_positions_are_bounded() {
        let mut prefix = RaftLogCompactionPlanner::new(1, 0, position_at(0, 0));
        for index in 1..10_000 {
            prefix.on_snapshot_taken(position_at(index, index));
        }
        assert!(prefix.positions.len() <= POSITIONS_MAX);
        assert_eq!(prefix.entries_awaiting_history_quorum(), 9_998);
        assert_eq!(compact(&mut prefix, &BTreeSet::from([1])), Some(9_998));
    }
}
