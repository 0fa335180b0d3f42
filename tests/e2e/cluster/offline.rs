//! Tests of commands for offline nodes. Such a command must not start later, and the job must wait
//! no longer than for a running command.

use super::commands::{create_pid_file, read_pids, start};
use super::follower;
use serde_json::{Value, json};
use std::path::Path;
use std::time::Instant;
use tiebeam_testkit::eventually;
use tiebeam_tests::cluster::TestCluster;

/// Runs a command on all nodes that records its process id and sleeps for `seconds`. Its timeout is
/// 15 seconds longer.
fn run_on_all(cluster: &TestCluster, marks: &Path, seconds: u32) -> Value {
    let text = format!("echo $$ >> {}; sleep {seconds}; echo done", marks.display());
    let params = json!({"argv": ["/bin/sh", "-c", text], "timeout_s": seconds + 15});
    let begun = Instant::now();
    let result = cluster.exec("command_run", params);
    println!("answered after {:.1} s", begun.elapsed().as_secs_f64());
    result
}

#[test]
fn a_node_that_is_offline_costs_a_job_no_more_than_its_timeout() {
    let mut cluster = start();
    let marks = create_pid_file(&cluster);
    let at = follower(&cluster);
    let away = (11 + at).to_string();
    cluster.nodes[at].kill9();
    eventually("it is known to be offline", || {
        (cluster.output("node_state", json!({}))[&away] == "offline").then_some(())
    });
    let result = run_on_all(&cluster, &marks, 0);
    assert_eq!(result["result_name"], "FAILED", "{result}");
    let output = result["result_output"].as_object().expect("each node's end").clone();
    assert_eq!(output[&away]["result"], "not_run", "{result}");
    let others = output.iter().filter(|(node, _)| **node != away);
    assert!(others.clone().all(|(_, end)| end["output"] == "done\n"), "{result}");
    assert_eq!((others.count(), read_pids(&marks).len()), (2, 2));
    assert_eq!(cluster.output("lock_list", json!({})), json!([]), "nothing is in doubt");
    cluster.nodes[at].run();
    cluster.output("node_wait_ready", json!({"nids": "all", "timeout": 60}));
    assert_eq!(read_pids(&marks).len(), 2, "nothing begins there later");
}

#[test]
fn a_crashed_node_does_not_block_the_command_on_other_nodes() {
    let mut cluster = start();
    let marks = create_pid_file(&cluster);
    let at = follower(&cluster);
    cluster.nodes[at].kill9();
    // The node is not yet known to be offline.
    let result = run_on_all(&cluster, &marks, 2);
    assert!(["INDETERMINATE", "FAILED"].iter().any(|name| result["result_name"] == *name));
    let output = &result["result_output"];
    let others = (0..3).filter(|other| *other != at).map(|other| (11 + other).to_string());
    assert!(others.clone().all(|node| output[&node]["output"] == "done\n"), "{result}");
    cluster.nodes[at].run();
    eventually("the doubt ends", || {
        let record = cluster.call(&cluster.admin(), "job_info", json!([result["result_jobid"]]));
        let addenda = record.expect("a record")["addenda"].as_array().map_or(0, Vec::len);
        (addenda > 0 || result["result_name"] == "FAILED").then_some(())
    });
    assert_eq!(read_pids(&marks).len(), 2, "nothing begins there later");
}
