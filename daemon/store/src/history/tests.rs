//! End-to-end tests of the history: recovery after a crash, a flipped bit or a lost directory.

mod gaps;
mod index_recovery;
mod prune;
mod retain;
mod search;
mod speed;

use super::fixture::{RecordGenerator, ScratchFolder};
use super::*;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tiebeam_proto::chain::Head;
use tiebeam_proto::record::Archived;
use tiebeam_testkit::eventually;

/// Returns options with small segments, so that a few hundred records fill several.
fn test_options(folder: &ScratchFolder, expected: Option<Head>) -> HistoryStoreOpenOptions {
    HistoryStoreOpenOptions {
        segment_bytes: 9_000,
        ..HistoryStoreOpenOptions::in_data_dir(folder.path(), expected)
    }
}

fn spawn(folder: &ScratchFolder) -> RunningHistoryStore {
    RunningHistoryStore::spawn(&test_options(folder, None)).unwrap()
}

/// Archives the records in batches and syncs each batch, so that many blocks are written.
fn archive(thread: &RunningHistoryStore, records: &[Archived]) {
    for group in records.chunks(25) {
        group.iter().for_each(|record| thread.handle.archive(record.clone()).unwrap());
        thread.handle.wait_until_durable(group[group.len() - 1].link.index).unwrap();
    }
}

fn wait_until_sealed(thread: &RunningHistoryStore) {
    let library = &thread.history.shared.segment_set;
    let behind =
        || library.segments().iter().rev().skip(1).any(|s| s.index_file_if_sealed().is_none());
    eventually("the full segments are sealed", || !behind());
}

/// Creates a history with several sealed segments and an open one.
fn sealed_history(count: usize) -> (ScratchFolder, Vec<Archived>) {
    write_history(count, 9_000)
}

/// Creates a history with a single open segment.
fn unsealed_history(count: usize) -> (ScratchFolder, Vec<Archived>) {
    write_history(count, 1 << 20)
}

fn write_history(count: usize, segment_bytes: u64) -> (ScratchFolder, Vec<Archived>) {
    let folder = ScratchFolder::new();
    let records = RecordGenerator::new().next_jobs(count);
    let thread = HistoryStoreOpenOptions { segment_bytes, ..test_options(&folder, None) };
    let thread = RunningHistoryStore::spawn(&thread).unwrap();
    archive(&thread, &records);
    wait_until_sealed(&thread);
    thread.stop().unwrap();
    (folder, records)
}

fn segment_files(folder: &ScratchFolder, extension: &str) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder.path().join("history")).unwrap();
    let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.retain(|path| path.extension().is_some_and(|own| own == extension));
    paths.sort();
    paths
}

fn flip_bit(path: &Path, at: i64) {
    let mut bytes = std::fs::read(path).unwrap();
    let length = bytes.len() as i64;
    bytes[((at + length) % length) as usize] ^= 0x10;
    std::fs::write(path, bytes).unwrap();
}

fn assert_all_found(history: &History, records: &[Archived]) {
    for record in records {
        let index = record.link.index;
        assert_eq!(history.record(index).unwrap().as_ref(), Some(record), "{index}");
        assert_eq!(
            history.job_record(&format!("11.{index}")).unwrap().as_ref(),
            Some(record),
            "{index}"
        );
        if index.is_multiple_of(3) {
            assert_eq!(
                history.revision_record(index / 3).unwrap().as_ref(),
                Some(record),
                "{index}"
            );
        }
    }
}

fn indices(page: &HistorySearchPage) -> Vec<u64> {
    page.records.iter().map(|record| record["index"].as_u64().unwrap()).collect()
}

