//! The current daemon opens a data directory of release e5d9fc90, and everything in it still works.
//!
//! That release's `tiebeamd` wrote `tests/fixtures/e5d9fc90/n11.tar.zst` as a cluster of one, at
//! feature level 24. The keys and tokens in it belong to nobody. It began with a restore, which
//! paused the feed `audit`. Both its log and its newest snapshot hold:
//!
//! | kind | content |
//! |---|---|
//! | team | `shop` of dana and erik, with jobs, the definition `till` and two schedules |
//! | permits | the team's for `ship_deploy` with `where`, and bob's from the deleted carol |
//! | Consul's keys | texts, numbers and JSON below `app/kv`, and a deleted prefix |
//! | values | the overwritten `app/counter`, and `app/large` from one call of 1.2 MB |
//! | schema | that of `app/contact`, whose `format` is checked |
//! | old secrets | `app/gone/code` for 30 days, and none of `app/leaked/code` |
//! | servers | the team's request for another try, and a change that a server has reverted |
//! | running job | a `config_wait` for a later revision |
//!
//! They also hold what a later release may store in another way, or refuse as new input:
//!
//! | kind | content |
//! |---|---|
//! | shared schema | that of `app/services`, with marks of `mail` and `chat`, above bob's mark |
//! | inherited marks | in the schema of `app/services/mail` from above, of `app/db` from below |
//! | mark alone | that of the deleted `app/gone/code` |
//! | plain values | the list `app/helm/env`, and `app/helm/page_token` |
//! | waiting changes | of the team's definition `cart`, of the definition `base`, and of a secret |
//! | value | `app/locks` |
//!
//! `answers.json` has calls with that release's answers, and `facts.json` the ids, revisions and
//! tokens. `render.tar.zst` has the template, the file and the `--state` of two servers: `web1` has
//! failed in its turn with the present `app/shop/web/port`, and so holds up `web2`.
//!
//! The changes wait for a day, so `aged_fixtures.rs` repeats the test on the day of the recording.
//! The node's address is fixed, so this file has only one test.

use super::released_data::{
    DAY_US, adopt_server, assert_contains, assert_refused, assert_responses_unchanged,
    client_on_server, config, fixture, fixture_path, output_as, recorded_node, still_holds,
    stop_and_check, time, unpack, wait_for_upgrade,
};
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use tiebeam_proto::ErrorCode;
use tiebeam_proto::time::Time;
use tiebeam_testkit::eventually;
use tiebeam_tests::node::read;
use tiebeam_tests::prerequisites::not_run;
use tiebeam_tests::{Login, Options, TestNode};
use tiebeamd::local::wall_clock::wall_now;

/// The folder in which `render.tar.zst` was recorded. The test writes nothing there.
const RENDERED: &str = "/tmp/tiebeam-e5d9fc90";

#[test]
fn a_data_directory_of_e5d9fc90_opens_and_works() {
    let options = Options::default().set("exec.enabled", "true").set("exec.plugins", "ship");
    let mut node = recorded_node("e5d9fc90/n11", options);
    let folder = node.folder.canonicalize().expect("the test's folder");
    node.set_env("TIEBEAMD_FILES_FOLDER", &folder.join("cache").display().to_string());
    node.run();
    wait_for_upgrade(&node);
    let is_finished = node.call(&node.admin(), "job_finished", json!([fact("running")]));
    assert_eq!(is_finished, Ok(json!(false)));

    assert_responses_unchanged(&node, "e5d9fc90");
    assert_large_value_is_whole(&node);
    assert_changes_wait_until_they_expire(&node);
    assert_team_sees_its_jobs(&node);
    assert_team_shares_its_schedules(&node);
    assert_team_owns_its_definition(&node);
    assert_permit_checks_the_parameters(&node);
    assert_permit_outlasts_its_issuer(&node);
    assert_consul_keys_keep_their_bytes_and_types(&node);
    assert_overwrite_is_undone(&node);
    assert_old_secret_returns_until_it_expires(&node);
    assert_marks_encrypt(&node);
    assert_schemas_keep_their_rules(&node);
    assert_plain_values_stay_plain(&node);
    assert_locks_is_an_ordinary_value(&node);
    assert_feed_waits_until_it_is_set(&node);
    assert_failed_server_holds_up_the_other(&node);
    assert_running_job_has_ended(&node);
    stop_and_check(&mut node);
}

