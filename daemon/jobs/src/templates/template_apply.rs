//! `template_apply`: rolls a template's files out to its nodes. All nodes first render the files,
//! and then install them batch by batch. After a failure, the nodes that have installed new files
//! restore their old ones.

use super::due_rollouts::template_input_digest;
use super::{NAME, find_template_from_params, name_param};
use crate::environment_traits::TemplateRolloutStepRequest;
use crate::node_batches::{JobResultOnNode, failed_command_last_line};
use crate::node_selector::{self, format_nodes, nodes_matching_any};
use crate::{Job, JobError, JobOsCommandRequest, Run};
use futures_util::future::join_all;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use tiebeam_core::State;
use tiebeam_core::device_action_state::DeviceCommandExecutionFlags;
use tiebeam_core::job_declaration::{JobCaller, JobDeclaration, Param, ParamType, Params};
use tiebeam_core::membership::MemberLiveness;
use tiebeam_core::saved_plan_targets::JobTargets;
use tiebeam_core::templates::{
    ConfigFileTemplateSet, SCOPE_KEY, SECTION, TemplateRolloutScope, rollout_lock,
};
use tiebeam_proto::rollout::{TemplateRolloutStep, TemplateRolloutStepResult};
use tiebeam_proto::{Outcome, RpcError};

const PREPARE_TIMEOUT_S: u64 = 30;
/// Timeout in seconds for installing a template's files on one node. It covers four commands of 60
/// s each, 30 s to reach the other nodes, and a margin. The timeout must not interrupt a node that
/// is restoring its old files after a failed command.
const INSTALL_TIMEOUT_S: u64 = 330;
const RESTORE_TIMEOUT_S: u64 = 90;

