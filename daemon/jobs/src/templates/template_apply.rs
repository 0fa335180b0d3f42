//! `template_apply`: rolls a template's files out to its nodes. All nodes first render the files,
//! and then install them batch by batch. After a failure, the nodes that have installed new files
//! restore their old ones.

use super::inputs::template_inputs;
use super::step::{self, Failure, StepResult, run_step};
use super::{NAME, find_template_from_params, name_param};
use crate::framework::params::params;
use crate::shared::node_selector::{self, format_nodes, nodes_matching_any};
use crate::shared::template_changes::{
    input_digests, result_name, templates_sharing_a_node, warn_by_text,
};
use crate::{Job, JobError, Run};
use futures_util::future::join_all;
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use tiebeam_core::State;
use tiebeam_core::job::declaration::{Caller, Declaration, Params};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::membership::MemberLiveness;
use tiebeam_core::rollouts::{PREPARE_LABEL, SCOPE_KEY, TemplateRolloutScope};
use tiebeam_core::saved_plan_targets::JobTargets;
use tiebeam_core::templates::{SECTION, Template, find_template, rollout_lock};
use tiebeam_proto::record::Mode;
use tiebeam_proto::rollout::TemplateRolloutStep;
use tiebeam_proto::{Outcome, RpcError};

params! { struct Args<'a> {
    name: &'a str = NAME;
    /// which of the template's nodes (default: all)
    nodes: Option<&'a Value> = optional(Nodes);
    /// overwrite files that somebody else has written, and keep copies (default: false)
    force: bool = optional(Bool);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "template_apply",
        group: "templates",
        summary: "Render a template's files on its nodes, and reload the service",
        description: "All nodes render the files first, and any fault ends the job before a file \
            is touched. Then one batch after another writes, checks, reloads and verifies. After \
            a failure, every node gets its old files back. Returns `{node id: {result, error}}`, \
            where `result` is changed, unchanged, failed, restored or not_run. Offline and \
            suspended nodes are not_run. A dry run adds each node's `diff`.",
        params: Args::PARAMS,
        examples: &[r#"{"name": "motd"}"#],
        locks,
        commands_s,
        state_check: |state, caller, params| targets(state, caller, params).map(drop),
        targets,
        has_preview: true,
        since_level: super::READ.since_level,
        uses: |state, params| template_inputs(state, Args::read(params).name),
        ..Declaration::ACT
    },
    run: |run| Box::pin(template_apply(run)),
};

/// Templates with the same `reload` on a shared node belong to one service. Their rollouts wait for
/// each other, so that `batch` holds for the service.
fn locks(state: &State, params: &Params) -> Vec<PathLock> {
    let name = name_param(params);
    let mut own = find_template(&state.config, name).unwrap_or_default();
    let mut reloads = vec![own.reload.clone()];
    for retraction in state.retractions_of(name) {
        own.nodes.push(retraction.node.to_string());
        reloads.push(retraction.reload.clone());
    }
    let others = templates_sharing_a_node(state, name, &own).into_iter();
    let siblings = others.filter(|(_, it)| !it.reload.is_empty() && reloads.contains(&it.reload));
    let shared = siblings.map(|(sibling, _)| PathLock::read(rollout_lock(&sibling).path));
    [rollout_lock(name)].into_iter().chain(shared).collect()
}

/// New nodes install one by one, whatever the template's `batch` is.
fn commands_s(state: &State, params: &Params) -> u64 {
    let name = name_param(params);
    let template = find_template(&state.config, name).unwrap_or_default();
    let (install_s, _) = step::limits(&template, TemplateRolloutStep::Install);
    concerned_nodes(state, name, &template).len() as u64 * install_s
}

/// The nodes that the template selects, and those that must take its files back.
fn concerned_nodes(state: &State, name: &str, template: &Template) -> BTreeSet<u32> {
    let retracting = state.retractions_of(name).map(|retraction| retraction.node);
    nodes_matching_any(state, &template.nodes).into_keys().chain(retracting).collect()
}

