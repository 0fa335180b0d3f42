//! The current daemon opens a data directory of release f9a292d6, and everything in it still works.
//!
//! That release's `tiebeamd` wrote `tests/fixtures/f9a292d6/n11.tar.zst` as a cluster of one, at
//! feature level 22. The keys and tokens in it belong to nobody. Both its log and its newest
//! snapshot hold:
//!
//! | kind | content |
//! |---|---|
//! | values | `app/tuning` with whole floats, and a revision that only made `3` of `3.0` |
//! | approvals | the rule, a request that waits, and one that lea rejected |
//! | permit | a free one without an expiry, which ann has used |
//! | cluster key | the second one, with a secret and an API token of each key |
//! | CA | a finished rotation, and a second one in the state `switched` |
//! | templates | `web` with `timeout_s`, never rolled out, and a `template_release` |
//! | devices | the profile `gentle` with the step `shutdown` |
//!
//! `answers.json` has calls with that release's answers, and `facts.json` the ids, the tokens and
//! the request's expiry. `render.tar.zst` has a template, the file that `tiebeam render` made of
//! it, its `--state`, the `--cache` of the last run, and the cache of the run before.
//!
//! The request lasts a week, so `aged_fixtures.rs` repeats the test in that week. The node's
//! address is fixed, so this file has only one test.

use super::released_data::{
    HOUR_US, adopt_server, assert_contains, assert_responses_unchanged, client_on_server, config,
    fixture, fixture_path, recorded_node, stop_and_check, unpack, wait_for_upgrade,
};
use serde_json::{Value, json};
use std::fs;
use std::path::Path;
use tiebeam_proto::ErrorCode;
use tiebeam_proto::time::Time;
use tiebeam_testkit::eventually;
use tiebeam_tests::node::read;
use tiebeam_tests::{Login, Options, ProgramOutput, TestNode, Wire, run};
use tiebeamd::local::wall_clock::wall_now;

/// The folder in which `render.tar.zst` was recorded. The test writes nothing there.
const RENDERED: &str = "/tmp/tiebeam-f9a292d6";
const RECORDED_TEXT: &str = "listen 8443 weight 2.0\n";

#[test]
fn a_data_directory_of_f9a292d6_opens_and_works() {
    let mut node = recorded_node("f9a292d6/n11", Options::default());
    let server = unpack(&fixture_path("f9a292d6/render.tar.zst"), &node, "render");
    adopt_server(&server, RENDERED);
    assert_caches_serve_without_the_cluster(&node, &server);
    node.run();
    wait_for_upgrade(&node);

    assert_responses_unchanged(&node, "f9a292d6");
    assert_rejected_plan_stays_rejected(&node);
    assert_request_waits_until_its_expiry(&node);
    assert_permit_frees_only_its_holder_and_path(&node);
    turn_rule_off(&node);
    assert_history_has_the_floats(&node);
    assert_both_cluster_keys_work(&node);
    assert_ca_rotation_finishes(&node);
    assert_render_knows_its_file(&node, &server);
    stop_and_check(&mut node);
}

fn fact(name: &str) -> Value {
    fixture("f9a292d6/facts.json")[name].take()
}

pub(super) fn request_expiry() -> Time {
    Time::parse(fact("expires").as_str().expect("a text")).expect("a time")
}

fn exec(node: &TestNode, login: &Login, job: &str, kwargs: Value) -> Result<Value, Value> {
    node.call(login, "job_exec", json!([job, kwargs]))
}

#[track_caller]
fn approve_and_apply(node: &TestNode, job: &str, plan: &Value) {
    let lea = Login::basic("lea", &node.password);
    let granted = node.exec_as(&lea, "approval_grant", json!({"plan": plan}));
    assert_eq!(granted["result_code"], 0, "{granted}");
    let result = exec(node, &node.admin(), job, json!({"plan": plan})).expect("a job");
    assert_eq!(result["result_code"], 0, "{result}");
}

fn assert_rejected_plan_stays_rejected(node: &TestNode) {
    let plan = fact("rejected");
    let info = node.call(&node.admin(), "job_info", json!([plan])).expect("a job");
    let state = json!({"state": "rejected", "text": "was rejected by lea: wrong port"});
    assert_contains(&info["plan_state"], &state, "plan_state");
    exec(node, &node.admin(), "config_set", json!({"plan": plan})).expect_err("it is rejected");
}

fn assert_request_waits_until_its_expiry(node: &TestNode) {
    let plan = fact("waiting");
    let left_us = request_expiry().0 - wall_now().0;
    if left_us > HOUR_US {
        let row = json!({"plan": plan, "user": "admin", "reason": "CHG 812", "state": "waiting",
                         "expires": fact("expires")});
        assert_contains(&node.output("approval_list", json!({})), &json!([row]), "approval_list");
        approve_and_apply(node, "config_set", &plan);
        assert_eq!(config(node, "app/prod/port"), 443);
    } else if left_us < -HOUR_US {
        assert_eq!(node.output("approval_list", json!({})), json!([]));
    }
}