pub(crate) static JOB: Job = Job {
    declaration: JobDeclaration {
        name: "template_apply",
        group: "templates",
        summary: "Render a template's files on its nodes, and reload the service",
        description: "All nodes render the files first, and any fault ends the job before a file \
            is touched. Then one batch after another writes, checks, reloads and verifies. After \
            a failure, every node gets its old files back. Returns `{node id: {result, error}}`, \
            where `result` is changed, unchanged, failed, restored or not_run. Offline and \
            suspended nodes are not_run. A dry run adds each node's `diff`.",
        params: &[
            NAME,
            Param::optional(
                "nodes",
                ParamType::Nodes,
                "which of the template's nodes (default: all)",
            ),
            Param::optional(
                "force",
                ParamType::Bool,
                "overwrite files that somebody else has written, and keep copies (default: false)",
            ),
        ],
        examples: &[r#"{"name": "motd"}"#],
        locks: |_, params| vec![rollout_lock(name_param(params))],
        state_check: |state, caller, params| targets(state, caller, params).map(drop),
        targets,
        has_preview: true,
        since_level: super::READ.since_level,
        ..JobDeclaration::ACT
    },
    run: |run| Box::pin(template_apply(run)),
};

fn targets(state: &State, _: JobCaller<'_>, params: &Params) -> Result<JobTargets, RpcError> {
    let template = find_template_from_params(state, params)?;
    let own = nodes_matching_any(state, &template.nodes);
    let mut targets = node_selector::job_targets_from_nodes(state, params, "nodes")?;
    targets.nodes.retain(|node| own.contains_key(node));
    if targets.nodes.is_empty() && params.contains_key("nodes") {
        return Err(RpcError::invalid("nodes", "the template has none of them; see template_list"));
    }
    let uses = |targets: JobTargets, read: &String| {
        targets.with_config_dependency(state, &Vec::from_iter(read.split('/')))
    };
    Ok(template
        .reads
        .iter()
        .fold(targets.with_config_dependency(state, &[SECTION, name_param(params)]), uses))
}

/// The failure of one step of a template rollout on one node.
struct TemplateStepFailure {
    outcome: Outcome,
    error: String,
    /// Whether the step was interrupted, for example by a killed process. A node restores its old
    /// files by itself after an ordinary failure. An interrupted step cannot do that, so the job
    /// must request the restore.
    is_interrupted: bool,
    /// Whether the node returned a command record for the step. If so, the node is reachable and
    /// can run a retry or a restore.
    has_record: bool,
}

async fn run_step(
    run: &Run,
    node: u32,
    step: TemplateRolloutStep,
    label: &str,
) -> Result<TemplateRolloutStepResult, TemplateStepFailure> {
    let key = format!("{label}-n{node}");
    let name = name_param(run.params()).to_owned();
    let request = JobOsCommandRequest {
        key: key.clone(),
        node,
        timeout_s: match step {
            TemplateRolloutStep::Install => INSTALL_TIMEOUT_S,
            TemplateRolloutStep::Restore => RESTORE_TIMEOUT_S,
            _ => PREPARE_TIMEOUT_S,
        },
        template: Some(Box::new(TemplateRolloutStepRequest {
            name,
            step,
            force: run.bool_param("force", false),
        })),
        terms: DeviceCommandExecutionFlags {
            restores: step == TemplateRolloutStep::Restore,
            ..Default::default()
        },
        ..JobOsCommandRequest::default()
    };
    let ended = run.run_command(request).await;
    let JobResultOnNode { outcome, error, .. } = JobResultOnNode::from_result(&ended);
    let Ok(record) = ended else {
        return Err(TemplateStepFailure {
            outcome,
            error,
            is_interrupted: true,
            has_record: false,
        });
    };
    let written = run
        .environment()
        .commands()
        .command_program_result(&key)
        .await
        .ok()
        .and_then(|result| result.output);
    let report = written.and_then(|output| TemplateRolloutStepResult::deserialize(output).ok());
    if outcome == Outcome::Ok {
        return Ok(report.unwrap_or_default());
    }
    let is_interrupted = report.is_none() && !(record.started.is_none() && record.is_definite());
    let words = match &report {
        Some(report) => report.output_of_failed_command(&record.output),
        None => failed_command_last_line(&record),
    };
    let error = report.and_then(|report| report.error).unwrap_or(error);
    let error = words.map_or(error.clone(), |words| format!("{error}: {words}"));
    Err(TemplateStepFailure { outcome, error, is_interrupted, has_record: true })
}

/// Runs a rollout step on a node, and retries once if the step was interrupted, for example by a
/// killed process or a power loss.
async fn run_step_with_retry(
    run: &Run,
    node: u32,
    step: TemplateRolloutStep,
    label: &str,
) -> Result<TemplateRolloutStepResult, TemplateStepFailure> {
    match run_step(run, node, step, label).await {
        Err(failure)
            if failure.is_interrupted
                && failure.has_record
                && failure.outcome != Outcome::Cancelled =>
        {
            let again = run_step(run, node, step, &format!("{label}-again")).await;
            again.map_err(|again| TemplateStepFailure {
                is_interrupted: true,
                has_record: true,
                ..again
            })
        }
        ended => ended,
    }
}

#[derive(Default)]
struct TemplateRolloutResults {
    by_node: Map<String, Value>,
    failures: Vec<(u32, TemplateStepFailure)>,
}

impl TemplateRolloutResults {
    fn set_node_result(&mut self, node: u32, result: &str) {
        self.by_node.insert(node.to_string(), json!({"result": result}));
    }

    fn record_node_report(&mut self, node: u32, report: &TemplateRolloutStepResult) {
        self.set_node_result(node, if report.is_changed { "changed" } else { "unchanged" });
    }

    fn record_node_failure(&mut self, node: u32, failure: TemplateStepFailure) {
        self.by_node.insert(node.to_string(), json!({"result": "failed", "error": failure.error}));
        self.failures.push((node, failure));
    }

    fn into_job_result(self) -> Result<Value, JobError> {
        let output = Value::Object(self.by_node);
        if self.failures.is_empty() {
            return Ok(output);
        }
        let texts = self.failures.iter().map(|(node, it)| format!("node {node}: {}", it.error));
        let text = Vec::from_iter(texts).join("; ");
        let has = |outcome: &Outcome| self.failures.iter().any(|(_, it)| it.outcome == *outcome);
        let worst =
            [Outcome::Indeterminate, Outcome::Cancelled, Outcome::Timeout].into_iter().find(has);
        Err(JobError::Partly { outcome: worst.unwrap_or(Outcome::Failed), text, output })
    }
}

/// Chooses the nodes of the rollout. The choice is memoized, because a new master must continue the
/// job with the same nodes.
async fn choose_rollout_nodes(
    run: &Run,
    template: &ConfigFileTemplateSet,
) -> Result<TemplateRolloutScope, JobError> {
    let state = run.state();
    let name = name_param(run.params());
    let choose = async {
        let wanted = targets(&state, run.caller_and_time(), run.params())?.nodes;
        let is_ready = |node: &u32| {
            wanted.contains(node)
                && run.cluster().node_state(*node) == MemberLiveness::Online
                && !node_selector::is_suspended(run, *node)
        };
        let (nodes, left_out) =
            nodes_matching_any(&state, &template.nodes).into_keys().partition(is_ready);
        let digest = template_input_digest(&state, name, template);
        Ok(TemplateRolloutScope { template: name.to_owned(), digest, nodes, left_out })
    };
    // Memoize a dry run's nodes under "preview" instead of `SCOPE_KEY`. The state machine records
    // any job that memoizes `SCOPE_KEY` as the template's latest rollout, and a dry run must not
    // count as one.
    run.memoize_across_reruns(if run.is_action_dry_run() { "preview" } else { SCOPE_KEY }, choose)
        .await
}

/// Renders the template on each node without changing its files, and returns the nodes that need
/// the install step.
async fn dry_render_on_nodes(
    run: &Run,
    nodes: &[u32],
    results: &mut TemplateRolloutResults,
) -> Vec<u32> {
    let is_dry_run = run.is_action_dry_run();
    let step = if is_dry_run { TemplateRolloutStep::Diff } else { TemplateRolloutStep::Prepare };
    let ends = join_all(nodes.iter().map(|node| run_step(run, *node, step, "prepare"))).await;
    let mut pending = Vec::new();
    for (node, ended) in nodes.iter().copied().zip(ends) {
        match ended {
            Err(failure) => results.record_node_failure(node, failure),
            Ok(report) if is_dry_run => {
                results.record_node_report(node, &report);
                results.by_node[&node.to_string()]["diff"] = json!(report.diff);
            }
            Ok(report) if report.needs_install => pending.push(node),
            Ok(report) => results.record_node_report(node, &report),
        }
    }
    pending
}

async fn restore_old_files(run: &Run, changed: &[u32], results: &mut TemplateRolloutResults) {
    let interrupted = results.failures.iter().filter(|(_, it)| it.is_interrupted && it.has_record);
    let nodes = Vec::from_iter(changed.iter().copied().chain(interrupted.map(|(node, _)| *node)));
    let restore =
        |node: &u32| run_step_with_retry(run, *node, TemplateRolloutStep::Restore, "restore");
    for (node, ended) in nodes.iter().copied().zip(join_all(nodes.iter().map(restore)).await) {
        match ended {
            Ok(_) if changed.contains(&node) => results.set_node_result(node, "restored"),
            Ok(_) => {}
            Err(failure) => {
                let error = format!("its old files may not be in use: {}", failure.error);
                results.record_node_failure(node, TemplateStepFailure { error, ..failure });
            }
        }
    }
}

async fn template_apply(run: Run) -> Result<Value, JobError> {
    let template = find_template_from_params(&run.state(), run.params())?;
    let scope = choose_rollout_nodes(&run, &template).await?;
    let mut results = TemplateRolloutResults::default();
    scope
        .nodes
        .iter()
        .chain(&scope.left_out)
        .for_each(|node| results.set_node_result(*node, "not_run"));
    let pending = dry_render_on_nodes(&run, &scope.nodes, &mut results).await;
    if !results.failures.is_empty() {
        return results.into_job_result();
    }
    let mut changed = Vec::new();
    for batch in pending.chunks(template.batch.max(1)) {
        run.report_progress(changed.len(), pending.len(), &format_nodes(batch));
        let ends =
            join_all(batch.iter().map(|node| {
                run_step_with_retry(&run, *node, TemplateRolloutStep::Install, "install")
            }))
            .await;
        for (node, ended) in batch.iter().copied().zip(ends) {
            match ended {
                Err(failure) => results.record_node_failure(node, failure),
                Ok(report) => {
                    results.record_node_report(node, &report);
                    changed.extend(report.is_changed.then_some(node));
                }
            }
        }
        if !results.failures.is_empty() {
            restore_old_files(&run, &changed, &mut results).await;
            break;
        }
    }
    results.into_job_result()
}
