//! Tests of backfilling gaps from another history, with crashes, forged records and replays.

use super::segment::writer::{RecordToAppend, SegmentWriter};
use super::*;
use tiebeam_proto::chain;

fn head_at(records: &[Archived], index: usize) -> Head {
    match index.checked_sub(1) {
        None => Head::EMPTY,
        Some(at) => {
            let hash = chain::from_text(&records[at].link.this).unwrap();
            Head { index: index as u64, hash }
        }
    }
}

/// Spawns the history thread of a node that recovers from a snapshot taken at `head`.
fn spawn_from_snapshot(folder: &ScratchFolder, head: Head) -> RunningHistoryStore {
    let start = HistoryStoreOpenOptions {
        segment_bytes: 60_000,
        ..HistoryStoreOpenOptions::for_recovery(folder.path(), head)
    };
    RunningHistoryStore::spawn(&start).unwrap()
}

fn read_batch(source: &History, (from, to): (u64, u64)) -> HistoryBackfillBatch {
    HistoryBackfillBatch::decode(&source.encode_backfill_batch(from, to).unwrap()).unwrap()
}

/// Backfills all gaps in batches of `step` records.
fn fill_all(thread: &RunningHistoryStore, source: &History, step: u64) {
    while let Some((from, to)) = thread.handle.next_missing_range().unwrap() {
        let from = from.max((to + 1).saturating_sub(step));
        let filled = thread.handle.backfill(&read_batch(source, (from, to))).unwrap();
        assert_eq!(filled, HistoryBackfillStoreOutcome::Stored { records: to + 1 - from });
    }
}

fn assert_complete(thread: &RunningHistoryStore, records: &[Archived]) {
    let history = &thread.history;
    assert!(history.gaps(1).is_empty(), "{:?}", history.gaps(1));
    assert_eq!((history.contiguous_tail_start_index(), history.missing_record_count()), (1, 0));
    assert_all_found(history, records);
    let mut found = Vec::new();
    let mut cursor = None;
    while found.len() < records.len() {
        let page =
            history.search(&HistoryFilter::default(), None, cursor.as_deref(), 1000).unwrap();
        found.extend(indices(&page));
        cursor = page.cursor;
    }
    assert_eq!(found, (1..=records.len() as u64).rev().collect::<Vec<_>>());
    let report = history.verify(Default::default()).unwrap();
    assert_eq!((report.problem_count, report.gaps.len()), (0, 0), "{:?}", report.problems);
    assert_eq!((report.records, report.to), (records.len() as u64, records.len() as u64));
}

/// Simulates the files that a crash can leave around a segment just assembled from part files.
fn simulate_crash(
    folder: &ScratchFolder,
    round: u64,
    parts: &[(PathBuf, Vec<u8>)],
    made: &[PathBuf],
) {
    match round % 5 {
        // The part file is corrupt because it was never synced.
        0 => {
            if let Some(part) = segment_files(folder, "part").first() {
                let bytes = std::fs::read(part).unwrap();
                std::fs::write(part, &bytes[..bytes.len() - 7]).unwrap();
            }
        }
        1 => {
            if let Some(part) = segment_files(folder, "part").pop() {
                flip_bit(&part, 100);
            }
        }
        // Crash after the rename, before the index file is written. The part files remain.
        2 => {
            for path in made {
                let _ = std::fs::remove_file(path.with_extension("idx"));
                parts.iter().for_each(|(path, bytes)| std::fs::write(path, bytes).unwrap());
            }
        }
        // Crash in the middle of the copy.
        3 => std::fs::write(folder.path().join("history/00000000000000000001.fill.tmp"), "x")
            .unwrap(),
        _ => {}
    }
}

#[test]
fn a_history_is_copied_through_any_number_of_crashes() {
    let (source_folder, records) = sealed_history(5_000);
    let source = spawn(&source_folder);
    let folder = ScratchFolder::new();
    let mut random = 7_u64;
    let mut round = 0;
    let mut next = |most: u64| {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (random >> 33) % most
    };
    loop {
        let thread = spawn_from_snapshot(&folder, head_at(&records, 5_000));
        assert_eq!(thread.history.newest_index(), 5_000);
        let mut parts = Vec::new();
        let mut made = Vec::new();
        for _ in 0..1 + next(25) {
            let Some((from, to)) = thread.handle.next_missing_range().unwrap() else { break };
            let read = |path| (std::fs::read(&path).unwrap(), path);
            parts = segment_files(&folder, "part").into_iter().map(read).collect();
            let before = segment_files(&folder, "seg");
            let from = from.max((to + 1).saturating_sub(1 + next(60)));
            thread.handle.backfill(&read_batch(&source.history, (from, to))).unwrap();
            made = segment_files(&folder, "seg");
            made.retain(|path| !before.contains(path));
        }
        let is_complete = thread.handle.next_missing_range().unwrap().is_none();
        thread.stop().unwrap();
        if is_complete {
            break;
        }
        let parts: Vec<_> = parts.into_iter().map(|(bytes, path)| (path, bytes)).collect();
        simulate_crash(&folder, round, &parts, &made);
        round += 1;
    }
    assert!(round > 10, "{round}");
    let thread = spawn_from_snapshot(&folder, head_at(&records, 5_000));
    assert_complete(&thread, &records);
    assert!(segment_files(&folder, "part").is_empty() && segment_files(&folder, "tmp").is_empty());
    // About 1.5 MB of blocks go into 60 KB segments. There must not be one segment per batch.
    let bytes = thread.history.disk_bytes() / 60_000;
    assert!((segment_files(&folder, "seg").len() as u64) < bytes + 5 * round);
    thread.stop().unwrap();
    source.stop().unwrap();
}

