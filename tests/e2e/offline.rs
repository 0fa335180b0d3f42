//! Offline commands on real clusters: comparing State digests, recovering from permanent quorum
//! loss, and restoring a backup taken under load into three new nodes.

use super::evidence::verify;
use crate::e2e::incidents::{job_id, what_happened};
use serde_json::{Value, json};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use tiebeam_testkit::{StopOnDrop, eventually};
use tiebeam_tests::cluster::TestCluster;
use tiebeam_tests::failover::consistency;
use tiebeam_tests::program::tiebeamd_command;
use tiebeam_tests::{Options, ProgramOutput, TestNode, run};

/// A new incarnation starts its ids and revisions at a multiple of this value.
const INCARNATION_STEP: u64 = 1_000_000_000;

fn run_offline(command: &str, data: &Path, more: &[&str]) -> ProgramOutput {
    run(tiebeamd_command().arg(command).arg("--data").arg(data).args(more), "")
}

fn digest(node: &TestNode, at: Option<&str>) -> String {
    let at: Vec<&str> = at.into_iter().flat_map(|index| ["--at", index]).collect();
    run_offline("check", &node.data, &[&["--digest"], &at[..]].concat()).ok()
}

/// Returns the highest log index that all of these stopped nodes know to be committed.
fn common_index(nodes: &[TestNode]) -> String {
    let applied = nodes.iter().map(|node| {
        let text = digest(node, None);
        let first = text.lines().next().and_then(|line| line.strip_prefix("applied "));
        first.and_then(|index| index.parse::<u64>().ok()).expect("its first line")
    });
    applied.min().expect("there are nodes").to_string()
}

fn set_config(node: &TestNode, path: &str, value: u64) -> u64 {
    revision(&node.exec("config_set", json!({"path": path, "value": value})))
}

/// Sets a configuration value on the current master and returns the new revision.
fn set_on_master(cluster: &TestCluster, path: &str, value: u64) -> u64 {
    revision(&cluster.exec("config_set", json!({"path": path, "value": value})))
}

/// Asserts that the job succeeded and returns the revision that it created.
#[track_caller]
fn revision(result: &Value) -> u64 {
    assert_eq!(result["result_code"], 0, "{result}");
    result["result_revision"].as_u64().expect("a revision")
}

/// Asserts that each revision still has the value written in it, and that the history verifies.
fn assert_history_intact(node: &TestNode, written: &[(u64, u64)]) {
    for (revision, value) in written {
        let params = json!({"path": "app/n", "revision": revision});
        assert_eq!(node.output("config_get", params), json!(value), "revision {revision}");
    }
    let verified = node.output("history_verify", json!({}));
    assert_eq!((&verified["ok"], &verified["gaps"]), (&json!(true), &json!([])), "{verified}");
}

fn newest_change(node: &TestNode) -> Value {
    node.output("config_log", json!({"limit": 1}))[0].clone()
}

#[test]
fn recover_restores_service_after_permanent_quorum_loss() {
    let mut cluster = TestCluster::start(3, &Options::default());
    let written: Vec<(u64, u64)> =
        (0..20).map(|n| (set_on_master(&cluster, "app/n", n), n)).collect();
    // Wait for all members to catch up. A change waits only briefly for a lagging member, and the
    // survivor may be lagging.
    consistency::wait_for_same_index(&cluster.nodes).expect("they come to the same index");
    cluster.nodes.iter_mut().for_each(TestNode::kill9);
    let index = common_index(&cluster.nodes);
    let digests: Vec<String> =
        cluster.nodes.iter().map(|node| digest(node, Some(&index))).collect();
    assert_eq!(digests[0], digests[1]);
    assert_eq!(digests[0], digests[2]);
    let beyond = run_offline("check", &cluster.nodes[0].data, &["--digest", "--at", "99999"]);
    assert_ne!(beyond.code, 0);
    assert!(beyond.err.contains("is not known to be committed"), "{}", beyond.err);

    let mut survivor = cluster.nodes.swap_remove(1);
    let refused = run_offline("recover", &survivor.data, &["--only-voter", "--cluster", "other"]);
    assert!(refused.code != 0 && refused.err.contains("nothing was changed"), "{}", refused.err);
    let done = run_offline("recover", &survivor.data, &["--only-voter", "--cluster", "test"]).ok();
    assert!(done.contains("only member of cluster test, incarnation 2"), "{done}");
    survivor.run();
    assert_history_intact(&survivor, &written);
    let change = newest_change(&survivor);
    assert_eq!(
        (&change["name"], &change["revision"]),
        (&json!("cluster_recover"), &json!(INCARNATION_STEP))
    );
    assert_eq!(set_config(&survivor, "app/n", 100), INCARNATION_STEP + 1);

    // A member of the old incarnation is refused and has to join again.
    let mut old = cluster.nodes.swap_remove(0);
    old.start_without_wait();
    eventually("it is turned away", || {
        let text = std::fs::read_to_string(survivor.log_file()).unwrap_or_default();
        text.contains("a peer connection is refused").then_some(())
    });
    let info = survivor.output("cluster_info", json!({}));
    assert_eq!(info["members"], json!({"12": "voter"}), "{info}");
    old.kill9();
    let mut again = TestNode::join(&survivor, 11, Options::default());
    again.run();
    assert_eq!(
        set_config(&survivor, "app/n", 101),
        INCARNATION_STEP + 3,
        "node_add was a revision, too"
    );
}

