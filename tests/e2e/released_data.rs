//! Replays data directories of released versions. Applying an old log must produce the same State
//! as when the log was written.
//!
//! `tests/fixtures/v1` was written by the version that its `states.json` names. It contains the
//! data directories of two nodes and the State digest at every tenth index. Each version adds its
//! own fixture with
//!
//! ```text
//! TIEBEAM_RECORD=tests/fixtures/v2 cargo test -p tiebeam-tests --test all -- --ignored record_a
//! ```
//!
//! and never changes an old one. The keys in the fixtures are for tests only.

use super::evidence::verify;
use crate::e2e::incidents::{
    IncidentRng, KillOnDropCluster, job_id, node_name, options, wait_for_facts, what_happened,
};
use serde_json::{Value, json};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use tiebeam_core::replicated_state::FEATURE_LEVEL;
use tiebeam_proto::time::Time;
use tiebeam_proto::{ErrorCode, chain};
use tiebeam_testkit::eventually;
use tiebeam_tests::cluster::TestCluster;
use tiebeam_tests::failover::consistency;
use tiebeam_tests::node::read;
use tiebeam_tests::program::{client_program, command, tiebeamd_command};
use tiebeam_tests::{Login, Options, TestNode, Wire, run};
use tiebeamd::local::node_identity::NodeIdentity;
use tiebeamd::local::wall_clock::wall_now;
use tiebeamd::program::offline_state::OfflineRaftStorage;

/// Longer than a recording took, and than a test can take.
pub const HOUR_US: i64 = 3_600_000_000;
pub const DAY_US: i64 = 24 * HOUR_US;
/// Number of log entries between two compared State digests.
const DIGEST_INTERVAL: usize = 10;
/// Size limit of a compressed data directory.
const BYTES_MAX: u64 = 300 << 10;
/// Entries of a data directory that the daemon regenerates.
const PROJECTIONS: [&str; 5] = ["index", "jobs", "config", "tiebeam.sock", "reserve"];

/// Returns the State digest at every tenth available log index and at the last one.
fn state_digests(data: &Path) -> Value {
    let stored = OfflineRaftStorage::read(data).expect("snapshots and log");
    let own = NodeIdentity::read(data).expect("an identity").raft_id();
    let last = stored.replay_committed(own).expect("a State").state.applied;
    // The log of a restored cluster begins at 1,000,000,000.
    let floor = stored.log().floor.index;
    let first = 1 + floor.saturating_sub(1) / DIGEST_INTERVAL as u64 * DIGEST_INTERVAL as u64;
    let indices = (first..last).step_by(DIGEST_INTERVAL).chain([last]);
    let at = |index| {
        let state = stored.replay_committed_to(index, own).ok()?.state;
        Some((index.to_string(), json!(chain::to_text(&state.state_digest()))))
    };
    indices.filter_map(at).collect::<serde_json::Map<_, _>>().into()
}

/// Unpacks a recorded data directory into the folder of `owner`, which removes it on drop.
pub fn unpack(packed: &Path, owner: &TestNode, name: &str) -> PathBuf {
    let data = owner.folder.join(name);
    std::fs::create_dir(&data).expect("a new folder");
    std::fs::set_permissions(&data, PermissionsExt::from_mode(0o700)).expect("it is ours");
    let tar = zstd::decode_all(std::fs::File::open(packed).expect("a recorded folder"));
    let file = owner.folder.join("recorded.tar");
    std::fs::write(&file, tar.expect("it is zstd")).expect("a file of the test");
    let mut tar = Command::new("tar");
    tar.args(["-x", "-p", "--no-same-owner", "-f"]).arg(&file).arg("-C").arg(&data);
    run(&mut tar, "").ok();
    data
}

#[test]
fn every_recorded_folder_replays_to_the_same_states() {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures");
    let versions = std::fs::read_dir(fixtures).expect("fixtures").map(|one| one.expect("one"));
    let owner = TestNode::init(Options::default());
    let mut folders = 0;
    for version in versions.filter(|one| one.path().join("states.json").exists()) {
        let expected = std::fs::read_to_string(version.path().join("states.json"));
        let expected: Value = serde_json::from_str(&expected.expect("states")).expect("JSON");
        for (node, then) in expected["states"].as_object().expect("nodes") {
            let packed = version.path().join(format!("{node}.tar.zst"));
            let name = format!("{}-{node}", version.file_name().display());
            assert!(std::fs::metadata(&packed).expect("a file").len() < BYTES_MAX, "{name}");
            assert_replay_matches(&unpack(&packed, &owner, &name), then, &name);
            folders += 1;
        }
    }
    assert!(folders >= 9);
}

