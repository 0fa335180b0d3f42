//! Tiebeam's own restores, copies and kept WAL never take the last free space from a running
//! database, and WAL that may go never stops the daemon on the same disk.
//!
//! Several databases share a modelled disk, and the real rules decide what goes. Sizes are in WAL
//! segments. The agents act after every write, so their speed is left to the system tests.
//!
//! Three kinds of WAL may still make a primary read-only: what a reader needs, what an instance
//! holds during an election, and what a standby has received since its primary's last checkpoint.
//! Recycled segments are given up only by a primary whose store answers.
//!
//! `TIEBEAM_DATABASES_FACTOR` multiplies the number of cases.

use crate::agent_protocol::{
    ObservedPostgresInstance, PostgresInstanceRole, PostgresInstanceStatus,
};
use crate::config::ResolvedDatabase;
use crate::disk_space::{self, Lockout, OWN_DISK, Thresholds, Wal, WriteProgress, WriterLimit};
use crate::health::Health;
use crate::wal_archive_state::{
    SEGMENT_BYTES, WalArchiveConfig, WalArchiverStatus, wal_keep_bytes,
};
use std::collections::{BTreeMap, BTreeSet};
use tiebeam_core::database_failover::DatabaseFailoverState;
use tiebeam_testkit::{SplitMixRng, seed};

const CASES: u64 = 100;
const STEPS: u64 = 400;
const NODE: u32 = 11;
const READ_ONLY_BELOW: u64 = OWN_DISK.read_only / SEGMENT_BYTES;
const KEPT_WAL_BELOW: u64 = OWN_DISK.kept_wal / SEGMENT_BYTES;
const UNARCHIVED_WAL_BELOW: u64 = OWN_DISK.unarchived_wal / SEGMENT_BYTES;
const WRITERS_BELOW: u64 = OWN_DISK.writers / SEGMENT_BYTES;
const ORDINARY_SORT: u64 = 7;
const START_ROOM: u64 = 3;
/// PostgreSQL's own distance between checkpoints, with the default `max_wal_size`.
const CHECKPOINT_DISTANCE: u64 = 33;

#[derive(Default)]
struct Instance {
    database: ResolvedDatabase,
    thresholds: Thresholds,
    is_primary: bool,
    is_in_election: bool,
    /// Its only client has an open transaction, and writes nothing.
    is_quiet: bool,
    /// Its clients ask for writable transactions, and connect again when they are ended.
    is_insistent: bool,
    transactions: i64,
    data: u64,
    wal_keep_size: u64,
    oldest: u64,
    redo: u64,
    current: u64,
    /// The files after `current`, from a time when the disk had room.
    recycled: u64,
    slot: Option<u64>,
    /// The position of a connected standby that lags, or of a rewind.
    reader: Option<u64>,
    /// The first segment that waits, while the store is away.
    unarchived: Option<u64>,
    /// The WAL that a running statement has yet to write.
    statement: u64,
    /// The temporary files that a running query has, and has yet to write.
    temporary: u64,
    query: u64,
    /// The free space when the agent last checked its query.
    seen_free: u64,
    is_trimming: bool,
    writers: WriterLimit,
}

impl Instance {
    fn needed(&self) -> Option<u64> {
        self.slot.into_iter().chain(self.reader).min()
    }

    /// The number of segments before `end` that no reader and no election needs.
    fn unneeded_before(&self, end: u64) -> u64 {
        let end = self.needed().unwrap_or(end).min(end);
        if self.is_in_election { 0 } else { end.saturating_sub(self.oldest) }
    }

    fn kept_before(&self, end: u64) -> u64 {
        self.unneeded_before(self.unarchived.unwrap_or(end).min(end))
    }

    /// A standby cannot make a checkpoint of its own.
    fn reachable_redo(&self) -> u64 {
        if self.is_primary { self.current } else { self.redo }
    }

    fn begin_segment(&mut self) {
        self.current += 1;
        self.recycled = self.recycled.saturating_sub(1);
    }

    /// PostgreSQL prepares one segment in any case.
    fn spare_recycled(&self) -> u64 {
        let can_switch = self.is_primary && !self.is_in_election && self.unarchived.is_none();
        if can_switch { self.recycled.saturating_sub(1) } else { 0 }
    }

    fn checkpoint(&mut self) {
        self.redo = self.current;
        let kept = self.current.saturating_sub(self.wal_keep_size);
        let first = self.slot.into_iter().chain(self.unarchived).fold(kept, u64::min);
        self.oldest = self.oldest.max(first);
        self.reader.take_if(|position| *position < self.oldest);
    }

