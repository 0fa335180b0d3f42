//! The current daemon opens a data directory of release 6808c253, and everything in it still works.
//!
//! That release's `tiebeamd` wrote `tests/fixtures/6808c253/n11.tar.zst` as a cluster of one, at
//! feature level 21. The keys and tokens in it belong to nobody. Both its log and its newest
//! snapshot hold:
//!
//! | kind | content |
//! |---|---|
//! | approvals | the rule with a free path and job; a used and an open plan that lea approved |
//! | definition | `shop`, with a group, a permit, a secret and the value `app/listed` |
//! | feed | `pager`, with `headers` |
//! | sign-on | from LDAP, the suspended jane.doe with a token, and the released john.doe |
//! | schedule | the paused `by-token`, which an API token wrote |
//! | devices | `m1`, and the program `upgrade` with `params` |
//! | template | `web` in the second edition of Jinja, never rolled out |
//! | database | the stopped `shop` with `hostnossl`, `samenet` and `log_destination` |
//!
//! The node made a backup and aborted once. At the end it was killed, because a normal stop would
//! discard `crashes.json`. `answers.json` has calls with that release's answers, and `facts.json`
//! the open plan's id and the time of the crash. The database's files are not in the fixture.
//! `render.tar.zst` has a template, the file that `tiebeam render` made of it, and its `--state`.
//!
//! The plan and the crash's notice last a day, so `aged_fixtures.rs` repeats the test on that day.
//! The node's address is fixed, so this file has only one test.

use super::released_data::{
    DAY_US, adopt_server, assert_responses_unchanged, fixture, fixture_path, recorded_node,
    stop_and_check, unpack, wait_for_upgrade,
};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::time::Duration;
use tiebeam_proto::ErrorCode;
use tiebeam_proto::time::Time;
use tiebeam_testkit::eventually;
use tiebeam_tests::node::read;
use tiebeam_tests::os_user::command_user;
use tiebeam_tests::program::{client_program, command};
use tiebeam_tests::{Login, Options, TestNode, run};
use tiebeamd::local::wall_clock::wall_now;

const FEED_RECEIVER: &str = "127.0.7.91:20080";
/// The folder in which `render.tar.zst` was recorded. The test writes nothing there.
const RENDERED: &str = "/tmp/tiebeam-6808c253";

#[test]
fn a_data_directory_of_6808c253_opens_and_works() {
    let options = Options::default()
        .set("exec.enabled", "true")
        .set("exec.users", &command_user())
        .set("files.allow", "/tmp");
    let mut node = recorded_node("6808c253/n11", options);
    node.run();
    wait_for_upgrade(&node);

    assert_responses_unchanged(&node, "6808c253");
    assert_crash_and_backup_are_reported(&node);
    assert_approved_plan_applies(&node);
    assert_rule_holds_until_turned_off(&node);
    assert_feed_sends_its_headers(&node);
    assert_template_has_second_edition(&node);
    assert_render_knows_its_file(&node);
    assert_definition_prunes_only_its_own(&node);
    stop_and_check(&mut node);
}

fn fact(name: &str) -> String {
    fixture("6808c253/facts.json")[name].as_str().expect("a text").to_owned()
}

/// The plans were made in the minutes after this time.
pub(super) fn crash_time() -> Time {
    Time::parse(&fact("crash")).expect("a time")
}

fn is_first_day_over() -> bool {
    wall_now().0 >= crash_time().0 + DAY_US
}

fn exec(node: &TestNode, job: &str, kwargs: Value) -> Result<Value, Value> {
    node.call(&node.admin(), "job_exec", json!([job, kwargs]))
}

fn config(node: &TestNode, path: &str) -> Value {
    node.output("config_get", json!({"path": path}))
}

fn assert_crash_and_backup_are_reported(node: &TestNode) {
    let info = || node.output("cluster_info", json!({}));
    eventually("the backup is known", || info()["last_backup"]["time"] == fact("backup"));
    eventually("the crash is reported", || {
        info().to_string().contains(&fact("crash")) || is_first_day_over()
    });
}