#[track_caller]
fn assert_replay_matches(data: &Path, then: &Value, name: &str) {
    let now = state_digests(data);
    let then = then.as_object().expect("states");
    assert!(then.len() > 2, "{name}: only {} states", then.len());
    for (index, digest) in then {
        assert_eq!(now.get(index), Some(digest), "{name}: State at {index}");
    }
    let mut check = tiebeamd_command();
    let ended = run(check.arg("check").arg("--data").arg(data), "");
    assert_eq!(ended.code, 0, "{name}: {}{}", ended.out, ended.err);
}

/// Returns a node with a data directory from `tests/fixtures`, at its recorded address.
pub fn recorded_node(name: &str, options: Options) -> TestNode {
    let mut node = TestNode::init(options);
    let packed = fixture_path(&format!("{name}.tar.zst"));
    node.data = unpack(&packed, &node, "released");
    node.ca_file = node.data.join("keys/ca.crt");
    let settings = read(&node.data.join("tiebeamd.yaml"));
    let listen = settings.lines().find_map(|line| line.strip_prefix("listen: "));
    node.address = listen.and_then(|text| text.trim_matches('"').parse().ok()).expect("an address");
    node
}

pub fn fixture_path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures").join(name)
}

pub fn fixture(name: &str) -> Value {
    serde_json::from_str(&read(&fixture_path(name))).expect("JSON")
}

pub fn time(text: &Value) -> Time {
    Time::parse(text.as_str().expect("a text")).expect("a time")
}

/// Whether something that was recorded for this long still holds. `None` around its expiry.
pub fn still_holds(recorded: Time, length_us: i64) -> Option<bool> {
    let left_us = recorded.0 + length_us - wall_now().0;
    (left_us.abs() > HOUR_US).then_some(left_us > 0)
}

/// Returns a value with its secrets in clear.
pub fn config(node: &TestNode, path: &str) -> Value {
    node.output("config_get", json!({"path": path, "reveal": true}))
}

#[track_caller]
pub fn output_as(node: &TestNode, login: &Login, job: &str, params: Value) -> Value {
    let mut result = node.exec_as(login, job, params);
    assert_eq!(result["result_code"], 0, "{job}: {result}");
    result["result_output"].take()
}

#[track_caller]
pub fn assert_refused(node: &TestNode, login: &Login, job: &str, params: Value, code: ErrorCode) {
    let answer = node.call(login, "job_exec", json!([job, {"params": params}]));
    let error = answer.expect_err("the call makes no job");
    assert_eq!(error["code"], code.number(), "{job}: {error}");
}

/// Adapts the files of `tiebeam render` that were recorded in the folder `recorded`. They have
/// absolute paths and root as the owner, so both become those of the test.
pub fn adopt_server(server: &Path, recorded: &str) {
    let owner = server.join("shop.conf").metadata().expect("the rendered file");
    for name in ["shop.yaml", "state/templates/shop/record.json"] {
        let moved = read(&server.join(name))
            .replace(recorded, &server.display().to_string())
            .replace("\"uid\":0", &format!("\"uid\":{}", owner.uid()))
            .replace("\"gid\":0", &format!("\"gid\":{}", owner.gid()));
        std::fs::write(server.join(name), moved).expect("a file of the test");
    }
}

/// Returns `tiebeam` in the server's folder, without a login. No word of the line has a space.
pub fn client_on_server(node: &TestNode, server: &Path, line: &str) -> Command {
    let mut client = command(client_program(), &Vec::from_iter(line.split(' ')));
    client.current_dir(server).env("HOME", server).env("XDG_CONFIG_HOME", server);
    client.env("TIEBEAM_URL", format!("https://{}", node.address));
    client.env("TIEBEAM_CA", &node.ca_file);
    client
}

/// A recorded certificate may have expired, and the node renews it only once there is a master.
fn wait_for_certificate(node: &TestNode) {
    eventually("the node has a valid certificate", || {
        Wire::tls(node.address, &node.ca_file, None).ok()
    });
}

