//! Calls a job's function. For an act (a job that acts on nodes or devices), a dry run also records
//! the job's targets, and a job that applies the saved dry run checks that they are unchanged.

use crate::shared::template_changes::preview::preview_rollouts;
use crate::shared::{
    approvals, config_path_permits, free_permits, freezes, leavers, plugin_job_execution, sign_on,
    token_rule,
};
use crate::shared::{exemptions, owners};
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use std::sync::Arc;
use tiebeam_core::ConfigPath;
use tiebeam_core::raft_proposal::{JobFunctionResult, PlannedStateWrite};
use tiebeam_core::saved_plan_targets::JobTargets;
use tiebeam_core::saved_plans::DryRunPlanFingerprint;
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_proto::Kind;

/// Runs the job, and returns its outcome and the changes that it would make.
pub async fn run_job_and_build_commit_plan(
    job: &Job,
    run: Run,
    dry_run: bool,
) -> JobFunctionResult {
    let admitted = owners::check_job(&job.declaration, &run)
        .and_then(|()| freezes::check_job(&job.declaration, &run, dry_run));
    if let Err(refusal) = admitted {
        return run.into_plan(Err(refusal), dry_run);
    }
    let saves_targets = dry_run && job.declaration.kind == Kind::Act;
    if !saves_targets {
        let result = match check_targets_match_dry_run(job, &run) {
            Ok(()) => call_job_function(job, &run, dry_run).await,
            Err(error) => Err(error),
        };
        let result = result.and_then(|output| {
            review_changes(job, &run)?;
            freezes::check_changes(&job.declaration, &run, dry_run).map(|()| output)
        });
        let mut rollout = None;
        if dry_run && result.is_ok() && job.declaration.kind == Kind::Modify {
            rollout = Box::pin(preview_rollouts(&run, job.declaration.name)).await;
            Box::pin(leavers::warn_of_revealed_secrets(&run)).await;
        }
        // An unchanged file would confirm the guess of a secret.
        if run.is_unrecorded {
            rollout = None;
        }
        let widens_permit = dry_run && !free_permits::widenings(&run).is_empty();
        let mut plan = into_plan(job, run, result, dry_run);
        if let Some(preview) = plan.dry_run.as_mut().filter(|_| widens_permit) {
            preview["widens_permit"] = true.into();
        }
        if let Some((preview, rollout)) = plan.dry_run.as_mut().zip(rollout) {
            preview["rollout"] = rollout;
        }
        return plan;
    }
    let targets = resolve_targets(job, &run);
    let result = match &targets {
        Ok(_) if job.declaration.has_preview => call_job_function(job, &run, dry_run).await,
        Ok(_) => Ok(Value::Null),
        Err(error) => Err(error.clone()),
    };
    let mut plan = into_plan(job, run, result, dry_run);
    if let (Some(preview), Ok(targets)) = (&mut plan.dry_run, targets) {
        preview["targets"] = json!(targets);
    }
    plan
}

fn into_plan(
    job: &Job,
    run: Run,
    result: Result<Value, JobError>,
    dry_run: bool,
) -> JobFunctionResult {
    let mut plan = run.clone().into_plan(result, dry_run);
    // With this as `expect_revision`, the caller applies exactly what the preview shows.
    let path = job.declaration.find_param("expect_revision").and(run.params().get("path"));
    if let Some((preview, path)) = plan.dry_run.as_mut().zip(path.and_then(Value::as_str)) {
        let revision = run.state().config.revision_at(&ConfigPath::from_unchecked(path));
        preview["path_revision"] = json!(revision.unwrap_or(0));
    }
    super::effects::add_declared(&mut plan, &job.declaration, run.params());
    plan
}

/// Looks at what a job has written. Undo, rollback, revert and plug-ins reach the same sections as
/// the sections' own jobs, so these rules are not in the jobs.
pub(crate) fn review_changes(job: &Job, run: &Run) -> Result<(), JobError> {
    run.check_size()?;
    let configs = [run.state().config.clone(), run.config()];
    let has_changed = |section: &str| {
        let [old, new] =
            configs.each_ref().map(|it| it.get_by_segments(&[section]).map(Arc::as_ptr));
        old != new
    };
    // The revert of an unconfirmed change must not fail, and would come by itself anyway.
    let is_revert =
        || run.has_write(|it| matches!(it, PlannedStateWrite::ResolveUnconfirmed { .. }));
    if (run.has_api_token || run.has_stale_code) && !is_revert() {
        token_rule::check_writes(run)?;
    }
    if has_changed("settings") && !is_revert() {
        crate::shared::second_factor::review_settings(run)?;
    }
    if has_changed("groups") && !is_revert() {
        sign_on::check_mapped_groups_stay(run)?;
        owners::review_groups(run)?;
    }
    if (has_changed("settings") || has_changed("users")) && !is_revert() {
        approvals::review_writes(run)?;
    }
    if job.declaration.kind != Kind::Read && !is_revert() {
        free_permits::review_writes(run)?;
    }
    exemptions::review_writes(run, &job.declaration)?;
    if has_changed("app") {
        config_path_permits::check_size_limits(run, &job.declaration)?;
    }
    if has_changed("users") {
        owners::review_users(run)?;
        leavers::warn_of_what_stops(run);
    }
    Ok(())
}

async fn call_job_function(job: &Job, run: &Run, dry_run: bool) -> Result<Value, JobError> {
    super::params::check_readable(&job.declaration, run.params())?;
    match job.declaration.plugin {
        Some(installed) => plugin_job_execution::run_plugin_job(run, installed, dry_run).await,
        None => (job.run)(run.clone()).await,
    }
}

fn resolve_targets(job: &Job, run: &Run) -> Result<JobTargets, JobError> {
    if let Some(installed) = job.declaration.plugin {
        return plugin_job_execution::plugin_job_targets(run, installed);
    }
    let state = run.state();
    let mut targets = (job.declaration.targets)(&state, run.caller_and_time(), run.params())?;
    if !targets.devices.is_empty() {
        let registry = DeviceRegistry::from_config(&state.config);
        let wiring = |name: &String| Some((name.clone(), registry.wiring_digest(name).ok()?));
        targets.wiring = targets.devices.iter().filter_map(wiring).collect();
    }
    Ok(targets)
}

/// Fails with a conflict if the job applies a saved dry run and its targets have changed since.
/// Only acts (jobs that act on nodes or devices) are checked.
///
/// The outcome `conflict` tells the caller that the job did nothing. The check is therefore skipped
/// if an earlier execution of the job function has already started a command or memoized a value.
fn check_targets_match_dry_run(job: &Job, run: &Run) -> Result<(), JobError> {
    let Some(live) = run.environment().own_job() else { return Ok(()) };
    let has_begun = !live.commands.is_empty() || !live.recorded.is_empty();
    let plan = live.plan_to_apply().filter(|_| job.declaration.kind == Kind::Act && !has_begun);
    let Some(plan) = plan else { return Ok(()) };
    let targets = resolve_targets(job, run)
        .map_err(|why| JobError::Conflict(plan.stale_plan_message(&why.to_string())))?;
    plan.check_unchanged(&DryRunPlanFingerprint::from_job_targets(&targets))
        .map_err(JobError::Conflict)
}
