//! `template_wait`: waits for the rollouts that a change has caused, and fails with them.

use super::template_list::stale_nodes;
use crate::framework::params::params;
use crate::shared::node_selector::format_nodes;
use crate::shared::template_changes::{
    changed_templates, input_digests, warn_of_manual_template, with_config,
};
use crate::{Job, JobError, Run};
use serde_json::{Map, Value, json};
use std::sync::Arc;
use tiebeam_core::job::declaration::{Declaration, ExecutionMode};
use tiebeam_core::templates::{SECTION, all_templates, find_template, rollout_lock};
use tiebeam_core::{ConfigPath, State, config, feature_level};
use tiebeam_proto::Outcome;
use tiebeam_proto::record::{JobRecord, written_path};

const POLL_MS: u64 = 100;

params! { struct Args<'a> {
    /// the job that made the change
    job_id: &'a str = mandatory(JobId);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "template_wait",
        summary: "Wait for the rollouts of a change, and fail with them",
        description: "You can wait for each job that you may see. If that job changed nothing, \
            the last rollouts of the templates that it names, or that read its paths, \
            count. Offline nodes and \
            templates with `auto: false` are not awaited, and get a warning. Servers with \
            `tiebeam render --watch` that read a changed path are awaited, unless they are gone. \
            Returns \
            `{template: {job, result}}`, where `result` is ok, failed or not_run.",
        execution: ExecutionMode::Long,
        params: Args::PARAMS,
        everyone: true,
        examples: &[r#"{"job_id": "11.60"}"#],
        deadline_s: Some(3700),
        since_level: feature_level::SITE_SAFETY,
        ..super::READ
    },
    run: |run| Box::pin(template_wait(run)),
};

enum End {
    /// The files are in place. A removed template may have no last rollout.
    Ok(Option<Arc<str>>),
    Failed(Arc<str>),
    Removed,
    Manual,
}

/// The templates that a job sets, or whose values it locks, even if it has changed none of them.
fn locked_templates(state: &State, change: &JobRecord) -> Vec<(String, bool)> {
    let locks = change.scheduling.locks.iter().filter_map(|lock| written_path(lock));
    let mut locks = Vec::from_iter(locks.map(ConfigPath::from_unchecked));
    let param = |key| change.parameters.get(key).unwrap_or(&Value::Null);
    // A dry run has no locks, and lists those of the real call in its plan.
    let planned =
        change.result.result_plan.iter().filter_map(|it| it["locks"].as_array()).flatten();
    locks.extend(
        planned.filter_map(|it| written_path(it.as_str()?)).map(ConfigPath::from_unchecked),
    );
    // A definition with many paths locks their parents, which may have values of other teams too.
    if let Some(values) = param("definition")["values"].as_object() {
        locks.retain(|at| at.section() != "app");
        locks.extend(values.keys().map(|it| ConfigPath::from_unchecked(it)));
    }
    // All templates share one lock, so the parameters say which ones are meant.
    let is_named =
        |name: &str| param("name") == name || param("definition")[SECTION].get(name).is_some();
    let mut templates = all_templates(&state.config);
    templates.retain(|(name, template)| {
        locks
            .iter()
            .any(|at| template.depends_on_path(at) || at.as_str() == SECTION && is_named(name))
    });
    templates.into_iter().map(|(name, _)| (name, false)).collect()
}

/// The templates that a job concerns, each with whether the job removed it.
fn concerned_templates(run: &Run, change: &JobRecord) -> Result<Vec<(String, bool)>, JobError> {
    let state = run.state();
    let Some(revision) = change.result.result_revision.filter(|_| !change.change.is_empty()) else {
        return Ok(locked_templates(&state, change));
    };
    let touches_templates = change.change.iter().any(|it| it.path.starts_with(SECTION));
    // Without templates, the old revision need not be rebuilt.
    if !touches_templates && state.config.get_by_segments(&[SECTION]).is_none() {
        return Ok(Vec::new());
    }
    let after = with_config(&state, run.history().config_at_revision(revision)?);
    let before = config::diff::config_before_changes(&after.config, &change.change, 0)?;
    let mut removed = all_templates(&before);
    removed.retain(|(name, _)| find_template(&after.config, name).is_none());
    let changed = changed_templates(&with_config(&state, before), &after).into_iter();
    let removed = removed.into_iter().map(|(name, _)| (name, true));
    let mut concerned = Vec::from_iter(changed.map(|(name, _)| (name, false)).chain(removed));
    // A definition stands for all that it lists, so a later commit must not hide a failed rollout.
    if change.parameters.contains_key("definition") {
        let mut listed = locked_templates(&after, change);
        listed.retain(|it| !concerned.contains(it));
        concerned.extend(listed);
    }
    Ok(concerned)
}

