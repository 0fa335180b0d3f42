//! The current daemon opens a data directory of release 9cf14916, and everything in it still works.
//!
//! That release's `tiebeamd` wrote `tests/fixtures/9cf14916/n11.tar.zst` as a cluster of one, at
//! feature level 20. The keys and tokens in it belong to nobody. Both its log and its newest
//! snapshot hold:
//!
//! | kind | content |
//! |---|---|
//! | users | `4711` and a long name in `ops`; deploy and review without a password |
//! | sign-on | settings of LDAP and OIDC; jane.doe and the locked john.doe from the directory |
//! | tokens | `ci` and `revoked` of deploy, `review`, and jane.doe's `directory` in `tokens.json` |
//! | permits | `bytes_max` on `app/web`; reading the definition; `device_reboot/network` |
//! | leaver | a permit and the schedule `inherited`, which admin took over from carol |
//! | definition | an applied one with two secrets, and the plan of one that has a permit |
//! | devices | `m1`, and `m2` with a strict hold; an image with `needs.versions` |
//! | bucket | `docs`, whose file was written with `If-None-Match` and with `If-Match` |
//! | plug-in | `notes`, whose parameters have `default` and `choices` |
//! | template | the strict `web` with Ansible's filters, rolled out and reverted |
//! | database | the stopped `shop` with `locale`, `access`, `monitoring` and a further library |
//! | schedules | `tick` with `0/15`; `later`, which was added as paused |
//!
//! Its history has access records with tokens and a path. `answers.json` has calls with that
//! release's answers. The database's files are not in the fixture, and no server listens at the
//! loopback addresses of the directory, the provider and the devices.
//!
//! No token or permit expires, and the CA is valid until December 2046.
//! The node's address is fixed, so this file has only one test.

use super::released_data::{
    assert_contains, assert_refused, assert_responses_unchanged, fixture, output_as, recorded_node,
    stop_and_check, wait_for_upgrade,
};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::fs;
use tiebeam_proto::ErrorCode;
use tiebeam_testkit::eventually;
use tiebeam_tests::node::read;
use tiebeam_tests::os_user::command_user;
use tiebeam_tests::prerequisites::not_run;
use tiebeam_tests::{Login, Options, TestNode};

/// The folder of the recorded template's file. The test writes nothing there.
const RENDERED: &str = "/tmp";
const RENDERED_NAME: &str = "tiebeam-9cf14916-n11.conf";
const LONG_NAME: &str = "a.person.with.a.long.name@department.of.examples.example.org";

#[test]
fn a_data_directory_of_9cf14916_opens_and_works() {
    let options = Options::default()
        .set("exec.enabled", "true")
        .set("exec.plugins", "notes")
        .set("exec.allow", "/bin/true")
        .set("exec.users", &command_user());
    let mut node = recorded_node("9cf14916/n11", options);
    let folder = node.folder.canonicalize().expect("the test's folder").display().to_string();
    node.set_env("TIEBEAMD_FILES_FOLDER", &format!("{folder}/cache"));
    node.run();
    wait_for_upgrade(&node);

    assert_responses_unchanged(&node, "9cf14916");
    assert_access_records_intact(&node);
    assert_logins_work(&node);
    assert_permit_limits_bytes(&node);
    assert_definition_unchanged(&node);
    assert_strict_hold_stays(&node);
    assert_conditional_upload_works(&node);
    assert_template_renders(&node, &folder);
    assert_template_rolls_out(&node, &folder);
    assert_schedules_run(&node);
    let plugin = node.output("plugin_info", json!({"plugin_name": "notes"}));
    if plugin.to_string().contains("without Landlock") {
        not_run("the recorded plug-in", "it needs root or Landlock");
    } else {
        assert_plugin_runs(&node);
    }
    assert_users_end_with_their_directory(&node);
    stop_and_check(&mut node);
}

fn token(name: &str) -> Login {
    Login::Bearer(fixture("9cf14916/tokens.json")[name].as_str().expect("a token").to_owned())
}

fn staff_number() -> Login {
    Login::basic("4711", "4711-has-a-password")
}

fn config(node: &TestNode, path: &str) -> Value {
    node.output("config_get", json!({"path": path}))
}

/// None of these users may read the metrics, so 403 shows that the login itself was accepted.
fn login_status(node: &TestNode, login: &Login) -> u16 {
    node.get(login, "/metrics").status
}

fn assert_access_records_intact(node: &TestNode) {
    let page = node.call(&node.admin(), "history_export", json!([{}])).expect("a page");
    let lines = page["lines"].as_str().expect("lines").lines();
    let lines: Vec<Value> = lines.map(|line| serde_json::from_str(line).expect("JSON")).collect();
    for (index, record) in [
        (23, json!({"audit": "denied", "user": "deploy", "token": "ci", "path": "app/shop"})),
        (24, json!({"audit": "login_failed", "user": "deploy", "token": "revoked"})),
    ] {
        let line = lines.iter().find(|line| line["index"] == index).expect("a recorded line");
        assert_contains(line, &json!({"type": "access", "record": record}), "history_export");
    }
}

fn assert_logins_work(node: &TestNode) {
    for (who, login, status) in [
        ("a name of digits", staff_number(), 403),
        ("a long name", Login::basic(LONG_NAME, "long-has-a-password"), 403),
        ("the token of a directory's user", token("directory"), 403),
        ("a revoked token", token("revoked"), 401),
        // The node asks the recorded directory, which does not run.
        ("a directory's user", Login::basic("jane.doe", "password-in-the-directory"), 503),
    ] {
        assert_eq!(login_status(node, &login), status, "{who}");
    }
}