fn fact(name: &str) -> Value {
    fixture("e5d9fc90/facts.json")[name].take()
}

pub(super) fn recording_time() -> Time {
    time(&fact("begun"))
}

fn user(node: &TestNode, name: &str) -> Login {
    Login::basic(name, &node.password)
}

#[track_caller]
fn set(node: &TestNode, path: &str, value: &Value) {
    node.output("config_set", json!({"path": path, "value": value}));
}

/// Returns a value with hashes in place of its secrets.
fn shown(node: &TestNode, path: &str) -> Value {
    node.output("config_get", json!({"path": path}))
}

fn exists(node: &TestNode, path: &str) -> bool {
    node.exec("config_get", json!({"path": path}))["result_code"] == 0
}

#[track_caller]
fn assert_declined(node: &TestNode, path: &str, value: &Value) {
    let result = node.exec("config_set", json!({"path": path, "value": value}));
    assert_eq!(result["result_name"], "DECLINED", "{path}: {result}");
}

#[track_caller]
fn assert_is_secret(node: &TestNode, path: &str, clear: &str) {
    let hash = shown(node, path);
    assert!(hash["secret"].as_str().is_some_and(|it| it.starts_with("sha256:")), "{path}: {hash}");
    assert_eq!(config(node, path), clear, "{path}");
}

/// A path that has a secret counts as marked, so only an empty one shows its mark.
#[track_caller]
fn assert_is_marked(node: &TestNode, path: &str) {
    node.output("config_delete", json!({"path": path}));
    set(node, path, &json!("another one"));
    assert_is_secret(node, path, "another one");
}

/// It is deleted afterwards, because each change would write it into `cluster.yaml` again.
fn assert_large_value_is_whole(node: &TestNode) {
    for letter in ["a", "b", "c"] {
        assert!(shown(node, &format!("app/large/{letter}")) == letter.repeat(400_000), "{letter}");
    }
    node.output("config_delete", json!({"path": "app/large"}));
}

fn assert_changes_wait_until_they_expire(node: &TestNode) {
    let Some(is_waiting) = still_holds(recording_time(), DAY_US) else { return };
    let waiting = || node.output("cluster_info", json!({}))["unconfirmed"].take();
    let erik = user(node, "erik");
    if is_waiting {
        let names = ["waiting_cart", "waiting_base", "waiting_mark"];
        assert_contains(&waiting(), &json!(names.map(|it| json!({"job": fact(it)}))), "waiting");
        assert_eq!(config(node, "app/shop/cart/code"), "of the second cart");
        output_as(node, &erik, "config_revert", json!({"job_id": fact("waiting_cart")}));
        node.output("config_confirm", json!({"job_id": fact("waiting_base")}));
        node.output("config_revert", json!({"job_id": fact("waiting_mark")}));
    }
    eventually("no change waits", || waiting().as_array().is_none_or(Vec::is_empty));

    let base = [json!({"zone": "north"}), json!({"zone": "south", "racks": 4})];
    assert_eq!(config(node, "app/base"), base[usize::from(is_waiting)]);
    assert_eq!(config(node, "app/shop/cart"), json!({"size": 10, "code": "of the first cart"}));
    assert!(exists(node, "app/shop/coupons") && !exists(node, "app/shop/wishes"));
    assert!(!exists(node, "app/trial"));
    assert_is_marked(node, "app/trial/code");

    // Each definition owns exactly the paths of the version that has stayed.
    let empty = |name| json!({"definition": {"name": name}, "prune": true});
    set(node, "app/shop/wishes", &json!(true));
    output_as(node, &erik, "cluster_apply", empty("cart"));
    node.output("cluster_apply", empty("base"));
    for path in ["app/shop/cart", "app/shop/coupons", "app/base/zone", "app/base/racks"] {
        assert!(!exists(node, path), "{path}");
    }
    assert!(exists(node, "app/shop/wishes"));
}

#[track_caller]
fn assert_only_the_team_sees(node: &TestNode, job: &Value) {
    let info = node.call(&user(node, "erik"), "job_info", json!([job])).expect("a colleague's job");
    assert_eq!(info["user"], "dana", "{info}");
    node.call(&user(node, "bob"), "job_info", json!([job])).expect_err("another team's job");
}

