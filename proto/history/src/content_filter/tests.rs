//! Tests of what a request selects: content filters, counts, values at a path, and exports.

use super::{EXCERPT_CHARS_MAX, HistorySearchHit, find_excerpt};
use crate::config_value_replay::ReconstructedConfigValue;
use crate::export_request::HistoryExportRequest;
use crate::index_fields::HistoryRecordIndexFields;
use crate::job_counts::{GroupedJobCounts, JobCountGroupKey};
use crate::search_request::HistorySearchRequest;
use proptest::prelude::*;
use serde_json::{Map, Value, json};
use tiebeam_proto::canonical;
use tiebeam_proto::record::Change;

fn search(filter: &Value, record: &Value) -> Option<HistorySearchHit> {
    let request = HistorySearchRequest::from_json(filter).unwrap();
    request.content.match_record(&canonical::to_vec(record))
}

fn sample_job() -> Value {
    json!({
        "job": "11.41",
        "name": "command_run",
        "user": "carol",
        "reason": "Release \"Été\"",
        "parameters": {
            "argv": ["/bin/deploy", 7],
            "force": true,
            "node": "12",
            "password": {"secret": "withheld"},
            "port": 8080,
        },
        "change": [
            {"op": "replace", "path": "app/web",
             "old": {"host": "former", "tls": 1, "a/b": 1},
             "value": {"host": "latter", "tls": 1, "a/b": 2}},
            {"op": "add", "path": "app/db/key", "value": {"secret": "sha256:c0ffee"}},
        ],
        "commands": [{"output": ""}, {"output": "copying\nC:\\opt: No space left\ndone\n"}],
        "result": {"result_desc": "the command failed", "result_output": "quoted elsewhere"},
    })
}

#[test]
fn a_text_is_found_in_the_searched_members_only() {
    let job = sample_job();
    let access = json!({"audit": "denied", "user": "bob", "source": "10.0.0.9", "object": "feed"});
    let addendum = json!({"addendum": "11.41", "command": {"output": "rotated\n"}});
    let event = json!({"event": "offline", "reason": "silence"});
    for (record, text, expected) in [
        (&job, "release \"É", Some(("reason", "Release \"Été\""))),
        (&job, "DEPLOY", Some(("parameters", "/bin/deploy"))),
        (&job, "808", Some(("parameters", "8080"))),
        (&job, "p/w", Some(("change", "app/web"))),
        (&job, "former", Some(("change", "former"))),
        (&job, "latter", Some(("change", "latter"))),
        (&job, "\\opt: no", Some(("output", "C:\\opt: No space left"))),
        (&job, "left\ndone", Some(("output", "C:\\opt: No space left\ndone"))),
        (&job, "failed", Some(("result_desc", "the command failed"))),
        (&access, "BOB", Some(("user", "bob"))),
        (&access, "0.9", Some(("source", "10.0.0.9"))),
        (&access, "feed", Some(("object", "feed"))),
        (&addendum, "rotate", Some(("output", "rotated"))),
        // Only the case of ASCII letters is ignored, and nothing is a wildcard.
        (&job, "été", None),
        (&job, "no*left", None),
        // The JSON has these bytes, but no searched text does.
        (&job, "ndone", None),
        (&job, "carol", None),
        (&job, "argv", None),
        (&job, "elsewhere", None),
        (&job, "withheld", None),
        (&job, "c0ffee", None),
        (&access, "denied", None),
        (&event, "silence", None),
    ] {
        let found = search(&json!({"text": text}), record).map(|found| found.text.unwrap());
        assert_eq!(found.as_ref().map(|at| (at.field, at.excerpt.as_str())), expected, "{text}");
    }
}

#[test]
fn a_changed_path_is_found_from_above_and_from_below() {
    let change =
        |path: &str, value| json!({"change": [{"op": "add", "path": path, "value": value}]});
    for (record, wanted, is_match) in [
        (change("", json!({"app": {"a": 1}})), "app/a", true),
        (change("app/\"q\"", json!({"b\\": 1})), "app/\"q\"/b\\", true),
        (change("app/\"q\"/b", json!(1)), "app/\"q\"", true),
        (change("app/größe/b", json!(1)), "app/größe", true),
        (change("app/counters/a", json!(1)), "app/web/counters", false),
        (change("app/a", json!({"b": 1})), "app/ab/b", false),
    ] {
        assert_eq!(search(&json!({"path": wanted}), &record).is_some(), is_match, "{wanted}");
    }
}

