//! Table tests of log recovery.

mod random_crashes;

use super::*;
use crate::io_traits::memory_disk::{MemDisk, SeededRng, SimulatedCrashMode};
use crate::log_types::RaftLogEntryKind;
use bytes::Bytes;

const SEGMENT: &str = "log/seg-00000000000000000001";

fn settings() -> RaftLogSettings {
    RaftLogSettings {
        segment_bytes: 16 << 10,
        first_segment_bytes: 16 << 10,
        syncs_per_watermark: 1,
    }
}

fn entry(index: u64, term: u64, payload: &[u8]) -> RaftLogEntry {
    let payload = Bytes::copy_from_slice(payload);
    RaftLogEntry { index, term, kind: RaftLogEntryKind::Normal, payload }
}

fn synced_batch(entries: Vec<RaftLogEntry>) -> RaftLogWriteBatch {
    RaftLogWriteBatch { entries, must_sync: true, ..RaftLogWriteBatch::default() }
}

fn open_seeded<D: Disk>(disk: D, seed: u64) -> (RaftLogWriter<D>, RecoveredRaftLog) {
    match RaftLogWriter::open(disk, "log", settings(), Box::new(SeededRng::new(seed))).unwrap() {
        RaftLogOpenResult::Intact(log, recovered) => (log, recovered),
        RaftLogOpenResult::Damaged(damage, _) => panic!("unexpected damage: {damage}"),
    }
}

fn open(disk: &MemDisk) -> (RaftLogWriter<MemDisk>, RecoveredRaftLog) {
    open_seeded(disk.clone(), 1)
}

fn expect_damage(disk: &MemDisk) -> RaftLogCorruption {
    let rng = Box::new(SeededRng::new(1));
    match RaftLogWriter::open(disk.clone(), "log", settings(), rng).unwrap() {
        RaftLogOpenResult::Intact(_, recovered) => {
            panic!("no damage seen, last {:?}", recovered.last_position())
        }
        RaftLogOpenResult::Damaged(damage, _) => damage,
    }
}

/// Appends three synced batches of one entry each. Returns the end offset of each record.
fn append_three_entries(disk: &MemDisk) -> Vec<u64> {
    let (mut log, _) = open(disk);
    (1..=3)
        .map(|index| {
            log.append(&synced_batch(vec![entry(index, 1, &[index as u8; 100])])).unwrap();
            log.current.offset
        })
        .collect()
}

#[test]
fn a_batch_costs_one_write_one_sync_and_a_header_update() {
    let disk = MemDisk::new();
    let (mut log, _) = open(&disk);
    log.append(&synced_batch(vec![entry(1, 1, b"first")])).unwrap();
    let before = disk.call_counts();
    log.append(&synced_batch((2..=33).map(|index| entry(index, 1, &[7; 64])).collect())).unwrap();
    let after = disk.call_counts();
    assert_eq!(after.syncs - before.syncs, 1);
    assert_eq!(after.writes - before.writes, 2, "the group and the head's mark");
    let unsynced = RaftLogWriteBatch {
        hard_state: Some(HardState { term: 1, vote: 1, commit: 33 }),
        ..RaftLogWriteBatch::default()
    };
    log.append(&unsynced).unwrap();
    assert_eq!(disk.call_counts().syncs, after.syncs, "a commit index alone is not synced");
}

#[test]
fn all_synced_data_is_recovered() {
    let disk = MemDisk::new();
    let (mut log, empty) = open(&disk);
    assert_eq!((empty.last_position(), empty.entries.len()), (RaftLogPosition::default(), 0));
    let hard_state = HardState { term: 3, vote: 65_537, commit: 9 };
    let reset = Some(RaftLogPosition { index: 7, term: 2 });
    let entries = vec![entry(8, 2, b"a"), entry(9, 3, b"")];
    let written = RaftLogWriteBatch {
        number: 1,
        reset,
        hard_state: Some(hard_state),
        entries,
        must_sync: true,
    };
    log.append(&written).unwrap();
    disk.crash_and_restart(SimulatedCrashMode::LoseAll);
    let (log, recovered) = open(&disk);
    assert_eq!(recovered.entries, written.entries);
    assert_eq!(recovered.hard_state, hard_state);
    assert_eq!(recovered.floor, RaftLogPosition { index: 7, term: 2 });
    assert_eq!(
        (log.last_position(), recovered.torn_bytes),
        (RaftLogPosition { index: 9, term: 3 }, 0)
    );
    assert!(verify(&mut disk.clone(), "log").unwrap().is_empty());
}