fn assert_permit_frees_only_its_holder_and_path(node: &TestNode) {
    let ann = Login::basic("ann", &node.password);
    let set = |login: &Login, path: &str| {
        exec(node, login, "config_set", json!({"params": {"path": path, "value": 3}}))
    };
    for (login, path) in [(&node.admin(), "app/oncall/level"), (&ann, "app/prod/port")] {
        let error = set(login, path).expect_err("the permit does not cover it");
        assert_eq!(error["code"], ErrorCode::Forbidden.number(), "{error}");
    }
    let result = set(&ann, "app/oncall/level").expect("it needs no approval");
    assert_eq!(result["result_code"], 0, "{result}");
    assert_eq!(config(node, "app/oncall/level"), 3);
}

fn turn_rule_off(node: &TestNode) {
    let dry_run = json!({"params": {"changes": {"approvals": {"group": ""}}}, "dry_run": true});
    let planned = exec(node, &node.admin(), "general_settings", dry_run).expect("a plan");
    approve_and_apply(node, "general_settings", &planned["result_jobid"]);
}

/// A `Value` tells `3.0` from `3`. The record's canonical form has `3` on both sides.
fn assert_history_has_the_floats(node: &TestNode) {
    assert_eq!(config(node, "app/tuning/scale"), json!(3));
    node.output("config_undo", json!({"revision": fact("retyped")}));
    let tuning = json!({"count": 2, "limits": [50.0, 99.5, 7], "ratio": 1.0, "scale": 3.0});
    assert_eq!(config(node, "app/tuning"), tuning);
}

fn assert_both_cluster_keys_work(node: &TestNode) {
    let assert_keys = |expected: Value| {
        let info = node.output("cert_info", json!({}));
        assert_contains(&info["cluster_key"], &expected, "cluster_key");
        let vault = json!({"old": "of the first key", "new": "of the second key"});
        assert_eq!(config(node, "app/vault"), vault);
        for name in ["old_token", "new_token"] {
            let token = Login::Bearer(fact(name).as_str().expect("a token").to_owned());
            assert_eq!(node.get(&token, "/metrics").status, 200, "{name}");
        }
    };
    assert_keys(
        json!({"number": 2, "old_secrets": ["app/vault/old"], "old_tokens": ["admin/old"]}),
    );
    node.output("cluster_key_rotate", json!({}));
    assert_keys(json!({"number": 3}));
}

fn assert_ca_rotation_finishes(node: &TestNode) {
    let new_ca = node.folder.join("new-ca.crt");
    fs::copy(node.data.join("keys/ca.crt.next"), &new_ca).expect("the recorded new CA");
    assert_eq!(node.output("cert_info", json!({}))["rotation"]["state"], "switched");
    Wire::tls(node.address, &new_ca, None).expect("the new CA has signed the node's certificate");
    let finished = node.output("cert_rotate", json!({"step": "finish"}));
    assert_contains(&finished, &json!({"state": "single", "ca": read(&new_ca)}), "cert_rotate");
    eventually("the old CA is gone", || read(&node.ca_file) == read(&new_ca));
    // This step needs the new CA's key to be the current one.
    for step in ["prepare", "switch", "back"] {
        node.output("cert_rotate", json!({"step": step}));
    }
    eventually("that CA signs again", || Wire::tls(node.address, &new_ca, None).is_ok());
}

fn tiebeam(node: &TestNode, server: &Path, line: &str) -> ProgramOutput {
    let mut client = client_on_server(node, server, line);
    client.env("TIEBEAM_USER", "admin");
    run(client.env("TIEBEAM_PASSWORD_FILE", &node.password_file), "")
}

fn assert_caches_serve_without_the_cluster(node: &TestNode, server: &Path) {
    let offline = |line: &str| tiebeam(node, server, &format!("--retry-for 0 {line}"));
    let env = offline("config env app/web --cache cache -- printenv PORT WEIGHT PASSWORD");
    assert_eq!(env.ok(), "8443\n2.0\nof the shop\n");

    // Only the revision in the state shows that this cache is the older one.
    let file = server.join("shop.conf");
    let kept = offline("render shop.yaml --state state --cache older-cache");
    assert!(kept.code == 0 && kept.err.contains("newer than the cache"), "{kept:?}");
    assert_eq!(read(&file), RECORDED_TEXT);

    fs::remove_file(&file).expect("the rendered file");
    offline("render shop.yaml --state state --cache cache").ok();
    assert_eq!(read(&file), RECORDED_TEXT);
}

fn assert_render_knows_its_file(node: &TestNode, server: &Path) {
    let file = server.join("shop.conf");
    node.output("config_set", json!({"path": "app/web/port", "value": 443}));
    let refused = tiebeam(node, server, "render shop.yaml --state empty-state");
    assert!(refused.code != 0 && refused.err.contains("--force"), "{refused:?}");
    assert_eq!(read(&file), RECORDED_TEXT);
    tiebeam(node, server, "render shop.yaml --state state").ok();
    assert_eq!(read(&file), "listen 443 weight 2.0\n");
}