#[test]
fn parameters_and_paths_must_all_fit() {
    for (filter, is_match) in [
        (json!({}), true),
        (json!({"where": {"node": 12}}), true),
        (json!({"where": {"port": "8080", "force": "true"}}), true),
        (json!({"where": {"argv": "/bin/deploy"}}), true),
        (json!({"where": {"argv": "7"}}), true),
        (json!({"where": {"argv": "deploy"}}), false),
        (json!({"where": {"argv": "/BIN/deploy"}}), false),
        (json!({"where": {"node": 12, "port": 12}}), false),
        (json!({"where": {"password": "withheld"}}), false),
        (json!({"where": {"user": "carol"}}), false),
        (json!({"path": "/"}), true),
        (json!({"path": "app"}), true),
        (json!({"path": "/app/web"}), true),
        (json!({"path": "app/web/host"}), true),
        (json!({"path": "app/web/a~1b"}), true),
        (json!({"path": "app/web/tls"}), false),
        (json!({"path": "app/web/port"}), false),
        (json!({"path": "app/we"}), false),
        (json!({"path": "web"}), false),
        (json!({"path": "app/db", "where": {"node": 12}, "text": "space"}), true),
        (json!({"path": "app/db", "where": {"node": 12}, "text": "carol"}), false),
        (json!({"path": "app/db", "where": {"node": 7}, "text": "space"}), false),
    ] {
        assert_eq!(search(&filter, &sample_job()).is_some(), is_match, "{filter}");
    }
}

#[test]
fn a_search_names_the_key_that_is_wrong() {
    let parameters = |count: u8| Map::from_iter((0..count).map(|n| (format!("p{n}"), json!(n))));
    for (key, value, is_valid) in [
        ("text", json!("é".repeat(200)), true),
        ("text", json!("é".repeat(201)), false),
        ("text", json!(""), false),
        ("text", json!(1), false),
        ("where", json!(parameters(8)), true),
        ("where", json!(parameters(9)), false),
        ("where", json!({}), false),
        ("where", json!({"a": [1]}), false),
        ("where", json!("a=1"), false),
        ("path", json!("app//web"), false),
        ("count", json!(["day", "outcome"]), true),
        ("count", json!([]), false),
        ("count", json!(["week"]), false),
        ("count", json!(["day", "day"]), false),
        ("count", json!(["day", "user", "name"]), false),
    ] {
        let filter = json!({key: value});
        let field = HistorySearchRequest::from_json(&filter).err().and_then(|error| error.field);
        assert_eq!(field.as_deref(), (!is_valid).then_some(key), "{filter}");
    }
}

#[test]
fn a_long_line_is_cut_around_the_text() {
    let line =
        |before: usize, after: usize| format!("{}Needle{}", "é".repeat(before), "😀".repeat(after));
    for (content, expected) in [
        (format!("above\n{}\nbelow", line(1, 1)), line(1, 1)),
        (line(100, 14), line(100, 14)),
        (line(0, 200), format!("{}…", line(0, 113))),
        (line(200, 0), format!("…{}", line(40, 0))),
        (line(200, 73), format!("…{}", line(40, 73))),
        (line(200, 74), format!("…{}…", line(40, 72))),
    ] {
        assert_eq!(find_excerpt(&content, "needle"), Some(expected));
    }
    let longest = "x".repeat(200);
    let excerpt = find_excerpt(&format!("before {longest} after"), &longest).unwrap();
    assert_eq!(excerpt.chars().count(), EXCERPT_CHARS_MAX);
}

/// Short texts of characters that JSON or a path escapes. There are few, so that hits are frequent.
fn awkward_text(chars_max: usize) -> impl Strategy<Value = String> {
    let characters = Vec::from_iter("nNéÉ😀\"\\\n\u{1}/~".chars());
    prop::collection::vec(prop::sample::select(characters), 1..=chars_max)
        .prop_map(|characters| characters.into_iter().collect::<String>())
}

proptest! {
    #![proptest_config(tiebeam_testkit::proptest_config(7))]
    #[test]
    fn the_filter_equals_a_plain_one(
        prose in prop::collection::vec(awkward_text(8), 4),
        words in prop::collection::vec(awkward_text(2), 4),
        other in awkward_text(3),
    ) {
        let [scalar, item, removed, added] = [0, 1, 2, 3].map(|at| words[at].as_str());
        let record = json!({
            "job": "11.1",
            "reason": prose[0],
            "parameters": {"scalar": scalar, "list": [item]},
            "change": [{"op": "replace", "path": "cfg", "old": {removed: 1}, "value": {added: 1}}],
            "commands": [{"output": prose[1]}],
            "result": {"result_desc": prose[2], "result_output": prose[3]},
        });
        for wanted in words.iter().chain(&prose).chain([&other]).map(String::as_str) {
            let is_match = |filter: Value| search(&filter, &record).is_some();
            let has_text = prose[..3].iter().chain(&words).any(|text| {
                text.to_ascii_lowercase().contains(&wanted.to_ascii_lowercase())
            });
            assert_eq!(is_match(json!({"text": wanted})), has_text, "{wanted:?}");
            assert_eq!(is_match(json!({"where": {"scalar": wanted}})), wanted == scalar);
            assert_eq!(is_match(json!({"where": {"list": wanted}})), wanted == item);
            let path = format!("cfg/{}", wanted.replace('~', "~0").replace('/', "~1"));
            let differs = (wanted == removed) != (wanted == added);
            assert_eq!(is_match(json!({"path": path})), differs, "{path:?}");
        }
    }
}

