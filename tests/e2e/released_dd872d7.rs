//! The current daemon opens a data directory of release dd872d7, and everything in it still works.
//!
//! That release's `tiebeamd` wrote `tests/fixtures/dd872d7/n11.tar.zst` as a cluster of one. The
//! keys and tokens in it belong to nobody. Both its log and its newest snapshot hold:
//!
//! | kind | content |
//! |---|---|
//! | users | alice in `exaadm`, `bob@example.org` in `ops`, deploy without a password |
//! | tokens | `laptop` of alice; `ci` and `revoked` of deploy. `tokens.json` has their texts |
//! | permits | deploy may change and reveal `app/web`; `ops` may read it; a revoked one |
//! | buckets | the public `docs`; the private `models`, with a replaced and a deleted file |
//! | plug-in | `notes` in version 2, and the archive of version 1 |
//! | template | `web`, rolled out twice, with a secret in one of its two files |
//! | schedules | `tick`, each minute; the paused `nightly` and `sign`, which has a secret |
//! | checkpoints | several, and the feed `signed` for them. `checkpoint.json` is an early one |
//!
//! `answers.json` has calls with that release's answers.
//!
//! No token or permit expires, and the CA is valid until December 2046.
//! The node's address is fixed, so this file has only one test.

use super::released_data::{
    assert_contains, assert_responses_unchanged, fixture, fixture_path, output_as, recorded_node,
    stop_and_check, wait_for_upgrade,
};
use serde_json::{Value, json};
use std::fs;
use tiebeam_proto::ErrorCode;
use tiebeam_testkit::eventually;
use tiebeam_tests::node::read;
use tiebeam_tests::os_user::command_user;
use tiebeam_tests::prerequisites::not_run;
use tiebeam_tests::program::command;
use tiebeam_tests::{Login, Options, TestNode, client_program, run};

/// The folder of the recorded template's files. The test writes nothing there.
const RENDERED: &str = "/tmp";

#[test]
fn a_data_directory_of_dd872d7_opens_and_works() {
    let options = Options::default()
        .set("exec.enabled", "true")
        .set("exec.plugins", "notes")
        .set("exec.allow", "/bin/true")
        .set("exec.users", &command_user());
    let mut node = recorded_node("dd872d7/n11", options);
    let folder = node.folder.canonicalize().expect("the test's folder").display().to_string();
    node.set_env("TIEBEAMD_FILES_FOLDER", &format!("{folder}/cache"));
    node.run();
    wait_for_upgrade(&node);

    assert_responses_unchanged(&node, "dd872d7");
    assert_tokens_work(&node);
    assert_permits_work(&node);
    assert_files_intact(&node);
    assert_bucket_logins_work(&node);
    assert_template_renders(&node, &folder);
    assert_template_rolls_out(&node, &folder);
    eventually("the overdue schedule runs", || config(&node, "app")["ticked"] == true);
    let plugin = node.output("plugin_info", json!({"plugin_name": "notes"}));
    if plugin.to_string().contains("without Landlock") {
        not_run("the recorded plug-in", "it needs root or Landlock");
    } else {
        assert_plugin_runs(&node);
        assert_paused_schedule_resumes(&node);
    }
    assert_trust_passes_on(&node);
    stop_and_check(&mut node);
}

fn token(name: &str) -> Login {
    Login::Bearer(fixture("dd872d7/tokens.json")[name].as_str().expect("a token").to_owned())
}

fn bob() -> Login {
    Login::basic("bob@example.org", "bob-has-a-password")
}

fn config(node: &TestNode, path: &str) -> Value {
    node.output("config_get", json!({"path": path}))
}

fn assert_tokens_work(node: &TestNode) {
    let status = |name| node.get(&token(name), "/metrics").status;
    assert_eq!(["laptop", "ci", "revoked"].map(status), [200, 403, 401]);
    node.output("token_revoke", json!({"username": "alice", "name": "laptop"}));
    assert_eq!(status("laptop"), 401);
}

fn assert_permits_work(node: &TestNode) {
    let reveal = json!({"path": "app/web/key", "reveal": true});
    assert_eq!(output_as(node, &token("ci"), "config_get", reveal.clone()), "the-key-of-the-site");
    assert_eq!(output_as(node, &bob(), "config_get", json!({"path": "app/web/port"})), 8080);
    for (login, job, params) in [
        (token("ci"), "config_get", json!({"path": "app/notes"})),
        (bob(), "config_get", reveal),
        (bob(), "config_set", json!({"path": "app/web/port", "value": 1})),
    ] {
        let answer = node.call(&login, "job_exec", json!([job, {"params": params}]));
        let error = answer.expect_err("no permit covers the call");
        assert_eq!(error["code"], ErrorCode::Forbidden.number(), "{params}: {error}");
    }
}

