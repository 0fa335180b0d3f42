//! Runs a plug-in's job. Depending on the job's declaration, its program runs on every selected
//! node or only on the first one that is online.

use super::app_config_writes::{apply_patch, refuse_sealed_secret_key, secret_paths};
use super::batch_limits::{BatchLimits, Work};
use super::config_path_permits::revealable_paths;
use super::node_batches::{NodeResult, failed_command_last_line, run_in_batches};
use super::node_selector::{self, format_nodes};
use crate::framework::environment::PluginRunRequest;
use crate::shared::secret_answers;
use crate::shared::secret_marks::is_declared_plain;
use crate::{CommandRequest, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::bucket_files::FileDigestAndSize;
use tiebeam_core::config::path::path;
use tiebeam_core::membership::MemberLiveness;
use tiebeam_core::plugins::{InstalledPluginJob, SECTION};
use tiebeam_core::saved_plan_targets::JobTargets;
use tiebeam_core::saved_plans::is_redacted_secret;
use tiebeam_proto::Outcome;
use tiebeam_proto::plugin::{PluginJobAccessMode, PluginResultFile};

/// Returns the nodes that both the plug-in's job declaration and the parameter `nodes` select.
/// Suspended nodes are included.
fn selected_plugin_nodes(run: &Run, job: &InstalledPluginJob) -> Result<Vec<u32>, JobError> {
    let selectors = json!(job.spec.node_selectors());
    let declared = node_selector::nodes_from_selectors(run, "nodes", &selectors)
        .map_err(|why| JobError::failed(format!("the plug-in's {why}")))?;
    let mut nodes = node_selector::nodes_from_param(run, node_selector::NODES)?;
    nodes.retain(|node| declared.contains(node));
    if nodes.is_empty() {
        let declared = format_nodes(&declared);
        return Err(JobError::failed(format!("`nodes`: {} runs only on {declared}", job.name)));
    }
    Ok(nodes)
}

/// Returns the nodes and config entries that a dry run records, so that applying it later can
/// detect changes. A job that runs on only one node lists all candidate nodes.
pub(crate) fn plugin_job_targets(
    run: &Run,
    job: &InstalledPluginJob,
) -> Result<JobTargets, JobError> {
    let nodes = selected_plugin_nodes(run, job)?.into_iter();
    let active = nodes.filter(|node| !node_selector::is_suspended(run, *node));
    let state = run.state();
    let targets =
        JobTargets::from_nodes(active).with_config_dependency(&state, &[SECTION, &job.plugin.name]);
    Ok(targets.with_config_dependency(&state, &["app", &job.plugin.name]))
}

fn build_request(
    run: &Run,
    job: &InstalledPluginJob,
    dry_run: bool,
) -> Result<CommandRequest, JobError> {
    let spec = &job.spec;
    let mut params = run.params().clone();
    params.retain(|name, _| spec.params.iter().any(|param| param.name == *name));
    let input = json!({
        "job": run.job_id(),
        "name": job.name,
        "user": run.caller(),
        "dry_run": dry_run,
        "params": params,
    });
    // A schedule's secret is withheld even if this version does not declare it as one.
    let recorded = run.environment().own_job().map(|job| job.record.parameters.clone());
    let recorded = recorded.unwrap_or_default();
    let is_withheld = |name: &str| recorded.get(name).is_some_and(is_redacted_secret);
    let secrets = spec.params.iter().filter(|param| param.secret || is_withheld(&param.name));
    let command = PluginRunRequest {
        plugin: job.plugin.name.clone(),
        archive: FileDigestAndSize { sha256: job.plugin.sha256, bytes: job.archive_bytes },
        input: input.as_object().cloned().unwrap_or_default(),
        secret_params: secrets.map(|param| param.name.clone()).collect(),
        writes: if dry_run { Vec::new() } else { spec.writes.clone() },
        may_merge: spec.kind == PluginJobAccessMode::Modify,
        memory_mib: spec.memory_mib,
        processes: spec.processes,
    };
    Ok(CommandRequest {
        argv: job.build_command_line(run.params())?,
        timeout_s: spec.timeout_s,
        plugin: Some(Box::new(command)),
        skips_suspended: true,
        ..CommandRequest::default()
    })
}

/// Runs the plug-in's program on one node. Returns the node's result, and the content of the result
/// file that the program wrote, which may include a config patch. The file's field `output` is
/// moved into the node's result.
async fn run_on_node(
    run: Run,
    request: CommandRequest,
    node: u32,
) -> (NodeResult, Option<PluginResultFile>) {
    let key = format!("run-n{node}");
    let timeout_s = request.timeout_s;
    let ended = run.run_command(CommandRequest { key: key.clone(), node, ..request }).await;
    let mut end = NodeResult::from_result(&ended);
    let Ok(record) = ended else { return (end, None) };
    let mut written = match run.environment().commands().command_program_result(&key).await {
        Ok(written) => written,
        Err(why) => return (end.into_failure(why.to_string()), None),
    };
    let remark = record.evidence.iter().filter(|_| end.outcome == Outcome::Ok);
    for warning in written.warnings.iter().chain(remark) {
        run.warn(format!("node {node}: {warning}"));
    }
    if let Some(line) = failed_command_last_line(&record) {
        end.error = format!("{}: {line}", end.error);
    }
    let is_denied = [&record.output, &end.error].iter().any(|it| it.contains("Permission denied"));
    if record.result == "failed" && is_denied {
        end.error.push_str(" (a plug-in can write only to the folders in `writes`, even as root)");
    }
    if record.result == "timeout" {
        end.error = format!("{}: `timeout_s` is {timeout_s}", end.error);
    }
    if end.outcome != Outcome::Ok {
        end.output["error"] = json!(end.error);
    }
    if let Some(output) = written.output.take() {
        end.output["output"] = output;
    }
    (end, Some(written))
}

/// Applies the merge patch that the plug-in's program returned to `app/PLUGIN`. Fails if the patch
/// puts a secret at a path that no schema marks as secret, because the value would be stored in
/// plaintext.
fn apply_plugin_config_patch(
    run: &Run,
    plugin: &str,
    written: PluginResultFile,
) -> Result<(), JobError> {
    let Some(patch) = written.merge.filter(|patch| !patch.is_empty()) else { return Ok(()) };
    let patch = Value::Object(patch);
    refuse_sealed_secret_key(&patch)?;
    let root = path(&["app", plugin]);
    let marked = secret_paths(&run.config(), &root, &patch);
    for keys in &written.secret_paths {
        let at = keys.iter().fold(root.clone(), |at, key| at.child(key));
        if !marked.iter().any(|secret| secret.covers(&at)) {
            return Err(JobError::failed(format!(
                "its `merge` has a secret for {at}; mark that path as one with config_schema_set"
            )));
        }
    }
    let config = run.config();
    let mut suspects = secret_answers::suspects(&config, &[(root.clone(), &patch)]);
    // A plug-in has no way to answer for each new item of a list.
    suspects.retain(|at| !is_declared_plain(&config, at));
    secret_answers::refuse("merge", &suspects).map_err(|error| {
        error.hint("say `secret: true` or `secret: false` for its path with config_schema_set")
    })?;
    apply_patch(run, &root, &patch, false, &revealable_paths(run))
}

async fn run_on_first_online_node(
    run: &Run,
    job: &InstalledPluginJob,
    request: CommandRequest,
) -> Result<Value, JobError> {
    let first_online = async {
        let nodes = node_selector::without_suspended(run, selected_plugin_nodes(run, job)?)?;
        let is_online = |node: &&u32| run.cluster().node_state(**node) == MemberLiveness::Online;
        let offline = || format!("{} offline", node_selector::format_nodes_is_or_are(&nodes));
        nodes.iter().find(is_online).copied().ok_or_else(|| JobError::NotRun(offline()))
    };
    let node = run.memoize_across_reruns("node", first_online).await?;
    let (mut end, written) = run_on_node(run.clone(), request, node).await;
    let output = end.output["output"].take();
    if end.outcome != Outcome::Ok {
        let text = format!("node {node}: {}", end.error);
        return Err(JobError::Partly { outcome: end.outcome, text, output });
    }
    apply_plugin_config_patch(run, &job.plugin.name, written.unwrap_or_default())?;
    Ok(output)
}

pub(crate) async fn run_plugin_job(
    run: &Run,
    job: &InstalledPluginJob,
    dry_run: bool,
) -> Result<Value, JobError> {
    let request = build_request(run, job, dry_run)?;
    if job.spec.runs_on_single_node() {
        return run_on_first_online_node(run, job, request).await;
    }
    let nodes = node_selector::without_suspended(run, selected_plugin_nodes(run, job)?)?;
    let each = |node: u32| {
        let ended = run_on_node(run.clone(), request.clone(), node);
        Box::pin(async move { ended.await.0 }) as _
    };
    let only_reads = dry_run || job.spec.kind == PluginJobAccessMode::Read;
    let work = if only_reads { Work::Read } else { Work::Command };
    let usual = tiebeam_proto::batch::size_text(&job.spec.batch);
    let limits = BatchLimits::of(run, work, nodes.len(), usual.as_deref());
    run_in_batches(run, &nodes, limits, each).await
}
