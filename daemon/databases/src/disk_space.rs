//! The rule for a disk that runs short.
//!
//! Each agent and each command judges by the free space alone, so the databases of a disk need no
//! coordination. The thresholds below give the order: first the kept WAL goes, then Tiebeam's own
//! restores and copies end, then the WAL that is not archived goes. Only then does a primary become
//! read-only, and at last its writers are ended.

use crate::wal_archive_state::SEGMENT_BYTES;

/// With less free space, WAL that is only kept for absent standbys is removed.
pub const KEPT_WAL_BYTES: u64 = 640 << 20;
/// A restore or copy leaves this much to the disk's running databases.
const NEIGHBOUR_RESERVE_BYTES: u64 = 384 << 20;
/// With less free space, WAL that is not archived is given up.
pub const UNARCHIVED_WAL_BYTES: u64 = 320 << 20;
/// A rewind mostly replaces files, and its end would cost the standby its data.
pub const REWIND_RESERVE_BYTES: u64 = FREE_BYTES_MIN + SEGMENT_BYTES;
/// With less free space, the primary is read-only.
pub const FREE_BYTES_MIN: u64 = 256 << 20;
/// With less free space, the sessions that still write are ended.
pub const WRITERS_BYTES: u64 = 128 << 20;
/// The room for the segments of a crash recovery and a promotion. Each instance holds it in a
/// ballast file, because a full disk may have no WAL that can go.
pub const START_BYTES: u64 = 3 * SEGMENT_BYTES;

/// The free space below which a restore or copy ends.
pub fn reserve_bytes(has_running_neighbour: bool) -> u64 {
    if has_running_neighbour { NEIGHBOUR_RESERVE_BYTES } else { SEGMENT_BYTES }
}

/// Whether a new copy fits only in the place of the old data.
pub fn fits_only_once(free_bytes: u64, reserve: u64, old_bytes: u64, new_bytes: u64) -> bool {
    (free_bytes + 1..=free_bytes + old_bytes).contains(&(new_bytes + reserve))
}

/// Whether to end an archive whose store takes no WAL. A gap is not worth it if the primary would
/// stay read-only anyway, unless the disk is about to be full.
pub fn must_end_archive(free_bytes: u64, waiting_bytes: u64) -> bool {
    let helps = free_bytes + waiting_bytes >= FREE_BYTES_MIN || free_bytes < WRITERS_BYTES;
    free_bytes < UNARCHIVED_WAL_BYTES && waiting_bytes > 0 && helps
}

/// The WAL of one instance. All positions are numbers of segments.
#[derive(Clone, Debug, Default)]
pub struct Wal {
    /// The files in ascending order. Several timelines can have the same number.
    pub segments: Vec<u64>,
    /// The segment at which a crash recovery would begin.
    pub redo: u64,
    /// The segment that the server writes or replays. It equals `redo` if no session can ask.
    pub current: u64,
    /// The first segment that a slot, a connected standby or a running rewind needs.
    pub needed: Option<u64>,
    /// The first segment that the archive may lack.
    pub unarchived: Option<u64>,
    /// Whether the instance is a running primary. It drops unarchived WAL only after the master has
    /// ended the archive.
    pub is_primary: bool,
    /// Whether an election is open, or the instance has not followed its winner yet.
    pub is_in_election: bool,
}

impl Wal {
    /// The number of files to remove, from the oldest on.
    pub fn removable(&self, free_bytes: u64) -> usize {
        let [kept_goal, unarchived_goal] = match (self.is_in_election, self.is_primary) {
            (true, _) if free_bytes >= START_BYTES => return 0,
            (true, true) => [2 * START_BYTES, 0],
            (true, false) => [2 * START_BYTES, START_BYTES],
            (false, true) => [KEPT_WAL_BYTES, 0],
            (false, false) => [KEPT_WAL_BYTES, UNARCHIVED_WAL_BYTES],
        };
        let needed = self.needed.unwrap_or(u64::MAX).min(self.redo);
        let may_go = |(removed, segment): &(u64, &u64)| {
            let goal = if self.is_archived(**segment) { kept_goal } else { unarchived_goal };
            **segment < needed && free_bytes + removed * SEGMENT_BYTES < goal
        };
        (0..).zip(&self.segments).take_while(may_go).count()
    }

    pub fn is_archived(&self, segment: u64) -> bool {
        self.unarchived.is_none_or(|first| segment < first)
    }

    /// Whether a primary should skip to its next segment. A recycled segment can be removed only
    /// after it was used, and a quiet database would hold it for good.
    pub fn needs_switch(&self, free_bytes: u64) -> bool {
        let has_recycled = self.segments.last().is_some_and(|last| *last > self.current + 1);
        let is_settled = self.is_primary && !self.is_in_election && self.unarchived.is_none();
        has_recycled && is_settled && free_bytes < KEPT_WAL_BYTES
    }

    /// Whether a checkpoint should make more WAL removable. Checkpoints cost writes, so they come
    /// more often only as the room shrinks.
    pub fn needs_checkpoint(&self, free_bytes: u64) -> bool {
        let pinned_bytes = self.current.saturating_sub(self.redo) * SEGMENT_BYTES;
        !self.is_in_election
            && free_bytes < KEPT_WAL_BYTES
            && pinned_bytes > free_bytes.saturating_sub(FREE_BYTES_MIN) / 2
    }
}

/// Decides when writers are ended. It spares them while the free space holds, so that an operator
/// can clean up.
#[derive(Clone, Copy, Debug, Default)]
pub struct WriterLimit {
    /// The most free space since writers were last ended.
    peak_bytes: u64,
}

impl WriterLimit {
    pub fn is_exceeded(&mut self, free_bytes: u64) -> bool {
        let has_shrunk = self.peak_bytes.saturating_sub(free_bytes) >= SEGMENT_BYTES / 2;
        let is_exceeded = free_bytes < WRITERS_BYTES && has_shrunk;
        self.peak_bytes = if is_exceeded { free_bytes } else { self.peak_bytes.max(free_bytes) };
        is_exceeded
    }
}
