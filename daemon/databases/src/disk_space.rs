//! The rules for a disk that runs short.
//!
//! Each agent and each command judges by the free space alone, so the databases of a disk need no
//! coordination. [`Thresholds`] gives the order, in which each step harms as few as it can.

use crate::config::OWNER_ROLE;
use crate::wal_archive_state::SEGMENT_BYTES;
use serde::{Deserialize, Serialize};

const MIB: u64 = 1 << 20;

/// Each step begins when the disk has fewer free bytes than its field. With the daemon's default
/// limit, they come in this order. The steps above `daemon` count from that limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Thresholds {
    /// PostgreSQL recycles no segment, and the agent measures the disk at each step.
    pub recycling: u64,
    /// A query is ended if its temporary files alone give the room back.
    pub query: u64,
    /// WAL that is only kept for absent standbys is removed.
    pub kept_wal: u64,
    /// WAL that is not archived is given up, if that keeps the daemon above its limit.
    pub wal_for_daemon: u64,
    /// The daemon refuses changes. This is 0 if the daemon's data is on another file system.
    pub daemon: u64,
    /// A standby no longer replaces a primary whose disk is full.
    pub takeover: u64,
    /// The disk gets no new instance.
    pub new_instance: u64,
    /// A restore or copy ends, if a database runs on the disk.
    pub copy: u64,
    /// WAL that is not archived is given up.
    pub unarchived_wal: u64,
    /// A primary that is read-only stays so. Otherwise each new or removed segment would switch it.
    pub reopening: u64,
    /// A rewind ends. It mostly replaces files, and its end costs the standby its data.
    pub rewind: u64,
    /// The primary is read-only.
    pub read_only: u64,
    /// The sessions that still write are ended. Those that come back meet a [`Lockout`].
    pub writers: u64,
    /// A stopped instance removes its ballast file, which has this size. That is the room for the
    /// segments of a crash recovery and a promotion.
    pub start: u64,
}

/// The thresholds of a disk without the daemon's data. Those below `daemon` hold for every disk.
pub const OWN_DISK: Thresholds = Thresholds::above_daemon(0);

/// Smaller temporary files end their query only to keep a primary writable, because ordinary sorts
/// must still work on a disk that stays near a threshold.
const LARGE_QUERY_BYTES: u64 = 128 * MIB;

impl Default for Thresholds {
    fn default() -> Thresholds {
        OWN_DISK
    }
}

impl Thresholds {
    pub const fn above_daemon(daemon: u64) -> Thresholds {
        Thresholds {
            recycling: daemon.saturating_add(2560 * MIB),
            query: daemon.saturating_add(704 * MIB),
            kept_wal: daemon.saturating_add(640 * MIB),
            wal_for_daemon: daemon.saturating_add(320 * MIB),
            daemon,
            takeover: 768 * MIB,
            new_instance: 512 * MIB,
            copy: 384 * MIB,
            unarchived_wal: 320 * MIB,
            reopening: 288 * MIB,
            rewind: 272 * MIB,
            read_only: 256 * MIB,
            writers: 128 * MIB,
            start: 48 * MIB,
        }
    }

    /// Whether to end a query, because a step that is near would be due to its files alone.
    ///
    /// `is_trimming` says that the instance gives up kept WAL anyway. That WAL then holds the disk
    /// at its threshold, and is room for queries.
    pub fn must_end_query(&self, free_bytes: u64, temporary_bytes: u64, is_trimming: bool) -> bool {
        let prevents = |step: u64, lead: u64| {
            free_bytes < step.saturating_add(lead) && free_bytes + temporary_bytes >= step
        };
        let kept_wal = (!is_trimming).then_some(self.kept_wal);
        let mut early_steps =
            kept_wal.into_iter().chain([self.wal_for_daemon, self.daemon, self.unarchived_wal]);
        let prevents_early_step =
            early_steps.any(|step| prevents(step, self.query - self.kept_wal));
        let prevents_late_step = [self.read_only, self.writers]
            .into_iter()
            .any(|step| prevents(step, self.reopening - self.read_only));
        (temporary_bytes >= LARGE_QUERY_BYTES && prevents_early_step)
            || (temporary_bytes >= SEGMENT_BYTES && prevents_late_step)
    }

