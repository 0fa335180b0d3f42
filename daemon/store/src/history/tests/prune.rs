//! Tests of pruning read records, which are hidden at once and deleted later, with a crash at each
//! step.

use super::*;
use tiebeam_proto::{chain, proof};
use tiebeam_testkit::StopOnDrop;

/// Every third record of the fixture is a change; all others are reads.
fn is_read(index: u64) -> bool {
    !index.is_multiple_of(3)
}

/// Asserts that the reads below `below` are hidden and all other records are visible.
fn assert_reads_hidden(history: &History, records: &[Archived], below: u64) {
    let (gone, visible): (Vec<_>, Vec<_>) =
        records.iter().cloned().partition(|r| r.link.index < below && is_read(r.link.index));
    assert_all_found(history, &visible);
    for record in &gone {
        let index = record.link.index;
        assert_eq!(history.record(index).unwrap(), None, "{index}");
        assert_eq!(history.job_record(&format!("11.{index}")).unwrap(), None, "{index}");
    }
    assert_eq!(search_all(history, &HistoryFilter::default()), newest_first(&visible));
    let alice = HistoryFilter { user: Some("alice".into()), ..HistoryFilter::default() };
    let odd: Vec<_> = visible.iter().filter(|r| r.link.index % 2 == 1).cloned().collect();
    assert_eq!(search_all(history, &alice), newest_first(&odd));
    let mut links = Vec::new();
    let mut from = 1;
    while from <= records.len() as u64 {
        links.extend(
            history
                .records_with_links(from, u64::MAX)
                .unwrap()
                .into_iter()
                .map(|linked| linked.link),
        );
        from = links.last().map_or(u64::MAX, |link| link.index + 1);
    }
    assert!(links.iter().eq(records.iter().map(|record| &record.link)));
}

fn newest_first(records: &[Archived]) -> Vec<u64> {
    records.iter().rev().map(|record| record.link.index).collect()
}

fn search_all(history: &History, filter: &HistoryFilter) -> Vec<u64> {
    let mut found = Vec::new();
    let mut cursor = None;
    loop {
        let page = history.search(filter, None, cursor.as_deref(), 100).unwrap();
        found.extend(indices(&page));
        cursor = page.cursor;
        if cursor.is_none() {
            return found;
        }
    }
}

/// Counts the sealed segments that lie entirely below `index`.
fn count_segments_below(thread: &RunningHistoryStore, index: u64) -> u64 {
    let segments = thread.history.shared.segment_set.segments();
    segments.iter().filter(|s| s.index_file_if_sealed().is_some() && s.last_index() < index).count()
        as u64
}

fn prune(thread: &RunningHistoryStore, index: u64) {
    thread.handle.prune_read_jobs_below(index);
    thread.handle.allow_read_job_pruning_up_to(800);
    let segments = || thread.history.shared.segment_set.segments();
    eventually("all due segments are pruned", || {
        !segments()
            .iter()
            .any(|segment| super::super::read_job_pruning::needs_pruning(segment, index))
    });
}

fn assert_verifies(history: &History, reads_below: u64) -> HistoryVerifyReport {
    let mut report = history.verify(Default::default()).unwrap();
    report.add_gaps_at_range_ends(1, 800);
    report.report_premature_pruning(Path::new("history"), reads_below);
    assert_eq!((report.problem_count, &report.gaps[..]), (0, &[][..]), "{report:?}");
    assert_eq!((report.records + report.pruned, report.to), (800, 800));
    report
}

