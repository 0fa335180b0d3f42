//! The daemon exits if one of its background tasks fails.

use serde_json::json;
use tiebeam_tests::node::read;
use tiebeam_tests::{TestNode, crash, options_allowing_sleep, tiebeamd_program};

#[test]
fn a_panic_in_the_scheduler_ends_the_daemon_and_the_job_runs_after_the_restart() {
    let hint = "tiebeamd has no crash points: build it with `tests/run build`";
    assert!(crash::daemon::has_crash_points(&tiebeamd_program()), "{hint}");
    let mut node = TestNode::init(options_allowing_sleep());
    node.set_env("TIEBEAM_CRASH_AT", "scheduler.run");
    node.set_env("TIEBEAM_CRASH_BY", "panic");
    node.run();
    let kwargs = json!({"params": {"argv": ["/bin/sleep", "0"]}, "request_id": "once"});
    let call = json!({"jsonrpc": "2.0", "id": 1, "method": "job_start",
                      "params": ["command_run", kwargs]});
    // The daemon may end before it answers.
    let mut wire = node.connect();
    wire.send("POST", "/", &node.admin(), &[], call.to_string().as_bytes()).expect("it is sent");

    let status = node.wait_for_exit();
    let log = read(&node.log_file());
    let reason = log.lines().find(|line| line.starts_with("tiebeamd: ")).expect("a reason");
    println!("status {status}: {reason}");
    assert_eq!(status, 70);
    assert!(reason.contains("the task `scheduler` failed: planted at scheduler.run"), "{reason}");

    node.set_env("TIEBEAM_CRASH_AT", "");
    node.run();
    let result = node.call(&node.admin(), "job_exec", json!(["command_run", kwargs]));
    assert_eq!(result.expect("a result")["result_code"], 0);
}
