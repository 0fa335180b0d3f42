//! `service_state`: reports the state of a service on nodes.

use crate::nodes::systemctl;
use crate::shared::batch_limits::{BatchLimits, Work};
use crate::shared::node_batches::run_in_batches;
use crate::shared::node_selector;
use crate::{Job, JobError, Run};
use serde_json::Value;
use tiebeam_core::job::declaration::{Declaration, ExecutionMode};

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "service_state",
        group: "nodes",
        summary: "Show the state of a service on nodes",
        description: "Returns `{node: {unit, load, active, sub, pid, exit_status, enabled, since, \
            restarts}}` as systemd reports it. If a node does not know the service, the job \
            fails, and the output still has the states from the other nodes.",
        execution: ExecutionMode::Long,
        params: systemctl::Args::PARAMS,
        examples: &[
            r#"{"service": "sshd"}"#,
            r#"{"service": "sshd", "nodes": "rack=a", "batch": 10}"#,
        ],
        deadline_s: Some(3700),
        commands_s: systemctl::query_time_s,
        precheck: systemctl::check_service_params,
        ..Declaration::READ
    },
    run: |run| Box::pin(service_state(run)),
};

async fn service_state(run: Run) -> Result<Value, JobError> {
    let nodes = node_selector::select_unsuspended_nodes(&run)?;
    let service = systemctl::Args::read(run.params())
        .service
        .and_then(systemctl::parse_unit_name)
        .unwrap_or_default();
    let each = |node: u32| {
        let run = run.clone();
        let service = service.clone();
        Box::pin(async move { systemctl::service_state_on_node(&run, node, &service).await }) as _
    };
    run_in_batches(&run, &nodes, BatchLimits::of(&run, Work::Read, nodes.len(), None), each).await
}