#[test]
fn reads_are_hidden_at_once_and_deleted_after_release() {
    let (folder, records) = sealed_history(800);
    let thread = spawn(&folder);
    thread.handle.hide_read_jobs_below(601);
    assert_reads_hidden(&thread.history, &records, 601);
    thread.handle.prune_read_jobs_below(601);
    thread.handle.wait_until_durable(800).unwrap();
    assert_eq!(assert_verifies(&thread.history, 601).pruned, 0, "the lines are not released");
    wait_until_sealed(&thread);
    let before = thread.history.disk_bytes();
    prune(&thread, 601);
    assert!(count_segments_below(&thread, 601) > 2);
    assert_reads_hidden(&thread.history, &records, 601);
    let mut report = assert_verifies(&thread.history, 601);
    assert!(report.pruned > 200 && report.pruned_to < 601, "{report:?}");
    let after = thread.history.disk_bytes();
    println!("{before} bytes, {after} without {} reads", report.pruned);
    assert!(after < before * 3 / 4, "{before} {after}");
    // Verification fails if a read is missing that State does not allow to be pruned.
    report.report_premature_pruning(folder.path(), report.pruned_to);
    assert_eq!(report.problem_count, 1);
    thread.stop().unwrap();

    let thread = spawn(&folder);
    assert_eq!(thread.opened, OpenReport { last: 800, ..OpenReport::default() });
    assert_eq!(thread.history.disk_bytes(), after);
    // The replay delivers the same records again, and the pruned ones stay pruned.
    records.iter().for_each(|record| thread.handle.archive(record.clone()).unwrap());
    eventually("all records are replayed", || {
        thread.handle.metrics().repeated.load(Relaxed) >= 800
    });
    prune(&thread, 601);
    assert_reads_hidden(&thread.history, &records, 601);
    assert_eq!(thread.handle.metrics().pruned.load(Relaxed), 0, "nothing is left to do");
    // Only segments entirely below the index are pruned, which never includes the newest one.
    prune(&thread, 801);
    assert_reads_hidden(&thread.history, &records, 801);
    assert_verifies(&thread.history, 801);
    thread.stop().unwrap();
}

#[test]
fn a_failed_segment_prune_is_retried_when_the_threshold_rises() {
    let (folder, records) = sealed_history(800);
    let thread = spawn(&folder);
    // Make the segment's replacement file unwritable.
    let draft = segment_files(&folder, "seg")[0].with_extension("seg.tmp");
    std::fs::create_dir(&draft).unwrap();
    thread.handle.prune_read_jobs_below(601);
    thread.handle.allow_read_job_pruning_up_to(800);
    let segments = || thread.history.shared.segment_set.segments();
    eventually("the other segments are pruned", || {
        segments()
            .iter()
            .filter(|own| super::super::read_job_pruning::needs_pruning(own, 601))
            .count()
            <= 1
    });
    std::fs::remove_dir(&draft).unwrap();
    prune(&thread, 701);
    assert_reads_hidden(&thread.history, &records, 701);
    thread.stop().unwrap();
}

#[test]
fn unreleased_records_are_not_pruned() {
    let (folder, _) = sealed_history(800);
    let thread = spawn(&folder);
    thread.handle.prune_read_jobs_below(801);
    thread.handle.allow_read_job_pruning_up_to(300);
    let done = count_segments_below(&thread, 301);
    eventually("the released segments are pruned", || {
        thread.handle.metrics().pruned.load(Relaxed) >= done
    });
    thread.handle.wait_until_durable(800).unwrap();
    let report = assert_verifies(&thread.history, 801);
    assert!(report.pruned > 0 && report.pruned_to <= 300, "{report:?}");
    thread.stop().unwrap();
}

#[test]
fn a_crash_at_any_step_leaves_the_old_segment_or_the_new_one() {
    let (folder, records) = sealed_history(800);
    let files = |kind: &str| segment_files(&folder, kind)[0].clone();
    let segment = files("seg");
    let index = files("idx");
    let old = [&segment, &index].map(|path| std::fs::read(path).unwrap());
    let thread = spawn(&folder);
    prune(&thread, 601);
    thread.stop().unwrap();
    let new = [&segment, &index].map(|path| std::fs::read(path).unwrap());
    assert!(new[0].len() < old[0].len() && new[1].len() < old[1].len());
    let drafts = ["seg.tmp", "pruned.tmp", "old.tmp"].map(|end| segment.with_extension(end));
    type Step<'a> = (&'a str, &'a [u8], Option<&'a [u8]>);
    let steps: [Step<'_>; 5] = [
        ("while the drafts are written", &old[0], Some(&old[1])),
        ("the old index file is aside", &old[0], None),
        ("the new segment is in place", &new[0], None),
        ("both are in place", &new[0], Some(&new[1])),
        ("what never is: the new segment with the old index file", &new[0], Some(&old[1])),
    ];
    for (step, segment_is, index_is) in steps {
        std::fs::write(&segment, segment_is).unwrap();
        let _ = std::fs::remove_file(&index);
        index_is.inspect(|bytes| std::fs::write(&index, bytes).unwrap());
        drafts.iter().for_each(|path| std::fs::write(path, &new[0][..700]).unwrap());
        let thread = spawn(&folder);
        assert_eq!(thread.opened.last, 800, "{step}");
        assert!(drafts.iter().all(|path| !path.exists()), "{step}");
        assert_verifies(&thread.history, 601);
        thread.handle.hide_read_jobs_below(601);
        assert_reads_hidden(&thread.history, &records, 601);
        prune(&thread, 601);
        assert_reads_hidden(&thread.history, &records, 601);
        thread.stop().unwrap();
        assert_eq!(std::fs::read(&segment).unwrap(), new[0], "{step}");
    }
}

