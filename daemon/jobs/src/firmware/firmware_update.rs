//! `firmware_update`: plans an update of many machines, or applies such a plan.

use super::image_and_plan_lookup::{self, PLAN_KEY};
use super::plan_rows::FirmwareUpdateReport;
use super::shared_job_params::{self, ACT_PARAMS, LIMIT_S, TAG, TARGETS, WEEK_S};
use super::{device_filter, plan_rows, preconditions, rollout, update_planner};
use crate::devices::access_rights::{self, CallerDevicePermits};
use crate::devices::action::action_context::{
    DeviceActionContext, DeviceRequestDeliveryStatus, RESTORE_POLICY,
};
use crate::devices::action::put_aside::Spared;
use crate::devices::shared_params::{self, DEVICES_OR_ALL};
use crate::framework::environment::History;
use crate::framework::params::{Strings, params};
use crate::shared::batch_limits;
use crate::shared::saved_plan_records::applies_firmware_plan;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::device_action_state::PermitsCoveringJob;
use tiebeam_core::job::declaration::{Caller, Declaration, Params};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::{State, saved_plans};
use tiebeam_devices::config::Device;
use tiebeam_devices::firmware::image::images_from_config;
use tiebeam_devices::probe_action_request::DeviceActionRequest;
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_proto::{Outcome, RpcError};

/// The parameters that a caller who only has a permit (delegated right) may not use.
const ADMIN_PARAMS: [&str; 4] = ["any_device", "beside", "tell", "unhealthy"];

params! { struct Args<'a> {
    devices: Option<Strings<'a>> = DEVICES_OR_ALL;
    /// plan a rollback to this firmware snapshot
    snapshot: Option<&'a str> = optional(Line);
    /// apply the plan that this job created
    plan: Option<&'a str> = optional(JobId);
    targets: Option<Strings<'a>> = TARGETS;
    /// what to install: newest, oldest, a version or an image (default: newest)
    to: &'a str = optional(Line);
    tag: Option<&'a str> = TAG;
    /// how many machines to update at once: a number or "10%" (default: 1)
    batch: Option<&'a str> = batch_limits::BATCH;
    /// start no more machines after this many have failed (default: 1)
    stop_after_failures: Option<i64> = batch_limits::STOP_AFTER_FAILURES;
    /// a program defined with `acts`, to run at the end
    tell: Option<&'a str> = optional(Line);
    /// create and apply the plan in one call, without review (default: false)
    unseen: Option<bool> = optional(Bool);
    /// run without waiting for other updates (default: false)
    beside: bool = optional(Bool);
    filter: Option<&'a Value> = device_filter::FILTER;
    fas_request: Option<&'a Value> = device_filter::FAS_REQUEST;
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "firmware_update",
        summary: "Plan a firmware update, or apply a plan",
        description: "With `devices` or `snapshot`, the job only creates a plan and returns \
            `{plan, summary, counts, rows, next}`. With `plan`, it applies exactly that \
            plan, with one child job per machine, and returns `{plan, summary, counts, rows, \
            held}`.",
        params: &shared_job_params::with_inherited_params::<24>(Args::PARAMS),
        examples: &[r#"{"devices": "group:web"}"#, r#"{"plan": "11.57", "batch": "10%"}"#],
        locks: |_, params| {
            let takes_turn = applies_firmware_plan(params) && !Args::read(params).beside;
            Vec::from_iter(takes_turn.then(|| PathLock::write("firmware/update")))
        },
        precheck: check_param_combination,
        state_check: check_params_against_state,
        scope: Some(permit_scope_for_call),
        has_preview: true,
        deadline_s: Some(WEEK_S),
        ..shared_job_params::ACT
    },
    run: |run| Box::pin(firmware_update(run)),
};

fn check_param_combination(params: &Params) -> Result<(), RpcError> {
    let args = Args::read(params);
    if let Args { devices: None, snapshot: None, plan: None, .. } = args {
        return Err(RpcError::invalid("devices", "give `devices`, `snapshot` or `plan`"));
    }
    for name in params.keys() {
        let why = match crate::shared::saved_plan_records::FIRMWARE_APPLY_PARAMS
            .contains(&name.as_str())
        {
            false if args.plan.is_some() => {
                "a plan is done as it was made; give this when you plan"
            }
            false
                if args.snapshot.is_some()
                    && [Args::to.name, Args::tag.name].contains(&name.as_str()) =>
            {
                "the snapshot says that"
            }
            true if !applies_firmware_plan(params) => "this call only plans; give this with `plan`",
            _ => continue,
        };
        return Err(RpcError::invalid(name, why));
    }
    batch_limits::check_batch_params(params).and(shared_job_params::check_inherited_params(params))
}

