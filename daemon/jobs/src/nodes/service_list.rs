//! `service_list`: lists the services of nodes.

use crate::framework::params::params;
use crate::nodes::systemctl;
use crate::shared::batch_limits::{self, BatchLimits, Work};
use crate::shared::node_batches::{NodeResult, run_in_batches};
use crate::shared::node_selector;
use crate::{Job, JobError, Run};
use serde_json::Value;
use tiebeam_core::job::declaration::{Declaration, ExecutionMode};

params! { struct Args<'a> {
    nodes: Option<&'a Value> = node_selector::NODES;
    /// the time limit per node in seconds, 1 to 3600 (default: 60)
    timeout_s: Option<i64> = optional(Int).with_range(1, 3600);
    batch: Option<&'a str> = batch_limits::BATCH;
    stop_after_failures: Option<i64> = batch_limits::STOP_AFTER_FAILURES;
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "service_list",
        group: "nodes",
        summary: "List the services of nodes",
        description: "Returns `{node: [{unit, load, active, sub, description}]}` with every \
            service that systemd has loaded, whether or not it is running. If a list is too \
            long for a record, its middle is left out and the job gives a warning.",
        execution: ExecutionMode::Long,
        params: Args::PARAMS,
        examples: &["{}", r#"{"nodes": [11]}"#, r#"{"batch": 10}"#],
        deadline_s: Some(3700),
        commands_s: systemctl::query_time_s,
        precheck: |params| batch_limits::check_batch_params(params),
        ..Declaration::READ
    },
    run: |run| Box::pin(service_list(run)),
};

async fn service_list(run: Run) -> Result<Value, JobError> {
    let nodes = node_selector::select_unsuspended_nodes(&run)?;
    let each = |node: u32| {
        let run = run.clone();
        Box::pin(async move { list_units_on_node(&run, node).await }) as _
    };
    run_in_batches(&run, &nodes, BatchLimits::of(&run, Work::Read, nodes.len(), None), each).await
}

async fn list_units_on_node(run: &Run, node: u32) -> NodeResult {
    let argv = [
        "systemctl",
        "list-units",
        "--type=service",
        "--all",
        "--no-legend",
        "--plain",
        "--no-pager",
    ];
    let listed = run
        .run_command(systemctl::builtin_command_request(run, format!("list-n{node}"), node, &argv))
        .await;
    let end = NodeResult::from_result(&listed);
    let Some(record) = listed.ok().filter(|record| record.result == "ok") else { return end };
    if record.truncated {
        run.warn(format!("the list of node {node} is not complete"));
    }
    NodeResult { output: systemctl::parse_unit_list(&record), ..end }
}
