//! Tests of the jobs that take a node out of service, bring it back, and collect diagnostics.

use super::{commands, follower};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use tiebeam_testkit::eventually;
use tiebeam_tests::Login;
use tiebeam_tests::cluster::TestCluster;

/// Runs a command on all nodes and returns the nodes on which it ran.
#[track_caller]
fn run_on_all(cluster: &TestCluster) -> Vec<String> {
    let params = json!({"argv": ["/bin/sh", "-c", "echo here"], "nodes": "all"});
    let output = cluster.output("command_run", params);
    output.as_object().expect("an output by node").keys().cloned().collect()
}

/// Lists the file names in a `debug_collect` archive, such as `n11/health.json`, from its tar
/// headers.
fn archive_entries(file: &Value) -> BTreeSet<String> {
    let file = std::fs::File::open(file.as_str().expect("a path")).expect("the archive is there");
    let tar = zstd::decode_all(file).expect("it is whole");
    let headers = tar.chunks(512).filter(|block| block.get(257..262) == Some(b"ustar"));
    let name = |header: &[u8]| -> String {
        header.iter().take_while(|byte| **byte != 0).map(|byte| char::from(*byte)).collect()
    };
    headers.map(name).collect()
}

#[test]
fn a_node_can_be_suspended_resumed_demoted_and_promoted() {
    let cluster = commands::start();
    let at = follower(&cluster);
    let node = 11 + at;
    let suspended = cluster.output("node_suspend", json!({"nid": node}));
    assert_eq!(suspended, json!({"suspended": [node]}));
    assert_eq!(cluster.output("node_state", json!({}))[node.to_string()], "suspended");
    let others: Vec<String> =
        [11, 12, 13].iter().filter(|one| **one != node).map(ToString::to_string).collect();
    assert_eq!(run_on_all(&cluster), others);
    let alone = json!({"argv": ["/bin/sh", "-c", "echo here"], "nodes": [node]});
    let refused = cluster.exec("command_run", alone);
    assert!(refused["result_desc"].to_string().contains("is suspended"), "{refused}");
    assert_eq!(cluster.output("node_resume", json!({"nid": "all"})), json!({"suspended": []}));
    assert_eq!(run_on_all(&cluster), ["11", "12", "13"]);

    let demoted = cluster.output("node_demote", json!({"nid": node}));
    assert_eq!(demoted, json!({"nid": node, "voters": 2}));
    assert!(!cluster.voters().contains(&(node as u64)), "{:?}", cluster.voters());
    cluster.output("config_set", json!({"path": "app/a", "value": "two voters"}));
    let promoted = cluster.output("node_promote", json!({"nid": node}));
    assert_eq!(promoted, json!({"nid": node, "voters": 3}));
    assert!(cluster.voters().contains(&(node as u64)), "{:?}", cluster.voters());

    let collected = cluster.output("debug_collect", json!({}));
    assert_eq!(collected["nodes"], json!({"11": "ok", "12": "ok", "13": "ok"}));
    let names = archive_entries(&collected["file"]);
    for file in ["facts.json", "log.txt", "metrics.txt", "tiebeamd.yaml", "cluster.yaml"] {
        let of_all = [11, 12, 13].iter().all(|node| names.contains(&format!("n{node}/{file}")));
        assert!(of_all, "{file}: {names:?}");
    }
    assert!(names.contains("records.jsonl"), "{names:?}");
}

#[test]
fn an_offline_node_is_reported_and_its_locks_can_be_released_manually() {
    let cluster = commands::start();
    let at = follower(&cluster);
    let node = 11 + at;
    let restart = || {
        let params = json!({"service": "tiebeam-test-none", "nodes": [node]});
        let kwargs = json!({"params": params, "deadline_s": 2});
        let id = cluster.call(&cluster.admin(), "job_start", json!(["service_restart", kwargs]));
        id.expect("a job").as_str().expect("an id is text").to_owned()
    };
    cluster.nodes[at].signal(Signal::SIGSTOP);
    // The node is not yet known to be offline, so it is unknown whether the command starts there.
    let id = restart();
    let result = cluster.result(&id);
    assert_eq!(result["result_name"], "INDETERMINATE", "{result}");
    let waited = cluster.output("node_wait_offline", json!({"nids": node, "timeout": 60}));
    assert_eq!(waited["offline"], json!([node]), "{waited}");
    let health = |cluster: &TestCluster| {
        let reply = cluster.nodes[cluster.master()].get(&Login::None, "/health/ready");
        assert_eq!(reply.status, 200, "the others serve: {}", reply.text());
        reply.json()["problems"].clone()
    };
    let silent = format!("node {node} does not answer");
    let named = json!([silent, "1 jobs hold locks in doubt: see lock_list"]);
    eventually("it is named and nobody else", || (health(&cluster) == named).then_some(()));

    let held = || cluster.output("lock_list", json!({}));
    let doubt = |held: &Value| {
        let held = held.as_array().cloned().unwrap_or_default();
        held.into_iter().find(|line| line["job"] == id && line["state"] == "in_doubt")
    };
    let locks = doubt(&held()).expect("it holds its locks")["locks"].clone();
    let params = json!({"job_id": id, "reason": "the machine is off, ticket 4711"});
    let released = cluster.output("lock_release", params);
    assert_eq!(released, json!({"job": id, "locks": locks}));
    assert_eq!(locks, json!([format!("write services/tiebeam-test-none.service/{node}")]));
    assert_eq!(doubt(&held()), None);
    // The node is known to be offline, so the command is not started and no lock is in doubt.
    let late = cluster.result(&restart());
    assert_eq!((&late["result_name"], held()), (&json!("TIMEOUT"), json!([])), "{late}");

    cluster.nodes[at].signal(Signal::SIGCONT);
    eventually("nothing is wrong any more", || (health(&cluster) == json!([])).then_some(()));
}