    fn wal(&self) -> Wal {
        Wal {
            thresholds: self.thresholds,
            segments: (self.oldest..=self.current + self.recycled).collect(),
            redo: self.redo,
            current: self.current,
            needed: self.needed(),
            unarchived: self.unarchived,
            is_primary: self.is_primary,
            is_in_election: self.is_in_election,
        }
    }

    /// The WAL that only the master can give up, by ending the archive.
    fn waiting(&self) -> Option<u64> {
        let first = self.unarchived.filter(|_| self.is_primary && !self.is_in_election)?;
        Some(self.current - first.max(self.oldest))
    }

    /// What the master sees of a primary whose store is away.
    fn health(&self, disk_bytes: [u64; 2]) -> Option<Health> {
        let waiting_segments = self.waiting()?;
        let status = PostgresInstanceStatus {
            epoch: self.database.failover.as_ref()?.epoch,
            role: PostgresInstanceRole::Primary,
            disk_bytes: Some(disk_bytes),
            daemon_limit_bytes: self.thresholds.daemon,
            archiver: Some(WalArchiverStatus {
                waiting_segments,
                own_waiting_segments: waiting_segments,
                error: Some("the store does not answer".to_owned()),
                ..Default::default()
            }),
            ..Default::default()
        };
        let instance = ObservedPostgresInstance { is_offline: false, status: Some(status) };
        let instances = [(NODE, instance)].into();
        Some(Health { database: self.database.clone(), instances, spares: BTreeMap::new() })
    }
}

/// A restore, or the new copy of a standby with the data that it replaces.
#[derive(Clone, Copy)]
struct Transfer {
    size: u64,
    written: u64,
    old: u64,
}

struct Disk {
    random: SplitMixRng,
    size: u64,
    /// The free space that the daemon needs, or 0 if it has a disk of its own.
    daemon: u64,
    instances: Vec<Instance>,
    transfer: Option<Transfer>,
    /// Each promise that was put to the test, and whether it has always held.
    promises: BTreeMap<&'static str, bool>,
}

impl Disk {
    fn generate(mut random: SplitMixRng) -> Disk {
        let daemon = [0, 0, 64, 100][random.below(4) as usize];
        let (size, count) = (daemon + 64 + random.below(256), 1 + random.below(5));
        let (instances, promises) = (Vec::new(), BTreeMap::new());
        let mut disk = Disk { random, size, daemon, instances, transfer: None, promises };
        (0..count).for_each(|_| disk.add_instance(count));
        disk
    }

    fn add_instance(&mut self, count: u64) {
        let failover = Some(DatabaseFailoverState::for_new_database(NODE, 1, "11.1", 0));
        let mut database = ResolvedDatabase { failover, ..Default::default() };
        database.volume.size = format!("{} MiB", (self.size * SEGMENT_BYTES) >> 20);
        database.config.archive = (self.random.below(3) > 0).then(|| WalArchiveConfig {
            volume: "depot".to_owned(),
            name: "shop".to_owned(),
            base: 0,
            previous_backup_end_s: None,
            ended: None,
            is_given_up: false,
        });
        let chosen = ["0", "64MB", "8GB"].get(self.random.below(8) as usize).copied();
        database.config.parameters.extend(chosen.map(|it| ("wal_keep_size".into(), it.into())));
        let value = &database.instance_parameters(count)["wal_keep_size"];
        let wal_keep_size = wal_keep_bytes(value) / SEGMENT_BYTES;
        match chosen {
            Some(chosen) => self.check("a user's parameter stays", value == chosen),
            None => {
                let share = (self.size / 4 / count).max(4);
                self.check("databases share a quarter of the volume", wal_keep_size == share);
            }
        }
        let used = self.random.below((self.size - self.daemon - 40) / count);
        let recycled = self.random.below(2) * self.random.below(used);
        self.instances.push(Instance {
            database,
            thresholds: Thresholds::above_daemon(self.daemon * SEGMENT_BYTES),
            wal_keep_size,
            is_insistent: self.random.below(4) == 0,
            is_primary: self.instances.is_empty() || self.random.below(3) > 0,
            is_quiet: !self.instances.is_empty() && self.random.below(4) == 0,
            data: 2 + used - recycled,
            recycled,
            ..Instance::default()
        });
    }