fn assert_team_sees_its_jobs(node: &TestNode) {
    for job in [fact("shared"), fact("deployed")] {
        assert_only_the_team_sees(node, &job);
        eventually("the team's history has the job", || {
            let filter = json!([{"user": "dana", "limit": 100}]);
            let history = node.call(&user(node, "erik"), "job_history", filter).expect("records");
            history.to_string().contains(&job.to_string())
        });
    }
}

fn assert_team_shares_its_schedules(node: &TestNode) {
    let schedules = |name| output_as(node, &user(node, name), "schedule_list", json!({}));
    let expected = json!([{"name": "nightly", "user": "dana", "paused": false},
                          {"name": "tick", "user": "dana", "paused": true}]);
    assert_contains(&schedules("erik"), &expected, "schedules");
    assert_eq!(schedules("bob"), json!([]));

    let resumed = wall_now();
    output_as(node, &user(node, "dana"), "schedule_resume", json!({"name": "tick"}));
    let last = eventually("`tick` has run", || {
        let last = schedules("erik")[1]["last"].take();
        Some(last).filter(|it| it["outcome"] == "ok" && time(&it["due"]) > resumed)
    });
    output_as(node, &user(node, "erik"), "schedule_pause", json!({"name": "tick"}));
    assert_eq!(config(node, "app/shop/ticked"), true);
    assert_only_the_team_sees(node, &last["job"]);
}

fn assert_team_owns_its_definition(node: &TestNode) {
    let erik = user(node, "erik");
    let till = json!({"port": 7000, "code": {"$secret": "code"}});
    let schema = json!({"properties": {"port": {"type": "integer"}, "code": {"secret": true}}});
    let mut definition = json!({"name": "till", "schemas": {"app/shop/till": schema},
                                "values": {"app/shop/till": till, "app/shop/banner": "sale"}});
    let apply = |definition: &Value| {
        output_as(node, &erik, "cluster_apply", json!({"definition": definition, "prune": true}))
    };
    assert_eq!(apply(&definition)["changes"], json!([]));

    // A team may replace only a schema that it has applied itself.
    definition["schemas"]["app/shop/till"]["properties"]["port"]["minimum"] = json!(1024);
    definition["values"] = json!({"app/shop/till": till});
    apply(&definition);
    assert_declined(node, "app/shop/till/port", &json!(80));
    assert_is_secret(node, "app/shop/till/code", "of the till");
    assert!(!exists(node, "app/shop/banner") && exists(node, "app/shop/pool"));
}

fn assert_permit_checks_the_parameters(node: &TestNode) {
    let erik = user(node, "erik");
    let deploy = |service, env| json!({"service": service, "env": env});
    for params in [deploy("chat", "dev"), deploy("shop", "prod")] {
        assert_refused(node, &erik, "ship_deploy", params, ErrorCode::Forbidden);
    }
    let plugin = node.output("plugin_info", json!({"plugin_name": "ship"}));
    if plugin.to_string().contains("without Landlock") {
        not_run("the recorded plug-in", "it needs root or Landlock");
        return;
    }
    let deployed = output_as(node, &erik, "ship_deploy", deploy("shop", "staging"));
    assert_eq!(deployed["11"]["output"], "shop is in staging\n", "{deployed}");
}

fn assert_permit_outlasts_its_issuer(node: &TestNode) {
    assert!(!exists(node, "users/carol"));
    let bob = user(node, "bob");
    let port = |service| json!({"path": format!("app/services/{service}/port"), "value": 443});
    output_as(node, &bob, "config_set", port("wiki"));
    assert_refused(node, &bob, "config_set", port("chat"), ErrorCode::Forbidden);
    node.output("permit_revoke", json!({"by": "carol"}));
    assert_refused(node, &bob, "config_set", port("wiki"), ErrorCode::Forbidden);
}

