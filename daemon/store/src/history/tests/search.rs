//! Tests of searches: pages, filters, requests, revisions, and the readers of long scans.

use super::super::fixture::{RecordGenerator, ScratchFolder};
use super::super::offline_reader::OfflineHistoryReader;
use super::super::*;
use super::{archive, flip_bit, indices, sealed_history, spawn, wait_until_sealed};
use serde_json::Value;
use std::ops::ControlFlow;
use tiebeam_proto::record::Archived;
use tiebeam_proto::{chain, proof};

#[test]
fn pagination_is_stable_while_records_arrive() {
    let folder = ScratchFolder::new();
    let mut maker = RecordGenerator::new();
    let thread = spawn(&folder);
    archive(&thread, &maker.next_jobs(300));
    let filter = HistoryFilter { user: Some("alice".into()), ..HistoryFilter::default() };
    let mut found = Vec::new();
    let mut cursor = None;
    loop {
        let page = thread.history.search(&filter, None, cursor.as_deref(), 17).unwrap();
        found.extend(indices(&page));
        archive(&thread, &maker.next_jobs(31));
        if page.cursor.is_none() {
            break;
        }
        cursor = page.cursor;
    }
    let expected: Vec<u64> = (1..=300).rev().filter(|index| index % 2 == 1).collect();
    assert_eq!(found, expected);
    for wrong in ["", "h", "x7", "h-1"] {
        let page = thread.history.search(&filter, None, Some(wrong), 17);
        assert!(matches!(page, Err(HistoryError::BadFilter { field: "cursor", .. })), "{wrong}");
    }
    thread.stop().unwrap();
}

/// A filter as JSON, the user whose view applies, and a predicate for the expected summaries.
type Case = (&'static str, Option<&'static str>, fn(&Value) -> bool);

