//! The current daemon opens a data directory of release c3dd9765, and everything in it still works.
//!
//! That release's `tiebeamd` wrote `tests/fixtures/c3dd9765/n11.tar.zst` as a cluster of one, at
//! feature level 23. The keys in it belong to nobody. Both its log and its newest snapshot hold:
//!
//! | kind | content |
//! |---|---|
//! | freeze | `sale` of `app/shop` for 90 days, and ann's override for a day |
//! | kept secret | the first `app/db/password`, for a day |
//! | values | `app/new` with a secret, moved from `app/old`, and `app/large` with 450 KB |
//! | open problem | the template `web` selects no node |
//! | running job | a `config_wait` for a later revision, on a label that the node has lost since |
//! | permit | ann's for `app/shop`, with the rights to mark secrets and to list servers |
//!
//! They also hold what that release accepted, and a later one may refuse as new input:
//!
//! | kind | content |
//! |---|---|
//! | values | `app/legacy/password` in clear, and only a secret's hash at `app/copy/password` |
//! | schema | that of `app/pool` with the keyword `minimun`, and a `format` that its value lacks |
//! | schedules | `daily` with the weekday `*/1`, and the paused `mail`, which sets a password |
//! | permit | bob's for `app/*/prod` |
//!
//! `answers.json` has calls with that release's answers, and `facts.json` the ids, revisions and
//! times. `aged_fixtures.rs` repeats the main test on the day of the recording. The node's address
//! is fixed, so the other test has a network of its own.

use super::released_data::{
    DAY_US, assert_contains, assert_responses_unchanged, config, fixture, recorded_node,
    still_holds, stop_and_check, time, wait_for_upgrade,
};
use serde_json::{Value, json};
use tiebeam_proto::ErrorCode;
use tiebeam_proto::time::Time;
use tiebeam_testkit::eventually;
use tiebeam_tests::{Login, Options, TestNode};
use tiebeamd::local::wall_clock::wall_now;
use tiebeamd::program::offline_state::OfflineRaftStorage;

const PROBLEM: &str = "rollout/web#no_nodes";

#[test]
fn a_data_directory_of_c3dd9765_opens_and_works() {
    let mut node = upgraded_node();
    let is_finished = node.call(&node.admin(), "job_finished", json!([fact("running")]));
    assert_eq!(is_finished, Ok(json!(false)));

    assert_responses_unchanged(&node, "c3dd9765");
    assert_eq!(
        config(&node, "app/large"),
        fact("large").as_str().expect("a letter").repeat(450_000)
    );
    assert_freeze_and_override_hold_until_they_expire(&node);
    assert_kept_secret_returns_until_it_expires(&node);
    assert_move_is_undone_with_its_secret(&node);
    assert_hash_and_clear_password_can_be_written_back(&node);
    assert_schema_keeps_its_meaning(&node);
    assert_star_in_a_permit_is_a_name(&node);
    assert_team_permit_marks_a_secret(&node);
    assert_schedules_keep_their_times_and_values(&node);
    assert_running_job_ends_on_its_nodes(&node);
    stop_and_check(&mut node);

    let stored = OfflineRaftStorage::read(&node.data).expect("snapshots and log");
    assert!(stored.replay_all().expect("a State").state.open_problems.contains(PROBLEM));
}

fn upgraded_node() -> TestNode {
    let mut node = recorded_node("c3dd9765/n11", Options::default());
    node.run();
    wait_for_upgrade(&node);
    node
}

fn fact(name: &str) -> Value {
    fixture("c3dd9765/facts.json")[name].take()
}

pub(super) fn recording_time() -> Time {
    time(&fact("begun"))
}

fn set(node: &TestNode, user: &str, path: &str, value: Value) -> Result<Value, Value> {
    let params = json!(["config_set", {"params": {"path": path, "value": value}}]);
    node.call(&Login::basic(user, &node.password), "job_exec", params)
}