#[test]
fn the_history_works_without_its_index_until_that_can_be_created() {
    let folder = ScratchFolder::new();
    let mut maker = RecordGenerator::new();
    let records = maker.next_jobs(40);
    // Block the index directory with a file that the history cannot remove.
    let index_path = folder.path().join("index");
    std::fs::write(&index_path, "in the way").unwrap();
    let thread =
        RunningHistoryStore::spawn(&HistoryStoreOpenOptions::in_data_dir(folder.path(), None))
            .unwrap();
    records[..20].iter().for_each(|record| thread.handle.archive(record.clone()).unwrap());
    thread.handle.wait_until_durable(20).unwrap();
    let out_of_use = || thread.handle.metrics().index_out_of_use.load(Relaxed);
    assert!(out_of_use(), "it says so");
    assert_eq!(thread.history.record(7).unwrap().as_ref(), Some(&records[6]), "nothing is lost");
    std::fs::remove_file(&index_path).unwrap();
    records[20..].iter().for_each(|record| thread.handle.archive(record.clone()).unwrap());
    thread.handle.wait_until_durable(40).unwrap();
    eventually("the index is in use again", || !out_of_use());
    assert_all_found(&thread.history, &records);
    thread.stop().unwrap();
}

#[test]
fn a_segment_that_cannot_be_sealed_does_not_block_later_ones() {
    let folder = ScratchFolder::new();
    let records = RecordGenerator::new().next_jobs(400);
    let thread = spawn(&folder);
    // Block the first segment's index file with a directory. The segment is corrupted further down.
    let index_path = folder.path().join("history/00000000000000000001.idx");
    std::fs::create_dir(&index_path).unwrap();
    archive(&thread, &records);
    let segments = || thread.history.shared.segment_set.segments();
    eventually("the later segments are sealed", || {
        segments()
            .iter()
            .skip(1)
            .rev()
            .skip(1)
            .all(|segment| segment.index_file_if_sealed().is_some())
    });
    assert!(segments()[0].index_file_if_sealed().is_none());
    assert_all_found(&thread.history, &records);
    flip_bit(&segment_files(&folder, "seg")[0], 100);
    std::fs::remove_dir(&index_path).unwrap();
    // The unsealed segment is dropped with the other records below the floor. It must not keep
    // later segments from being dropped.
    let (floor, _) =
        thread.history.retention_floor_for_size_limit(thread.history.disk_bytes() / 2).unwrap();
    thread.handle.drop_segments_below(floor);
    eventually("a segment is dropped", || thread.handle.metrics().dropped.load(Relaxed) > 0);
    assert_all_found(&thread.history, &records[floor as usize - 1..]);
    thread.stop().unwrap();
    let thread = spawn(&folder);
    assert_eq!((thread.opened.last, thread.opened.missing), (400, None));
    thread.stop().unwrap();
}

#[test]
fn records_in_sealed_segments_are_found_without_the_hot_index() {
    let (folder, records) = sealed_history(400);
    let index_path = folder.path().join("index");
    std::fs::remove_dir_all(&index_path).unwrap();
    std::fs::write(&index_path, "in the way").unwrap();
    // The newest segment is not full, so it has no index file.
    let start = HistoryStoreOpenOptions { segment_bytes: 1 << 20, ..test_options(&folder, None) };
    let thread = RunningHistoryStore::spawn(&start).unwrap();
    let hash = tiebeam_proto::chain::from_text(&records[399].link.this).unwrap();
    archive(&thread, &RecordGenerator(Head { index: 400, hash }).next_jobs(5));
    assert!(thread.handle.metrics().index_out_of_use.load(Relaxed));
    assert_eq!(thread.history.job_record("11.7").unwrap().as_ref(), Some(&records[6]));
    let unsure = thread.history.job_record("11.405");
    assert!(matches!(unsure, Err(HistoryError::Index(_))), "it is there: {unsure:?}");
    let found =
        indices(&thread.history.search(&HistoryFilter::default(), None, None, 1000).unwrap());
    assert!(found.ends_with(&[3, 2, 1]) && !found.contains(&405), "{found:?}");
    thread.stop().unwrap();
}

