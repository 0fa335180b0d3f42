//! `node_wait_offline`: waits until nodes are offline.

use crate::cluster::membership_checks;
use crate::cluster::node_wait_ready::{Args, wait_for_nodes};
use crate::shared::node_selector;
use crate::{Job, JobError, Run};
use serde_json::Value;
use tiebeam_core::job::declaration::{Declaration, ExecutionMode};
use tiebeam_core::membership::MemberLiveness;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "node_wait_offline",
        group: "cluster",
        summary: "Wait until nodes are offline",
        description: "A node is offline when the master has not heard from it for one election \
            timeout. Returns `{offline: [node], pending: [node]}`. If a node still responds \
            after `timeout` seconds, the outcome is `timeout`.",
        execution: ExecutionMode::Long,
        params: Args::PARAMS,
        examples: &[r#"{"nids": 13}"#, r#"{"nids": ["n13"], "timeout": 5}"#],
        deadline_s: Some(3700),
        ..Declaration::READ
    },
    run: |run| Box::pin(node_wait_offline(run)),
};

async fn node_wait_offline(run: Run) -> Result<Value, JobError> {
    membership_checks::wait_until_any_online(
        &run,
        &node_selector::nodes_from_param(&run, Args::nids)?,
    )
    .await;
    wait_for_nodes(&run, "offline", |run, node| {
        run.cluster().node_state(node) == MemberLiveness::Offline
    })
    .await
}