fn assert_approved_plan_applies(node: &TestNode) {
    let params = json!({"path": "app/prod/port", "value": 443});
    match exec(node, "config_set", json!({"params": params, "plan": fact("plan")})) {
        Ok(result) => {
            assert_eq!(result["result_plan"]["approved_by"], "lea", "{result}");
            assert_eq!(config(node, "app/prod/port"), 443);
        }
        Err(error) => assert!(is_first_day_over(), "{error}"),
    }
}

fn assert_rule_holds_until_turned_off(node: &TestNode) {
    node.output("config_set", json!({"path": "app/test/free", "value": true}));
    let (job, off) = ("general_settings", json!({"changes": {"approvals": {"group": ""}}}));
    let error = exec(node, job, json!({"params": off})).expect_err("it needs an approval");
    assert_eq!(error["code"], ErrorCode::Forbidden.number(), "{error}");
    let planned = exec(node, job, json!({"params": off, "dry_run": true})).expect("a plan");
    let plan = &planned["result_jobid"];
    let lea = Login::basic("lea", &node.password);
    let granted = node.exec_as(&lea, "approval_grant", json!({"plan": plan}));
    assert_eq!(granted["result_code"], 0, "{granted}");
    let result = exec(node, job, json!({"params": off, "plan": plan})).expect("a job");
    assert_eq!(result["result_code"], 0, "{result}");
}

/// The feed selects only `config_merge`.
fn assert_feed_sends_its_headers(node: &TestNode) {
    let receiver = TcpListener::bind(FEED_RECEIVER).expect("the recorded address is free");
    receiver.set_nonblocking(true).expect("an open socket");
    node.output("config_merge", json!({"path": "app/test", "value": {"paged": true}}));
    let (stream, _) = eventually("the feed connects", || receiver.accept().ok());
    stream.set_read_timeout(Some(Duration::from_secs(60))).expect("an open socket");
    let lines = BufReader::new(stream).lines().map(|line| line.expect("a line").to_lowercase());
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    assert!(head.iter().any(|line| line == "authorization: bearer of-the-pager"), "{head:?}");
}

/// The first edition would print `None`.
fn assert_template_has_second_edition(node: &TestNode) {
    let dry_run = json!({"params": {"name": "web"}, "dry_run": true});
    let result = exec(node, "template_apply", dry_run).expect("a dry run");
    let diff = result["result_output"]["11"]["diff"].as_str();
    assert!(diff.is_some_and(|diff| diff.contains("+port=8080 proxy=\n")), "{result}");
}

fn assert_render_knows_its_file(node: &TestNode) {
    let folder = unpack(&fixture_path("6808c253/render.tar.zst"), node, "render");
    let file = folder.join("shop.conf");
    adopt_server(&folder, RENDERED);
    let render = |state: &str| {
        let mut client = command(client_program(), &["render"]);
        client.arg(folder.join("shop.yaml")).arg("--state").arg(folder.join(state));
        client.env("HOME", &folder).env("XDG_CONFIG_HOME", &folder);
        client.env("TIEBEAM_URL", format!("https://{}", node.address));
        client.env("TIEBEAM_CA", &node.ca_file).env("TIEBEAM_USER", "admin");
        run(client.env("TIEBEAM_PASSWORD_FILE", &node.password_file), "")
    };
    node.output("config_set", json!({"path": "app/web/port", "value": 443}));
    let refused = render("empty-state");
    assert!(refused.code != 0 && refused.err.contains("--force"), "{refused:?}");
    assert_eq!(read(&file), "listen 8080\n");
    render("state").ok();
    assert_eq!(read(&file), "listen 443\n");
}

fn assert_definition_prunes_only_its_own(node: &TestNode) {
    let params = json!({"definition": {"name": "shop"}, "prune": true});
    node.output("cluster_apply", params);
    let (app, groups) = (config(node, "app"), config(node, "groups"));
    assert_eq!([app.get("listed"), app.get("shop"), groups.get("shop")], [None; 3]);
    assert!(app.get("web").is_some() && groups.get("leads").is_some(), "{app} {groups}");
    assert_eq!(node.output("permit_list", json!({})), json!([]));
}