    /// The free space below which WAL that waits for its store is given up.
    /// It stays longer if the disk would be below the daemon's limit anyway.
    fn unarchived_wal_goal(&self, free_bytes: u64, waiting_bytes: u64) -> u64 {
        if free_bytes + waiting_bytes < self.daemon {
            return self.unarchived_wal;
        }
        self.wal_for_daemon
    }

    /// Whether to end an archive whose store takes no WAL. A gap is not worth it if the primary
    /// would stay read-only anyway, unless the disk is about to be full.
    pub fn must_end_archive(&self, free_bytes: u64, waiting_bytes: u64) -> bool {
        let helps = free_bytes + waiting_bytes >= self.read_only || free_bytes < self.writers;
        let goal = self.unarchived_wal_goal(free_bytes, waiting_bytes);
        free_bytes < goal && waiting_bytes > 0 && helps
    }
}

/// The free space below which a restore or copy ends.
pub fn reserve_bytes(has_running_neighbour: bool) -> u64 {
    if has_running_neighbour { OWN_DISK.copy } else { SEGMENT_BYTES }
}

/// Whether a new copy fits only in the place of the old data.
pub fn fits_only_once(free_bytes: u64, reserve: u64, old_bytes: u64, new_bytes: u64) -> bool {
    (free_bytes + 1..=free_bytes + old_bytes).contains(&(new_bytes + reserve))
}

/// The WAL of one instance. All positions are numbers of segments.
#[derive(Clone, Debug, Default)]
pub struct Wal {
    pub thresholds: Thresholds,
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
    /// The segments that neither a crash recovery nor a reader needs.
    fn unneeded(&self) -> impl Iterator<Item = u64> {
        let needed = self.needed.unwrap_or(u64::MAX).min(self.redo);
        self.segments.iter().copied().take_while(move |segment| *segment < needed)
    }

    /// The size of the WAL that goes as soon as anybody needs its room.
    pub fn kept_bytes(&self) -> u64 {
        self.unneeded().filter(|segment| self.is_archived(*segment)).count() as u64 * SEGMENT_BYTES
    }

    /// The number of files to remove, from the oldest on.
    pub fn removable(&self, free_bytes: u64) -> usize {
        let Thresholds { kept_wal, daemon, start, .. } = self.thresholds;
        let (kept, unneeded) = (self.kept_bytes(), self.unneeded().count() as u64 * SEGMENT_BYTES);
        // The WAL stays if the disk would be below the daemon's limit anyway.
        let kept_wal = if free_bytes + unneeded < daemon { OWN_DISK.kept_wal } else { kept_wal };
        let [kept_goal, unarchived_goal] = match (self.is_in_election, self.is_primary) {
            (true, _) if free_bytes >= start => return 0,
            (true, true) => [2 * start, 0],
            (true, false) => [2 * start, start],
            (false, true) => [kept_wal, 0],
            (false, false) => {
                [kept_wal, self.thresholds.unarchived_wal_goal(free_bytes + kept, unneeded - kept)]
            }
        };
        let may_go = |(removed, segment): &(u64, u64)| {
            let goal = if self.is_archived(*segment) { kept_goal } else { unarchived_goal };
            free_bytes + removed * SEGMENT_BYTES < goal
        };
        (0..).zip(self.unneeded()).take_while(may_go).count()
    }

    pub fn is_archived(&self, segment: u64) -> bool {
        self.unarchived.is_none_or(|first| segment < first)
    }

    /// Whether a primary should skip to its next segment. A recycled segment can be removed only
    /// after it was used, and a quiet database would hold it for good.
    pub fn needs_switch(&self, free_bytes: u64) -> bool {
        let has_recycled = self.segments.last().is_some_and(|last| *last > self.current + 1);
        let is_settled = self.is_primary && !self.is_in_election && self.unarchived.is_none();
        has_recycled && is_settled && free_bytes < self.thresholds.kept_wal
    }