    fn check(&mut self, promise: &'static str, holds: bool) {
        *self.promises.entry(promise).or_insert(true) &= holds;
    }

    fn sum(&self, size: impl Fn(&Instance) -> u64) -> u64 {
        self.instances.iter().map(size).sum()
    }

    /// The kept WAL, without that of instances that could not have helped the daemon.
    fn helpful_kept(&self) -> u64 {
        self.sum(|it| {
            let kept = it.kept_before(it.redo);
            let helps = it.seen_free + kept >= self.daemon || self.free() < READ_ONLY_BELOW;
            if helps { kept } else { 0 }
        })
    }

    fn free(&self) -> u64 {
        let transfer = self.transfer.map_or(0, |it| it.written + it.old);
        self.size
            - transfer
            - self.sum(|it| it.data + it.temporary + it.current + it.recycled + 1 - it.oldest)
    }

    fn free_bytes(&self) -> u64 {
        self.free() * SEGMENT_BYTES
    }

    fn step(&mut self) {
        let count = self.instances.len();
        let first = self.random.below(count as u64) as usize;
        self.change(first);
        self.write(first);
        (0..count).for_each(|offset| self.run_agent((first + offset) % count));
        self.advance_transfer();
        while (0..count).any(|index| self.run_master(index)) {}
        if self.free() < self.daemon {
            self.check("kept WAL stops no daemon", self.helpful_kept() == 0);
        }
        if self.free() + 1 == self.daemon {
            let waiting = self.sum(|it| it.waiting().unwrap_or(0));
            self.check("unarchived WAL stops no daemon", waiting == 0);
        }
        if self.free() < READ_ONLY_BELOW {
            let kept = self.sum(|it| it.kept_before(it.reachable_redo()));
            self.check("kept WAL makes no primary read-only", kept == 0);
            let recycled = self.sum(Instance::spare_recycled);
            self.check("recycled WAL makes no primary read-only", recycled == 0);
            let unneeded = self.sum(|it| it.unneeded_before(it.reachable_redo()));
            let is_full_anyway = self.free() + unneeded - kept < READ_ONLY_BELOW;
            self.check("unarchived WAL makes no primary read-only", is_full_anyway);
        }
    }

    fn change(&mut self, index: usize) {
        let is_writable = self.free() >= READ_ONLY_BELOW;
        let it = &mut self.instances[index];
        match self.random.below(100) {
            0 => it.slot = Some(it.redo),
            1..=4 => it.slot = None,
            5..=6 => it.reader = Some(it.oldest + self.random.below(it.current - it.oldest)),
            7..=16 => it.reader = None,
            17..=18 if it.database.config.archive.is_some() => {
                it.unarchived = it.unarchived.or(Some(it.current));
            }
            19 => it.unarchived = None,
            20..=21 => {
                (it.is_in_election, it.statement) = (true, 0);
                it.is_primary = index == 0 || self.random.below(2) == 0;
            }
            22..=41 => it.is_in_election = false,
            42..=44 if is_writable && it.is_primary => it.statement = self.random.below(self.size),
            45..=52 if is_writable => it.data += 1,
            53 => it.data -= self.random.below(it.data / 4),
            54..=55 if !it.is_in_election => it.checkpoint(),
            56..=57 if self.transfer.is_none() => self.begin_transfer(),
            58..=62 if it.is_in_election => {
                // Other files fill the disk for a moment.
                let free = self.random.below(2 * START_ROOM);
                self.remove_wal(index, free);
            }
            63..=65 if !it.is_quiet && it.query == 0 => {
                let most = if self.random.below(2) == 0 { ORDINARY_SORT } else { self.size };
                it.query = 1 + self.random.below(most);
            }
            _ => {}
        }
    }

    /// Neither a running statement nor a standby heeds that the disk's primaries are read-only.
    fn write(&mut self, index: usize) {
        let free = self.free();
        let it = &mut self.instances[index];
        let is_refused = it.is_primary && it.statement == 0 && free < READ_ONLY_BELOW;
        let insists = is_refused && it.is_insistent && it.writers.lockout != Lockout::AllRoles;
        if it.query > 0 && free > 0 {
            it.query -= 1;
            it.temporary = if it.query == 0 { 0 } else { it.temporary + 1 };
            return;
        }
        if it.is_quiet || it.is_in_election || (is_refused && !insists) || free == 0 {
            return;
        }
        it.begin_segment();
        it.data += u64::from(insists && free > 1);
        it.transactions += i64::from(it.statement == 0);
        it.statement = it.statement.saturating_sub(1);
        if it.current - it.redo >= CHECKPOINT_DISTANCE {
            it.checkpoint();
        }
        if it.is_primary && !insists && free < READ_ONLY_BELOW {
            self.check("a statement ends before the disk is full", free > START_ROOM);
        }
    }

