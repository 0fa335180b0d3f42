//! `debug_collect`: collects a support archive.

use crate::framework::environment::SupportArchiveRequest;
use crate::framework::error::invalid_param;
use crate::framework::params::params;
use crate::nodes::journalctl;
use crate::shared::node_selector;
use crate::{Job, JobError, Run};
use serde_json::{Map, Value, json};
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_proto::time::Time;
use tiebeam_proto::{Outcome, RpcError};

/// Default timeout for a node's response, in seconds.
const TIMEOUT_S: u64 = 60;

params! { struct Args<'a> {
    nodes: Option<&'a Value> = node_selector::NODES;
    /// the start of the period, such as 2026-11-20T06:00:00Z (default: one day ago)
    start_date: Option<&'a str> = optional(Line);
    /// the end of the period (default: now)
    end_date: Option<&'a str> = optional(Line);
    /// the time limit per node in seconds, 1 to 600 (default: 60)
    timeout: u64 = optional(Int).with_range(1, 600), default TIMEOUT_S;
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "debug_collect",
        group: "nodes",
        summary: "Collect diagnostic data in one archive",
        description: "Writes one archive (tar, zstd) to `debug` in the master's data directory. \
            The archive has a directory for each node, with the node's status, metrics and \
            settings file, the last lines of its daemon's log, and its view of the \
            configuration and of unfinished jobs. The master adds up to 4 MiB of job records \
            from the period, newest first. The archive contains no secrets: records and \
            configuration have salted hashes in their place, and keys are left out. \
            The last five archives are kept. Returns `{file, node, bytes, nodes: {node: \
            \"ok\" or why not}}`. If a node does not respond, the job fails and the archive \
            is written without that node.",
        params: Args::PARAMS,
        examples: &[r#"{}"#, r#"{"nodes": [11], "start_date": "2026-11-20 06:00:00"}"#],
        deadline_s: Some(1800),
        always_recorded: true,
        precheck: check_params,
        targets: |state, _, params| {
            crate::shared::node_selector::job_targets_from_nodes(state, params, Args::nodes)
        },
        ..Declaration::ACT
    },
    run: |run| Box::pin(debug_collect(run)),
};

fn check_params(params: &Params) -> Result<(), RpcError> {
    let args = Args::read(params);
    let range = [("start_date", args.start_date), ("end_date", args.end_date)];
    for (name, text) in range {
        if text.is_some_and(|text| journalctl::parse_timestamp(text).is_none()) {
            let error = invalid_param(name, format!("`{name}` must be a time"));
            return Err(error.hint("for example 2026-11-20T06:00:00Z or 2026-11-20 06:00:00"));
        }
    }
    journalctl::check_time_range(range)?;
    Ok(())
}

async fn debug_collect(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    let nodes = node_selector::nodes_from_param(&run, Args::nodes)?;
    let time = |text: Option<&str>| {
        let seconds = text.and_then(journalctl::parse_timestamp)?;
        seconds.checked_mul(1_000_000).map(Time)
    };
    let request = SupportArchiveRequest {
        nodes: nodes.clone(),
        from: time(args.start_date),
        to: time(args.end_date),
        timeout_s: args.timeout,
    };
    let found = run.cluster().write_support_archive(request).await?;
    let why = |node: &u32| found.failed.iter().find(|(one, _)| one == node).map(|(_, why)| why);
    let results: Map<String, Value> = nodes
        .iter()
        .map(|node| (node.to_string(), json!(why(node).map_or("ok", String::as_str))))
        .collect();
    let output = json!({
        "file": found.file,
        "node": run.master_node_id(),
        "bytes": found.bytes,
        "nodes": results,
    });
    if found.failed.is_empty() {
        return Ok(output);
    }
    let missing: Vec<u32> = found.failed.iter().map(|(node, _)| *node).collect();
    let text = format!("the archive is without {}", node_selector::format_nodes(&missing));
    Err(JobError::Partly { outcome: Outcome::Failed, text, output })
}
