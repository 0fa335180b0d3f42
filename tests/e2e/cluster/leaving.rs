//! Tests that a node announces its shutdown, so that changes do not wait for it and records list it
//! as offline.
//!
//! In this test a silent node becomes `offline` only after 50 seconds, and changes wait two seconds
//! for a lagging node. So `offline` in a record can only come from the node's announcement.

use serde_json::{Value, json};
use tiebeam_testkit::eventually;
use tiebeam_tests::Options;
use tiebeam_tests::cluster::TestCluster;

/// Makes a change and returns its result and the `nodes` field of its record.
#[track_caller]
fn make_change(cluster: &TestCluster, value: &str) -> (Value, Value) {
    let result = cluster.exec("config_set", json!({"path": "app/step", "value": value}));
    assert_eq!(result["result_code"], 0, "{result}");
    let nodes = cluster.final_record(&result["result_jobid"])["nodes"].take();
    (result, nodes)
}

#[test]
fn changes_do_not_wait_for_a_node_that_announced_its_shutdown() {
    let options = Options::default().set("raft.election_ticks", "1000");
    let mut cluster = TestCluster::start(3, &options);
    cluster.output("general_settings", json!({"changes": {"jobs": {"commit_wait_ms": 2_000}}}));
    let master = cluster.master();
    for (what, at) in [("the master", master), ("a follower", (master + 1) % 3)] {
        let id = 11 + at as u64;
        assert_eq!(cluster.nodes[at].terminate(), 0);
        let (result, nodes) = make_change(&cluster, what);
        assert_eq!(result["result_nodes_pending"], json!([id]), "{what}: {result}");
        assert_eq!(nodes["pending"], json!([id]), "{what}: {nodes}");
        assert_eq!(nodes["reasons"], json!({id.to_string(): "offline"}), "{what}: {nodes}");
        cluster.nodes[at].run();
        eventually("it is waited for again", || {
            let (result, _) = make_change(&cluster, &format!("{what} is back"));
            result.get("result_nodes_pending").is_none().then_some(())
        });
    }
}
