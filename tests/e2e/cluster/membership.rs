//! Tests of membership changes: growing, shrinking, replacing a node, and a removed node's
//! behaviour.

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::time::Instant;
use tiebeam_testkit::{PATIENCE, eventually};
use tiebeam_tests::cluster::TestCluster;
use tiebeam_tests::failover::consistency;
use tiebeam_tests::{Login, Options, TestNode};

fn roles(cluster: &TestCluster) -> Value {
    cluster.output("cluster_info", json!({}))["members"].clone()
}

fn set_config(cluster: &TestCluster, value: &str) {
    let result = cluster.exec("config_set", json!({"path": "app/step", "value": value}));
    assert_eq!(result["result_code"], 0, "{result}");
}

#[test]
fn a_cluster_grows_to_five_and_shrinks_to_three() {
    let options = Options::default();
    let mut cluster = TestCluster::start(1, &options);
    set_config(&cluster, "alone");
    for count in 2..=5 {
        cluster.add_node(&options);
        set_config(&cluster, &format!("{count} nodes"));
    }
    let learners = json!({"11": "voter", "12": "voter", "13": "voter",
                          "14": "learner", "15": "learner"});
    assert_eq!(roles(&cluster), learners);
    for node in [14, 15] {
        cluster.output("node_promote", json!({"nid": node}));
    }
    assert_eq!(cluster.voters().len(), 5);
    // The cluster tolerates the loss of two of its five voters.
    let master = cluster.master();
    let away: Vec<usize> = (0..5).filter(|at| *at != master).take(2).collect();
    away.iter().for_each(|at| cluster.nodes[*at].kill9());
    set_config(&cluster, "two away");
    away.iter().for_each(|at| cluster.nodes[*at].run());
    // If the master is among the removed nodes, it transfers leadership and is removed last.
    let removed = cluster.exec("node_remove", json!({"nid": [11, 12]}));
    assert_eq!(removed["result_code"], 0, "{removed}");
    assert!(removed.get("result_revision").is_none(), "its parts make the revisions: {removed}");
    for node in ["11", "12"] {
        let child = &removed["result_output"][node];
        assert_eq!(child["result"], "ok", "{removed}");
        let info = cluster.final_record(&child["job"]);
        let parent = removed["result_jobid"].as_str().expect("an id");
        assert_eq!(info["reason"], format!("part of {parent}"), "{info}");
        assert!(info["result"]["result_revision"].is_number(), "{info}");
    }
    set_config(&cluster, "without 11 and 12");
    assert_eq!(roles(&cluster), json!({"13": "voter", "14": "voter", "15": "voter"}));
    cluster.nodes.drain(..2);
    let compared =
        consistency::stop_and_compare(&mut cluster).expect("they come to the same index");
    assert_eq!(compared.findings, Vec::<String>::new());
}

#[test]
fn a_member_is_replaced_and_the_old_node_reports_its_removal() {
    let options = Options::default();
    let mut cluster = TestCluster::start(3, &options);
    set_config(&cluster, "before");
    cluster.add_node(&options);
    let gone = (0..3).find(|at| *at != cluster.master()).expect("a follower");
    let gone_id = 11 + gone as u64;
    cluster.output("node_promote", json!({"nid": 14}));
    cluster.output("node_remove", json!({"nid": gone_id}));
    assert!(!cluster.voters().contains(&gone_id));
    set_config(&cluster, "after");
    let mut removed = cluster.nodes.remove(gone);
    assert_removed(&removed);
    removed.terminate();
    removed.start_without_wait();
    assert_removed(&removed);
    set_config(&cluster, "much later");
    let compared =
        consistency::stop_and_compare(&mut cluster).expect("they come to the same index");
    assert_eq!(compared.findings, Vec::<String>::new());
}