const CASES: [Case; 13] = [
    (r#"{"name":"config_set"}"#, None, |s| s["name"] == "config_set"),
    (r#"{"node":13}"#, None, |s| s["nodes"].to_string().contains("13")),
    (r#"{"outcome":"failed"}"#, None, |s| s["outcome"] == "failed"),
    (r#"{"stage":"committed"}"#, None, |s| s["stage"] == "committed"),
    (r#"{"since":"2026-11-20T04:06:40Z","until":"2026-11-20T04:08:20Z"}"#, None, |s| {
        let ended = s["ended"].as_str().or(s["time"].as_str()).unwrap();
        ("2026-11-20T04:06:40"..="2026-11-20T04:08:20.000000Z").contains(&ended)
    }),
    ("null", Some("alice"), |s| s["user"] == "alice"),
    (r#"{"user":"bob"}"#, None, |s| s["audit"] == "login_failed"),
    (r#"{"user":"bob"}"#, Some("bob"), |_| false),
    (r#"{"user":"admin"}"#, Some("alice"), |_| false),
    (r#"{"name":"config_set","outcome":"failed"}"#, Some("admin"), |s| {
        s["name"] == "config_set" && s["outcome"] == "failed" && s["user"] == "admin"
    }),
    (r#"{"revision":14}"#, None, |s| s["revision"] == 14),
    (r#"{"job":"11.3"}"#, None, |s| s["job"] == "11.3"),
    (r#"{"job":"11.4"}"#, Some("nobody"), |_| false),
];

#[test]
fn filters_return_the_same_records_as_a_full_scan() {
    let folder = ScratchFolder::new();
    let mut maker = RecordGenerator::new();
    let thread = spawn(&folder);
    for _ in 0..40 {
        archive(&thread, &maker.next_jobs(8));
        archive(&thread, &[maker.next_failed_login(), maker.next_addendum("11.3")]);
    }
    wait_until_sealed(&thread);
    let history = &thread.history;
    let all = history.search(&HistoryFilter::default(), None, None, 1000).unwrap();
    assert_eq!(indices(&all), (1..=400).rev().collect::<Vec<_>>());
    for (text, visible_to, keep) in CASES {
        let filter =
            HistorySearchRequest::from_json(&serde_json::from_str(text).unwrap()).unwrap().filter;
        let mut found = Vec::new();
        let mut cursor = None;
        loop {
            let page = history.search(&filter, visible_to, cursor.as_deref(), 23).unwrap();
            found.extend(page.records);
            cursor = page.cursor;
            if cursor.is_none() {
                break;
            }
        }
        let expected: Vec<_> = all.records.iter().filter(|s| keep(s)).cloned().collect();
        assert_eq!(found, expected, "{text} {visible_to:?}");
    }
    assert_eq!(history.job_addenda("11.3").unwrap().len(), 40);
    thread.stop().unwrap();
}

#[test]
fn a_request_names_the_key_that_is_wrong() {
    let read = |text: &str| HistorySearchRequest::from_json(&serde_json::from_str(text).unwrap());
    let request = read(r#"{"node":"12","outcome":"ok","since":"2026-11-20T04:05:06Z","limit":5}"#);
    let request = request.unwrap();
    assert_eq!((request.filter.node, request.limit), (Some(12), 5));
    assert_eq!(read("null").unwrap().limit, 50);
    assert!(read(r#"{"text":"x"}"#).unwrap().needs_records());
    for (text, field) in [
        (r#"{"colour":1}"#, "colour"),
        (r#"{"limit":0}"#, "limit"),
        (r#"{"limit":1001}"#, "limit"),
        (r#"{"outcome":"fine"}"#, "outcome"),
        (r#"{"since":"yesterday"}"#, "since"),
        (r#"{"text":""}"#, "text"),
        ("[]", "filter"),
    ] {
        assert_eq!(read(text).unwrap_err().field.as_deref(), Some(field), "{text}");
    }
}

#[test]
fn a_revisions_record_touches_the_paths_above_and_below_its_change() {
    let folder = ScratchFolder::new();
    let thread = spawn(&folder);
    archive(&thread, &RecordGenerator::new().next_jobs(300));
    let record = thread.history.revision_record(10).unwrap().unwrap();
    for (path, is_touched) in
        [("app/p30", true), ("app/p30/below", true), ("app", true), ("app/p", false)]
    {
        let found = crate::history::record_touches_config_path(&record.canonical, path);
        assert_eq!(found, is_touched, "{path}");
    }
    assert!(thread.history.revision_record(101).unwrap().is_none());
    thread.stop().unwrap();
}

/// Checks a history of 400 jobs in several segments. The last ten may still be in the write queue.
fn with_segments_and_queue(check: impl FnOnce(&History, &[Archived])) {
    let folder = ScratchFolder::new();
    let records = RecordGenerator::new().next_jobs(400);
    let thread = spawn(&folder);
    archive(&thread, &records[..390]);
    wait_until_sealed(&thread);
    assert!(thread.history.shared.segment_set.segments().len() > 2);
    for record in &records[390..] {
        thread.handle.archive(record.clone()).unwrap();
    }
    check(&thread.history, &records);
    thread.stop().unwrap();
}

#[test]
fn the_record_reader_returns_what_was_archived_in_any_order() {
    with_segments_and_queue(|history, records| {
        let mut reader = history.record_reader();
        let scattered = (0..400).map(|nth| &records[nth * 37 % 400]);
        for record in records.iter().rev().chain(records).chain(scattered) {
            let index = record.link.index;
            let expected = FullOrPrunedRecord::Full(&record.canonical);
            assert_eq!(reader.read(index).unwrap(), Some(expected), "{index}");
        }
        assert_eq!(reader.read(401).unwrap(), None);
    });
}

#[test]
fn a_window_has_exactly_the_matches_between_its_ends() {
    with_segments_and_queue(|history, _| {
        for (first, last) in [(1, 400), (1, 1), (25, 26), (26, 50), (77, 333), (388, 395)] {
            let filter = HistoryFilter { first_record: first, ..HistoryFilter::default() };
            for visible_to in [None, Some("alice")] {
                let mut found = Vec::new();
                let mut next = Some(last);
                while let Some(newest) = next {
                    let page =
                        history.visit_matches(&filter, visible_to, newest, &mut |index, _| {
                            found.push(index);
                            ControlFlow::Continue(())
                        });
                    next = page.unwrap();
                }
                let is_visible = |index: &u64| visible_to.is_none() || index % 2 == 1;
                let expected: Vec<u64> = (first..=last).rev().filter(is_visible).collect();
                assert_eq!(found, expected, "{first} to {last} for {visible_to:?}");
            }
        }
    });
}

#[test]
fn a_link_is_computed_from_any_earlier_one() {
    with_segments_and_queue(|history, records| {
        let mut links = vec![chain::GENESIS];
        for (before, record) in records.iter().enumerate() {
            let link = proof::link(&links[before], &proof::digest(&record.canonical));
            links.push(link);
        }
        for (from, to) in [(0, 400), (0, 1), (25, 26), (77, 333), (200, 200), (395, 400)] {
            let link = history.compute_link((from as u64, links[from]), to as u64).unwrap();
            assert_eq!(link, Some(links[to]), "{from} to {to}");
        }
        assert_eq!(history.compute_link((399, links[399]), 401).unwrap(), None);
    });
}

/// The indexes that can be read offline, and the number of damaged segments.
fn read_offline(folder: &ScratchFolder, records: &[Archived]) -> (Vec<u64>, usize) {
    let offline = OfflineHistoryReader::open(&folder.path().join("history")).unwrap();
    assert_eq!(offline.last_index(), records.len() as u64);
    let mut found = Vec::new();
    let visited = offline.visit(|index, record| {
        let expected: &[u8] = &records[index as usize - 1].canonical;
        assert_eq!(record.canonical_json(), Some(expected), "{index}");
        found.push(index);
        ControlFlow::Continue(())
    });
    visited.unwrap();
    (found, offline.errors.len())
}

#[test]
fn offline_reading_skips_only_a_damaged_segment() {
    let (folder, records) = sealed_history(400);
    assert_eq!(read_offline(&folder, &records), (Vec::from_iter(1..=400), 0));
    let segments = folder.path().join("history");
    let second = segment::writer::list_segment_first_indexes(&segments).unwrap()[1];
    flip_bit(&segment::reader::segment_path(&segments, 1), -100);
    assert_eq!(read_offline(&folder, &records), (Vec::from_iter(second..=400), 1));
}
