//! Tests of the hot index and the index files when they are missing, corrupt or behind.

use super::*;

#[test]
fn a_missing_or_corrupt_hot_index_is_rebuilt() {
    let (folder, records) = sealed_history(400);
    let index = folder.path().join("index");
    std::fs::remove_dir_all(&index).unwrap();
    let thread = spawn(&folder);
    assert!(thread.opened.index_rebuilt.is_some());
    assert_all_found(&thread.history, &records);
    thread.stop().unwrap();

    for entry in std::fs::read_dir(&index).unwrap() {
        let path = entry.unwrap().path();
        if path.is_file() {
            let length = std::fs::metadata(&path).unwrap().len() as usize;
            std::fs::write(&path, vec![0xa5; length]).unwrap();
        }
    }
    let thread = spawn(&folder);
    assert!(thread.opened.index_rebuilt.is_some());
    assert_all_found(&thread.history, &records);
    thread.stop().unwrap();

    // Put the index ahead of the chain, as if the segments had been restored from an older copy.
    for path in
        segment_files(&folder, "seg").into_iter().chain(segment_files(&folder, "idx")).skip(1)
    {
        std::fs::remove_file(path).unwrap();
    }
    let thread = spawn(&folder);
    assert!(thread.opened.index_rebuilt.as_deref().is_some_and(|reason| reason.contains("400")));
    assert!(thread.history.job_record("11.400").unwrap().is_none());
    archive(&thread, &records);
    assert_all_found(&thread.history, &records);
    thread.stop().unwrap();
}

/// A hot index whose operations all fail.
struct FailingHotIndex;

impl HotIndexStore for FailingHotIndex {
    fn write(&self, _: HotIndexWriteBatch) -> Result<(), HotIndexError> {
        Err(HotIndexError::Panicked)
    }

    fn get(&self, _: &[u8]) -> Result<Option<Vec<u8>>, HotIndexError> {
        Err(HotIndexError::Panicked)
    }

    fn scan(
        &self,
        _: &[u8],
        _: &[u8],
        _: bool,
        _: usize,
    ) -> Result<Vec<hot_index::IndexRow>, HotIndexError> {
        Err(HotIndexError::Panicked)
    }

    fn sync(&self) -> Result<(), HotIndexError> {
        Err(HotIndexError::Panicked)
    }
}

#[test]
fn a_hot_index_that_fails_at_runtime_is_rebuilt() {
    let folder = ScratchFolder::new();
    let mut maker = RecordGenerator::new();
    // Use a large segment so that nothing is sealed. Sealing moves rows to an index file and would
    // hit the failing index first.
    let start = HistoryStoreOpenOptions { segment_bytes: 1 << 20, ..test_options(&folder, None) };
    let thread = RunningHistoryStore::spawn(&start).unwrap();
    let mut records = maker.next_jobs(60);
    archive(&thread, &records);
    let broken = hot_indexer::OpenedHotIndex {
        index: Box::new(FailingHotIndex),
        from: 1,
        rebuild_reason: None,
    };
    *thread.history.shared.hot.write() = Some(broken);
    assert!(matches!(thread.history.job_record("11.7"), Err(HistoryError::Index(_))));
    records.extend(maker.next_jobs(60));
    archive(&thread, &records[60..]);
    assert_eq!(thread.handle.metrics().index_rebuilds.load(Relaxed), 1);
    assert_all_found(&thread.history, &records);
    thread.stop().unwrap();
}

#[test]
fn a_lagging_index_catches_up_and_index_files_are_rebuilt() {
    let (folder, records) = sealed_history(400);
    let saved_index = folder.path().join("kept");
    std::fs::rename(folder.path().join("index"), &saved_index).unwrap();
    let thread = spawn(&folder);
    let mut maker = RecordGenerator(Head {
        index: 400,
        hash: tiebeam_proto::chain::from_text(&records[399].link.this).unwrap(),
    });
    let more = maker.next_jobs(300);
    archive(&thread, &more);
    wait_until_sealed(&thread);
    thread.stop().unwrap();
    std::fs::remove_dir_all(folder.path().join("index")).unwrap();
    std::fs::rename(&saved_index, folder.path().join("index")).unwrap();
    let files = segment_files(&folder, "idx");
    std::fs::remove_file(&files[0]).unwrap();
    flip_bit(&files[1], 10);
    flip_bit(&files[2], -10);
    let thread = spawn(&folder);
    assert_eq!((thread.opened.unindexed, thread.opened.index_rebuilt.as_ref()), (2, None));
    assert_all_found(&thread.history, &records);
    assert_all_found(&thread.history, &more);
    assert_eq!(thread.history.verify(Default::default()).unwrap().problem_count, 0);
    thread.stop().unwrap();
}

#[test]
fn the_hot_index_waits_for_the_file_lock_of_its_predecessor() {
    let folder = ScratchFolder::new();
    let path = folder.path().join("index");
    let predecessor = hot_index::SledHotIndex::open(&path).unwrap();
    let closer = std::thread::spawn(move || {
        std::thread::sleep(std::time::Duration::from_millis(200));
        drop(predecessor);
    });
    assert!(hot_index::SledHotIndex::open(&path).is_ok());
    closer.join().unwrap();
}