fn check_params_against_state(
    state: &State,
    caller: Caller<'_>,
    params: &Params,
) -> Result<(), RpcError> {
    let args = Args::read(params);
    let registry = access_rights::visible_registry(state, caller);
    if args.plan.is_none() && shared_params::possible_devices(&registry, params)?.is_empty() {
        return Err(RpcError::invalid("devices", "no device is left; device_list shows them"));
    }
    if shared_job_params::InheritedArgs::read(params).any_device
        && !images_from_config(&state.config).contains_key(args.to)
    {
        return Err(RpcError::invalid("any_device", "name an image in `to`"));
    }
    args.snapshot
        .map(|_| image_and_plan_lookup::find_snapshot(state, params, Args::snapshot))
        .transpose()?;
    args.tell.map(|program| registry.program_step("tell", program)).transpose()?;
    device_filter::check(&registry, params)?;
    preconditions::parse_required_checks(&registry, params).map(drop)
}

fn has_no_admin_params(params: &Params) -> bool {
    ADMIN_PARAMS.iter().all(|name| params.get(*name).is_none_or(|value| value == false))
}

/// Returns the caller's permits (delegated rights) that may authorize the call. This check is only
/// preliminary. It sees only the replicated state, and the devices of a saved update plan are
/// stored in the job history. The job checks the permits against those devices when it runs.
/// Creating a plan does not count as a use of a permit.
fn permit_scope_for_call(state: &State, caller: Caller<'_>, params: &Params) -> PermitsCoveringJob {
    let registry = DeviceRegistry::from_config(&state.config);
    let rights = CallerDevicePermits::for_caller(state, caller, &registry);
    let is_covered = has_no_admin_params(params)
        && shared_params::possible_devices(&rights.filter_visible(registry), params).is_ok();
    let permits = if is_covered {
        rights.covering_permits((JOB.declaration.name, ""), &[])
    } else {
        Vec::new()
    };
    PermitsCoveringJob { permits, ..PermitsCoveringJob::default() }
}

/// The caller's permits that cover every machine which this call would update.
pub(crate) fn permits_for_whole_update(
    state: &State,
    history: &dyn History,
    caller: Caller<'_>,
    params: &Params,
) -> Option<Vec<u64>> {
    let registry = DeviceRegistry::from_config(&state.config);
    let rights = CallerDevicePermits::for_caller(state, caller, &registry);
    let names: Vec<String> = match Args::read(params).plan {
        Some(id) => {
            let output = json!(history.job_record(id)?.result.result_output);
            let plan: FirmwareUpdateReport = serde_json::from_value(output).ok()?;
            let mut rows = plan.rows_by_device();
            rows.retain(|_, rows| rows.iter().any(plan_rows::FirmwarePlanRow::is_ready));
            rows.into_keys().collect()
        }
        None => {
            let devices = shared_params::possible_devices(&rights.filter_visible(registry), params);
            devices.ok()?.into_iter().map(|device| device.target.name).collect()
        }
    };
    Some(rights.covering_permits((JOB.declaration.name, ""), &Vec::from_iter(&names)))
}

async fn firmware_update(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    if !applies_firmware_plan(run.params()) || run.is_action_dry_run() {
        return Ok(json!(match args.plan {
            Some(id) =>
                FirmwareUpdateReport::from_rows(&load_plan(&run, id).await?.0.rows_by_device()),
            None => update_planner::build_plan(&run).await?,
        }));
    }
    // Memoize the update's outcome, so that a rerun of the job function ends with the same one. The
    // parameter `tell` can name a program that announces the outcome. That program runs at most
    // once, and could not announce a changed outcome.
    let ended = async {
        Ok(match apply_plan(&run).await {
            Ok(report) => (Outcome::Ok, report.summary.clone(), json!(report)),
            Err(error) => (error.outcome(), error.to_string(), json!(error.partial_output())),
        })
    };
    let registry = DeviceRegistry::from_config(&run.state().config);
    let no_device = Device::default();
    let master = DeviceActionContext::new(&run, &registry, &ACT_PARAMS, &no_device);
    let (outcome, text, output) = master.memoize("ended", ended).await?;
    if let Some(name) = args.tell {
        let words = [
            ("job", run.job_id()),
            ("outcome", outcome.name().to_owned()),
            ("summary", text.clone()),
        ];
        let program = registry.find_device_action_program("tell", name)?;
        let words =
            program.bind(None)?.into_iter().chain(words.map(|(key, word)| (key.to_owned(), word)));
        let step = DeviceActionRequest::Program { program, words: words.collect() };
        let answer = master
            .send_at_most_once("tell", (step, RESTORE_POLICY), async { Ok(run.master_node_id()) })
            .await?;
        if answer.sent != DeviceRequestDeliveryStatus::Complete {
            run.warn(format!("tell: {}", answer.message));
        }
    }
    if outcome == Outcome::Ok {
        Ok(output)
    } else {
        Err(JobError::Partly { outcome, text, output })
    }
}

