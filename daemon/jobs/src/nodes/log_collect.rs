//! `log_collect`: collects the journal entries of services from nodes.

use crate::error::invalid_param;
use crate::node_batches::{self, JobResultOnNode, RollingNodeBatchLimits, run_in_batches};
use crate::node_selector;
use crate::nodes::journalctl::{
    self, is_syslog_identifier, parse_duration_s, parse_priority, parse_timestamp,
};
use crate::nodes::systemctl;
use crate::{Job, JobError, JobOsCommandRequest, Run};
use serde_json::{Value, json};
use tiebeam_core::job_declaration::{JobDeclaration, JobExecutionMode, Param, ParamType, Params};
use tiebeam_proto::RpcError;

pub(crate) static JOB: Job = Job {
    declaration: JobDeclaration {
        name: "log_collect",
        group: "nodes",
        summary: "Collect service logs from the journal",
        description: "Queries each node's journal with `journalctl`. Give times as `2026-11-20 \
            04:05:06` in UTC, or in RFC 3339 format. Without `start_time`, the job goes back \
            by `default_interval`, given in seconds or as `1w 2d 3h 4m 5s`. `error_level` is \
            the minimum severity: ERR, WARN, NOTICE, INFO or one of systemd's own names. \
            Returns `{node: {lines, truncated}}` with at most the newest 5,000 lines. Above \
            64 KiB, the lines in the middle are left out, and a warning says where to find \
            them. The job is always recorded in the history.",
        execution: JobExecutionMode::Long,
        params: &[
            Param::mandatory(
                "services",
                ParamType::Lines,
                "the systemd units, such as [sshd, chronyd]",
            ),
            Param::optional("nodes", ParamType::Nodes, node_selector::NODES_HELP),
            Param::optional("start_time", ParamType::Line, "the earliest time to include"),
            Param::optional("stop_time", ParamType::Line, "the latest time to include"),
            Param::optional(
                "default_interval",
                ParamType::IntOrLine,
                "how far back to go without start_time (default: 1h)",
            ),
            Param::optional(
                "error_level",
                ParamType::Line,
                "the minimum severity: ERR, WARN, NOTICE or INFO",
            )
            .with_choices(&["EMERG", "ALERT", "CRIT", "ERR", "WARN", "NOTICE", "INFO", "DEBUG"]),
            Param::optional(
                "identifier",
                ParamType::Line,
                "return only lines with this syslog identifier",
            ),
            Param::optional(
                "tag",
                ParamType::Line,
                "continue after the previous call (not supported in this version)",
            ),
            Param::optional(
                "timeout_s",
                ParamType::Int,
                "the time limit per node in seconds, 1 to 3600 (default: 60)",
            )
            .with_range(1, 3600),
            node_batches::BATCH,
            node_batches::STOP_AFTER_FAILURES,
        ],
        examples: &[
            r#"{"services": ["sshd"], "default_interval": "15m"}"#,
            r#"{"services": ["sshd", "chronyd"], "nodes": [11], "error_level": "WARN",
                "start_time": "2026-11-20 04:00:00", "stop_time": "2026-11-20T05:00:00Z"}"#,
            r#"{"services": ["sshd"], "nodes": "all", "batch": "20%"}"#,
        ],
        deadline_s: Some(3700),
        always_recorded: true,
        precheck: check_params,
        ..JobDeclaration::READ
    },
    run: |run| Box::pin(log_collect(run)),
};

fn check_params(params: &Params) -> Result<(), RpcError> {
    let services = params.get("services").and_then(Value::as_array);
    let services = services.into_iter().flatten().filter_map(Value::as_str);
    let units: Option<Vec<String>> = services.map(systemctl::parse_unit_name).collect();
    if units.is_none_or(|units| units.is_empty() || units.len() > 64) {
        return Err(invalid_param("services", "`services` must be 1 to 64 names of units"));
    }
    let is_invalid = |name: &str, fits: &dyn Fn(&str) -> bool| {
        params.get(name).and_then(Value::as_str).is_some_and(|text| !fits(text))
    };
    for name in ["start_time", "stop_time"] {
        if is_invalid(name, &|text| parse_timestamp(text).is_some()) {
            let error = invalid_param(name, format!("`{name}` must be a time"));
            return Err(error.hint("2026-11-20 04:05:06 (UTC) or 2026-11-20T04:05:06+01:00"));
        }
    }
    journalctl::check_time_range(params, "start_time", "stop_time")?;
    if is_invalid("default_interval", &|text| parse_duration_s(text).is_some()) {
        let error =
            invalid_param("default_interval", "`default_interval` must be a length of time");
        return Err(error.hint("seconds, or for example 1d 12h"));
    }
    if is_invalid("error_level", &|text| parse_priority(text).is_some()) {
        let error = invalid_param("error_level", "`error_level` must be the name of a severity");
        return Err(error.hint("ERR, WARN, NOTICE or INFO"));
    }
    if is_invalid("identifier", &is_syslog_identifier) {
        let text = "`identifier` must be a syslog identifier: letters, digits, _.@:/-";
        return Err(invalid_param("identifier", text));
    }
    if params.contains_key("tag") {
        // Reject the parameter `tag`, which is not implemented. This job is compatible with the API
        // of Exasol's ConfD, where `tag` names a stored log position from which the next call
        // continues. Do not reuse the name for a filter, because ConfD clients would then get empty
        // results instead of an error.
        let error =
            invalid_param("tag", "`tag`, to go on behind the last call, is not in this version");
        return Err(error.hint("give the last call's end as `start_time`"));
    }
    node_batches::check_batch_params(params)
}

async fn log_collect(run: Run) -> Result<Value, JobError> {
    let nodes = node_selector::select_unsuspended_nodes(&run, "nodes")?;
    let argv = journalctl::build_argv(&run);
    let each = |node: u32| {
        let request = systemctl::builtin_command_request(&run, format!("log-n{node}"), node, &[]);
        let command = run.run_command(JobOsCommandRequest { argv: argv.clone(), ..request });
        let run = run.clone();
        Box::pin(async move {
            let gathered = command.await;
            let end = JobResultOnNode::from_result(&gathered);
            let Some(record) = gathered.ok().filter(|r| r.result == "ok") else { return end };
            let Some(lines) = journalctl::parse_journal_output(&record.output) else {
                return end.into_failure("it keeps no journal");
            };
            if record.truncated {
                let hint = format!("`tiebeam file ID --command log-n{node}` prints them all");
                run.warn(format!("lines of node {node} are left out: {hint}"));
            }
            JobResultOnNode {
                output: json!({"lines": lines, "truncated": record.truncated}),
                ..end
            }
        }) as _
    };
    run_in_batches(&run, &nodes, RollingNodeBatchLimits::from_params(&run, nodes.len()), each).await
}