/// The permit's issuer was deleted, so it works only because it was taken over.
fn assert_permit_limits_bytes(node: &TestNode) {
    let ci = token("ci");
    assert_eq!(output_as(node, &ci, "config_get", json!({"path": "app/web/port"})), 8080);
    assert_refused(node, &ci, "config_get", json!({"path": "app/shop"}), ErrorCode::Forbidden);
    let large = json!({"path": "app/web/large", "value": "x".repeat(200)});
    let result = node.exec_as(&ci, "config_set", large);
    assert_eq!(result["result_name"], "DECLINED", "{result}");
    assert!(result["result_desc"].to_string().contains("bytes_max"), "{result}");
}

/// A given secret is no change only if it equals the recorded one.
fn assert_definition_unchanged(node: &TestNode) {
    let review = token("review");
    let definition = output_as(node, &review, "cluster_export", json!({}));
    let diff = output_as(node, &review, "cluster_diff", json!({"definition": definition}));
    assert_eq!(diff["changes"], json!([]));
    let secrets = json!({
        "app/shop/password": "the-password-of-the-shop",
        "credentials/bmc/secret": "the-password-of-the-bmc",
    });
    let params = json!({"definition": definition, "secrets": secrets});
    assert_eq!(node.output("cluster_apply", params)["changes"], json!([]));
}

/// Only a strict hold stops the user who made it.
fn assert_strict_hold_stays(node: &TestNode) {
    let dry_run = json!({"params": {"devices": ["m2"], "to": "off"}, "dry_run": true});
    let result = node.call(&node.admin(), "job_exec", json!(["device_power", dry_run]));
    let line = result.expect("a dry run")["result_output"]["m2"].to_string();
    assert!(line.contains("declined") && line.contains("on loan"), "{line}");
}

fn assert_conditional_upload_works(node: &TestNode) {
    let path = "/files/docs/note";
    let recorded = node.get(&Login::None, path);
    assert_eq!(recorded.text(), "second\n");
    let headers = [("If-Match", recorded.header("etag").expect("an ETag"))];
    for status in [200, 412] {
        let reply = node.connect().request("PUT", path, &node.admin(), &headers, b"third\n");
        assert_eq!(reply.expect("a reply").status, status);
    }
}

/// The rendered file is not in the fixture, so a node that reads its own record reports drift.
/// Its folder is allowed only after the start, because the node would write it otherwise.
fn assert_template_renders(node: &TestNode, folder: &str) {
    eventually("the node misses the file", || {
        node.output("template_list", json!({}))[0]["drift"].to_string().contains(RENDERED_NAME)
    });
    let file = node.data.join("tiebeamd.yaml");
    let settings = format!("{}\nfiles: {{allow: [{RENDERED}, {folder:?}]}}\n", read(&file));
    fs::write(&file, settings).expect("a file of the node");
    node.signal(Signal::SIGHUP);
    let dry_run = json!({"params": {"name": "web", "force": true}, "dry_run": true});
    let result = eventually("the node allows the file", || {
        let result = node.call(&node.admin(), "job_exec", json!(["template_apply", dry_run]));
        result.ok().filter(|result| result["result_code"] == 0)
    });
    let diff = result["result_output"]["11"]["diff"].as_str().expect("a diff");
    assert!(diff.contains(&format!("+{}", rendered_text(8080))), "{diff}");
}

/// Ansible's `bool` takes the recorded `off` as false.
fn rendered_text(port: u16) -> String {
    format!("n11 listens on {port}, tls False, peers [\"a\", \"b\"]\n")
}

/// A template's paths are absolute, so the recorded one moves into the test's folder first.
fn assert_template_rolls_out(node: &TestNode, folder: &str) {
    let moved = config(node, "templates/web").to_string().replace(RENDERED, folder);
    let mut moved: Value = serde_json::from_str(&moved).expect("JSON");
    moved["name"] = json!("web");
    node.output("template_set", moved);
    let port = json!({"path": "app/web/port", "value": 443});
    let change = node.exec_as(&token("ci"), "config_set", port);
    assert_eq!(change["result_code"], 0, "{change}");
    node.output("template_wait", json!({"job_id": change["result_jobid"]}));
    let text = fs::read_to_string(format!("{folder}/{RENDERED_NAME}")).expect("a rendered file");
    assert_eq!(text, rendered_text(443));
}

fn assert_schedules_run(node: &TestNode) {
    eventually("the overdue schedule runs", || config(node, "app")["ticked"] == true);
    assert_eq!(config(node, "app").get("resumed"), None);
    node.output("schedule_resume", json!({"name": "later"}));
    eventually("the resumed schedule runs", || config(node, "app")["resumed"] == true);
    node.output("schedule_pause", json!({"name": "later"}));
}

fn assert_plugin_runs(node: &TestNode) {
    let user = staff_number();
    let greet = |params| output_as(node, &user, "notes_hello", params);
    assert_eq!(greet(json!({})), "hello, 2 times\n");
    assert_eq!(greet(json!({"greeting": "goodbye"})), "goodbye, 2 times\n");
    let other = json!({"greeting": "other"});
    assert_refused(node, &user, "notes_hello", other, ErrorCode::InvalidParameter);
}

fn assert_users_end_with_their_directory(node: &TestNode) {
    node.output("user_modify", json!({"username": "john.doe", "login_enabled": true}));
    assert_eq!(config(node, "users/john.doe").get("locked"), None);
    node.output("user_ldap_remove", json!({}));
    assert_eq!(login_status(node, &token("directory")), 401);
    assert_eq!(login_status(node, &staff_number()), 403);
}
