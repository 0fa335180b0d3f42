//! Tests that the cluster key is rotated after a node is removed.

use super::{post, request};
use serde_json::{Value, json};
use std::path::Path;
use tiebeam_core::ConfigPath as At;
use tiebeam_testkit::eventually;
use tiebeam_tests::cluster::TestCluster;
use tiebeam_tests::failover::consistency;
use tiebeam_tests::program::tiebeamd_command;
use tiebeam_tests::{Login, Options, TestNode, run};
use tiebeamd::local::keys::NodeKeys;
use tiebeamd::program::offline_state::OfflineRaftStorage;

fn newest_key(node: &TestNode) -> u32 {
    NodeKeys::load(&node.data).map_or(0, |keys| keys.cluster.newest_key_number())
}

fn set_secret(cluster: &TestCluster, name: &str) {
    let params = json!({"path": format!("app/s/{name}"), "value": format!("secret of {name}")});
    let result = cluster.exec("config_set", params);
    assert_eq!(result["result_code"], 0, "{result}");
}

/// Decrypts `app/s/NAME` from a stopped node's State. Returns the key number and the plaintext.
fn decrypt_secret(data: &Path, name: &str) -> (u32, String) {
    let state =
        OfflineRaftStorage::read(data).expect("a folder").replay_all().expect("a State").state;
    let at = At::parse("app/s").expect("a path").child(name);
    let sealed = state.config.get(&at).expect("it is there").to_sealed_value();
    let sealed =
        tiebeam_core::config::tree::sealed_ciphertext(&sealed).expect("it is sealed").to_owned();
    let number = sealed.split('.').nth(1).and_then(|number| number.parse().ok());
    let keys = NodeKeys::load(data).unwrap_or_else(|error| panic!("{error}"));
    let plain = keys.cluster.open(&sealed).unwrap_or_else(|error| panic!("{name}: {error}"));
    let plain: String = serde_json::from_slice(plain.expose()).expect("a text");
    (number.expect("a number"), plain)
}

fn log_in(cluster: &TestCluster) -> Login {
    let password = cluster.nodes[0].password.clone();
    let answer = cluster.call(&Login::None, "user_login", json!(["admin", password]));
    let answer = answer.expect("a token");
    Login::Bearer(answer["token"].as_str().or(answer.as_str()).expect("a text").to_owned())
}

fn status(node: &TestNode, login: &Login) -> u16 {
    post(node, login, "/", &request("job_list", json!([]))).status
}

#[test]
fn removing_a_node_rotates_the_cluster_key() {
    let mut cluster = TestCluster::start(4, &Options::default());
    let mark = json!({"secret": true});
    let schema = json!({"properties": {"before": mark, "meanwhile": mark, "after": mark}});
    cluster.output("config_schema_set", json!({"path": "app/s", "schema": schema}));
    set_secret(&cluster, "before");
    let old_login = log_in(&cluster);
    let master = cluster.master();
    assert_eq!(status(&cluster.nodes[master], &old_login), 200);
    let join: Value = cluster.output("node_token", json!({}));
    // Stop the learner so that it misses the rotation, then remove a voter.
    assert_eq!(cluster.nodes[3].terminate(), 0);
    let gone = (0..3).find(|at| *at != cluster.master()).expect("a follower");
    cluster.output("node_remove", json!({"nid": 11 + gone}));
    let login_since = log_in(&cluster);
    let gone = cluster.nodes.remove(gone);
    eventually("those that run have the new key", || {
        cluster.nodes[..2].iter().all(|node| newest_key(node) == 2).then_some(())
    });
    assert_eq!(newest_key(&gone), 1, "it has no part in it");
    assert_eq!(newest_key(&cluster.nodes[2]), 1, "it was away");
    eventually("the new key is used", || {
        set_secret(&cluster, "meanwhile");
        (status(&cluster.nodes[cluster.master()], &old_login) == 401).then_some(())
    });
    assert_eq!(status(&cluster.nodes[cluster.master()], &login_since), 200, "it has the new key");
    assert_eq!(status(&cluster.nodes[cluster.master()], &log_in(&cluster)), 200);
    set_secret(&cluster, "before");
    set_secret(&cluster, "after");
    cluster.nodes[2].run();
    eventually("who was away has fetched it", || {
        (newest_key(&cluster.nodes[2]) == 2).then_some(())
    });
    // The join token was derived from the key that the removed node has, so it must be refused.
    let text = join["token"].as_str().expect("a text").to_owned();
    let new_node = TestNode::init(Options::default());
    let mut join = tiebeamd_command();
    join.arg("join").arg("--data").arg(new_node.folder.join("new")).args(["--node-id", "19"]);
    join.args(["--name", "n19", "--listen", &new_node.address.to_string(), "--token", "-"]);
    let master = cluster.nodes[cluster.master()].address.to_string();
    let refused = run(join.args(["--master", &master]), &text);
    assert!(refused.code != 0 && refused.err.contains("the token is wrong"), "{}", refused.err);
    consistency::wait_for_same_index(&cluster.nodes).expect("they come to the same index");
    for node in &mut cluster.nodes {
        assert_eq!(node.terminate(), 0);
        let data = &node.data;
        assert_eq!(decrypt_secret(data, "before"), (1, "secret of before".to_owned()));
        assert_eq!(decrypt_secret(data, "after"), (2, "secret of after".to_owned()));
    }
}
