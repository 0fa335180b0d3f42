//! Tests of cancelling jobs that only wait.

use serde_json::json;
use tiebeam_testkit::eventually;
use tiebeam_tests::{Options, TestNode};

#[test]
fn a_waiting_job_returns_its_output_when_cancelled() {
    let node = TestNode::start(Options::default());
    let admin = node.admin();
    for (job, params, output) in [
        (
            "config_wait",
            json!({"revision": 1_000_000, "timeout_s": 3_600}),
            json!({"published": [], "pending": [11]}),
        ),
        (
            "node_wait_offline",
            json!({"nids": 11, "timeout": 3_600}),
            json!({"offline": [], "pending": [11]}),
        ),
    ] {
        let id = node.call(&admin, "job_start", json!([job, {"params": params}])).expect("a job");
        eventually("it runs", || {
            let info = node.call(&admin, "job_info", json!([id])).expect("the record so far");
            info["stages"]["scheduled"].is_string().then_some(())
        });
        let response = node.call(&admin, "job_cancel", json!([id])).expect("a word");
        assert_eq!(response, "stopping");
        assert_eq!(node.call(&admin, "job_wait", json!([id, 60])), Ok(json!(true)));
        let end = node.call(&admin, "job_result", json!([id])).expect("a result");
        assert_eq!(end["result_name"], "CANCELLED", "{end}");
        // The output shows that the job returned by itself. A job that is aborted after the grace
        // period has no output.
        assert_eq!(end["result_output"], output, "{end}");
    }
}