#[test]
fn a_panic_in_the_history_thread_is_reported_to_writers() {
    let folder = ScratchFolder::new();
    let mut maker = RecordGenerator::new();
    let thread = spawn(&folder);
    archive(&thread, &maker.next_jobs(3));
    thread.handle.call_when_durable(3, Box::new(|_| panic!("on purpose")));
    let error = thread.handle.wait_until_durable(4).unwrap_err().to_string();
    assert!(error.contains("its thread panicked"), "{error}");
    assert!(thread.handle.archive(maker.next_job()).is_err(), "nobody would write it");
}

#[test]
fn a_record_is_readable_as_soon_as_it_is_archived() {
    let folder = ScratchFolder::new();
    let records = RecordGenerator::new().next_jobs(800);
    let thread = spawn(&folder);
    std::thread::scope(|scope| {
        let history = &thread.history;
        let expected = &records;
        for reader in 0..3 {
            scope.spawn(move || {
                for round in 0..400 {
                    let newest = history.newest_index();
                    let index = 1 + (newest * (reader * 7 + round) / 401) % newest.max(1);
                    if newest > 0 {
                        assert_all_found(history, &expected[index as usize - 1..index as usize]);
                        let page =
                            history.search(&HistoryFilter::default(), None, None, 40).unwrap();
                        let found = indices(&page);
                        assert!(found.windows(2).all(|two| two[0] == two[1] + 1), "{found:?}");
                        assert!(found[0] >= newest);
                        // No record is missed while it moves from memory to a segment.
                        let links = history
                            .records_with_links(newest.saturating_sub(9).max(1), newest)
                            .unwrap();
                        assert_eq!(links.len() as u64, newest.min(10));
                    }
                }
            });
        }
        records.iter().for_each(|record| thread.handle.archive(record.clone()).unwrap());
        assert_all_found(history, &records[790..]);
    });
    assert_eq!(thread.handle.wait_until_durable(800).unwrap(), 800);
    assert_all_found(&thread.history, &records);
    wait_until_sealed(&thread);
    assert_all_found(&thread.history, &records);
    thread.stop().unwrap();
    let thread = spawn(&folder);
    assert_eq!(thread.opened, OpenReport { last: 800, ..OpenReport::default() });
    assert_all_found(&thread.history, &records);
    let report = thread.history.verify(Default::default()).unwrap();
    assert_eq!((report.records, report.to, report.problem_count), (800, 800, 0));
    // Rows of sealed segments leave the hot index.
    let boundary = thread.history.shared.segment_set.segments().last().unwrap().first;
    let oldest = || {
        let from = hot_index::block_summary_key(0);
        let to = hot_index::block_summary_key(u64::MAX);
        let row =
            thread.history.with_hot_index(|index| index.scan(&from, &to, false, 1)).unwrap().pop();
        row.map_or(u64::MAX, |(key, _)| hot_index::trailing_u64(&key).unwrap())
    };
    eventually("the hot index drops its old rows", || oldest() >= boundary);
    assert_all_found(&thread.history, &records);
    assert!(thread.history.record(801).unwrap().is_none());
    assert!(
        thread.history.job_record("11.801").unwrap().is_none()
            && thread.history.job_record("x").unwrap().is_none()
    );
    let range = thread.history.records_in_range(10, 30).unwrap();
    assert_eq!(range, records[9..30]);
    thread.stop().unwrap();
}

#[test]
fn a_torn_tail_is_truncated_and_restored_by_replay() {
    for damage in [-1i64, -60, -400] {
        let (folder, records) = unsealed_history(110);
        let last = segment_files(&folder, "seg").pop().unwrap();
        let length = std::fs::metadata(&last).unwrap().len();
        let file = std::fs::OpenOptions::new().write(true).open(&last).unwrap();
        file.set_len(length.wrapping_add_signed(damage)).unwrap();
        let thread = spawn(&folder);
        assert!(thread.opened.torn_bytes > 0 && thread.opened.last < 110);
        // The hot index is rebuilt because it contained the truncated records.
        assert!(thread.opened.index_rebuilt.is_some());
        let lost = thread.opened.last;
        records[50..].iter().for_each(|r| thread.handle.archive(r.clone()).unwrap());
        thread.handle.wait_until_durable(110).unwrap();
        assert_eq!(thread.handle.metrics().repeated.load(Relaxed), lost - 50);
        assert_all_found(&thread.history, &records);
        assert_eq!(thread.history.verify(Default::default()).unwrap().problem_count, 0);
        thread.stop().unwrap();
    }
}

