//! Tests that the node with the highest affinity is master whenever possible, and that an explicit
//! leadership transfer still works.

use serde_json::json;
use tiebeam_tests::Options;
use tiebeam_tests::cluster::TestCluster;

#[test]
fn leadership_returns_to_the_node_with_the_highest_affinity() {
    let options =
        Options::default().set("raft.election_ticks", "10").set("raft.heartbeat_ticks", "2");
    let mut cluster = TestCluster::start(3, &options);
    let wanted = (cluster.master() + 1) % 3;
    let id = 11 + wanted;
    cluster.output("node_modify", json!({"nid": id, "affinity": 10}));
    cluster.wait_for("it gets the place", |cluster| cluster.master() == wanted);
    cluster.nodes[wanted].kill9();
    let set = |cluster: &TestCluster, value: i64| {
        cluster.output("config_set", json!({"path": "app/a", "value": value}));
    };
    set(&cluster, 1);
    assert_ne!(cluster.master(), wanted);
    cluster.nodes[wanted].run();
    cluster.wait_for("it is the master again", |cluster| cluster.master() == wanted);
    set(&cluster, 2);
    // An explicit transfer to a node with lower affinity succeeds, and leadership then returns.
    let other = 11 + (wanted + 1) % 3;
    let changed = cluster.output("master_change", json!({"nids": [other]}));
    assert_eq!(changed, json!({"master": other, "was": id}));
    cluster.wait_for("it comes back", |cluster| cluster.master() == wanted);
    set(&cluster, 3);
}
