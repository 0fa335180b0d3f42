//! Tests of the retention floor. Records below it are hidden at once and deleted later, even after
//! a crash.

use super::*;
use serde_json::json;

/// Writes a history and computes the floor that retains half of its bytes.
fn history_with_floor() -> (ScratchFolder, Vec<Archived>, u64) {
    let (folder, records) = sealed_history(800);
    let thread = spawn(&folder);
    // If the newest segment is full, its index may be written at this moment.
    eventually("the size is that of the files, and needs no floor", || {
        let bytes = thread.history.disk_bytes();
        let files = ["seg", "idx"].iter().flat_map(|kind| segment_files(&folder, kind));
        let on_disk: u64 = files.map(|path| std::fs::metadata(path).unwrap().len()).sum();
        bytes == on_disk && thread.history.retention_floor_for_size_limit(bytes).is_none()
    });
    let bytes = thread.history.disk_bytes();
    let (floor, previous) = thread.history.retention_floor_for_size_limit(bytes / 2).unwrap();
    assert!((200..700).contains(&floor), "{floor}");
    let link = &records[floor as usize - 1].link;
    assert_eq!(tiebeam_proto::chain::to_text(&previous), link.previous);
    thread.stop().unwrap();
    (folder, records, floor)
}

fn assert_hidden_below(history: &History, records: &[Archived], floor: u64) {
    assert_all_found(history, &records[floor as usize - 1..]);
    for index in [1, 3, floor / 3 * 3 - 3, floor - 1] {
        assert!(history.record(index).unwrap().is_none(), "{index}");
        assert!(history.job_record(&format!("11.{index}")).unwrap().is_none(), "{index}");
        assert!(history.revision_record(index / 3).unwrap().is_none(), "{index}");
    }
    assert_eq!(history.oldest_index(), Some(floor));
    assert!(history.gaps(floor).is_empty());
    assert_eq!(
        history.records_in_range(1, floor + 1).unwrap().first(),
        records.get(floor as usize - 1)
    );
    let mut found = Vec::new();
    let mut cursor = None;
    loop {
        let page = history.search(&HistoryFilter::default(), None, cursor.as_deref(), 300).unwrap();
        found.extend(indices(&page));
        cursor = page.cursor;
        if cursor.is_none() {
            break;
        }
    }
    assert_eq!(found, (floor..=800).rev().collect::<Vec<_>>());
}

fn wait_for_drop(thread: &RunningHistoryStore) {
    eventually("a segment is dropped", || thread.handle.metrics().dropped.load(Relaxed) > 0);
}

#[test]
fn records_below_the_floor_are_hidden_at_once_and_removed_later() {
    let (folder, records, floor) = history_with_floor();
    let before = segment_files(&folder, "seg").len();
    let thread = spawn(&folder);
    thread.handle.set_retention_floor(floor);
    assert_hidden_below(&thread.history, &records, floor);
    assert_eq!(segment_files(&folder, "seg").len(), before, "the files are still needed");
    thread.handle.drop_segments_below(floor);
    wait_for_drop(&thread);
    assert_hidden_below(&thread.history, &records, floor);
    let left = segment_files(&folder, "seg");
    assert!(left.len() < before && left.len() >= segment_files(&folder, "idx").len());
    let mut report = thread.history.verify(Default::default()).unwrap();
    report.add_gaps_at_range_ends(floor, 800);
    assert_eq!((report.from, report.to, report.problem_count), (floor, 800, 0));
    assert!(report.gaps.is_empty());

    // Offline verification checks the remaining records against the hash that the cut stored in
    // State.
    let hash = tiebeam_proto::chain::from_text(&records[floor as usize - 1].link.previous);
    let cut = Head { index: floor - 1, hash: hash.unwrap() };
    let files = folder.path().join("history");
    assert_eq!(verify_against_state(&files, cut, Default::default()).unwrap().problem_count, 0);
    let forged =
        verify_against_state(&files, Head { hash: [7; 32], ..cut }, Default::default()).unwrap();
    assert!(forged.problems[0].what.contains("does not follow what was cut"), "{forged:?}");

    // Appending still works, and the newest segment survives a floor beyond all records.
    let mut maker = RecordGenerator(Head {
        index: 800,
        hash: tiebeam_proto::chain::from_text(&records[799].link.this).unwrap(),
    });
    let more = maker.next_jobs(50);
    archive(&thread, &more);
    thread.handle.drop_segments_below(850);
    thread.handle.wait_until_durable(850).unwrap();
    assert_all_found(&thread.history, &more[49..]);
    thread.stop().unwrap();
    let thread = spawn(&folder);
    assert_eq!((thread.opened.last, thread.opened.missing), (850, None));
    thread.stop().unwrap();
}