#[test]
fn a_flipped_bit_is_never_silently_dropped() {
    // A flip in the last block looks like a torn tail. Only the chain head in `State` shows that
    // records are missing.
    let (folder, records) = unsealed_history(140);
    let last = segment_files(&folder, "seg").pop().unwrap();
    flip_bit(&last, -20);
    let head = Head {
        index: 140,
        hash: tiebeam_proto::chain::from_text(&records[139].link.this).unwrap(),
    };
    let thread = RunningHistoryStore::spawn(&test_options(&folder, Some(head))).unwrap();
    let missing = thread.opened.missing.unwrap();
    assert_eq!((missing.1, thread.opened.torn_bytes > 0), (140, true));
    drop(thread);

    // A flip in a synced block of the open segment is damage, and the history fails to open.
    let (folder, _) = unsealed_history(140);
    let last = segment_files(&folder, "seg").pop().unwrap();
    flip_bit(&last, 100);
    match RunningHistoryStore::spawn(&test_options(&folder, None)) {
        Err(HistoryError::Damaged { path, offset, .. }) => assert_eq!((path, offset), (last, 0)),
        other => panic!("{:?}", other.map(|thread| thread.opened)),
    }

    // With a flip in a sealed segment, the history opens. Reading the record fails, and `verify`
    // reports the file.
    let (folder, records) = sealed_history(400);
    let first = segment_files(&folder, "seg").remove(0);
    flip_bit(&first, 100);
    let thread = spawn(&folder);
    assert!(matches!(thread.history.job_record("11.1"), Err(HistoryError::Damaged { .. })));
    assert_all_found(&thread.history, &records[390..]);
    let report = thread.history.verify(Default::default()).unwrap();
    assert!(report.problem_count > 0 && report.problems[0].path == first, "{report:?}");
    thread.stop().unwrap();
}

#[test]
fn blocks_that_were_never_synced_may_be_lost_in_any_order() {
    let (folder, _) = sealed_history(0);
    let mut maker = RecordGenerator::new();
    let (mut segments, _) = segment::writer::SegmentWriter::open(
        &folder.path().join("history"),
        (None, false),
        1 << 20,
    )
    .unwrap();
    let mut offsets = Vec::new();
    for synced in [true, false, false, false] {
        let entries: Vec<_> = maker
            .next_jobs(5)
            .iter()
            .map(|record| segment::writer::RecordToAppend::from_archived(record).unwrap())
            .collect();
        offsets.push(segments.open_segment_size());
        segments.append(&entries).unwrap();
        if synced {
            segments.sync().unwrap();
        }
    }
    drop(segments);
    flip_bit(&segment_files(&folder, "seg")[0], offsets[1] as i64 + 200);
    let thread = spawn(&folder);
    assert_eq!(thread.opened.last, 5);
    thread.stop().unwrap();
}

#[test]
fn a_replay_with_another_hash_stops_the_history() {
    let (folder, records) = sealed_history(30);
    let thread = spawn(&folder);
    let mut other = RecordGenerator::new();
    other.next_failed_login();
    let forged = other.next_jobs(29).pop().unwrap();
    thread.handle.archive(records[3].clone()).unwrap();
    thread.handle.archive(forged).unwrap();
    let error = thread.handle.wait_until_durable(31).unwrap_err();
    assert!(error.to_string().contains("record 30 is in the history with another hash"), "{error}");
    assert!(thread.handle.archive(records[29].clone()).is_err());
    // A record that skips an index also stops the history.
    let thread = spawn(&folder);
    let later = RecordGenerator::new().next_jobs(32).pop().unwrap();
    thread.handle.archive(later).unwrap();
    assert!(
        thread.handle.wait_until_durable(32).unwrap_err().to_string().contains("where 31 is next")
    );
}