fn count_rows(keys: &[JobCountGroupKey], records: &[Value]) -> Vec<Value> {
    let mut counts = GroupedJobCounts::new(keys);
    for record in records {
        counts.add(&HistoryRecordIndexFields::from_value(record));
    }
    counts.to_rows()
}

#[test]
fn jobs_are_counted_by_their_end_and_pages_add_up() {
    let job = |user: &str, outcome: &str, finished: &str| {
        json!({"job": "11.1", "name": "command_run", "kind": "act", "user": user,
            "outcome": outcome,
            "stages": {"submitted": "2026-11-19T00:00:00Z", "finished": finished}})
    };
    let records = [
        job("bob", "ok", "2026-11-21T00:00:00Z"),
        job("alice", "failed", "2026-11-20T23:59:59Z"),
        json!({"audit": "login", "user": "bob", "time": "2026-11-20T04:00:00Z"}),
        job("alice", "failed", "2026-11-20T04:59:59Z"),
    ];
    let by_day = json!([
        {"day": "2026-11-20", "outcome": "failed", "count": 2},
        {"day": "2026-11-21", "outcome": "ok", "count": 1},
    ]);
    let by_hour = json!([
        {"user": "alice", "hour": "2026-11-20T04", "count": 1},
        {"user": "alice", "hour": "2026-11-20T23", "count": 1},
        {"user": "bob", "hour": "2026-11-21T00", "count": 1},
    ]);
    let by_name = json!([{"name": "command_run", "kind": "act", "count": 3}]);
    for (keys, expected) in [
        ([JobCountGroupKey::Day, JobCountGroupKey::Outcome], by_day),
        ([JobCountGroupKey::User, JobCountGroupKey::Hour], by_hour),
        ([JobCountGroupKey::Name, JobCountGroupKey::Kind], by_name),
    ] {
        assert_eq!(json!(count_rows(&keys, &records)), expected);
        let mut total = GroupedJobCounts::new(&keys);
        for page in records.chunks(2) {
            total.add_rows(&count_rows(&keys, page));
        }
        assert_eq!(json!(total.to_rows()), expected);
    }
}

#[test]
fn the_value_at_a_path_follows_the_changes() {
    let mut web = ReconstructedConfigValue::new("app/web");
    // Each row has a change's path and value, and then what is known of `app/web`.
    for (path, value, expected, is_complete) in [
        ("app/website", Some(json!(1)), None, false),
        ("app/web/a~1b/c", Some(json!(1)), Some(json!({"a/b": {"c": 1}})), false),
        ("app", Some(json!({"web": {"port": 80}})), Some(json!({"port": 80})), true),
        ("app/web/tls", Some(json!(true)), Some(json!({"port": 80, "tls": true})), true),
        ("app/web/port", None, Some(json!({"tls": true})), true),
        ("app/web", Some(json!("off")), Some(json!("off")), true),
        ("app", Some(json!({"db": 1})), None, true),
    ] {
        let op = serde_json::from_value(json!(if value.is_some() { "add" } else { "remove" }));
        web.apply(&Change { old: None, op: op.unwrap(), path: path.to_owned(), value });
        assert_eq!((&web.value, web.is_complete), (&expected, is_complete), "{path}");
    }
}

#[test]
fn an_export_refuses_keys_that_do_not_apply() {
    let plain = HistoryExportRequest::from_json(&json!({"after": "7", "last": 9, "user": "bob"}));
    let plain = plain.unwrap();
    assert_eq!((plain.after, plain.last), (Some(7), Some(9)));
    assert!(plain.has_outputs && !plain.is_bundle);
    let filter =
        json!({"bundle": true, "outputs": false, "since": "2026-11-20T04:05:06Z", "user": null});
    let bundle = HistoryExportRequest::from_json(&filter).unwrap();
    assert!(bundle.is_bundle && !bundle.has_outputs);
    for (filter, field) in [
        (json!([]), "filter"),
        (json!({"after": -1}), "after"),
        (json!({"last": "newest"}), "last"),
        (json!({"outputs": "no"}), "outputs"),
        (json!({"limit": 5}), "limit"),
        (json!({"count": ["day"]}), "count"),
        (json!({"colour": 1}), "colour"),
        (json!({"bundle": true, "user": "bob"}), "user"),
        (json!({"bundle": true, "after": 7}), "after"),
    ] {
        let error = HistoryExportRequest::from_json(&filter).unwrap_err();
        assert_eq!(error.field.as_deref(), Some(field), "{filter}");
    }
}