/// Returns a disk with this segment zeroed from `cut` on. The last header update is lost too, so
/// both header copies record `durable_to` as the durable offset.
fn torn_disk(segment: &[u8], cut: u64, durable_to: u64) -> MemDisk {
    let mut content = segment.to_vec();
    content[cut as usize..].fill(0);
    let head = RaftSegmentHeader::decode(content[..512].try_into().unwrap()).unwrap();
    let older = RaftSegmentHeader { durable_to, ..head };
    content[..512].copy_from_slice(&older.encode());
    content[4096..4608].copy_from_slice(&older.encode());
    let disk = MemDisk::new();
    disk.put_file(SEGMENT, &content);
    disk
}

#[test]
fn a_tail_torn_at_any_byte_is_truncated_and_appends_continue() {
    let disk = MemDisk::new();
    let ends = append_three_entries(&disk);
    let segment = disk.file_content(SEGMENT).unwrap();
    for cut in ends[1]..ends[2] {
        let torn = torn_disk(&segment, cut, ends[1]);
        let (mut log, recovered) = open(&torn);
        assert_eq!(recovered.last_position().index, 2, "cut at {cut}");
        // An index below 256 is encoded with trailing zeros, so `torn_bytes` may be less than the
        // number of bytes written.
        assert!(recovered.torn_bytes <= cut - ends[1]);
        log.append(&synced_batch(vec![entry(3, 2, b"other")])).unwrap();
        torn.crash_and_restart(SimulatedCrashMode::LoseAll);
        let (_, recovered) = open(&torn);
        assert_eq!(recovered.entries[2], entry(3, 2, b"other"));
        assert_eq!(recovered.entries.len(), 3);
    }
}

/// A new leader's batch replaces a log suffix and marks its own entries as committed. If the batch
/// is torn at any byte, that commit index must not cover the old suffix.
#[test]
fn a_torn_batch_does_not_commit_the_suffix_that_it_replaces() {
    let disk = MemDisk::new();
    let ends = append_three_entries(&disk);
    let (mut log, _) = open(&disk);
    let entries = vec![entry(2, 2, b"new"), entry(3, 2, b"new")];
    let hard_state = Some(HardState { term: 2, vote: 1, commit: 3 });
    log.append(&RaftLogWriteBatch { hard_state, ..synced_batch(entries) }).unwrap();
    let end = log.current.offset;
    let segment = disk.file_content(SEGMENT).unwrap();
    for cut in ends[2]..=end {
        let torn = torn_disk(&segment, cut, ends[2]);
        let (_, recovered) = open(&torn);
        let committed = recovered.hard_state.commit as usize;
        let old = recovered.entries[1..].iter().position(|entry| entry.term == 1);
        assert!(old.is_none_or(|old| committed <= old + 1), "cut at {cut}: {committed} committed");
        assert!(cut < end || committed == 3, "the whole group says what it said");
    }
}

#[test]
fn a_bit_flip_in_durable_data_is_reported_with_its_offset() {
    let disk = MemDisk::new();
    let ends = append_three_entries(&disk);
    for (offset, intact_to, at) in [
        (ends[0] + 40, 1, ends[0]),
        (ends[0] + 4, 1, ends[0]),
        (ends[2] - 1, 2, ends[1]),
        (ends[1], 2, ends[1]),
        (RECORDS_START + 2, 0, RECORDS_START),
    ] {
        let rotten = disk.deep_copy();
        assert!(rotten.flip_bit(SEGMENT, offset, 3));
        let damage = expect_damage(&rotten);
        assert_eq!((damage.offset, damage.intact_to.index), (at, intact_to));
        assert_eq!(damage.reason, RaftLogCorruptionReason::RecordInvalid);
        let findings = verify(&mut rotten.clone(), "log").unwrap();
        assert_eq!(findings[0].kind, RaftLogFindingKind::Damage);
        // Opening and verifying a damaged log must not modify it.
        assert_eq!(rotten.file_content(SEGMENT).map(|c| c.len()), Some(16 << 10));
    }
}

#[test]
fn one_corrupt_header_copy_is_tolerated_and_two_are_damage() {
    let disk = MemDisk::new();
    append_three_entries(&disk);
    for slot in HEAD_OFFSETS {
        let rotten = disk.deep_copy();
        rotten.flip_bit(SEGMENT, slot + 40, 0);
        let findings = verify(&mut rotten.clone(), "log").unwrap();
        assert_eq!(findings[0].kind, RaftLogFindingKind::HeadUnreadable);
        let (mut log, recovered) = open(&rotten);
        assert_eq!(recovered.last_position().index, 3);
        log.append(&synced_batch(vec![entry(4, 1, b"heals")])).unwrap();
        log.append(&synced_batch(vec![entry(5, 1, b"both")])).unwrap();
        assert!(verify(&mut rotten.clone(), "log").unwrap().is_empty(), "written anew");
    }
    disk.flip_bit(SEGMENT, 0, 0);
    disk.flip_bit(SEGMENT, 4096, 0);
    assert_eq!(expect_damage(&disk).reason, RaftLogCorruptionReason::HeadsUnreadable);
}