    /// The size of the WAL that only a checkpoint can make removable.
    fn pinned_bytes(&self) -> u64 {
        self.current.saturating_sub(self.redo) * SEGMENT_BYTES
    }

    /// Whether a checkpoint should make more WAL removable. Checkpoints cost writes, so they come
    /// more often only as the room shrinks, and for the daemon only if they can help it.
    pub fn needs_checkpoint(&self, free_bytes: u64) -> bool {
        let Thresholds { kept_wal, daemon, read_only, .. } = self.thresholds;
        let pinned = self.pinned_bytes();
        let floor = if free_bytes + pinned >= daemon { daemon.max(read_only) } else { read_only };
        !self.is_in_election
            && free_bytes < kept_wal
            && pinned > free_bytes.saturating_sub(floor) / 2
    }

    /// Whether a standby must ask its primary for a checkpoint, without which it can remove no more
    /// WAL. After each one the primary logs whole pages again. So it is worth that only if the disk
    /// is about to be full, or if it lets the disk's other primaries write again.
    pub fn needs_primary_checkpoint(&self, free_bytes: u64, has_primary_neighbour: bool) -> bool {
        let Thresholds { read_only, reopening, .. } = self.thresholds;
        let pinned = self.pinned_bytes();
        let helps_neighbour = has_primary_neighbour && free_bytes + pinned >= reopening;
        let is_following = !self.is_primary && !self.is_in_election;
        is_following && free_bytes < read_only && (pinned > free_bytes || helps_neighbour)
    }
}

/// The clients that a primary keeps out, because they wrote on although it was read-only. The
/// superuser always gets in.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Lockout {
    /// All roles but the database's owner.
    OtherRoles,
    AllRoles,
    #[default]
    #[serde(other)]
    Nobody,
}

impl Lockout {
    pub fn describe(self) -> Option<String> {
        match self {
            Lockout::Nobody => None,
            Lockout::OtherRoles => Some(format!("all roles but {OWNER_ROLE}")),
            Lockout::AllRoles => Some("all roles but the superuser".to_owned()),
        }
    }
}

/// How far a primary has written.
#[derive(Clone, Copy, Debug, Deserialize)]
pub struct WriteProgress {
    pub lsn: u64,
    /// A number that changes with each new transaction that writes.
    pub transactions: i64,
}

/// Decides when writers are ended, and when they are kept out. It spares them while the free space
/// holds, so that an operator can clean up.
#[derive(Clone, Copy, Debug, Default)]
pub struct WriterLimit {
    pub lockout: Lockout,
    /// The most free space since writers were last ended.
    peak_bytes: u64,
    /// The progress when the writers were first ended, or when the lockout last widened.
    measured: Option<WriteProgress>,
}

impl WriterLimit {
    pub fn with_lockout(lockout: Lockout) -> WriterLimit {
        WriterLimit { lockout, ..WriterLimit::default() }
    }

    /// Returns whether to end the writers now. A lockout lasts only while a primary is read-only.
    pub fn is_exceeded(&mut self, free_bytes: u64, is_read_only_primary: bool) -> bool {
        if !is_read_only_primary {
            self.lockout = Lockout::Nobody;
            self.measured = None;
        }
        let has_shrunk = self.peak_bytes.saturating_sub(free_bytes) >= SEGMENT_BYTES / 2;
        let is_exceeded = free_bytes < OWN_DISK.writers && has_shrunk;
        self.peak_bytes = if is_exceeded { free_bytes } else { self.peak_bytes.max(free_bytes) };
        is_exceeded
    }

    /// Widens the lockout if writers have come back since they were ended. That takes both new
    /// transactions and much WAL, so that a database stays open while its neighbour fills the disk.
    pub fn note_ended_writers(&mut self, now: WriteProgress) {
        let before = *self.measured.get_or_insert(now);
        if now.transactions == before.transactions || now.lsn <= before.lsn + SEGMENT_BYTES {
            return;
        }
        self.measured = Some(now);
        self.lockout = match self.lockout {
            Lockout::Nobody => Lockout::OtherRoles,
            Lockout::OtherRoles | Lockout::AllRoles => Lockout::AllRoles,
        };
    }