#[track_caller]
fn assert_set_ends(node: &TestNode, user: &str, path: &str, value: Value, outcome: &str) {
    let result = set(node, user, path, value).expect("a job");
    assert_eq!(result["result_name"], outcome, "{user} sets {path}: {result}");
}

#[track_caller]
fn run_and_undo(node: &TestNode, job: &str, params: Value) {
    let result = node.exec(job, params);
    assert_eq!(result["result_code"], 0, "{result}");
    node.output("config_undo", json!({"revision": result["result_revision"], "strict": true}));
}

fn assert_freeze_and_override_hold_until_they_expire(node: &TestNode) {
    let Some(is_frozen) = still_holds(recording_time(), 90 * DAY_US) else { return };
    if !is_frozen {
        assert_set_ends(node, "admin", "app/shop/pool", json!(50), "OK");
        return;
    }
    let freeze = json!({"name": "sale", "by": "admin", "reason": "winter sale", "active": true,
                        "until": fact("frozen_until"), "paths": ["app/shop"],
                        "jobs": ["command_run"], "group": "oncall"});
    assert_contains(&node.output("cluster_freeze_list", json!({})), &json!([freeze]), "freezes");
    assert_set_ends(node, "admin", "app/shop/pool", json!(50), "DECLINED");
    if let Some(may_pass) = still_holds(recording_time(), DAY_US) {
        let outcome = if may_pass { "OK" } else { "DECLINED" };
        assert_set_ends(node, "ann", "app/shop/pool", json!(60), outcome);
    }
    node.output("cluster_freeze_remove", json!({"name": "sale"}));
    assert_set_ends(node, "admin", "app/shop/pool", json!(50), "OK");
}

fn assert_kept_secret_returns_until_it_expires(node: &TestNode) {
    let Some(is_kept) = still_holds(recording_time(), DAY_US) else { return };
    let result = node.exec("config_undo", json!({"revision": fact("replaced"), "secrets": true}));
    if is_kept {
        let first = json!({"host": "db1", "password": "the first one"});
        assert_eq!(config(node, "app/db"), first, "{result}");
    } else {
        assert_eq!(config(node, "app/db/password"), "the second one", "{result}");
    }
}

/// This needs no kept secret, so it works at any date.
fn assert_move_is_undone_with_its_secret(node: &TestNode) {
    let value = json!({"port": 8080, "ratio": 1.0, "token": "it has moved"});
    assert_eq!(config(node, "app/new"), value);
    node.output("config_undo", json!({"revision": fact("moved"), "strict": true}));
    assert_eq!(config(node, "app/old"), value);
    assert_ne!(node.exec("config_get", json!({"path": "app/new"}))["result_code"], 0);
}

fn assert_hash_and_clear_password_can_be_written_back(node: &TestNode) {
    let hash = config(node, "app/copy/password");
    assert!(hash["secret"].as_str().is_some_and(|it| it.starts_with("sha256:")), "{hash}");
    assert_set_ends(node, "admin", "app/copy", json!({"host": "db3", "password": hash}), "OK");
    run_and_undo(node, "config_delete", json!({"path": "app/legacy"}));
    assert_eq!(config(node, "app/legacy/password"), "stored-in-clear");
}

fn assert_schema_keeps_its_meaning(node: &TestNode) {
    run_and_undo(node, "config_schema_set", json!({"path": "app/pool", "schema": null}));
    assert_set_ends(node, "admin", "app/pool", json!({"size": -1, "owner": "no address"}), "OK");
    let refused = set(node, "admin", "app/pool/size", json!("many"));
    assert_eq!(config(node, "app/pool/size"), -1, "{refused:?}");
}

fn assert_star_in_a_permit_is_a_name(node: &TestNode) {
    let error = set(node, "bob", "app/shop/prod/port", json!(443)).expect_err("`*` is no pattern");
    assert_eq!(error["code"], ErrorCode::Forbidden.number(), "{error}");
    assert_set_ends(node, "bob", "app/*/prod/port", json!(443), "OK");
}