/// Returns a log that has used many small segments, and has recycled them after compaction.
fn recycled_log(disk: &MemDisk) -> RaftLogWriter<MemDisk> {
    let (mut log, _) = open(disk);
    for index in 1..=400 {
        log.append(&synced_batch(vec![entry(index, 1, &[index as u8; 200])])).unwrap();
        if index % 40 == 0 {
            log.compact_to(index - 30).unwrap();
            while log.preallocate_step().unwrap() {}
        }
    }
    log
}

#[test]
fn segments_are_recycled_and_their_old_records_never_come_back() {
    let disk = MemDisk::new();
    let log = recycled_log(&disk);
    assert!(log.counters().rolls > 8);
    assert!(log.current.head.recycled, "the last segment was used before");
    assert!(disk.paths().len() <= 7, "{:?}", disk.paths());
    let end = log.current.offset;
    let path = log.current.path.clone();
    disk.crash_and_restart(SimulatedCrashMode::LoseAll);
    let (_, recovered) = open(&disk);
    assert_eq!(recovered.last_position(), RaftLogPosition { index: 400, term: 1 });
    assert!(recovered.floor.index > 300 && recovered.floor.index <= 370);
    let content = disk.file_content(&path).unwrap();
    assert!(content[end as usize..].iter().any(|byte| *byte != 0), "leftovers lie there");
    let findings = verify(&mut disk.clone(), "log").unwrap();
    assert!(findings.is_empty(), "{findings:?}");
}

#[test]
fn a_missing_or_corrupt_middle_segment_is_damage() {
    let disk = MemDisk::new();
    let (mut log, _) = open(&disk);
    for index in 1..=150 {
        log.append(&synced_batch(vec![entry(index, 1, &[index as u8; 200])])).unwrap();
    }
    assert!(log.sealed.len() > 2);
    let middle = log.sealed[1].path.clone();
    let mut missing = disk.deep_copy();
    missing.remove(&middle).unwrap();
    assert_eq!(expect_damage(&missing).reason, RaftLogCorruptionReason::SegmentMissing);
    // A sealed segment's durable offset may be stale. The link in the next segment determines where
    // it ends.
    let mut content = disk.file_content(&middle).unwrap();
    for slot in HEAD_OFFSETS {
        let slot = slot as usize;
        let head =
            RaftSegmentHeader::decode(content[slot..slot + 512].try_into().unwrap()).unwrap();
        let head = RaftSegmentHeader { durable_to: RECORDS_START, ..head };
        content[slot..slot + 512].copy_from_slice(&head.encode());
    }
    content[12 << 10] ^= 1;
    disk.put_file(&middle, &content);
    assert_eq!(expect_damage(&disk).path, middle);
}

#[test]
fn a_new_leader_replaces_a_suffix_also_after_a_crash() {
    let disk = MemDisk::new();
    let (mut log, _) = open(&disk);
    log.append(&synced_batch((1..=5).map(|index| entry(index, 1, b"old")).collect())).unwrap();
    log.append(&synced_batch(vec![entry(3, 2, b"new"), entry(4, 2, b"new")])).unwrap();
    disk.crash_and_restart(SimulatedCrashMode::LoseAll);
    let (_, recovered) = open(&disk);
    let marks: Vec<_> = recovered.entries.iter().map(|one| (one.index, one.term)).collect();
    assert_eq!(marks, [(1, 1), (2, 1), (3, 2), (4, 2)]);
}

#[test]
#[should_panic(expected = "entry 7 cannot follow index 5")]
fn a_gap_is_never_written() {
    let (mut log, _) = open(&MemDisk::new());
    log.append(&synced_batch((1..=5).map(|index| entry(index, 1, b"x")).collect())).unwrap();
    let _ = log.append(&synced_batch(vec![entry(7, 1, b"x")]));
}

#[test]
fn recovery_rewrites_data_that_a_failed_sync_left_in_the_cache() {
    let disk = MemDisk::new();
    append_three_entries(&disk);
    let (mut log, _) = open(&disk);
    disk.fail_sync_after(0);
    assert!(log.append(&synced_batch(vec![entry(4, 1, &[4; 1500])])).is_err());
    disk.crash_and_restart(SimulatedCrashMode::Kill);
    let (mut log, recovered) = open(&disk);
    assert_eq!(recovered.last_position().index, 4, "the cache still shows it");
    log.append(&synced_batch(vec![entry(5, 1, b"acknowledged")])).unwrap();
    disk.crash_and_restart(SimulatedCrashMode::LoseAll);
    assert_eq!(open(&disk).1.last_position().index, 5);
}