fn targets(state: &State, _: Caller<'_>, params: &Params) -> Result<JobTargets, RpcError> {
    let template = find_template_from_params(state, params)?;
    let own = concerned_nodes(state, name_param(params), &template);
    let mut targets = node_selector::job_targets_from_nodes(state, params, Args::nodes)?;
    targets.nodes.retain(|node| own.contains(node));
    if targets.nodes.is_empty() && Args::read(params).nodes.is_some() {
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

#[derive(Default)]
struct TemplateRolloutResults {
    by_node: Map<String, Value>,
    failures: Vec<(u32, Failure)>,
    warnings: Vec<(u32, String)>,
}

impl TemplateRolloutResults {
    fn set_node_result(&mut self, node: u32, result: &str) {
        self.by_node.insert(node.to_string(), json!({"result": result}));
    }

    fn record(&mut self, node: u32, ended: StepResult) {
        match ended {
            Ok(report) => {
                self.set_node_result(node, result_name(&report));
                self.warnings.extend(report.warnings.into_iter().map(|text| (node, text)));
            }
            Err(Failure { left_out_as: Some(cause), .. }) => {
                self.warnings.push((node, format!("{cause}, and left out")));
            }
            Err(failure) => {
                let result = json!({"result": "failed", "error": failure.error});
                self.by_node.insert(node.to_string(), result);
                self.failures.push((node, failure));
            }
        }
    }

    fn into_job_result(self, run: &Run) -> Result<Value, JobError> {
        warn_by_text(run, self.warnings);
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
    template: &Template,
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
        let concerned = concerned_nodes(&state, name, template);
        let (nodes, left_out): (Vec<_>, _) = concerned.iter().copied().partition(is_ready);
        let digests = input_digests(&state, name, template);
        let node_digests = digests.by_node();
        let staying = nodes.iter().copied().filter(|node| node_digests.contains_key(node));
        let (newcomers, others): (_, Vec<_>) = staying.partition(|it| state.is_newcomer(name, *it));
        let is_automatic = run.environment().own_job().is_some_and(|it| it.is_automatic_rollout());
        Ok(TemplateRolloutScope {
            template: name.to_owned(),
            // Without another node, nothing shows that the files are good.
            newcomers: if is_automatic && !others.is_empty() { newcomers } else { Vec::new() },
            nodes,
            left_out,
            leaving: concerned.into_iter().filter(|it| !node_digests.contains_key(it)).collect(),
            digest: digests.whole,
            node_digests,
        })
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
    let mut pending = Vec::new();
    for (node, ended) in run_on_nodes(run, nodes, step, PREPARE_LABEL).await {
        match ended {
            Ok(report) if is_dry_run => {
                let diff = json!(report.diff);
                results.record(node, Ok(report));
                results.by_node[&node.to_string()]["diff"] = diff;
            }
            Ok(report) if report.needs_install => pending.push(node),
            ended => results.record(node, ended),
        }
    }
    pending
}

async fn run_on_nodes(
    run: &Run,
    nodes: &[u32],
    step: TemplateRolloutStep,
    label: &str,
) -> Vec<(u32, StepResult)> {
    let ends = join_all(nodes.iter().map(|node| run_step(run, *node, step, label))).await;
    nodes.iter().copied().zip(ends).collect()
}

async fn restore_old_files(run: &Run, changed: &[u32], results: &mut TemplateRolloutResults) {
    let interrupted = results.failures.iter().filter(|(_, it)| it.is_interrupted);
    let nodes = Vec::from_iter(changed.iter().copied().chain(interrupted.map(|(node, _)| *node)));
    for (node, ended) in run_on_nodes(run, &nodes, TemplateRolloutStep::Restore, "restore").await {
        match ended {
            Ok(_) if changed.contains(&node) => results.set_node_result(node, "restored"),
            Ok(_) => {}
            Err(failure) => {
                let error = format!("its old files may not be in use: {}", failure.error);
                results.record(node, Err(Failure { error, ..failure }));
            }
        }
    }
}

/// Whether an earlier rollout of these inputs has ended ok, as is usual for a revert.
fn has_proven_inputs(state: &State, scope: &TemplateRolloutScope) -> bool {
    let progress = state.rollouts.get(&scope.template).and_then(|last| last.progress.as_ref());
    progress.is_some_and(|progress| progress.proven.contains(&scope.digest))
}

async fn roll_out(
    run: &Run,
    nodes: &[u32],
    batch: usize,
    is_proven: bool,
    results: &mut TemplateRolloutResults,
) {
    let pending = dry_render_on_nodes(run, nodes, results).await;
    if !results.failures.is_empty() {
        return;
    }
    let mut changed = Vec::new();
    for batch in pending.chunks(batch) {
        run.report_progress(changed.len(), pending.len(), &format_nodes(batch));
        for (node, ended) in run_on_nodes(run, batch, TemplateRolloutStep::Install, "install").await
        {
            changed.extend(ended.as_ref().is_ok_and(|report| report.is_changed).then_some(node));
            results.record(node, ended);
        }
        let may_go_on = match &results.failures[..] {
            [] => true,
            // Files that have worked are hardly why a node died, and a revert must get through.
            [(_, only)] => {
                is_proven && only.outcome == Outcome::Indeterminate && !only.is_interrupted
            }
            _ => false,
        };
        // The old files may be why a service is down, so the other nodes must not get them back.
        if !may_go_on && results.failures.iter().all(|(_, it)| it.keeps_new_files) {
            return;
        }
        if !may_go_on {
            return restore_old_files(run, &changed, results).await;
        }
    }
}

async fn roll_out_to_newcomers(run: &Run, nodes: &[u32], results: &mut TemplateRolloutResults) {
    for node in nodes {
        if !results.failures.is_empty() {
            return;
        }
        roll_out(run, &[*node], 1, false, results).await;
        let is_its_own = |(_, failure): &mut (u32, Failure)| {
            matches!(failure.outcome, Outcome::Failed | Outcome::Timeout)
                && run.stop_reason().is_none()
        };
        for (node, failure) in results.failures.extract_if(.., is_its_own) {
            results.warnings.push((node, format!("new, and left out: {}", failure.error)));
        }
    }
}

/// Schedules go on after a recovery, but only an operator may end a hold.
fn decline_if_held(run: &Run) -> Result<(), JobError> {
    let name = name_param(run.params());
    let is_scheduled = run.environment().own_job().is_some_and(|job| {
        job.record.mode == Mode::Scheduled && !job.recorded.contains_key(SCOPE_KEY)
    });
    if is_scheduled && run.state().recovery.held_templates.contains(name) {
        return Err(JobError::Declined(format!(
            "the template is held after a restore or recovery: run `template_apply name: {name}`"
        )));
    }
    Ok(())
}

async fn template_apply(run: Run) -> Result<Value, JobError> {
    let template = find_template_from_params(&run.state(), run.params())?;
    decline_if_held(&run)?;
    let scope = choose_rollout_nodes(&run, &template).await?;
    let mut results = TemplateRolloutResults::default();
    for node in scope.nodes.iter().chain(&scope.left_out) {
        results.set_node_result(*node, "not_run");
    }
    if results.by_node.is_empty() {
        run.warn("the template selects no node; see its `nodes`, and node_label");
    }
    let only_retracts = |node: &u32| scope.leaving.contains(node) && !run.is_action_dry_run();
    let established = scope.nodes.iter().copied().filter(|node| !scope.newcomers.contains(node));
    let (leaving, staying): (Vec<_>, Vec<_>) = established.partition(only_retracts);
    let batch = template.batch.max(1);
    roll_out(&run, &staying, batch, has_proven_inputs(&run.state(), &scope), &mut results).await;
    roll_out_to_newcomers(&run, &scope.newcomers, &mut results).await;
    // No failure stops or undoes a retraction, because that would bring a reverted change back.
    for batch in leaving.chunks(batch) {
        for (node, ended) in
            run_on_nodes(&run, batch, TemplateRolloutStep::Install, "retract").await
        {
            results.record(node, ended);
        }
    }
    results.into_job_result(&run)
}
