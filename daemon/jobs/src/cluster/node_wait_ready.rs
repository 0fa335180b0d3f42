//! `node_wait_ready`: waits until nodes are ready.

use crate::framework::params::params;
use crate::shared::node_selector;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::State;
use tiebeam_core::job::declaration::{Declaration, ExecutionMode};
use tiebeam_core::membership::MemberLiveness;
use tiebeam_proto::Outcome;

/// Poll interval in milliseconds.
const POLL_EVERY_MS: u64 = 200;
/// Default timeout in seconds.
const TIMEOUT_S: u64 = 60;

// The parameters of `node_wait_ready` and `node_wait_offline`.
params! { struct Args<'a> {
    /// the nodes to wait for: ids, names, `label=value`, `group:g` or `all`
    nids: &'a Value = mandatory(Nodes);
    /// seconds to wait, 1 to 3600 (default: 60)
    timeout: Option<u64> = optional(Int).with_range(1, 3600);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "node_wait_ready",
        group: "cluster",
        summary: "Wait until nodes are ready",
        description: "A node is ready when it is online, has caught up with the master, and has \
            taken up its configured role, so that a voter votes. Returns `{ready: [node], \
            pending: [node]}`. If a node is not ready after `timeout` seconds, the outcome \
            is `timeout`.",
        execution: ExecutionMode::Long,
        params: Args::PARAMS,
        examples: &[r#"{"nids": "all"}"#, r#"{"nids": [11, 12], "timeout": 5}"#],
        deadline_s: Some(3700),
        ..Declaration::READ
    },
    run: |run| Box::pin(node_wait_ready(run)),
};

async fn node_wait_ready(run: Run) -> Result<Value, JobError> {
    wait_for_nodes(&run, "ready", is_node_ready).await
}

fn is_node_ready(run: &Run, node: u32) -> bool {
    let state = run.environment().latest_state();
    let votes = state.members.get(&node).is_some_and(|member| member.voter);
    let role = state.config.redacted_value(&State::node_path(node).child("role"));
    run.cluster().node_state(node) == MemberLiveness::Online
        && run.cluster().is_caught_up(node)
        && (votes || role != Some(json!("voter")))
}

/// Waits until `condition` holds for all selected nodes. `state_name` names the condition in the
/// output and in the error.
pub(crate) async fn wait_for_nodes(
    run: &Run,
    state_name: &str,
    condition: impl Fn(&Run, u32) -> bool,
) -> Result<Value, JobError> {
    let nodes = node_selector::nodes_from_param(run, Args::nids)?;
    let timeout_s = Args::read(run.params()).timeout;
    let polls = timeout_s.unwrap_or(TIMEOUT_S).saturating_mul(1000) / POLL_EVERY_MS;
    for _ in 0..polls {
        if nodes.iter().all(|node| condition(run, *node)) {
            break;
        }
        run.clock().sleep(POLL_EVERY_MS).await;
    }
    let (done, pending): (Vec<u32>, Vec<u32>) =
        nodes.iter().partition(|node| condition(run, **node));
    let output = json!({state_name: done, "pending": pending});
    if pending.is_empty() {
        return Ok(output);
    }
    let mut text = format!("not {state_name}: {}", node_selector::format_nodes(&pending));
    for fault in pending.iter().filter_map(|node| run.cluster().link_fault(*node)).take(3) {
        text = format!("{text}; {fault}");
    }
    Err(JobError::Partly { outcome: Outcome::Timeout, text, output })
}