/// Kills the master during the removal of two nodes. The next master must resume from whichever
/// state the log has reached, and remove each node with exactly one job.
#[test]
fn node_removal_resumes_on_the_next_master() {
    let options = Options::default();
    let mut cluster = TestCluster::start(5, &options);
    for node in [14, 15] {
        cluster.output("node_promote", json!({"nid": node}));
    }
    for round in 0..3 {
        let gone: Vec<u64> = vec![14 + 2 * round as u64, 15 + 2 * round as u64];
        let master = ensure_master_remains(&cluster);
        let staying = |at: &usize| *at != master;
        let kwargs = json!({"params": {"nid": gone}});
        let started = cluster.call(&cluster.admin(), "job_start", json!(["node_remove", kwargs]));
        let parent = started.expect("a job").as_str().expect("an id").to_owned();
        // Wait until `round` child jobs have started, then pause all nodes but the master. The loop
        // spins because a sleep between polls could miss that moment.
        let begun = Instant::now();
        while child_jobs(&cluster, &parent).len() < round && !has_ended(&cluster, &parent) {
            assert!(begun.elapsed() < PATIENCE, "{round} child jobs: not within {PATIENCE:?}");
        }
        let others: Vec<usize> = (0..cluster.nodes.len()).filter(staying).collect();
        others.iter().for_each(|at| cluster.nodes[*at].signal(Signal::SIGSTOP));
        cluster.nodes[master].kill9();
        others.iter().for_each(|at| cluster.nodes[*at].signal(Signal::SIGCONT));
        let removed = cluster.result(&parent);
        assert_eq!(removed["result_code"], 0, "{removed}");
        let children: Vec<Value> = gone.iter().map(|node| removal_job(&removed, *node)).collect();
        for child in &children {
            cluster.final_record(child);
        }
        let made = child_jobs(&cluster, &parent);
        assert_eq!(made.len(), 2, "{removed}: {made:?}");
        assert!(children.iter().all(|part| made.contains(part)), "{removed}: {made:?}");
        println!("{parent} removed {gone:?} by {made:?}; its master was {}", 11 + master);
        cluster.nodes[master].run();
        assert_eq!(cluster.voters(), [11, 12, 13]);
        cluster.nodes.truncate(3);
        if round < 2 {
            add_two_voters(&mut cluster, 16 + 2 * round as u32, &options);
        }
    }
    let compared =
        consistency::stop_and_compare(&mut cluster).expect("they come to the same index");
    assert_eq!(compared.findings, Vec::<String>::new());
}

/// The master promotes a node with the voter role once it has caught up. A `node_promote` job that
/// races with this promotion must still finish.
#[test]
fn node_promote_finishes_when_it_races_with_automatic_promotion() {
    let options = Options::default();
    let mut cluster = TestCluster::start(3, &options);
    let master = cluster.master();
    for id in [14, 15] {
        let token = cluster.output("node_token", json!({"role": "voter"}));
        let token = token["token"].as_str().expect("a token");
        let mut node = TestNode::join_with(&cluster.nodes[master], id, token, options.clone());
        node.start_without_wait();
        node.signal(Signal::SIGSTOP);
        let kwargs = json!({"params": {"nid": id}});
        let started = cluster.call(&cluster.admin(), "job_start", json!(["node_promote", kwargs]));
        let promote = started.expect("a job").as_str().expect("an id").to_owned();
        node.signal(Signal::SIGCONT);
        node.wait_ready();
        cluster.nodes.push(node);
        let promoted = cluster.result(&promote);
        println!("{promoted}");
        cluster.wait_for("it votes", |cluster| cluster.voters().contains(&u64::from(id)));
    }
    // The promotions must not block later jobs.
    cluster.output("node_label", json!({"nid": 14, "set": {"rack": "a"}}));
}

/// Returns the id of the child job that removed `node`, and asserts that it succeeded.
#[track_caller]
fn removal_job(removed: &Value, node: u64) -> Value {
    let child = &removed["result_output"][node.to_string()];
    assert_eq!(child["result"], "ok", "{removed}");
    child["job"].clone()
}

/// Ensures that the master is one of the three remaining nodes, and returns its index.
#[track_caller]
fn ensure_master_remains(cluster: &TestCluster) -> usize {
    if cluster.master() > 2 {
        cluster.output("master_change", json!({"nids": [11]}));
    }
    cluster.wait_for("one that stays is the master", |cluster| cluster.master() < 3);
    cluster.master()
}

fn has_ended(cluster: &TestCluster, job: &str) -> bool {
    cluster.call(&cluster.admin(), "job_finished", json!([job])) == Ok(json!(true))
}

/// The ids of all child jobs of `parent`.
#[track_caller]
fn child_jobs(cluster: &TestCluster, parent: &str) -> Vec<Value> {
    let filter = json!({"name": "node_remove", "limit": 100});
    let page = cluster.call(&cluster.admin(), "job_history", json!([filter])).expect("a page");
    let records = page["records"].as_array().expect("records").iter();
    let reason = format!("part of {parent}");
    records.filter(|one| one["reason"] == reason.as_str()).map(|one| one["job"].clone()).collect()
}

/// Adds two voters, with ids that no removed node had.
#[track_caller]
fn add_two_voters(cluster: &mut TestCluster, first: u32, options: &Options) {
    for id in [first, first + 1] {
        cluster.add_node_with_id(id, options);
        cluster.output("node_promote", json!({"nid": id}));
    }
}

/// Asserts that the node refuses calls and reports that it was removed.
#[track_caller]
fn assert_removed(node: &TestNode) {
    let problems = eventually("it says that it is no member", || {
        let mut wire = tiebeam_tests::Wire::unix(&node.socket()).ok()?;
        let reply = wire.request("GET", "/health/ready", &Login::None, &[], b"").ok()?;
        let problems = reply.json()["problems"].to_string();
        (reply.status == 503 && problems.contains("removed")).then_some(problems)
    });
    assert!(problems.contains("tiebeamd join"), "{problems}");
    let call = super::request("job_exec", json!(["node_list"]));
    let reply = super::post(node, &node.admin(), "/", &call);
    assert_eq!(reply.status, 503, "{}", reply.text());
}