#[test]
fn concurrent_readers_never_see_a_partial_prune() {
    let (folder, records) = sealed_history(800);
    let thread = spawn(&folder);
    thread.handle.hide_read_jobs_below(700);
    let ended = std::sync::atomic::AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&ended);
        for _ in 0..2 {
            scope.spawn(|| {
                while !ended.load(Relaxed) {
                    assert_reads_hidden(&thread.history, &records, 700);
                    std::thread::sleep(Duration::from_millis(5));
                }
            });
        }
        scope.spawn(|| {
            while !ended.load(Relaxed) {
                assert_verifies(&thread.history, 700);
                std::thread::sleep(Duration::from_millis(5));
            }
        });
        for index in (100..=700).step_by(100) {
            prune(&thread, index);
        }
        ended.store(true, Relaxed);
    });
    assert!(thread.handle.metrics().pruned.load(Relaxed) > 2);
    thread.stop().unwrap();
}

#[test]
fn pruned_reads_leave_their_digests_and_every_link_can_be_computed() {
    let (folder, records) = sealed_history(800);
    let thread = spawn(&folder);
    let begin = chain::from_text(&records[99].link.this).unwrap();
    thread.handle.set_digest_chain_start(101, begin);
    let digests = records[100..].iter().map(|record| proof::digest(&record.canonical));
    let head = digests.fold(begin, |link, digest| proof::link(&link, &digest));
    let proven = HistoryDigestChainBounds { first: 101, begin, last: 800, head };
    wait_until_sealed(&thread);
    let before = thread.history.digest_chain_link_before(601).unwrap();
    prune(&thread, 601);
    let report = thread.history.verify(proven).unwrap();
    assert_eq!((report.problem_count, report.computed_from), (0, 101), "{report:?}");
    assert!(report.pruned > 200);
    assert!(before.is_some() && thread.history.digest_chain_link_before(601).unwrap() == before);
    let other =
        thread.history.verify(HistoryDigestChainBounds { head: [7; 32], ..proven }).unwrap();
    assert!(other.problems[0].what.contains("record 800 has another link"), "{other:?}");
    // A batch for a peer includes the digests too.
    let batch =
        HistoryBackfillBatch::decode(&thread.history.encode_backfill_batch(150, 180).unwrap())
            .unwrap();
    let lacks = |stored: super::super::block_format::HistoryBlockRecord<'_>| {
        stored.canonical.is_none() && stored.digest.is_none()
    };
    assert!(!batch.0.records().any(lacks));
    thread.stop().unwrap();
}

#[test]
fn the_room_that_reads_take_is_known_before_they_are_pruned() {
    let (folder, _) = sealed_history(800);
    let thread = spawn(&folder);
    wait_until_sealed(&thread);
    let mut usage = crate::history::ReadUsage::default();
    let all = usage.oldest(&thread.history, u64::MAX).unwrap();
    let half = usage.oldest(&thread.history, all.bytes / 2).unwrap();
    assert!(half.bytes > 0 && half.below < 600 && all.below == 801, "{half:?} {all:?}");
    let before = thread.history.disk_bytes();
    thread.handle.hide_read_jobs_below(half.below);
    assert!(thread.history.needs_snapshot_to_prune());
    prune(&thread, half.below);
    assert!(!thread.history.needs_snapshot_to_prune());
    assert!(before - thread.history.disk_bytes() >= half.bytes);
    assert_eq!(usage.oldest(&thread.history, u64::MAX).unwrap().bytes, all.bytes - half.bytes);
    thread.stop().unwrap();
}
