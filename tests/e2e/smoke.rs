//! Smoke test of the harness: a node starts, responds, restarts and stops.

use serde_json::json;
use tiebeam_testkit::eventually;
use tiebeam_tests::crash::processes::process_tree;
use tiebeam_tests::{Login, Options, TestNode};

#[test]
fn a_node_starts_answers_restarts_and_ends() {
    let mut node = TestNode::start(Options::default());
    assert_eq!(node.output("node_list", json!({}))["11"]["name"], "n11");
    assert_eq!(node.get(&Login::None, "/is_master").text(), "true");
    node.restart();
    node.kill9();
    node.run();
    assert_eq!(node.output("node_list", json!({}))["11"]["id"], 11);
    assert_eq!(node.terminate(), 0);
    assert!(node.check().ok().contains("everything is sound"));
}

#[test]
fn a_failed_test_leaves_only_the_log_and_job_files_of_its_node() {
    let mut node = TestNode::start(tiebeam_tests::options_allowing_sleep());
    node.output("config_set", json!({"path": "app/a", "value": 1}));
    let sleep = json!(["command_run", {"params": {"argv": ["/bin/sleep", "600"]}}]);
    node.call(&node.admin(), "job_start", sleep).expect("a job");
    let (folder, data) = (node.folder.clone(), node.data.clone());
    eventually("the command runs", || process_tree(None, &data).len() > 1);
    eventually("there are job files", || data.join("jobs").exists());
    node.preserve_files();
    drop(node);
    assert!(process_tree(None, &data).is_empty());
    std::fs::remove_dir_all(data.join("jobs")).expect("the job files are kept");
    std::fs::remove_file(folder.join("tiebeamd.log")).expect("the log is kept");
    std::fs::remove_dir(data).expect("no other data is kept");
    std::fs::remove_dir(folder).expect("no other file is kept");
}