/// Asserts that the timeline shows the restore between the changes of the two incarnations, and
/// that every member's second chain continues across the restore.
fn assert_restore_in_history(restored: &TestCluster) {
    let id = job_id(&restored.exec("config_set", json!({"path": "app/n", "value": 200})));
    what_happened(restored, json!({"limit": 1000})).assert_in_order(&[
        &["admin", "config_set", "app/n: 8 → 9"],
        &["root", "cluster_restore"],
        &["n31", "started"],
        &["n33", "joined"],
        &["admin", "config_set", &id, "app/n: 9 → 200"],
    ]);
    what_happened(restored, json!({"about": "app/n"})).assert_first_line(&[
        "app/n is 200.",
        &id,
        "Before that, admin changed it from 8 to 9",
    ]);
    eventually("all folders verify, with the same last link", || {
        let reports = [0, 1, 2].map(|at| verify(&restored.nodes[at].data.join("jobs")));
        let holds = |one: &Value| one["verified"] == true && one["computed_from"] == 1;
        let is_same = |one: &Value| one["computed_head"] == reports[0]["computed_head"];
        reports.iter().all(|one| holds(one) && is_same(one)).then_some(())
    });
}

#[test]
fn a_backup_under_load_is_restored_into_three_new_nodes() {
    let cluster = TestCluster::start(3, &Options::default());
    let node = &cluster.nodes[cluster.master()];
    let written: Vec<(u64, u64)> =
        (0..10).map(|n| (set_on_master(&cluster, "app/n", n), n)).collect();
    let words = node.folder.join("words");
    std::fs::write(&words, "a passphrase of some length\n").expect("a file");
    let words = words.to_str().expect("a path in UTF-8");
    let file = node.folder.join("backup.tar");
    let stop = AtomicBool::new(false);
    let newest = std::thread::scope(|scope| {
        let _stop = StopOnDrop(&stop);
        let writer = scope.spawn(|| {
            let mut newest = 0;
            while !stop.load(Ordering::Relaxed) {
                newest = set_on_master(&cluster, "app/load", newest);
            }
            newest
        });
        let before = set_on_master(&cluster, "app/before", 1);
        let to = file.to_str().expect("a path in UTF-8");
        let made =
            run_offline("backup", &node.data, &["--to", to, "--passphrase-file", words]).ok();
        stop.store(true, Ordering::Relaxed);
        let newest = writer.join().expect("the writer ends");
        assert!(made.contains("the keys are in it"), "{made}");
        let revision = made.split("revision ").nth(1).and_then(|text| text.split(' ').next());
        let revision: u64 = revision.and_then(|text| text.parse().ok()).expect("a revision");
        assert!(before <= revision && revision <= newest, "{before} <= {revision} <= {newest}");
        newest
    });

    let mut first = TestNode::restore(node, &file, 31, &["--passphrase-file", words]);
    first.run();
    assert_history_intact(&first, &written);
    assert_eq!(first.output("config_get", json!({"path": "app/before"})), json!(1));
    let change = newest_change(&first);
    assert_eq!(
        (&change["name"], &change["revision"]),
        (&json!("cluster_restore"), &json!(INCARNATION_STEP))
    );
    assert!(newest < INCARNATION_STEP, "no revision is given twice");
    let mut restored = TestCluster { nodes: vec![first] };
    for id in [32, 33] {
        let mut next = TestNode::join(&restored.nodes[0], id, Options::default());
        next.run();
        restored.nodes.push(next);
        let voters = restored.nodes.len();
        restored.wait_for("a voter more", |cluster| cluster.voters().len() == voters);
    }
    assert_restore_in_history(&restored);
    restored.nodes.iter_mut().for_each(TestNode::kill9);
    let index = common_index(&restored.nodes);
    let digests: Vec<String> =
        restored.nodes.iter().map(|node| digest(node, Some(&index))).collect();
    assert!(digests.iter().all(|other| *other == digests[0]), "{digests:?}");
}

#[test]
fn restore_without_secrets_creates_a_new_ca() {
    let node = TestNode::start(Options::default());
    let value = set_config(&node, "app/n", 1);
    let file = node.folder.join("backup.tar");
    let to = file.to_str().expect("a path in UTF-8");
    let made = run_offline("backup", &node.data, &["--to", to, "--without-secrets"]).ok();
    assert!(made.contains("no key is in it"), "{made}");
    let again = run_offline("backup", &node.data, &["--to", to]);
    assert!(again.code != 0 && again.err.contains("never overwrites"), "{}", again.err);
    let mut restored = TestNode::restore(&node, &file, 31, &["--without-secrets"]);
    restored.run();
    assert_history_intact(&restored, &[(value, 1)]);
    let ca = |node: &TestNode| std::fs::read_to_string(&node.ca_file).expect("a certificate");
    assert_ne!(ca(&restored), ca(&node));
}