    fn run_agent(&mut self, index: usize) {
        self.limit_query(index);
        self.remove_wal(index, self.free());
        let free_bytes = self.free_bytes();
        let has_primary = self.instances.iter().any(|it| it.is_primary);
        let it = &mut self.instances[index];
        while it.recycled > 0 && it.wal().needs_switch(free_bytes) {
            it.begin_segment();
            it.writers.note_switch();
        }
        let asks_primary = it.wal().needs_primary_checkpoint(free_bytes, has_primary);
        if it.wal().needs_checkpoint(free_bytes) && (it.is_primary || asks_primary) {
            let (is_in_election, pinned) = (it.is_in_election, it.current - it.redo);
            it.checkpoint();
            self.check("an election has no checkpoint", !is_in_election);
            if asks_primary {
                let free = free_bytes / SEGMENT_BYTES;
                let helps = pinned > free || free + pinned >= READ_ONLY_BELOW;
                self.check(
                    "a standby with room orders no checkpoint",
                    helps && free < READ_ONLY_BELOW,
                );
            }
            self.remove_wal(index, self.free());
        }
        self.limit_writers(index);
    }

    fn limit_query(&mut self, index: usize) {
        let free = self.free();
        let it = &mut self.instances[index];
        it.seen_free = free;
        it.is_trimming &= free < self.daemon + 2 * KEPT_WAL_BELOW;
        if it.thresholds.must_end_query(
            free * SEGMENT_BYTES,
            it.temporary * SEGMENT_BYTES,
            it.is_trimming,
        ) {
            let is_large = std::mem::take(&mut it.temporary) > ORDINARY_SORT;
            it.query = 0;
            let is_last_chance = free < READ_ONLY_BELOW + 2;
            self.check("an ordinary sort ends only for a primary", is_large || is_last_chance);
        }
    }

    /// Whether a query is over this size, although its agent saw the disk above the threshold.
    fn has_missed_query(&self, size: u64, threshold: u64) -> bool {
        let mut untrimmed = self.instances.iter().filter(|it| !it.is_trimming);
        untrimmed.any(|it| it.temporary > size && it.seen_free >= threshold)
    }

    fn limit_writers(&mut self, index: usize) {
        let free = self.free();
        let it = &mut self.instances[index];
        if !it.writers.is_exceeded(free * SEGMENT_BYTES, it.is_primary && free < READ_ONLY_BELOW) {
            return;
        }
        if it.is_primary {
            let (lsn, transactions) = (it.current * SEGMENT_BYTES, it.transactions);
            it.writers.note_ended_writers(WriteProgress { lsn, transactions });
        }
        (it.statement, it.query, it.temporary) = (0, 0, 0);
        let (is_quiet, lockout) = (it.is_quiet, it.writers.lockout);
        self.check("writers end only on a read-only primary", free < READ_ONLY_BELOW);
        let is_for_query = self.has_missed_query(2, WRITERS_BELOW) && free + 1 == WRITERS_BELOW;
        self.check("a query ends before any writer", !is_for_query);
        if lockout != Lockout::Nobody {
            self.check("a neighbour with an open transaction keeps its clients", !is_quiet);
        }
    }

    fn remove_wal(&mut self, index: usize, free: u64) {
        let it = &mut self.instances[index];
        let wal = it.wal();
        let count = wal.removable(free * SEGMENT_BYTES) as u64;
        let unneeded = it.unneeded_before(it.redo);
        it.oldest += count;
        it.is_trimming |= count > 0;
        let oldest = it.oldest;
        let needed = wal.needed.unwrap_or(u64::MAX).min(wal.redo);
        let unarchived = wal.unarchived.unwrap_or(u64::MAX);
        if wal.is_in_election && free + count < START_ROOM {
            self.check("kept WAL prevents no start", oldest >= needed.min(unarchived));
        }
        if count == 0 {
            return;
        }
        self.check("needed WAL stays", oldest <= needed);
        if wal.is_in_election {
            self.check("an election drops WAL only for a start", free < START_ROOM);
        } else {
            let is_for_query =
                self.has_missed_query(ORDINARY_SORT + 1, self.daemon + KEPT_WAL_BELOW);
            self.check("a large query ends before any WAL goes", !is_for_query);
            let helps = free < KEPT_WAL_BELOW || free + unneeded >= self.daemon;
            self.check("WAL that cannot help the daemon stays", helps);
        }
        if oldest > unarchived {
            self.check("a primary leaves no gap in an open archive", !wal.is_primary);
            if !wal.is_in_election {
                self.check_last_resort(free);
            }
        }
    }

