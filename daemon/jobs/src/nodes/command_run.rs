//! `command_run`: runs a program on nodes.

use crate::framework::error::invalid_param;
use crate::framework::params::{Strings, params};
use crate::shared::batch_limits::{self, BatchLimits, Work};
use crate::shared::likely_secrets::{has_private_key, is_url_with_password};
use crate::shared::node_batches::{NodeResult, run_in_batches};
use crate::shared::node_selector;
use crate::{CommandRequest, Job, JobError, Run};
use serde_json::Value;
use std::collections::BTreeMap;
use tiebeam_core::job::declaration::{Declaration, Params, Redaction, batch_count};
use tiebeam_core::{State, schedules};
use tiebeam_proto::RpcError;
use tiebeam_proto::record::CommandRecord;

params! { struct Args<'a> {
    /// the full path of the program, followed by its arguments
    argv: Strings<'a> = mandatory(Texts);
    nodes: Option<&'a Value> = node_selector::NODES;
    /// the operating system user to run as (default: the first in exec.users)
    user: Option<&'a str> = optional(Name);
    /// the full path of the working directory
    cwd: Option<&'a str> = optional(Line);
    /// variables to add to a clean environment, with string values
    env: Option<&'a Params> = optional(TextDict).with_secrecy(Redaction::Secret);
    /// the names of variables in env whose values are not secret
    env_public: Strings<'a> = optional(Lines);
    /// the standard input of the program
    stdin: &'a str = optional(Text).with_secrecy(Redaction::Secret);
    /// the time limit per node in seconds, 1 to 86400 (default: 300)
    timeout_s: u64 = optional(Int).with_range(1, 86_400), default 300;
    /// how many bytes of output to keep per node, or 0 to keep none
    output_bytes_max: Option<u64> = optional(Int).with_range(0, 1 << 30);
    batch: Option<&'a str> = batch_limits::BATCH;
    stop_after_failures: Option<i64> = batch_limits::STOP_AFTER_FAILURES;
    /// leave processes running that outlive the program, instead of terminating them
    leave: bool = optional(Bool);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "command_run",
        group: "nodes",
        summary: "Run a program on nodes",
        description: "Runs `argv` on each node, never through a shell, and waits for it to end. \
            Each node's settings file must list the program in `exec.allow` and the user in \
            `exec.users`. With `batch`, the nodes run in groups, one after another, and no \
            further group starts after a failure, unless `stop_after_failures` says so. The job \
            waits up to `timeout_s` for an offline node. Unless `leave` is given, processes that \
            outlive the program are terminated and listed in a warning. Returns `{node: \
            {result, status, output, output_bytes, truncated}}`. A node that was not reached \
            has the result `not_run`. If any node fails, the job fails and its message names \
            the node. `env` and `stdin` are recorded only as salted hashes. Their \
            values are withheld from the output, except for words such as `true`, short \
            numbers, and the variables in `env_public`. `argv` is recorded in plaintext, so \
            pass secrets through `stdin`. A program cannot gain privileges (`sudo` fails), \
            so use `user: root` instead.",
        params: Args::PARAMS,
        examples: &[
            r#"{"argv": ["/usr/bin/uptime"]}"#,
            r#"{"argv": ["/usr/bin/systemctl", "is-system-running"], "nodes": ["rack=a", 13],
                "batch": "20%", "timeout_s": 30}"#,
        ],
        commands_s: |state, params| batch_count(state, params) * Args::read(params).timeout_s,
        precheck: check_params,
        state_check: |state, _, params| refuse_secret_words(state, params),
        targets: crate::shared::node_selector::unsuspended_node_targets,
        ..Declaration::ACT
    },
    run: |run| Box::pin(command_run(run)),
};

fn check_params(params: &Params) -> Result<(), RpcError> {
    let args = Args::read(params);
    let program = args.argv.iter().next().unwrap_or_default();
    if !program.starts_with('/') {
        let error = invalid_param("argv", "`argv` must begin with a program's full path");
        return Err(error.hint("for example [\"/usr/bin/uptime\"]"));
    }
    if args.cwd.is_some_and(|cwd| !cwd.starts_with('/')) {
        return Err(invalid_param("cwd", "`cwd` must be a full path"));
    }
    let env = args.env;
    if env.is_some_and(|env| !env.keys().all(|name| is_allowed_env_name(name))) {
        let text = "a variable's name must have letters, digits and _ only, and not be LD_…";
        return Err(invalid_param("env", text).hint("LD_… would run other code than exec.allow"));
    }
    batch_limits::check_batch_params(params)
}