/// Calls Consul's API for a key, and returns the status and the body.
fn consul(node: &TestNode, method: &str, key: &str, body: &str) -> (u16, String) {
    let token = fact("admin_token");
    let headers = [("X-Consul-Token", token.as_str().expect("a token"))];
    let path = format!("/v1/kv/{key}");
    let reply = node.connect().request(method, &path, &Login::None, &headers, body.as_bytes());
    let reply = reply.expect("an answer");
    (reply.status, reply.text())
}

fn assert_consul_keys_keep_their_bytes_and_types(node: &TestNode) {
    let get = |key: &str| consul(node, "GET", &format!("kv/{key}?raw"), "");
    for (key, old, new, stored) in [
        ("text", "hello again", "bye", json!("bye")),
        ("number", "8443", "443", json!("443")),
        ("json", r#"{"a": [1, 2]}"#, "[3]", json!("[3]")),
        ("workers", "8", "16", json!(16)),
    ] {
        assert_eq!(get(key), (200, old.to_owned()), "{key}");
        assert_eq!(consul(node, "PUT", &format!("kv/{key}"), new).0, 200, "{key}");
        assert_eq!(config(node, &format!("app/kv/{key}")), stored);
    }
    assert_eq!([get("old/a").0, get("older").0], [404; 2]);
    node.output("config_undo", json!({"revision": fact("keys_deleted"), "strict": true}));
    assert_eq!([get("old/a").1, get("older").1], ["1", "2"]);
}

/// The diff of an overwrite is not in its log entry: `State::apply` computes it.
fn assert_overwrite_is_undone(node: &TestNode) {
    node.output("config_undo", json!({"revision": fact("overwritten"), "strict": true}));
    assert_eq!(config(node, "app/counter"), 1);
}

fn assert_old_secret_returns_until_it_expires(node: &TestNode) {
    node.exec("config_undo", json!({"revision": fact("forgotten")}));
    assert_is_secret(node, "app/leaked/code", "the new one");

    let Some(is_kept) = still_holds(recording_time(), 30 * DAY_US) else { return };
    let result = node.exec("config_undo", json!({"revision": fact("deleted")}));
    assert_eq!(exists(node, "app/gone/code"), is_kept, "{result}");
    if is_kept {
        assert_is_secret(node, "app/gone/code", "of what is gone");
    }
}

/// None of these names looks like a secret, as the unmarked neighbours show.
fn assert_marks_encrypt(node: &TestNode) {
    for (path, clear) in [
        ("app/services/mail/seed", "the seed of mail"),
        ("app/services/mail/code", "of mail"),
        ("app/services/chat/code", "of chat"),
        ("app/services/wiki/code", "of wiki"),
        ("app/db/main/code", "of db"),
    ] {
        assert_is_secret(node, path, clear);
        assert_is_marked(node, path);
    }
    assert_is_marked(node, "app/gone/code");
    assert_is_marked(node, "app/services/new/seed");
    for path in ["app/services/new/code", "app/services/chat/seed", "app/db/other/code"] {
        set(node, path, &json!("in clear"));
        assert_eq!(shown(node, path), "in clear", "{path}");
    }
}

fn assert_schemas_keep_their_rules(node: &TestNode) {
    for service in ["mail", "chat", "wiki", "new"] {
        assert_declined(node, &format!("app/services/{service}/port"), &json!("many"));
    }
    assert_declined(node, "app/services/mail/port", &json!(2525));
    assert_declined(node, "app/db/third", &json!(3));
    assert_declined(node, "app/contact", &json!("no address"));
    set(node, "app/contact", &json!("dev@example.org"));

    // A mark outlasts the schemas, and `secret: false` removes it from all that have it.
    for path in ["app/services", "app/services/mail", "app/db"] {
        node.output("config_schema_set", json!({"path": path, "schema": null}));
    }
    assert_is_marked(node, "app/services/chat/code");
    for path in ["app/services/mail/code", "app/db/main/code"] {
        assert_is_marked(node, path);
        node.output("config_delete", json!({"path": path}));
        node.output("config_schema_set", json!({"path": path, "schema": {"secret": false}}));
        set(node, path, &json!("in clear"));
        assert_eq!(shown(node, path), "in clear", "{path}");
    }
}

fn assert_plain_values_stay_plain(node: &TestNode) {
    let mut env = shown(node, "app/helm/env");
    env[0]["value"] = json!("debug");
    for (key, value) in [("env", env), ("page_token", json!("page-8"))] {
        let elsewhere = json!({"path": format!("app/chart/{key}"), "value": value});
        assert_refused(node, &node.admin(), "config_set", elsewhere, ErrorCode::InvalidParameter);
        let path = format!("app/helm/{key}");
        set(node, &path, &value);
        assert_eq!(shown(node, &path), value);
    }
}

fn assert_locks_is_an_ordinary_value(node: &TestNode) {
    assert_eq!(consul(node, "GET", "locks/gate/holder?raw", ""), (200, "dana".to_owned()));
    set(node, "app/locks/door", &json!("shut"));
    let deleted = node.exec("config_delete", json!({"path": "app/locks"}));
    assert!(!exists(node, "app/locks"), "{deleted}");
    node.output("config_undo", json!({"revision": deleted["result_revision"], "strict": true}));
    assert_eq!(config(node, "app/locks"), json!({"door": "shut", "gate": {"holder": "dana"}}));
}

/// The feed selects only `config_change`, of which one ran during the pause.
fn assert_feed_waits_until_it_is_set(node: &TestNode) {
    let file = node.data.join("feeds/audit.jsonl");
    let feeds = node.output("feed_list", json!({}));
    assert!(feeds[0]["error"].is_string() && !file.exists(), "{feeds}");
    node.output("feed_set", json!({"name": "audit"}));
    let message: Value = eventually("the feed sends what has waited", || {
        serde_json::from_str(fs::read_to_string(&file).ok()?.lines().next()?).ok()
    });
    assert_eq!(message["data"]["job"], fact("unsent"), "{message}");
}

/// A recorded server with a running `tiebeam render --watch`.
struct Server {
    watcher: Child,
    file: PathBuf,
}

impl Server {
    fn start(node: &TestNode, servers: &Path, host: &str) -> Server {
        let folder = servers.join(host);
        adopt_server(&folder, &format!("{RENDERED}/{host}"));
        let token = fact("servers_token");
        fs::write(folder.join("token"), token.as_str().expect("a token")).expect("a new file");
        let line = format!("render shop.yaml --watch --state state --var name={host}");
        let log = fs::File::create(node.folder.join(format!("{host}.log"))).expect("a new file");
        let mut client = client_on_server(node, &folder, &line);
        client.env("TIEBEAM_TOKEN_FILE", "token");
        let watcher = client.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn();
        Server { watcher: watcher.expect("it can be started"), file: folder.join("shop.conf") }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.watcher.kill();
        let _ = self.watcher.wait();
    }
}

/// The failure of a watcher that has just started holds up nobody. So this needs the failure in
/// the state of `web1`, which counts only with the recorded values and request for another try.
fn assert_failed_server_holds_up_the_other(node: &TestNode) {
    let revert = node.final_record(&fact("revert"));
    assert_eq!(revert["parameters"]["job_id"], fact("reverted"), "{revert}");

    let folder = unpack(&fixture_path("e5d9fc90/render.tar.zst"), node, "render");
    let rows = || node.output("template_servers", json!({}));
    let web1 = Server::start(node, &folder, "web1");
    eventually("web1 reports", || rows()[0]["host"] == "web1");
    let web2 = Server::start(node, &folder, "web2");
    let row = eventually("web2 is held up", || {
        rows().as_array()?.iter().find(|it| it["held_up_by"] == "web1").cloned()
    });
    assert_contains(&row, &json!({"host": "web2", "state": "behind"}), "web2");
    assert_eq!(read(&web2.file), "listen 8080\n");

    let corrected = json!({"path": "app/shop/web/port", "value": 443});
    output_as(node, &user(node, "erik"), "config_set", corrected);
    eventually("both have the file", || {
        [&web1, &web2].iter().all(|it| read(&it.file) == "listen 443\n")
    });
    eventually("both are current", || {
        let rows = rows();
        rows[0]["state"] == "current" && rows[1]["state"] == "current"
    });
}

/// The changes of this test have passed the awaited revision.
fn assert_running_job_has_ended(node: &TestNode) {
    let record = node.final_record(&fact("running"));
    assert_eq!(record["parameters"]["revision"], fact("awaited"), "{record}");
    assert_eq!(record["outcome"], "ok", "{record}");
}