#[test]
fn a_gap_in_the_middle_is_filled_while_records_are_appended() {
    let (source_folder, records) = sealed_history(700);
    let source = spawn(&source_folder);
    let folder = ScratchFolder::new();
    let thread = spawn_from_snapshot(&folder, Head::EMPTY);
    archive(&thread, &records[..120]);
    // A snapshot arrives, and the node stops before it writes the next record.
    thread.handle.skip_to(head_at(&records, 400)).unwrap();
    assert_eq!((thread.history.newest_index(), thread.history.gaps(1)), (400, vec![(121, 400)]));
    assert_eq!(
        (
            thread.handle.wait_until_durable(400).unwrap(),
            thread.history.contiguous_tail_start_index()
        ),
        (400, 401)
    );
    thread.stop().unwrap();
    let thread = spawn_from_snapshot(&folder, head_at(&records, 400));
    assert_eq!(thread.opened.missing, Some((121, 400)));
    archive(&thread, &records[400..420]);
    // A second snapshot arrives while the first gap is only partly filled.
    thread.handle.backfill(&read_batch(&source.history, (390, 400))).unwrap();
    assert_eq!(thread.history.missing_record_count(), 269);
    thread.handle.skip_to(head_at(&records, 600)).unwrap();
    archive(&thread, &records[600..650]);
    assert_eq!(thread.handle.next_missing_range().unwrap(), Some((421, 600)), "the newest first");
    assert_eq!(thread.history.gaps(1), [(121, 389), (421, 600)], "what was collected is kept");
    assert_eq!(
        (thread.history.contiguous_tail_start_index(), thread.history.oldest_index()),
        (601, Some(1))
    );
    assert!(thread.history.job_record("11.500").unwrap().is_none());
    std::thread::scope(|scope| {
        scope.spawn(|| archive(&thread, &records[650..]));
        fill_all(&thread, &source.history, 37);
    });
    assert_complete(&thread, &records);
    assert_eq!(
        thread.handle.backfill(&read_batch(&source.history, (1, 9))).unwrap(),
        HistoryBackfillStoreOutcome::NotWanted
    );
    // Backfilled records are served like any others. Skipping to an existing head is a no-op.
    assert_eq!(read_batch(&thread.history, (380, 405)).first_index(), 380);
    thread.handle.skip_to(head_at(&records, 500)).unwrap();
    assert!(thread.handle.skip_to(Head { index: 500, hash: [7; 32] }).is_err());
    thread.stop().unwrap();

    // The replay starts before the snapshot. Records with the same hash are not written again.
    let thread = spawn_from_snapshot(&folder, head_at(&records, 600));
    assert_eq!((thread.opened.missing, thread.opened.cut_records), (None, 0));
    archive(&thread, &records[100..]);
    assert_eq!(thread.handle.metrics().repeated.load(Relaxed), 600);
    assert_complete(&thread, &records);
    let mut other = RecordGenerator::new();
    other.next_failed_login();
    thread.handle.archive(other.next_jobs(300).pop().unwrap()).unwrap();
    let error = thread.handle.wait_until_durable(701).unwrap_err();
    assert!(error.to_string().contains("record 301 is in the history with another"), "{error}");
    source.stop().unwrap();
}

#[test]
fn a_segment_that_cannot_be_indexed_leaves_nothing_behind() {
    let (source_folder, records) = sealed_history(800);
    let source = spawn(&source_folder);
    let folder = ScratchFolder::new();
    let thread = spawn_from_snapshot(&folder, head_at(&records, 800));
    // Make the index file unwritable, as on a disk that has filled up.
    let index_path = folder.path().join("history/00000000000000000401.idx");
    std::fs::create_dir(&index_path).unwrap();
    assert!(thread.handle.backfill(&read_batch(&source.history, (401, 800))).is_err());
    std::fs::remove_dir(&index_path).unwrap();
    // The next attempt begins with an older record.
    fill_all(&thread, &source.history, 300);
    thread.stop().unwrap();
    let thread = spawn_from_snapshot(&folder, head_at(&records, 800));
    assert_complete(&thread, &records);
    thread.stop().unwrap();
    source.stop().unwrap();
}

