//! Reloading the node settings on SIGHUP.

use nix::sys::signal::Signal;
use serde_json::json;
use tiebeam_testkit::eventually;
use tiebeam_tests::{Options, TestNode, node};

#[test]
fn sighup_reloads_the_log_level() {
    let mut node = TestNode::init(Options::default());
    let file = node.data.join("tiebeamd.yaml");
    let text = node::read(&file);
    let with = |level: &str| format!("{text}\nlog:\n  level: {level}\n");
    std::fs::write(&file, with("error")).expect("a file of the node");
    node.run();
    // The node serves requests just before it installs signal handlers. Running a job covers that
    // gap.
    node.output("node_list", json!({}));
    std::fs::write(&file, with("info")).expect("a file of the node");
    node.signal(Signal::SIGHUP);
    let line = eventually("the log says what was taken", || {
        let log = node::read(&node.log_file());
        log.lines().find(|line| line.contains("log.level")).map(str::to_owned)
    });
    assert!(line.contains("needs_restart=[]"), "{line}");
}