fn assert_team_permit_marks_a_secret(node: &TestNode) {
    let ann = Login::basic("ann", &node.password);
    let marks = json!({"path": "app/shop", "secrets": ["app/shop/pin"]});
    for (job, params) in [("config_schema_set", marks), ("template_servers", json!({}))] {
        let result = node.exec_as(&ann, job, params);
        assert_eq!(result["result_code"], 0, "{result}");
    }
}

fn assert_schedules_keep_their_times_and_values(node: &TestNode) {
    // Cron would run `0 3 1 * */1` once a month.
    eventually("`daily` is due within a day", || {
        let schedules = node.output("schedule_list", json!({}));
        assert_eq!(schedules[0]["name"], "daily");
        let left_us = time(&schedules[0]["next"]).0 - wall_now().0;
        (0..=DAY_US).contains(&left_us)
    });
    let resumed = wall_now();
    node.output("schedule_resume", json!({"name": "mail"}));
    let last = eventually("`mail` has run", || {
        let last = node.output("schedule_list", json!({}))[1]["last"].take();
        Some(last).filter(|it| it["outcome"].is_string() && time(&it["due"]) > resumed)
    });
    let record = node.final_record(&last["job"]).to_string();
    assert!(
        record.contains("looks like a secret") && record.contains("app/mail/password"),
        "{record}"
    );
    assert!(!record.contains("set-by-a-schedule"), "{record}");

    let mark = json!({"path": "app/mail", "secrets": ["app/mail/password"]});
    node.output("config_schema_set", mark);
    eventually("`mail` sets its value", || {
        let result = node.exec("config_get", json!({"path": "app/mail/password", "reveal": true}));
        result["result_output"] == "set-by-a-schedule"
    });
    node.output("schedule_pause", json!({"name": "mail"}));
}

/// Only the configuration that the job began with has a node with the label `rack=a`.
fn assert_running_job_ends_on_its_nodes(node: &TestNode) {
    let awaited = fact("awaited").as_u64().expect("a revision");
    for count in 2.. {
        let result = set(node, "admin", "app/late", json!(count)).expect("a job");
        if result["result_revision"].as_u64().expect("a revision") >= awaited {
            break;
        }
    }
    let result = eventually("the job ends", || {
        let result = node.call(&node.admin(), "job_result", json!([fact("running")]));
        Some(result.expect("a job")).filter(|it| it["result_code"] != 5)
    });
    let ended = json!({"result_code": 0, "result_output": {"published": [11], "pending": []}});
    assert_contains(&result, &ended, "config_wait");
}

mod long {
    use super::*;
    use std::time::Duration;
    use tiebeam_testkit::eventually_within;
    use tiebeam_tests::net::TestNetwork;

    fn new_records(node: &TestNode) -> Vec<Value> {
        let filter = json!([{"after": fact("last_record")}]);
        let page = node.call(&node.admin(), "history_export", filter).expect("records");
        let record =
            |line: &str| serde_json::from_str::<Value>(line).expect("JSON")["record"].take();
        page["lines"].as_str().expect("a text").lines().map(record).collect()
    }

    /// A problem is solved once it has been absent for a minute. Only State knows that it was open.
    #[test]
    fn the_open_problem_of_c3dd9765_gets_solved() {
        let Some(_network) = TestNetwork::new("released data", 1) else { return };
        let mut node = upgraded_node();
        node.output("template_remove", json!({"name": "web"}));
        eventually_within(Duration::from_secs(180), "the problem is solved", || {
            std::thread::sleep(Duration::from_millis(500));
            new_records(&node).iter().any(|it| it["problem"] == PROBLEM && it["event"] == "solved")
        });
        stop_and_check(&mut node);
    }
}