/// Until the segment is sealed, lookups would miss its records, and references to them would be
/// dropped.
#[test]
fn a_filled_segment_without_its_index_file_is_sealed_at_the_start() {
    let (source_folder, records) = sealed_history(420);
    let source = spawn(&source_folder);
    let folder = ScratchFolder::new();
    let thread = spawn_from_snapshot(&folder, Head::EMPTY);
    archive(&thread, &records[..120]);
    thread.handle.skip_to(head_at(&records, 400)).unwrap();
    // All existing segments are sealed, and the hot index starts after them.
    eventually("the hot index moves on", || {
        thread.history.shared.hot.read().as_ref().unwrap().from >= 121
    });
    archive(&thread, &records[400..]);
    fill_all(&thread, &source.history, 300);
    thread.stop().unwrap();
    source.stop().unwrap();
    // Simulate a crash after the segment is renamed and before its index file is written.
    let files = folder.path().join("history");
    std::fs::remove_file(files.join("00000000000000000121.idx")).unwrap();
    let (segments, _) = SegmentWriter::open(&files, (None, false), 60_000).unwrap();
    let index = hot_indexer::open(&folder.path().join("index"), &segments).unwrap();
    assert_eq!(index.rebuild_reason, None);
    assert!(segments.segments_to_seal().is_empty());
}

#[test]
fn backfill_rejects_records_that_do_not_match_the_chain() {
    let (source_folder, records) = sealed_history(300);
    let source = spawn(&source_folder);
    let folder = ScratchFolder::new();
    let thread = spawn_from_snapshot(&folder, head_at(&records, 300));
    let refused = |batch: &HistoryBackfillBatch| match thread.handle.backfill(batch) {
        Err(HistoryError::Mismatch(mismatch)) => mismatch,
        other => panic!("{other:?}"),
    };
    let entries: Vec<_> =
        records.iter().map(|r| RecordToAppend::from_archived(r).unwrap()).collect();
    let build_batch = |change: &dyn Fn(u64) -> Option<&'static [u8]>, pruned: u64| {
        let range = &entries[250..];
        let to_stored = |entry: &RecordToAppend| {
            let bytes = change(entry.index).map_or_else(|| entry.canonical.to_vec(), Vec::from);
            (entry.this, (entry.index != pruned).then_some(bytes))
        };
        let stored: Vec<_> = range.iter().map(to_stored).collect();
        let stored = stored.iter().map(|(this, bytes)| (*this, bytes.as_deref()));
        HistoryBackfillBatch(block_format::HistoryRecordBlock::from_records(
            251,
            range[0].previous,
            stored,
        ))
    };
    let edited: &[u8] = b"{}";
    assert_eq!(
        refused(&build_batch(&|index| (index == 260).then_some(edited), 0)),
        HistoryBackfillChainError::HashMismatch(260)
    );
    assert_eq!(refused(&build_batch(&|_| None, 270)), HistoryBackfillChainError::Pruned(270));
    // Another chain that has the same length.
    let mut other = RecordGenerator::new();
    other.next_failed_login();
    let other_folder = ScratchFolder::new();
    let mut forged = vec![RecordGenerator::new().next_failed_login()];
    forged.extend(other.next_jobs(299));
    let liar = spawn(&other_folder);
    archive(&liar, &forged);
    assert_eq!(
        refused(&read_batch(&liar.history, (280, 300))),
        HistoryBackfillChainError::EndMismatch(300)
    );
    // A batch that was not requested is ignored, and a missing range yields an empty batch.
    let early = read_batch(&source.history, (200, 299));
    assert_eq!(thread.handle.backfill(&early).unwrap(), HistoryBackfillStoreOutcome::NotWanted);
    assert!(thread.history.encode_backfill_batch(1, 300).unwrap().is_empty());
    assert!(source.history.encode_backfill_batch(1, 301).unwrap().is_empty());
    assert_eq!(thread.history.missing_record_count(), 300);

    // Once State allows pruning, a pruned record is accepted as a hash and leaves no gap.
    thread.handle.hide_read_jobs_below(271);
    thread.handle.backfill(&build_batch(&|_| None, 270)).unwrap();
    // The floor rises into the gap. All records above it are fetched, so the gap is closed.
    thread.handle.set_retention_floor(255);
    assert_eq!(thread.handle.next_missing_range().unwrap(), None);
    assert_eq!(
        (thread.history.contiguous_tail_start_index(), thread.history.missing_record_count()),
        (255, 0)
    );
    assert!(thread.history.record(270).unwrap().is_none());
    assert_all_found(&thread.history, &records[270..]);
    let report = thread.history.verify(Default::default()).unwrap();
    assert_eq!((report.problem_count, report.pruned), (0, 1), "{report:?}");
    let again = read_batch(&thread.history, (255, 300));
    assert!(again.0.stored_record(270).unwrap().canonical.is_none());
    thread.stop().unwrap();
    liar.stop().unwrap();
    source.stop().unwrap();
}