#[test]
fn the_history_is_aligned_with_the_chain_head_of_the_state() {
    let (folder, records) = sealed_history(400);
    let head = |index: usize| Head {
        index: index as u64,
        hash: tiebeam_proto::chain::from_text(&records[index - 1].link.this).unwrap(),
    };
    for keep in [397, 130, 20] {
        let thread = RunningHistoryStore::spawn(&test_options(&folder, Some(head(keep)))).unwrap();
        assert_eq!(thread.opened.last, keep as u64);
        assert!(thread.opened.cut_records > 0);
        assert!(thread.history.record(keep as u64 + 1).unwrap().is_none());
        assert_all_found(&thread.history, &records[..keep]);
        assert_eq!(thread.history.verify(Default::default()).unwrap().problem_count, 0);
        thread.stop().unwrap();
    }
    // A forked history does not contain the chain head of `State`.
    let wrong = Head { index: 10, hash: [7; 32] };
    let error = RunningHistoryStore::spawn(&test_options(&folder, Some(wrong))).err();
    assert!(matches!(error, Some(HistoryError::Forked { index: 10 })), "{error:?}");
    // If `State` is ahead, the history records a gap and continues after it.
    let thread = RunningHistoryStore::spawn(&test_options(&folder, Some(head(300)))).unwrap();
    assert_eq!(thread.opened.missing, Some((21, 300)));
    archive(&thread, &records[300..]);
    wait_until_sealed(&thread);
    assert_eq!(thread.history.gaps(1), [(21, 300)]);
    assert_all_found(&thread.history, &records[300..]);
    assert_all_found(&thread.history, &records[..20]);
    assert!(thread.history.job_record("11.100").unwrap().is_none());
    let ends = thread.history.records_in_range(19, 302).unwrap();
    assert_eq!(ends.iter().map(|r| r.link.index).collect::<Vec<_>>(), [19, 20, 301, 302]);
    thread.stop().unwrap();
    let thread = spawn(&folder);
    let report = thread.history.verify(Default::default()).unwrap();
    assert_eq!((report.gaps, report.problem_count), (vec![(21, 300)], 0));
    thread.stop().unwrap();
}

#[test]
fn a_watermark_survives_a_restart() {
    let folder = ScratchFolder::new();
    let thread = spawn(&folder);
    archive(&thread, &RecordGenerator::new().next_jobs(3));
    thread.handle.set_watermark("published", 17);
    thread.stop().unwrap();
    let thread = spawn(&folder);
    assert_eq!(thread.history.read_named_watermark("published").unwrap(), Some(17));
    assert_eq!(thread.history.read_named_watermark("other").unwrap(), None);
    thread.stop().unwrap();
}

#[test]
fn a_block_of_a_newer_format_is_not_truncated_as_a_torn_tail() {
    let (folder, _) = unsealed_history(1);
    let path = segment_files(&folder, "seg").remove(0);
    let mut bytes = std::fs::read(&path).unwrap();
    assert_eq!(&bytes[..3], super::block_format::MAGIC);
    bytes[3] = b'7';
    std::fs::write(&path, &bytes).unwrap();
    let error = RunningHistoryStore::spawn(&test_options(&folder, None))
        .err()
        .expect("refused")
        .to_string();
    assert!(error.contains("has format 7, which this version does not read"), "{error}");
    assert_eq!(std::fs::read(&path).unwrap(), bytes, "nothing was cut");
}

#[test]
fn typed_record_and_json_yield_the_same_fields() {
    for number in 1..40 {
        let mut job = fixture::sample_job_record(number);
        job["reason"] = serde_json::json!("é".repeat(number as usize * 3));
        let record: tiebeam_proto::record::JobRecord = serde_json::from_value(job).unwrap();
        let canonical = tiebeam_proto::canonical::of_sorted(&record);
        assert_eq!(
            HistoryRecordIndexFields::from_job(&record),
            HistoryRecordIndexFields::from_json(&canonical)
        );
    }
}