/// Waits until a recorded cluster of one serves clients at this build's feature level.
pub fn wait_for_upgrade(node: &TestNode) {
    wait_for_certificate(node);
    eventually("the level rises", || {
        node.output("cluster_info", json!({}))["feature_level"] == FEATURE_LEVEL
    });
}

/// Compares two values. A later version may add keys to a map, and nothing else.
#[track_caller]
pub fn assert_contains(actual: &Value, expected: &Value, path: &str) {
    match (actual, expected) {
        (Value::Object(actual), Value::Object(expected)) => {
            for (key, expected) in expected {
                let Some(actual) = actual.get(key) else { panic!("{path}/{key} is missing") };
                assert_contains(actual, expected, &format!("{path}/{key}"));
            }
        }
        (Value::Array(actual), Value::Array(expected)) if actual.len() == expected.len() => {
            for (index, (actual, expected)) in actual.iter().zip(expected).enumerate() {
                assert_contains(actual, expected, &format!("{path}/{index}"));
            }
        }
        _ => assert_eq!(actual, expected, "{path}"),
    }
}

pub fn assert_responses_unchanged(node: &TestNode, release: &str) {
    for call in fixture(&format!("{release}/answers.json")).as_array().expect("calls") {
        let method = call["method"].as_str().expect("a method");
        let answer = node.call(&node.admin(), method, call["params"].clone());
        let path = format!("{method}{}", call["params"]);
        let answer = answer.unwrap_or_else(|error| panic!("{path}: {error}"));
        assert_contains(&answer, &call["answer"], &path);
    }
}

pub fn stop_and_check(node: &mut TestNode) {
    let report = node.output("history_verify", json!({}));
    assert_eq!(report["ok"], true, "{report}");
    assert_eq!(node.terminate(), 0);
    node.check().ok();
}

#[test]
fn upgraded_data_opens_and_reports_where_the_second_chain_starts() {
    // After the upgrade, one node's allow list excludes a program that the node ran before.
    let place = IncidentRng::new(18).below(2);
    let mut allowed = ["/bin/echo"; 2];
    allowed[place] = "/bin/false";
    let nodes = [0, 1].map(|at| {
        recorded_node(&format!("v1/{}", node_name(at)), options().set("exec.allow", allowed[at]))
    });
    let mut cluster = KillOnDropCluster(TestCluster { nodes: nodes.into() });
    cluster.nodes.iter_mut().for_each(TestNode::start_without_wait);
    cluster.nodes.iter().for_each(wait_for_certificate);
    cluster.wait_for("the level rises", |cluster| {
        cluster.output("cluster_info", json!({}))["feature_level"] == FEATURE_LEVEL
    });
    assert_eq!(cluster.output("config_get", json!({"path": "app/late/n"})), 14);
    let ever = json!({"since": "2020-01-01T00:00:00Z"});
    let step = ["cluster", "feature_level"];
    let answer = wait_for_facts(&cluster, ever.clone(), &[&step]);
    answer.assert_in_order(&[
        &["admin", "user_create", "alice"],
        &["admin", "user_delete", "alice"],
        &step,
    ]);
    let first = &answer.single_row(&step)["record"];
    let report = cluster.output("history_verify", json!({}));
    assert_eq!((&report["ok"], &report["computed_from"]), (&json!(true), first), "{report}");
    for node in &cluster.nodes {
        let report = eventually("the folder has the second chain", || {
            let report = verify(&node.data.join("jobs"));
            (report["verified"] == true && report["computed_from"] != 0).then_some(report)
        });
        assert_eq!((&report["from"], &report["computed_from"]), (&json!(1), first), "{report}");
    }
    println!("links are computed from record {first} on");

    let worked =
        answer.single_row(&["admin", "command_run", "both"])["job"].as_str().expect("an id");
    let failed =
        cluster.exec("command_run", json!({"argv": ["/bin/echo", "both"], "nodes": "all"}));
    let about = || what_happened(&cluster, json!({"about": job_id(&failed)}));
    about().assert_first_line(&["command_run", node_name(place), "It worked last", worked]);
    wait_for_facts(&cluster, ever, &[&[node_name(place), "started"]]);
    about().assert_any_line(&["Since it last worked", node_name(place), "version"]);
}