    /// Notes that the agent has skipped a segment, which must not count as its clients' writes.
    pub fn note_switch(&mut self) {
        self.measured = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARED: Thresholds = Thresholds::above_daemon(1024 * MIB);
    /// A `disk.free_percent_min` of 5 on a disk of 2 TB.
    const LARGE: Thresholds = Thresholds::above_daemon(100_000 * MIB);

    #[test]
    fn a_query_is_ended_only_if_its_files_alone_give_the_room_back() {
        for (thresholds, free, temporary, expected) in [
            (OWN_DISK, 720, 5000, false),
            (OWN_DISK, 700, 130, true),
            (OWN_DISK, 640, 100, false),
            (OWN_DISK, 400, 130, false),
            (OWN_DISK, 280, 20, true),
            (OWN_DISK, 200, 20, false),
            (OWN_DISK, 120, 20, true),
            (SHARED, 1720, 130, true),
            (SHARED, 1380, 200, true),
            (SHARED, 1200, 130, false),
            (SHARED, 1050, 130, true),
            (LARGE, 50_000, 20_000, false),
        ] {
            let is_ended = thresholds.must_end_query(free * MIB, temporary * MIB, false);
            assert_eq!(is_ended, expected, "{free} MiB free, {temporary} MiB of files");
        }
        let while_trimming = |free: u64| SHARED.must_end_query(free * MIB, 5000 * MIB, true);
        assert_eq!([1660, 1400].map(while_trimming), [false, true]);
    }

    #[test]
    fn an_archive_ends_only_if_that_helps_the_database_or_the_daemon() {
        for (thresholds, free, waiting, expected) in [
            (OWN_DISK, 330, 5000, false),
            (OWN_DISK, 310, 16, true),
            (OWN_DISK, 200, 16, false),
            (OWN_DISK, 120, 16, true),
            (SHARED, 1350, 5000, false),
            (SHARED, 1340, 5000, true),
            (SHARED, 1300, 16, true),
            (SHARED, 1000, 16, false),
            (SHARED, 1030, 16, true),
            (LARGE, 50_000, 20_000, false),
            (LARGE, 90_000, 20_000, true),
            (LARGE, 310, 20_000, true),
        ] {
            let is_ended = thresholds.must_end_archive(free * MIB, waiting * MIB);
            assert_eq!(is_ended, expected, "{free} MiB free, {waiting} MiB wait");
        }
    }

    #[test]
    fn only_a_database_that_writes_on_locks_its_clients_out() {
        // Each step has the free MiB, the MiB of WAL and the number of transactions.
        let lockouts = |steps: [(u64, u64, i64); 6]| {
            let mut limit = WriterLimit::default();
            steps.map(|(free, written, transactions)| {
                if limit.is_exceeded(free * MIB, free * MIB < OWN_DISK.reopening) {
                    limit.note_ended_writers(WriteProgress { lsn: written * MIB, transactions });
                }
                limit.lockout
            })
        };
        use Lockout::{AllRoles, Nobody, OtherRoles};
        let back =
            [(200, 0, 0), (120, 40, 1), (86, 57, 2), (52, 74, 3), (280, 74, 3), (290, 74, 3)];
        assert_eq!(lockouts(back), [Nobody, Nobody, OtherRoles, AllRoles, AllRoles, Nobody]);
        let statement =
            [(200, 0, 0), (120, 40, 0), (86, 57, 0), (52, 74, 0), (20, 99, 0), (9, 99, 0)];
        let neighbour =
            [(200, 0, 0), (120, 0, 1), (86, 1, 2), (52, 16, 3), (20, 16, 4), (9, 16, 5)];
        assert_eq!([statement, neighbour].map(lockouts), [[Nobody; 6]; 2]);
    }
}