/// A word may be a script, which can name a variable, pin an image, or search for keys.
fn has_secret(word: &str) -> bool {
    let is_literal = |part: &&str| ![":$", ":`", "@sha256:"].iter().any(|it| part.contains(it));
    word.split_whitespace().filter(is_literal).any(is_url_with_password)
        || has_private_key(word) && word.contains("-----END ")
}

/// The words of a stored schedule are in the history already, and its runs must go on.
fn refuse_secret_words(state: &State, params: &Params) -> Result<(), RpcError> {
    let argv = Args::read(params).argv;
    let is_scheduled = || {
        let mut stored = state.config.children(&[schedules::SECTION]);
        stored.any(|(_, it)| it.to_redacted_value()["params"].get("argv") == params.get("argv"))
    };
    if argv.iter().any(has_secret) && !is_scheduled() {
        let why = "`argv` has a password or a private key, and the history would keep it in clear";
        return Err(invalid_param("argv", why).hint("give the secret in `stdin` or `env`"));
    }
    Ok(())
}

fn is_allowed_env_name(name: &str) -> bool {
    let is_name_char = |c: char| c.is_ascii_alphanumeric() || c == '_';
    name.chars().all(is_name_char)
        && name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && !name.starts_with("LD_")
}

async fn command_run(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    let nodes = node_selector::select_unsuspended_nodes(&run)?;
    let env: BTreeMap<String, String> = args
        .env
        .into_iter()
        .flatten()
        .filter_map(|(name, value)| Some((name.clone(), value.as_str()?.to_owned())))
        .collect();
    let request = CommandRequest {
        argv: args.argv.to_vec(),
        user: args.user.map(str::to_owned),
        cwd: args.cwd.map(str::to_owned),
        env,
        env_public: args.env_public.to_vec(),
        stdin: args.stdin.to_owned(),
        timeout_s: args.timeout_s,
        output_bytes_max: args.output_bytes_max,
        leave: args.leave,
        skips_suspended: true,
        ..CommandRequest::default()
    };
    let each = |node: u32| {
        let request = CommandRequest { key: format!("run-n{node}"), node, ..request.clone() };
        let run = run.clone();
        Box::pin(async move {
            let ended = run.run_command(request).await;
            if let Ok(CommandRecord { result, evidence: Some(remark), .. }) = &ended
                && result == "ok"
            {
                run.warn(format!("node {node}: {remark}"));
            }
            NodeResult::from_result(&ended)
        }) as _
    };
    run_in_batches(&run, &nodes, BatchLimits::of(&run, Work::Command, nodes.len(), None), each)
        .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use tiebeam_core::{ConfigPath, fixture};

    #[test]
    fn a_password_in_argv_is_refused_unless_a_schedule_has_it() {
        let call = |word: &str| json!({"argv": ["/usr/bin/psql", word]});
        let mut state = fixture::single_node_state();
        let schedule = json!({"params": call("postgresql://app:old@db")});
        let at = ConfigPath::from_unchecked("schedules/nightly");
        state.config = state.config.set(&at, &schedule, 1).unwrap();
        for (word, passes) in [
            ("postgresql://app:new@db", false),
            ("curl https://a/x; psql postgresql://app:new@db", false),
            ("-----BEGIN PRIVATE KEY-----\nAA\n-----END PRIVATE KEY-----", false),
            ("grep -l -- '-----BEGIN PRIVATE KEY-----' x", true),
            ("psql postgresql://app:$PASSWORD@db", true),
            ("docker://alpine:3.19@sha256:abcd", true),
            ("postgresql://app@db:5432/shop", true),
            ("postgresql://app:${PASSWORD}@db", true),
            ("postgresql://app:old@db", true),
        ] {
            let checked = refuse_secret_words(&state, call(word).as_object().unwrap());
            assert_eq!(checked.is_ok(), passes, "{word}");
        }
    }
}
