//! `log_collect`: collects the journal entries of services from nodes.

use crate::framework::error::invalid_param;
use crate::framework::params::{Strings, params};
use crate::nodes::journalctl::{
    self, is_syslog_identifier, parse_duration_s, parse_priority, parse_timestamp,
};
use crate::nodes::systemctl;
use crate::shared::batch_limits::{self, BatchLimits, Work};
use crate::shared::node_batches::{NodeResult, run_in_batches};
use crate::shared::node_selector;
use crate::{CommandRequest, Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::job::declaration::{Declaration, ExecutionMode, Params};
use tiebeam_proto::RpcError;

params! { struct Args<'a> {
    /// the systemd units, such as [sshd, chronyd]
    services: Strings<'a> = mandatory(Lines);
    nodes: Option<&'a Value> = node_selector::NODES;
    /// the earliest time to include
    start_time: Option<&'a str> = optional(Line);
    /// the latest time to include
    stop_time: Option<&'a str> = optional(Line);
    /// how far back to go without start_time (default: 1h)
    default_interval: Option<&'a str> = optional(IntOrLine);
    /// the minimum severity: ERR, WARN, NOTICE or INFO
    error_level: Option<&'a str> = optional(Line)
        .with_choices(&["EMERG", "ALERT", "CRIT", "ERR", "WARN", "NOTICE", "INFO", "DEBUG"]);
    /// return only lines with this syslog identifier
    identifier: Option<&'a str> = optional(Line);
    /// continue after the previous call (not supported in this version)
    tag: Option<&'a str> = optional(Line);
    /// the time limit per node in seconds, 1 to 3600 (default: 60)
    timeout_s: Option<i64> = optional(Int).with_range(1, 3600);
    batch: Option<&'a str> = batch_limits::BATCH;
    stop_after_failures: Option<i64> = batch_limits::STOP_AFTER_FAILURES;
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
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
        execution: ExecutionMode::Long,
        params: Args::PARAMS,
        examples: &[
            r#"{"services": ["sshd"], "default_interval": "15m"}"#,
            r#"{"services": ["sshd", "chronyd"], "nodes": [11], "error_level": "WARN",
                "start_time": "2026-11-20 04:00:00", "stop_time": "2026-11-20T05:00:00Z"}"#,
            r#"{"services": ["sshd"], "nodes": "all", "batch": "20%"}"#,
        ],
        deadline_s: Some(3700),
        commands_s: systemctl::query_time_s,
        always_recorded: true,
        precheck: check_params,
        ..Declaration::READ
    },
    run: |run| Box::pin(log_collect(run)),
};

fn check_params(params: &Params) -> Result<(), RpcError> {
    let args = Args::read(params);
    let units: Option<Vec<String>> = args.services.iter().map(systemctl::parse_unit_name).collect();
    if units.is_none_or(|units| units.is_empty() || units.len() > 64) {
        return Err(invalid_param("services", "`services` must be 1 to 64 names of units"));
    }
    let range = [("start_time", args.start_time), ("stop_time", args.stop_time)];
    for (name, text) in range {
        if text.is_some_and(|text| parse_timestamp(text).is_none()) {
            let error = invalid_param(name, format!("`{name}` must be a time"));
            return Err(error.hint("2026-11-20 04:05:06 (UTC) or 2026-11-20T04:05:06+01:00"));
        }
    }
    journalctl::check_time_range(range)?;
    if args.default_interval.is_some_and(|text| parse_duration_s(text).is_none()) {
        let error =
            invalid_param("default_interval", "`default_interval` must be a length of time");
        return Err(error.hint("seconds, or for example 1d 12h"));
    }
    if args.error_level.is_some_and(|text| parse_priority(text).is_none()) {
        let error = invalid_param("error_level", "`error_level` must be the name of a severity");
        return Err(error.hint("ERR, WARN, NOTICE or INFO"));
    }
    if args.identifier.is_some_and(|text| !is_syslog_identifier(text)) {
        let text = "`identifier` must be a syslog identifier: letters, digits, _.@:/-";
        return Err(invalid_param("identifier", text));
    }
    if args.tag.is_some() {
        // Reject the parameter `tag`, which is not implemented. This job is compatible with the API
        // of Exasol's ConfD, where `tag` names a stored log position from which the next call
        // continues. Do not reuse the name for a filter, because ConfD clients would then get empty
        // results instead of an error.
        let error =
            invalid_param("tag", "`tag`, to go on behind the last call, is not in this version");
        return Err(error.hint("give the last call's end as `start_time`"));
    }
    batch_limits::check_batch_params(params)
}

async fn log_collect(run: Run) -> Result<Value, JobError> {
    let nodes = node_selector::select_unsuspended_nodes(&run)?;
    let argv = journalctl::build_argv(&run);
    let each = |node: u32| {
        let request = systemctl::builtin_command_request(&run, format!("log-n{node}"), node, &[]);
        let command = run.run_command(CommandRequest { argv: argv.clone(), ..request });
        let run = run.clone();
        Box::pin(async move {
            let gathered = command.await;
            let end = NodeResult::from_result(&gathered);
            let Some(record) = gathered.ok().filter(|r| r.result == "ok") else { return end };
            let Some(lines) = journalctl::parse_journal_output(&record.output) else {
                return end.into_failure("it keeps no journal");
            };
            if record.truncated {
                let hint = format!("`tiebeam file ID --command log-n{node}` prints them all");
                run.warn(format!("lines of node {node} are left out: {hint}"));
            }
            NodeResult { output: json!({"lines": lines, "truncated": record.truncated}), ..end }
        }) as _
    };
    run_in_batches(&run, &nodes, BatchLimits::of(&run, Work::Read, nodes.len(), None), each).await
}
