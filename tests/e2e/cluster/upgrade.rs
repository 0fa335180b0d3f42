//! A rolling upgrade: three nodes of one version become three of the next, one by one.

use super::{post, request};
use serde_json::{Value, json};
use std::time::Duration;
use tiebeam_core::replicated_state::FEATURE_LEVEL;
use tiebeam_testkit::eventually;
use tiebeam_tests::cluster::TestCluster;
use tiebeam_tests::failover::consistency;
use tiebeam_tests::program::tiebeamd_command;
use tiebeam_tests::{Options, TestNode, run};

/// The level of the version under test.
const OLD: u64 = FEATURE_LEVEL as u64;
/// The feature level of a process that stands for the next version.
const NEXT: u64 = OLD + 1;
const NEXT_LEVEL_SWITCH: &str = "TIEBEAM_NEXT_LEVEL";

fn level(cluster: &TestCluster) -> u64 {
    let info = cluster.output("cluster_info", json!({}));
    info["feature_level"].as_u64().expect("a level")
}

fn lists_the_new_job(node: &TestNode) -> bool {
    let reply = post(node, &node.admin(), "/", &request("job_list", json!([])));
    let jobs: Value = reply.json()["result"].clone();
    jobs.as_array().expect("names").iter().any(|job| job == "level_probe")
}

/// Sets `app/_N`, a name that only the next level refuses, and returns the result code.
fn set_old_name(cluster: &TestCluster, number: usize) -> i64 {
    let path = format!("app/_{number}");
    let result = cluster.exec("config_set", json!({"path": path, "value": number}));
    result["result_code"].as_i64().expect("a code")
}

/// The digest of a stopped node's State at a log index.
fn digest(node: &TestNode, index: u64) -> String {
    let mut check = tiebeamd_command();
    check.env(NEXT_LEVEL_SWITCH, "1");
    check.arg("check").arg("--data").arg(&node.data);
    run(check.args(["--digest", "--at", &index.to_string()]), "").ok()
}

#[track_caller]
fn assert_old_level(cluster: &TestCluster, number: usize) {
    assert_eq!((level(cluster), set_old_name(cluster, number)), (OLD, 0), "step {number}");
    let new = cluster.call(&cluster.admin(), "job_start", json!(["level_probe", {}]));
    let code = new.expect_err("there is no such job yet")["code"].clone();
    let none = cluster.call(&cluster.admin(), "job_start", json!(["no_such_job", {}]));
    assert_eq!(code, none.expect_err("there is no such job")["code"], "it is unknown");
    for node in cluster.nodes.iter().filter(|node| node.is_running()) {
        assert!(!lists_the_new_job(node), "step {number}: {}", node.url);
    }
}

#[test]
fn the_level_rises_when_the_last_member_is_upgraded() {
    let mut cluster = TestCluster::start(3, &Options::default());
    for at in 0..3 {
        assert_old_level(&cluster, 2 * at);
        assert_eq!(cluster.nodes[at].terminate(), 0);
        cluster.nodes[at].set_env(NEXT_LEVEL_SWITCH, "1");
        if at == 2 {
            // The last node is stopped and has not yet announced the level that it supports.
            std::thread::sleep(Duration::from_secs(3));
        }
        assert_old_level(&cluster, 2 * at + 1);
        if at < 2 {
            cluster.nodes[at].run();
        }
    }
    let before = consistency::wait_for_same_index(&cluster.nodes[..2]).expect("two that run");
    cluster.nodes[2].run();
    eventually("the level rises", || (level(&cluster) == NEXT).then_some(()));
    assert_ne!(set_old_name(&cluster, 9), 0, "a rule of the new level");
    let output = cluster.output("level_probe", json!({}));
    assert_eq!(output, json!({"feature_level": NEXT}));
    eventually("every node has the new job", || {
        cluster.nodes.iter().all(lists_the_new_job).then_some(())
    });
    let after = consistency::wait_for_same_index(&cluster.nodes).expect("all run");
    for node in &mut cluster.nodes {
        assert_eq!(node.terminate(), 0);
    }
    for index in [before, after] {
        let all: Vec<String> = cluster.nodes.iter().map(|node| digest(node, index)).collect();
        assert!(all.iter().all(|one| *one == all[0]), "at {index}: {all:?}");
    }
    // A downgrade is refused.
    let mut start = tiebeamd_command();
    let ended = run(start.arg("run").arg("--data").arg(&cluster.nodes[0].data), "");
    let printed = format!("{}{}", ended.out, ended.err);
    assert_ne!(ended.code, 0, "{printed}");
    let why = format!("the cluster has feature level {NEXT}; this version supports");
    assert!(printed.contains(&why), "{printed}");
}