/// Returns `None` while the template's rollout of this revision is due or runs.
fn end_of_rollout(state: &State, name: &str, revision: u64, is_removal: bool) -> Option<End> {
    let last = state.rollouts.get(name);
    let mut failures = last.into_iter().flat_map(|last| &last.progress).flat_map(|it| &it.failures);
    if let Some(failure) = failures.find(|failure| failure.revisions.contains(&revision)) {
        return Some(End::Failed(failure.job.clone()));
    }
    let template = find_template(&state.config, name);
    let is_retracting = state.retractions_of(name).next().is_some();
    let has_run = last.is_some_and(|last| last.revision() >= revision);
    match &template {
        None if !is_removal => return Some(End::Removed),
        None if !is_retracting => return Some(End::Ok(last.map(|last| last.job.clone()))),
        Some(template) if !template.auto && !has_run => return Some(End::Manual),
        _ if state.recovery.held_templates.contains(name) && !has_run => return Some(End::Manual),
        _ => {}
    }
    let last = last?;
    let is_current = !state.has_lock_conflict(&[rollout_lock(name)])
        && state.retractions_of(name).all(|it| it.revision <= last.revision())
        && template.is_some_and(|it| input_digests(state, name, &it).whole == last.digest);
    if !has_run && !is_current {
        return None;
    }
    // The failure of a later revision does not count.
    let has_failed = last.has_failed() && last.revision() <= revision;
    Some(if has_failed { End::Failed(last.job.clone()) } else { End::Ok(Some(last.job.clone())) })
}

fn visible_record(run: &Run, job: &str) -> Option<Arc<JobRecord>> {
    let record = run.history().job_record(job)?;
    run.caller_job_visibility().can_see(&record).then_some(record)
}

fn warn_of_rollout(run: &Run, name: &str, job: Option<&str>, is_old: bool) {
    let state = run.environment().latest_state();
    let template = find_template(&state.config, name).unwrap_or_default();
    let mut missing = stale_nodes(&state, name, &template);
    missing.retain(|node| {
        state.rollouts.get(name).is_some_and(|last| last.awaited.contains(node))
            || state.is_newcomer(name, *node)
    });
    if !missing.is_empty() {
        run.warn(format!("the template {name} has not reached {}", format_nodes(&missing)));
    }
    let has_drift = |node: &u32| {
        let drifted = run.cluster().node_facts(*node).drifted_files;
        drifted.is_some_and(|it| it.get(name).is_some_and(|paths| !paths.is_empty()))
    };
    // A node's report of drift may be older than a rollout that has just ended.
    let drifted =
        Vec::from_iter(state.members.keys().copied().filter(|it| is_old && has_drift(it)));
    if !drifted.is_empty() {
        run.warn(format!(
            "the template {name} has drift on {}; see template_list",
            format_nodes(&drifted)
        ));
    }
    if let Some(record) = job.and_then(|job| visible_record(run, job)) {
        record.result.result_warnings.iter().for_each(|warning| run.warn(warning));
    }
}

async fn template_wait(run: Run) -> Result<Value, JobError> {
    let id = Args::read(run.params()).job_id;
    let change = visible_record(&run, id).filter(|record| record.outcome == Some(Outcome::Ok));
    let change = change
        .ok_or_else(|| JobError::Failed(format!("there is no job {id} of yours that ended ok")))?;
    let revision = change.result.result_revision.unwrap_or(change.scheduling.base_revision);
    let mut output = Map::new();
    let mut errors = Vec::new();
    for (name, is_removal) in concerned_templates(&run, &change)? {
        let end = loop {
            run.ensure_not_stopped()?;
            match end_of_rollout(&run.environment().latest_state(), &name, revision, is_removal) {
                Some(end) => break end,
                None => run.clock().sleep(POLL_MS).await,
            }
        };
        let (result, job) = match end {
            End::Ok(job) => {
                warn_of_rollout(&run, &name, job.as_deref(), change.change.is_empty());
                ("ok", job)
            }
            End::Manual => {
                warn_of_manual_template(&run, &name);
                ("not_run", None)
            }
            End::Removed => {
                errors.push(format!("the template {name} has been reverted or removed"));
                ("failed", None)
            }
            End::Failed(job) => {
                let why = visible_record(&run, &job).and_then(|it| it.result.result_desc.clone());
                let why = why.map(|why| format!(": {why}")).unwrap_or_default();
                errors.push(format!("the rollout {job} of the template {name} failed{why}"));
                ("failed", Some(job))
            }
        };
        output.insert(name, json!({"job": job, "result": result}));
    }
    if errors.is_empty() {
        errors.extend(super::server_wait::wait(&run, &change).await?);
    }
    let output = Value::Object(output);
    if errors.is_empty() {
        return Ok(output);
    }
    Err(JobError::Partly { outcome: Outcome::Failed, text: errors.join("; "), output })
}
