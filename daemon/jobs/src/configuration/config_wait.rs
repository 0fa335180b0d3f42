//! `config_wait`: waits until nodes have written a config revision to their `config/cluster.yaml`.

use crate::framework::params::params;
use crate::shared::node_selector;
use crate::{Job, JobError, Run};
use futures_util::future::join_all;
use serde_json::{Value, json};
use tiebeam_core::job::declaration::{Declaration, ExecutionMode};
use tiebeam_proto::Outcome;

params! { struct Args<'a> {
    /// the revision to wait for, as returned in result_revision
    revision: u64 = mandatory(Int).with_minimum(1), default 1;
    /// the nodes to wait for (default: all)
    nodes: Option<&'a Value> = optional(Nodes);
    /// seconds to wait, 1 to 3600 (default: 30)
    timeout_s: u64 = optional(Int).with_range(1, 3600), default 30;
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "config_wait",
        group: "configuration",
        summary: "Wait until nodes have published a revision",
        description: "A change is committed before every node has written its file \
            `config/cluster.yaml`. This job waits for that file, which matters to programs \
            that read it. Returns `{published: [node], pending: [node]}`. If a node has not \
            published the revision after `timeout_s` seconds, the outcome is `timeout`.",
        execution: ExecutionMode::Long,
        params: Args::PARAMS,
        examples: &[r#"{"revision": 18}"#, r#"{"revision": 18, "nodes": [11], "timeout_s": 5}"#],
        deadline_s: Some(3700),
        ..Declaration::READ
    },
    run: |run| Box::pin(config_wait(run)),
};

async fn config_wait(run: Run) -> Result<Value, JobError> {
    let Args { revision, timeout_s, .. } = Args::read(run.params());
    let nodes = node_selector::nodes_from_param(&run, Args::nodes)?;
    let waits = nodes
        .iter()
        .map(|node| run.cluster().wait_for_config_published(*node, revision, timeout_s));
    let ends = join_all(waits).await;
    let nodes_where = |end: bool| -> Vec<u32> {
        nodes.iter().zip(&ends).filter(|(_, e)| **e == end).map(|(node, _)| *node).collect()
    };
    let published = nodes_where(true);
    let pending = nodes_where(false);
    let output = json!({"published": published, "pending": pending});
    if pending.is_empty() {
        return Ok(output);
    }
    let text = format!(
        "revision {revision} is not published by {}",
        node_selector::format_nodes(&pending)
    );
    Err(JobError::Partly { outcome: Outcome::Timeout, text, output })
}