/// Runs the single-node workload: users, secrets, commands, rollbacks and failures.
fn run_single_node_jobs(cluster: &TestCluster) {
    let set = |path: &str, value: Value| {
        cluster.exec("config_set", json!({"path": path, "value": value}));
    };
    let schema = json!({"properties": {"pin": {"secret": true}, "port": {"type": "integer"}}});
    cluster.output("config_schema_set", json!({"path": "app/db", "schema": schema}));
    set("app/db", json!({"pin": "a secret", "port": 8563}));
    set("app/db/port", json!("not a number"));
    cluster.output("group_create", json!({"groupname": "ops", "groupid": 700}));
    let user = json!({"username": "alice", "userid": 1100, "group": "ops",
                      "password": "first-password"});
    cluster.output("user_create", user);
    let other = json!({"username": "alice", "password": "second-password"});
    cluster.output("user_passwd", other);
    cluster.output("user_modify", json!({"username": "alice", "login_enabled": false}));
    for number in 0..20 {
        set(&format!("app/list/k{}", number % 7), json!({"n": number, "t": "é"}));
    }
    cluster.output("config_rollback", json!({"revision": 6, "path": "app"}));
    cluster.output("command_run", json!({"argv": ["/bin/echo", "recorded"], "nodes": "all"}));
    cluster.exec("command_run", json!({"argv": ["/bin/false"], "nodes": [11]}));
}

/// Runs the two-node workload. The second node's data starts with the State at its join.
fn run_two_node_jobs(cluster: &TestCluster) {
    cluster.output("command_run", json!({"argv": ["/bin/echo", "both"], "nodes": "all"}));
    cluster.output("node_label", json!({"nid": 12, "set": {"rack": "r1"}}));
    cluster.output("general_settings", json!({"changes": {"jobs": {"commit_wait_ms": 900}}}));
    cluster.output("job_retention", json!({"keep_days": 3}));
    for number in 0..15 {
        cluster.exec("config_set", json!({"path": "app/late", "value": {"n": number}}));
    }
    cluster.output("user_delete", json!({"username": "alice"}));
    cluster.output("node_demote", json!({"nid": 12}));
    cluster.output("node_promote", json!({"nid": 12}));
}

/// Packs a data directory as `tar.zst`, without the files that the daemon regenerates.
pub fn pack(data: &Path) -> Vec<u8> {
    let mut tar = Command::new("tar");
    tar.args(["-c", "--sparse", "--sort=name", "--owner=0", "--group=0", "-f", "-"]);
    tar.args(PROJECTIONS.map(|part| format!("--exclude=./{part}")));
    let tar = tar.arg("-C").arg(data).arg(".").stderr(Stdio::inherit()).output();
    let tar = tar.expect("tar runs");
    assert!(tar.status.success());
    zstd::encode_all(tar.stdout.as_slice(), 19).expect("it is compressed")
}

#[test]
#[ignore = "writes a fixture; see the head of this file"]
fn record_a_data_folder() {
    let target = std::env::var("TIEBEAM_RECORD").expect("TIEBEAM_RECORD names the new folder");
    let target = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(target);
    std::fs::create_dir_all(&target).expect("the new folder");
    let options = Options::default()
        .set("exec.enabled", "true")
        .set("exec.allow", "/bin/echo,/bin/false")
        .set("exec.users", "nobody");
    let mut cluster = TestCluster::start(1, &options);
    run_single_node_jobs(&cluster);
    cluster.add_node(&options);
    run_two_node_jobs(&cluster);
    consistency::wait_for_same_index(&cluster.nodes).expect("they come to the same index");
    let mut of_nodes = serde_json::Map::new();
    for (node, name) in cluster.nodes.iter_mut().zip(["n11", "n12"]) {
        assert_eq!(node.terminate(), 0);
        std::fs::write(target.join(format!("{name}.tar.zst")), pack(&node.data)).expect("written");
        of_nodes.insert(name.to_owned(), state_digests(&node.data));
    }
    let version = tiebeamd_command().arg("--version").output().expect("it says its version").stdout;
    let version = String::from_utf8_lossy(&version).trim().to_owned();
    let manifest = json!({"written_by": version, "states": of_nodes});
    let text = serde_json::to_string_pretty(&manifest).expect("JSON") + "\n";
    std::fs::write(target.join("states.json"), text).expect("it is written");
}