    /// Returns whether the archive was ended.
    fn run_master(&mut self, index: usize) -> bool {
        let it = &self.instances[index];
        let health = it.health([self.free_bytes(), self.size * SEGMENT_BYTES]);
        if health.is_none_or(|health| health.wal_archive_to_abandon().is_none()) {
            return false;
        }
        let (free, waiting) = (self.free(), it.waiting().unwrap_or(0));
        self.check(
            "an archive ends only on a short disk",
            free < self.daemon + 2 * READ_ONLY_BELOW,
        );
        if free >= UNARCHIVED_WAL_BELOW {
            self.check(
                "an archive ends early only to help the daemon",
                free + waiting >= self.daemon,
            );
        }
        self.check_last_resort(free);
        self.instances[index].unarchived = None;
        self.run_agent(index);
        true
    }

    /// A copy restores a standby's protection, so it does not end for the daemon's sake.
    fn check_last_resort(&mut self, free: u64) {
        let has_copy =
            self.transfer.is_some_and(|it| it.written > 0) && free < UNARCHIVED_WAL_BELOW;
        let has_other_way = self.helpful_kept() > 0 || has_copy;
        let is_short = free < self.daemon + 2 * READ_ONLY_BELOW;
        self.check("unarchived WAL goes last", is_short && !has_other_way);
    }

    fn begin_transfer(&mut self) {
        let size = 1 + self.random.below(self.size / 2);
        // The old data appears at once, so it takes only room that nobody misses.
        let room = self.free().saturating_sub(self.daemon + 3 * READ_ONLY_BELOW);
        let mut old = self.random.below(2) * size.min(room);
        let [free, old_bytes, new] = [self.free() - old, old, size].map(|it| it * SEGMENT_BYTES);
        let reserve = disk_space::reserve_bytes(true);
        let is_only_way = free < new + reserve && free + old_bytes >= new + reserve;
        let goes_first = disk_space::fits_only_once(free, reserve, old_bytes, new);
        if goes_first || is_only_way {
            self.check("old data goes first if just one copy fits", goes_first == is_only_way);
        }
        if goes_first {
            old = 0;
        }
        self.transfer = Some(Transfer { size, written: 0, old });
    }

    fn advance_transfer(&mut self) {
        let Some(transfer) = self.transfer else { return };
        if transfer.written == transfer.size {
            self.transfer = None;
        } else if self.free_bytes() < disk_space::reserve_bytes(true) {
            let kept = self.sum(|it| it.kept_before(it.redo));
            self.check("kept WAL ends no restore or copy", kept == 0);
            self.transfer = None;
        } else {
            self.transfer = Some(Transfer { written: transfer.written + 1, ..transfer });
            let is_writable = self.free() >= READ_ONLY_BELOW;
            self.check("a restore or copy makes no primary read-only", is_writable);
        }
    }
}

mod seeded {
    use super::*;

    const PROMISES: usize = 26;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a longer run sets the number of cases")]
    fn restores_copies_and_kept_wal_never_take_the_last_free_space() {
        let factor = std::env::var("TIEBEAM_DATABASES_FACTOR");
        let cases = CASES * factor.map_or(1, |text| text.parse::<u64>().unwrap());
        let mut seeds = SplitMixRng::new(seed(1));
        let mut tested = BTreeSet::new();
        let mut broken: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
        for case in 0..cases {
            let mut disk = Disk::generate(SplitMixRng::new(seeds.next_u64()));
            (0..STEPS).for_each(|_| disk.step());
            for (promise, has_held) in disk.promises {
                tested.insert(promise);
                if !has_held {
                    broken.entry(promise).or_default().push(case);
                }
            }
        }
        let lines = String::from_iter(broken.iter().map(|(promise, found)| {
            format!(
                "\n{promise}: broken in {} of {cases} cases, first in {}",
                found.len(),
                found[0]
            )
        }));
        assert!(broken.is_empty(), "{lines}");
        assert_eq!(tested.len(), PROMISES, "the cases reach only {tested:?}");
    }
}
