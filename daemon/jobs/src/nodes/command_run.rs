//! `command_run`: runs a program on nodes.

use crate::error::invalid_param;
use crate::node_batches::{self, JobResultOnNode, RollingNodeBatchLimits, run_in_batches};
use crate::node_selector;
use crate::{Job, JobError, JobOsCommandRequest, Run};
use serde_json::Value;
use std::collections::BTreeMap;
use tiebeam_core::feature_level;
use tiebeam_core::job_declaration::{JobDeclaration, JobParamRedaction, Param, ParamType, Params};
use tiebeam_proto::RpcError;
use tiebeam_proto::record::CommandRecord;

pub(crate) static JOB: Job = Job {
    declaration: JobDeclaration {
        name: "command_run",
        group: "nodes",
        summary: "Run a program on nodes",
        description: "Runs `argv` on each node, never through a shell, and waits for it to end. \
            Each node's settings file must list the program in `exec.allow` and the user in \
            `exec.users`. With `batch`, the nodes run in groups, one after another, and no \
            further group starts once `stop_after_failures` nodes have failed. The job waits \
            up to `timeout_s` for an offline node. Unless `leave` is given, processes that \
            outlive the program are terminated and listed in a warning. Returns `{node: \
            {result, status, output, output_bytes, truncated}}`. A node that was not reached \
            has the result `not_run`. If any node fails, the job fails and its message names \
            the node. `env` and `stdin` are recorded only as commitments (hashes). Their \
            values are withheld from the output, except for words such as `true`, short \
            numbers, and the variables in `env_public`. `argv` is recorded in plaintext, so \
            pass secrets through `stdin`. A program cannot gain privileges (`sudo` fails), \
            so use `user: root` instead. Regardless of `timeout_s`, the job ends one hour \
            after it was submitted, unless you set `deadline_s` next to `params`.",
        params: &[
            Param::mandatory(
                "argv",
                ParamType::Texts,
                "the full path of the program, followed by its arguments",
            ),
            Param::optional("nodes", ParamType::Nodes, node_selector::NODES_HELP),
            Param::optional(
                "user",
                ParamType::Name,
                "the operating system user to run as (default: the first in exec.users)",
            ),
            Param::optional("cwd", ParamType::Line, "the full path of the working directory"),
            Param::optional(
                "env",
                ParamType::TextDict,
                "variables to add to a clean environment, with string values",
            )
            .with_secrecy(JobParamRedaction::Secret),
            Param::optional(
                "env_public",
                ParamType::Lines,
                "the names of variables in env whose values are not secret",
            ),
            Param::optional("stdin", ParamType::Text, "the standard input of the program")
                .with_secrecy(JobParamRedaction::Secret),
            Param::optional(
                "timeout_s",
                ParamType::Int,
                "the time limit per node in seconds, 1 to 86400 (default: 300)",
            )
            .with_range(1, 86_400),
            Param::optional(
                "output_bytes_max",
                ParamType::Int,
                "how many bytes of output to keep per node, or 0 to keep none",
            )
            .with_range(0, 1 << 30),
            node_batches::BATCH,
            node_batches::STOP_AFTER_FAILURES,
            Param::optional(
                "leave",
                ParamType::Bool,
                "leave processes running that outlive the program, instead of terminating them",
            ),
        ],
        examples: &[
            r#"{"argv": ["/usr/bin/uptime"]}"#,
            r#"{"argv": ["/usr/bin/systemctl", "is-system-running"], "nodes": ["rack=a", 13],
                "batch": "20%", "stop_after_failures": 1, "timeout_s": 30}"#,
        ],
        precheck: check_params,
        targets: crate::node_selector::unsuspended_node_targets,
        ..JobDeclaration::ACT
    },
    run: |run| Box::pin(command_run(run)),
};

fn check_params(params: &Params) -> Result<(), RpcError> {
    let program = params.get("argv").and_then(|argv| argv.get(0)?.as_str()).unwrap_or_default();
    if !program.starts_with('/') {
        let error = invalid_param("argv", "`argv` must begin with a program's full path");
        return Err(error.hint("for example [\"/usr/bin/uptime\"]"));
    }
    if params.get("cwd").and_then(Value::as_str).is_some_and(|cwd| !cwd.starts_with('/')) {
        return Err(invalid_param("cwd", "`cwd` must be a full path"));
    }
    let env = params.get("env").and_then(Value::as_object);
    if env.is_some_and(|env| !env.keys().all(|name| is_allowed_env_name(name))) {
        let text = "a variable's name must have letters, digits and _ only, and not be LD_…";
        return Err(invalid_param("env", text).hint("LD_… would run other code than exec.allow"));
    }
    node_batches::check_batch_params(params)
}

fn is_allowed_env_name(name: &str) -> bool {
    let is_name_char = |c: char| c.is_ascii_alphanumeric() || c == '_';
    name.chars().all(is_name_char)
        && name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && !name.starts_with("LD_")
}

async fn command_run(run: Run) -> Result<Value, JobError> {
    let leave = run.bool_param("leave", false);
    if leave && run.state().feature_level < feature_level::PER_NODE {
        let text = "`leave` is possible once every node has this version: see cluster_info";
        return Err(JobError::Declined(text.to_owned()));
    }
    let nodes = node_selector::select_unsuspended_nodes(&run, "nodes")?;
    let number = |name: &str| run.int_param(name).and_then(|number| u64::try_from(number).ok());
    let env: BTreeMap<String, String> = run
        .param("env")
        .and_then(Value::as_object)
        .into_iter()
        .flatten()
        .filter_map(|(name, value)| Some((name.clone(), value.as_str()?.to_owned())))
        .collect();
    let request = JobOsCommandRequest {
        argv: run.list_param("argv"),
        user: run.str_param("user").map(str::to_owned),
        cwd: run.str_param("cwd").map(str::to_owned),
        env,
        env_public: run.list_param("env_public"),
        stdin: run.str_param("stdin").unwrap_or_default().to_owned(),
        timeout_s: number("timeout_s").unwrap_or(300),
        output_bytes_max: number("output_bytes_max"),
        leave,
        ..JobOsCommandRequest::default()
    };
    let each = |node: u32| {
        let request = JobOsCommandRequest { key: format!("run-n{node}"), node, ..request.clone() };
        let run = run.clone();
        Box::pin(async move {
            let ended = run.run_command(request).await;
            if let Ok(CommandRecord { result, evidence: Some(remark), .. }) = &ended
                && result == "ok"
            {
                run.warn(format!("node {node}: {remark}"));
            }
            JobResultOnNode::from_result(&ended)
        }) as _
    };
    run_in_batches(&run, &nodes, RollingNodeBatchLimits::from_params(&run, nodes.len()), each).await
}
