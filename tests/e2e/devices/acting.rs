//! Helpers for tests of acts: starting jobs and asserting their results.

use super::assert_fields;
use serde_json::{Value, json};
use tiebeam_tests::TestNode;
use tiebeam_tests::cluster::TestCluster;

/// Starts a job and returns its id.
#[track_caller]
pub fn start_job(cluster: &TestCluster, job: &str, params: Value) -> String {
    start_with_kwargs(cluster, job, json!({"params": params}))
}

/// Starts a reboot of a device and returns the job id.
#[track_caller]
pub fn start_reboot(cluster: &TestCluster, device: &str) -> String {
    start_job(cluster, "device_reboot", json!({"devices": device}))
}

/// Like `start_reboot`, with `force` and a reason.
#[track_caller]
pub fn start_forced_reboot(cluster: &TestCluster, device: &str) -> String {
    let call = json!({"params": {"devices": device, "force": true}, "reason": "it cannot wait"});
    start_with_kwargs(cluster, "device_reboot", call)
}

#[track_caller]
fn start_with_kwargs(cluster: &TestCluster, job: &str, call: Value) -> String {
    let id = cluster.call(&cluster.admin(), "job_start", json!([job, call])).expect("a job");
    id.as_str().expect("an id").to_owned()
}

/// Calls a method that takes the id of a job.
#[track_caller]
pub fn call_on_job(cluster: &TestCluster, method: &str, id: &str) -> Value {
    cluster.call(&cluster.admin(), method, json!([id])).expect("the job is known")
}

/// Asserts that the job succeeds and that rung `by` restarted the device. Returns the device's
/// result.
#[track_caller]
pub fn assert_rebooted(cluster: &TestCluster, id: &str, device: &str, by: &str) -> Value {
    let mut result = cluster.result(id);
    assert_fields(&result, json!({"result_code": 0}));
    assert_fields(&result["result_output"][device], json!({"result": "ok", "by": by}));
    result["result_output"][device].take()
}

/// Asserts that the job was declined with a message that contains `words`.
#[track_caller]
pub fn assert_declined(result: &Value, words: &str) {
    assert_fields(result, json!({"result_name": "DECLINED"}));
    super::assert_mentions(&result["result_desc"], words);
}

/// Asserts that no lock is held or in doubt.
#[track_caller]
pub fn assert_no_locks(cluster: &TestCluster) {
    assert_eq!(cluster.output("lock_list", json!({})), json!([]));
}

/// Waits until the master reports the node at this index as offline.
#[track_caller]
pub fn wait_until_offline(cluster: &TestCluster, index: usize) {
    cluster.wait_for("the member is offline", |cluster| {
        cluster.output("node_state", json!({}))[(11 + index).to_string()] == "offline"
    });
}

/// Kills all nodes. A graceful shutdown takes seconds once the majority is lost.
pub fn kill_cluster(mut cluster: TestCluster) {
    cluster.nodes.iter_mut().filter(|node| node.is_running()).for_each(TestNode::kill9);
}