fn assert_files_intact(node: &TestNode) {
    let reader = Login::basic("r", "read-password");
    for (login, path, content) in [
        (&reader, "models/v1/model.bin", Vec::from_iter(0..=u8::MAX).repeat(1024)),
        (&reader, "models/empty", Vec::new()),
        (&Login::None, "docs/größe.txt", "Größe\n".into()),
        (&Login::None, "docs/late.txt", "after the snapshot\n".into()),
    ] {
        let reply = node.get(login, &format!("/files/{}", path.replace("öß", "%C3%B6%C3%9F")));
        assert_eq!(reply.status, 200, "{path}");
        assert!(reply.body == content, "{path} has other bytes");
        let copy = node.folder.join("cache/buckets").join(path);
        eventually(path, || fs::read(&copy).is_ok_and(|copied| copied == content));
    }
    assert_eq!(node.get(&reader, "/files/models/deleted").status, 404);
}

fn assert_bucket_logins_work(node: &TestNode) {
    let path = "/files/models/new";
    let put = |login| node.connect().request("PUT", path, &login, &[], b"new").expect("a reply");
    assert_eq!(put(Login::basic("r", "read-password")).status, 403);
    assert_eq!(put(Login::basic("w", "write-password")).status, 200);
    assert_eq!(node.get(&Login::None, path).status, 401);
    assert_eq!(node.get(&node.admin(), path).text(), "new");
}

/// The rendered files are not in the fixture, so a node that reads its own record reports drift.
/// Their folder is allowed only after the start, because the node would write them otherwise.
fn assert_template_renders(node: &TestNode, folder: &str) {
    eventually("the node misses the files", || {
        let drift = node.output("template_list", json!({}))[0]["drift"].to_string();
        drift.contains("tiebeam-dd872d7-n11.conf") && drift.contains("tiebeam-dd872d7-n11.key")
    });
    let dry_run = json!({"params": {"name": "web", "force": true}, "dry_run": true});
    let file = node.data.join("tiebeamd.yaml");
    let settings = tiebeam_tests::node::read(&file);
    std::fs::write(&file, format!("{settings}\nfiles: {{allow: [{RENDERED}, {folder:?}]}}\n"))
        .expect("a file of the node");
    node.signal(nix::sys::signal::Signal::SIGHUP);
    let result = eventually("the node allows the files", || {
        let result = node.call(&node.admin(), "job_exec", json!(["template_apply", dry_run]));
        result.ok().filter(|result| result["result_code"] == 0)
    });
    assert!(result["result_output"].to_string().contains("+n11 listens on 8080"), "{result}");
}

/// A template's paths are absolute, so the recorded one moves into the test's folder first.
fn assert_template_rolls_out(node: &TestNode, folder: &str) {
    let moved = config(node, "templates/web").to_string().replace(RENDERED, folder);
    let mut moved: Value = serde_json::from_str(&moved).expect("JSON");
    moved["name"] = json!("web");
    node.output("template_set", moved);
    output_as(node, &token("ci"), "config_set", json!({"path": "app/web/port", "value": 443}));
    for (ending, text) in [("conf", "n11 listens on 443\n"), ("key", "the-key-of-the-site\n")] {
        let file = format!("{folder}/tiebeam-dd872d7-n11.{ending}");
        eventually(&file, || fs::read_to_string(&file).is_ok_and(|found| found == text));
    }
    let again = node.output("template_apply", json!({"name": "web"}));
    assert_contains(&again, &json!({"11": {"result": "unchanged"}}), "template_apply");
}

fn assert_plugin_runs(node: &TestNode) {
    let greet = || output_as(node, &bob(), "notes_hello", json!({"who": "bob"}));
    assert_eq!(greet(), "hello bob, from version 2");
    node.output("plugin_add", json!({"file": "notes-1.tar"}));
    assert_eq!(greet(), "hello bob, from version 1");
}

/// The plug-in signs only if it gets the schedule's secret and its own, both decrypted.
fn assert_paused_schedule_resumes(node: &TestNode) {
    assert_eq!(config(node, "app/notes").get("signed"), None);
    node.output("schedule_resume", json!({"name": "sign"}));
    eventually("the resumed schedule runs", || config(node, "app/notes")["signed"] == true);
    node.output("schedule_pause", json!({"name": "sign"}));
}

/// A checkpoint that a user kept from the release vouches for one that this build signs.
fn assert_trust_passes_on(node: &TestNode) {
    let newest = node.output("history_checkpoint", json!({}))["checkpoint"].take();
    let index = newest["index"].as_u64().expect("an index");
    let mut verify = command(client_program(), &["--json", "verify", "--known"]);
    verify.arg(fixture_path("dd872d7/checkpoint.json")).arg(node.data.join("jobs"));
    eventually("the job files verify up to the new checkpoint", || {
        let report: Value = serde_json::from_str(&run(&mut verify, "").out).unwrap_or_default();
        report["verified"] == true && report["signed_to"].as_u64() >= Some(index)
    });
    let link = newest["link"].as_str().expect("a link");
    eventually("the feed gets the checkpoint", || {
        read(&node.data.join("feeds/signed.jsonl")).contains(link)
    });
}