async fn apply_plan(run: &Run) -> Result<FirmwareUpdateReport, JobError> {
    let planned = async {
        rollout::wait_for_orphaned_child_jobs(run).await?;
        let (mut plan, mut params) = match Args::read(run.params()).plan {
            Some(id) => load_plan(run, id).await?,
            None => (update_planner::build_plan(run).await?, Params::new()),
        };
        params.extend(run.params().clone());
        let all = plan.rows_by_device();
        let ready =
            all.iter().filter(|(_, rows)| rows.iter().any(plan_rows::FirmwarePlanRow::is_ready));
        if Args::read(run.params()).plan.is_some() {
            update_planner::warn_if_over_deadline(run, &all);
        }
        let permits = rollout::caller_permits(run, &Vec::from_iter(ready.map(|(name, _)| name)));
        if permits.is_some_and(|permits| permits.is_empty() || !has_no_admin_params(&params)) {
            return Err(JobError::Declined("no valid permit covers the whole plan".to_owned()));
        }
        // HPE's service restarts no machine, so the time limits of its recipes are for the write.
        if Args::read(run.params()).fas_request.is_some() {
            let limit_s = shared_job_params::flash_limit_s(&params).max(LIMIT_S.0);
            params.entry("restart_limit_s").or_insert(limit_s.into());
        }
        plan.spared = batch_limits::has_safe_defaults(run).then(|| Spared::by_selectors(&params));
        let older = Args::read(&params).snapshot.is_some().then(|| json!({"older": true}));
        plan.params = Some(shared_job_params::child_job_params(&params, older.unwrap_or_default()));
        Ok(plan)
    };
    rollout::run_rollout(run, &run.memoize_across_reruns(PLAN_KEY, planned).await?).await
}

/// Loads the plan of an earlier job and checks that it is still valid. Also returns that job's
/// parameters.
async fn load_plan(run: &Run, id: &str) -> Result<(FirmwareUpdateReport, Params), JobError> {
    let state = run.state();
    let record = image_and_plan_lookup::find_plan_record(run, id)
        .filter(|plan| run.caller_job_visibility().can_see(plan));
    let record = record.ok_or_else(|| JobError::Failed(format!("there is no plan {id}")))?;
    let called = run.environment().own_job().and_then(|job| job.record.stages.submitted);
    let age_us = called.zip(record.stages.finished).map(|(called, made)| called.0 - made.0);
    if age_us > Some(saved_plans::LIFETIME_US.cast_signed()) {
        return Err(JobError::Conflict(format!(
            "the plan {id} is more than a day old; plan again"
        )));
    }
    let mut plan: FirmwareUpdateReport =
        serde_json::from_value(json!(record.result.result_output)).unwrap_or_default();
    let mut all = plan.rows_by_device();
    for name in all.values().flatten().filter(|row| row.is_ready()).flat_map(|row| &row.image) {
        let stored = state.config.get_by_segments(&["firmware", "images", name]);
        if stored.is_none_or(|image| image.revision() > record.scheduling.base_revision) {
            return Err(JobError::Conflict(format!("{name} has changed or is gone; plan again")));
        }
    }
    let before = all.clone();
    update_planner::decline_unavailable_images(run, &images_from_config(&state.config), &mut all)
        .await?;
    if let Some((row, _)) =
        all.values().flatten().zip(before.values().flatten()).find(|(a, b)| a != b)
    {
        let text = row.why.clone().unwrap_or_default();
        let output = json!(FirmwareUpdateReport::from_rows(&all));
        return Err(JobError::Partly { outcome: Outcome::Declined, text, output });
    }
    plan.plan = Some(id.to_owned());
    Ok((plan, (*record.parameters).clone()))
}
