//! `command_run`: runs a program on nodes.

use crate::batch::{self, BatchPolicy, NodeResult, run_in_batches};
use crate::error::{check_range, invalid};
use crate::node_selector;
use crate::{CommandRequest, Job, JobError, Run};
use serde_json::Value;
use std::collections::BTreeMap;
use tiebeam_core::declaration::{Declaration, Param, ParamType, Params, Secrecy};
use tiebeam_core::level;
use tiebeam_proto::RpcError;
use tiebeam_proto::record::CommandRecord;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "command_run",
        group: "nodes",
        summary: "Run a program on nodes",
        description: "Runs `argv` on each node, never through a shell, and waits for the end. Only \
                      programs that `exec.allow` names, as users that `exec.users` names, in each \
                      node's own settings file. With `batch` the nodes are done in groups, one \
                      group after the other; once `stop_after_failures` nodes have failed, no \
                      further group is begun. A node that is offline is waited for, `timeout_s` at \
                      most. Processes that outlive the program are ended, and a warning names \
                      them, unless `leave` is given. Returns `{node: {result, status, output, \
                      output_bytes, truncated}}`; a node that was not reached has the result \
                      `not_run`. If one node fails, the job fails and its text names the node. \
                      `env` and `stdin` are kept as commitments only, and what comes back of them \
                      in the output is withheld, but for words such as `true`, short numbers, and \
                      what `env_public` names; `argv` is kept in clear, so give secrets by \
                      `stdin`. A program never gains rights (`sudo` fails): `user: root` is the \
                      way. The whole job ends an hour after it was submitted, whatever `timeout_s` \
                      says, unless `deadline_s`, beside `params`, says otherwise.",
        params: &[
            Param::mandatory(
                "argv",
                ParamType::Texts,
                "program and arguments; the program by its full path",
            ),
            Param::optional("nodes", ParamType::Nodes, node_selector::NODES_HELP),
            Param::optional(
                "user",
                ParamType::Name,
                "OS user; the first of exec.users if not given",
            ),
            Param::optional("cwd", ParamType::Line, "working folder, by its full path"),
            Param::optional(
                "env",
                ParamType::TextDict,
                "variables added to a clean environment, as texts",
            )
            .secret(Secrecy::Secret),
            Param::optional(
                "env_public",
                ParamType::Lines,
                "names in env whose values are no secrets",
            ),
            Param::optional("stdin", ParamType::Text, "what the program reads")
                .secret(Secrecy::Secret),
            Param::optional(
                "timeout_s",
                ParamType::Int,
                "seconds per node, 1 to 86400; 300 if not given",
            ),
            Param::optional(
                "output_bytes_max",
                ParamType::Int,
                "bytes of output that are kept per node; 0: none",
            ),
            batch::BATCH,
            batch::STOP_AFTER_FAILURES,
            Param::optional(
                "leave",
                ParamType::Bool,
                "let processes run on that the program leaves behind; false: they are ended",
            ),
        ],
        examples: &[
            r#"{"argv": ["/usr/bin/uptime"]}"#,
            r#"{"argv": ["/usr/bin/systemctl", "is-system-running"], "nodes": ["rack=a", 13],
                "batch": "20%", "stop_after_failures": 1, "timeout_s": 30}"#,
        ],
        precheck: check,
        ..Declaration::ACT
    },
    run: |run| Box::pin(command_run(run)),
};

fn check(params: &Params) -> Result<(), RpcError> {
    let program = params.get("argv").and_then(|argv| argv.get(0)?.as_str()).unwrap_or_default();
    if !program.starts_with('/') {
        let error = invalid("argv", "`argv` must begin with a program's full path");
        return Err(error.hint("for example [\"/usr/bin/uptime\"]"));
    }
    if params.get("cwd").and_then(Value::as_str).is_some_and(|cwd| !cwd.starts_with('/')) {
        return Err(invalid("cwd", "`cwd` must be a full path"));
    }
    let env = params.get("env").and_then(Value::as_object);
    if env.is_some_and(|env| !env.keys().all(|name| is_allowed_env_name(name))) {
        let text = "a variable's name must have letters, digits and _ only, and not be LD_…";
        return Err(invalid("env", text).hint("LD_… would run other code than exec.allow"));
    }
    check_range(params, "timeout_s", 1..=86_400)?;
    check_range(params, "output_bytes_max", 0..=1 << 30)?;
    batch::check_batch_params(params)
}

fn is_allowed_env_name(name: &str) -> bool {
    let is_name_char = |c: char| c.is_ascii_alphanumeric() || c == '_';
    name.chars().all(is_name_char)
        && name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && !name.starts_with("LD_")
}

async fn command_run(run: Run) -> Result<Value, JobError> {
    let leave = run.bool_param("leave", false);
    if leave && run.state().feature_level < level::PER_NODE {
        let text = "`leave` is possible once every member has this version: see cluster_info";
        return Err(JobError::Declined(text.to_owned()));
    }
    let nodes = node_selector::select_active_nodes(&run, "nodes")?;
    let number = |name: &str| run.int_param(name).and_then(|number| u64::try_from(number).ok());
    let env: BTreeMap<String, String> = run
        .param("env")
        .and_then(Value::as_object)
        .into_iter()
        .flatten()
        .filter_map(|(name, value)| Some((name.clone(), value.as_str()?.to_owned())))
        .collect();
    let request = CommandRequest {
        argv: run.list_param("argv"),
        user: run.str_param("user").map(str::to_owned),
        cwd: run.str_param("cwd").map(str::to_owned),
        env,
        env_public: run.list_param("env_public"),
        stdin: run.str_param("stdin").unwrap_or_default().to_owned(),
        timeout_s: number("timeout_s").unwrap_or(300),
        output_bytes_max: number("output_bytes_max"),
        leave,
        ..CommandRequest::default()
    };
    let each = |node: u32| {
        let request = CommandRequest { key: format!("run-n{node}"), node, ..request.clone() };
        let run = run.clone();
        Box::pin(async move {
            let ended = run.command(request).await;
            if let Ok(CommandRecord { result, evidence: Some(remark), .. }) = &ended
                && result == "ok"
            {
                run.warn(format!("node {node}: {remark}"));
            }
            NodeResult::from_result(&ended)
        }) as _
    };
    run_in_batches(&run, &nodes, BatchPolicy::from_params(&run, nodes.len()), each).await
}