#[test]
fn segment_removal_resumes_after_a_crash() {
    let (folder, records, floor) = history_with_floor();
    // Simulate a crash during removal: an index file without its segment, and the reverse.
    let segments = segment_files(&folder, "seg");
    let index_files = segment_files(&folder, "idx");
    std::fs::remove_file(&segments[0]).unwrap();
    std::fs::remove_file(&index_files[1]).unwrap();
    let thread = spawn(&folder);
    assert!(!index_files[0].exists(), "an orphan");
    // The snapshot has an older floor, so the log is replayed from the first record.
    records.iter().for_each(|record| thread.handle.archive(record.clone()).unwrap());
    thread.handle.wait_until_durable(800).unwrap();
    eventually("all records are replayed", || {
        thread.handle.metrics().repeated.load(Relaxed) >= 800
    });
    // The cut's log entry is then applied again, and a snapshot follows.
    thread.handle.drop_segments_below(floor);
    wait_for_drop(&thread);
    assert_hidden_below(&thread.history, &records, floor);
    thread.stop().unwrap();
    let thread = spawn(&folder);
    assert!(thread.opened.index_rebuilt.is_none() && thread.opened.last == 800);
    thread.handle.drop_segments_below(floor);
    assert_hidden_below(&thread.history, &records, floor);
    thread.stop().unwrap();
}

#[test]
fn a_full_tree_is_found_after_the_record_of_its_revision() {
    let folder = ScratchFolder::new();
    let mut maker = RecordGenerator::new();
    let mut records = maker.next_jobs(300);
    let tree = |revision: u64| {
        let config = json!({"app": {"n": revision}});
        let tree = json!({"revision": revision, "root": "sha256:00", "config": config});
        json!({"format": 1, "time": "2026-11-20T04:05:06Z", "tree": tree})
    };
    records.push(maker.chain_record(&tree(100)));
    records.extend(maker.next_jobs(299));
    records.push(maker.chain_record(&tree(200)));
    records.extend(maker.next_jobs(10));
    let thread = spawn(&folder);
    let trees = |history: &History| {
        for (revision, there) in [(100, true), (99, false), (200, true), (101, false), (999, false)]
        {
            let found = history.tree_after(revision).unwrap();
            assert_eq!(found.is_some(), there, "{revision}");
            let config = found.map(|record| record.tree.config["app"]["n"].clone());
            assert_eq!(config, there.then(|| json!(revision)));
        }
    };
    records.iter().for_each(|record| thread.handle.archive(record.clone()).unwrap());
    trees(&thread.history);
    thread.handle.wait_until_durable(611).unwrap();
    wait_until_sealed(&thread);
    trees(&thread.history);
    let all = HistoryFilter { revision: Some(100), ..HistoryFilter::default() };
    assert_eq!(indices(&thread.history.search(&all, None, None, 9).unwrap()), [300]);
    let page = thread.history.search(&HistoryFilter::default(), None, Some("h301"), 1).unwrap();
    assert_eq!(page.records[0]["kind"], "tree");
    assert_eq!(page.records[0]["note"], "the configuration at revision 100");
    let own =
        thread.history.search(&HistoryFilter::default(), Some("alice"), Some("h301"), 1).unwrap();
    assert_eq!(indices(&own), [299]);
    thread.stop().unwrap();
}
