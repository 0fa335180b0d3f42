//! Corrupts the data of one node of three. The node reports the damage and does not participate,
//! while the others continue. It then rejoins as a new member with an empty data directory.

use super::NamespacedCluster;
use serde_json::{Value, json};
use tiebeam_testkit::eventually;
use tiebeam_tests::crash::damage::CASES;
use tiebeam_tests::{Login, Options, TestNode, Wire};

fn set_value(site: &NamespacedCluster, value: &str) {
    let result = site.cluster.exec("config_set", json!({"path": "app/step", "value": value}));
    assert_eq!(result["result_code"], 0, "{result}");
}

/// Returns the node's response to `/health/live`.
#[track_caller]
fn liveness_report(node: &TestNode) -> Value {
    let mut wire = Wire::unix(&node.socket()).expect("a connection");
    let reply = wire.request("GET", "/health/live", &Login::None, &[], b"").expect("an answer");
    assert_eq!(reply.status, 200, "{}", reply.text());
    reply.json()
}

/// Kills the healthy follower. The master must lose its quorum, which shows that the damaged node
/// does not vote.
#[track_caller]
fn assert_does_not_vote(site: &mut NamespacedCluster, damaged: usize) {
    let master = site.cluster.master();
    let away = site.others(damaged).into_iter().find(|other| *other != master).expect("a follower");
    site.cluster.nodes[away].kill9();
    eventually("no quorum", || {
        (!tiebeam_tests::cluster::is_confirmed_master(site.node(master))).then_some(())
    });
    site.run(away);
    site.cluster.master();
}

/// Waits until a node has synced all records that the master has now.
#[track_caller]
fn wait_until_synced(site: &NamespacedCluster, id: u32) {
    let history = |id: u32, mark: &str| {
        let params = json!(["node_info", {"params": {"nid": id}, "volatile": true}]);
        let result = site.cluster.call(&site.cluster.admin(), "job_exec", params).ok()?;
        result["result_output"]["history"][mark].as_u64()
    };
    let newest = eventually("the master's newest record", || {
        history(11 + site.cluster.master() as u32, "newest")
    });
    eventually("a synced history", || history(id, "durable").filter(|durable| *durable >= newest));
}

fn damage_and_replace_node(what: &str) {
    let options = Options::default();
    let Some(mut site) = NamespacedCluster::start(&options) else { return };
    for number in 0..40 {
        set_value(&site, &format!("before {number}"));
    }
    let place = site.follower();
    let id = 11 + place as u32;
    // A corrupt block counts as a torn tail unless a later block says that it was synced.
    wait_until_synced(&site, id);
    set_value(&site, "in a block behind them");
    wait_until_synced(&site, id);
    assert_eq!(site.cluster.nodes[place].terminate(), 0);
    let case = CASES.iter().find(|case| case.what == what).expect("a case of damage");
    (case.damage)(&site.node(place).data).expect("a folder that can be damaged");
    site.net.in_namespace(place, || site.cluster.nodes[place].run_damaged());
    let about = liveness_report(site.node(place));
    println!("{what}: {}", about["damage"]);
    let hint = about["hint"].as_str().unwrap_or_default();
    assert!(hint.contains("node_remove") && hint.contains("tiebeamd join"), "{about}");
    set_value(&site, "beside the damage");
    assert_does_not_vote(&mut site, place);

    // Remove the node and rejoin it with an empty data directory, as a new incarnation.
    site.cluster.output("node_remove", json!({"nid": id, "force": true}));
    assert_eq!(site.cluster.nodes[place].terminate(), 0);
    let anew = site.join(place, id, &options);
    site.cluster.nodes[place] = anew;
    site.run(place);
    site.cluster.wait_for("a voter again", |cluster| cluster.voters().len() == 3);
    set_value(&site, "after the damage");
    site.wait_ready();
    let history = site.cluster.output("history_verify", json!({}));
    assert_eq!(history["ok"], true, "{history}");
    let identity = tiebeam_tests::node::read(&site.node(place).data.join("identity"));
    assert!(!identity.is_empty());
    site.stop_and_compare();
}

#[test]
fn a_node_with_corrupt_snapshots_does_not_vote_and_can_be_replaced() {
    damage_and_replace_node("snapshot: bit in both");
}

#[test]
fn a_node_with_a_corrupt_history_does_not_vote_and_can_be_replaced() {
    damage_and_replace_node("history: bit in the middle, open");
}

#[test]
fn a_history_that_is_gone_on_one_node_is_fetched_from_the_others() {
    let Some(mut site) = NamespacedCluster::start(&Options::default()) else { return };
    for number in 0..40 {
        set_value(&site, &format!("before {number}"));
    }
    let place = site.follower();
    assert_eq!(site.cluster.nodes[place].terminate(), 0);
    let what = "history: open segment deleted";
    let case = CASES.iter().find(|case| case.what == what).expect("a case of damage");
    (case.damage)(&site.node(place).data).expect("a folder that can be damaged");
    site.run(place);
    set_value(&site, "after it");
    eventually("its history has no gap", || {
        let about = super::health(site.node(place))?;
        (about["ready"] == true && about["history_whole"] == true).then_some(())
    });
    site.stop_and_compare();
}

mod long {
    use super::*;

    #[test]
    fn a_node_with_a_corrupt_log_does_not_vote_and_can_be_replaced() {
        damage_and_replace_node("log: bit in a middle record");
    }
}