#[test]
fn a_failed_sync_or_a_full_disk_poisons_the_log() {
    let disk = MemDisk::new();
    let (mut log, _) = open(&disk);
    log.append(&synced_batch(vec![entry(1, 1, b"kept")])).unwrap();
    disk.fail_sync_after(0);
    let failed = log.append(&synced_batch(vec![entry(2, 1, b"doubtful")]));
    assert!(matches!(failed, Err(RaftLogError::Persist { .. })), "{failed:?}");
    disk.crash_and_restart(SimulatedCrashMode::Kill);
    assert!(matches!(
        log.append(&synced_batch(vec![entry(3, 1, b"x")])),
        Err(RaftLogError::Poisoned)
    ));
    assert!(matches!(log.preallocate_step(), Err(RaftLogError::Poisoned)));
    disk.crash_and_restart(SimulatedCrashMode::KeepAll);
    assert_eq!(open(&disk).1.last_position().index, 1);

    let full = MemDisk::new();
    let (mut log, _) = open(&full);
    full.set_capacity(Some(16 << 10));
    let failed = log.append(&synced_batch(vec![entry(1, 1, &vec![1; 20 << 10])]));
    assert!(matches!(failed, Err(RaftLogError::Append { .. })), "{failed:?}");
    assert!(log.is_poisoned());
}

#[test]
fn recovery_makes_unsynced_entries_durable() {
    let disk = MemDisk::new();
    let (mut log, _) = open(&disk);
    let lazy = RaftLogWriteBatch {
        entries: vec![entry(1, 1, b"written")],
        ..RaftLogWriteBatch::default()
    };
    log.append(&lazy).unwrap();
    disk.crash_and_restart(SimulatedCrashMode::Kill);
    assert_eq!(open(&disk).1.last_position().index, 1);
    disk.crash_and_restart(SimulatedCrashMode::LoseAll);
    assert_eq!(open(&disk).1.last_position().index, 1, "the first start vouched for it");
}

#[test]
fn a_batch_larger_than_a_segment_is_written_completely() {
    let disk = MemDisk::new();
    let (mut log, _) = open(&disk);
    log.append(&synced_batch(vec![entry(1, 1, b"small")])).unwrap();
    log.append(&synced_batch(vec![entry(2, 1, &vec![9; 50 << 10])])).unwrap();
    log.append(&synced_batch(vec![entry(3, 1, b"small")])).unwrap();
    disk.crash_and_restart(SimulatedCrashMode::LoseAll);
    let (_, recovered) = open(&disk);
    assert_eq!(recovered.last_position().index, 3);
    assert_eq!(recovered.entries[1].payload.len(), 50 << 10);
}

#[test]
fn compaction_syncs_the_new_first_segment_before_dropping_old_ones() {
    let disk = MemDisk::new();
    let (mut log, _) = open(&disk);
    log.append(&synced_batch(vec![entry(1, 1, &[1; 7 << 10])])).unwrap();
    let lazy = RaftLogWriteBatch {
        entries: vec![entry(2, 1, &[2; 2 << 10])],
        ..RaftLogWriteBatch::default()
    };
    log.append(&lazy).unwrap();
    assert_eq!(log.counters().rolls, 1);
    assert_eq!(log.compact_to(1).unwrap(), 1);
    disk.crash_and_restart(SimulatedCrashMode::LoseAll);
    let (_, recovered) = open(&disk);
    assert_eq!((recovered.floor.index, recovered.last_position().index), (1, 2));
}

#[test]
fn a_failed_directory_sync_does_not_block_later_compaction() {
    let mut disk = MemDisk::new();
    let (mut log, _) = open(&disk);
    for index in 1..=150 {
        log.append(&synced_batch(vec![entry(index, 1, &[index as u8; 200])])).unwrap();
    }
    // Simulate a compaction that renamed the segment and then failed to sync the directory.
    disk.rename(&log.sealed[0].path, "log/spare-00000000000000000001").unwrap();
    assert!(log.compact_to(100).unwrap() > 1);
}

#[test]
fn a_segment_of_a_newer_format_is_reported_as_a_format_error() {
    let disk = MemDisk::new();
    append_three_entries(&disk);
    let mut bytes = disk.file_content(SEGMENT).unwrap();
    for offset in segment_format::HEAD_OFFSETS {
        let at = offset as usize;
        let head = &mut bytes[at..at + segment_format::HEAD_BYTES];
        head[8] = 2;
        let sum = crc32c::crc32c(&head[..segment_format::HEAD_BYTES - 4]);
        head[segment_format::HEAD_BYTES - 4..].copy_from_slice(&sum.to_le_bytes());
    }
    disk.put_file(SEGMENT, &bytes);
    let found = expect_damage(&disk);
    assert_eq!(found.reason, RaftLogCorruptionReason::Format);
    assert!(found.to_string().contains("a later version wrote it"), "{found}");
}
