//! `firmware_update`: plans an update of many machines, or applies such a plan.

use super::options::{self, ACT_PARAMS, TAG, TARGETS, WEEK_S};
use super::plan_format::UpdateReport;
use super::references::{self, PLAN_KEY};
use super::{plan, plan_format, preconditions, rollout};
use crate::batch;
use crate::devices::act::device_handle::{Delivery, DeviceHandle, RESTORE_POLICY};
use crate::devices::params::{self, DEVICES_OR_ALL};
use crate::devices::rights::{self, DeviceRights};
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::State;
use tiebeam_core::act::{DAY_US, DeviceScope};
use tiebeam_core::declaration::{Declaration, Param, ParamType, Params, Principal};
use tiebeam_core::lock::Lock;
use tiebeam_devices::act::DeviceRequest;
use tiebeam_devices::device_config::Device;
use tiebeam_devices::firmware::image::images;
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_proto::{Outcome, RpcError};

/// The parameters for applying a plan. All other parameters are for creating one.
const APPLY_PARAMS: [&str; 7] =
    ["batch", "beside", "limit_s", "plan", "stop_after_failures", "tell", "when"];
/// The parameters that no permit covers.
const ADMIN_PARAMS: [&str; 4] = ["any_device", "beside", "tell", "unhealthy"];

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "firmware_update",
        summary: "Plan a firmware update, or apply a plan",
        description: "With `devices` or `snapshot`, the job only creates a plan and returns \
            `{plan, summary, counts, rows, next}`. With `plan`, it applies exactly that \
            plan, with one child job per machine, and returns `{plan, summary, counts, rows, \
            held}`.",
        params: &options::with_inherited::<20>(&[
            DEVICES_OR_ALL,
            Param::optional(
                "snapshot",
                ParamType::Line,
                "plan a rollback to this firmware snapshot",
            ),
            Param::optional("plan", ParamType::JobId, "apply the plan that this job created"),
            TARGETS,
            Param::optional(
                "to",
                ParamType::Line,
                "what to install: newest, oldest, a version or an image (default: newest)",
            ),
            TAG,
            Param {
                about: "how many machines to update at once: a number or \"10%\" (default: 1)",
                ..batch::BATCH
            },
            Param {
                about: "start no more machines after this many have failed (default: 1)",
                ..batch::STOP_AFTER_FAILURES
            },
            Param::optional(
                "tell",
                ParamType::Line,
                "a program defined with `acts`, to run at the end",
            ),
            Param::optional(
                "unseen",
                ParamType::Bool,
                "create and apply the plan in one call, without review (default: false)",
            ),
            Param::optional(
                "beside",
                ParamType::Bool,
                "run without waiting for other updates (default: false)",
            ),
        ]),
        examples: &[r#"{"devices": "group:web"}"#, r#"{"plan": "11.57", "batch": "10%"}"#],
        locks: |_, params| {
            let takes_turn = applies_plan(params) && !params::flag(params, "beside");
            Vec::from_iter(takes_turn.then(|| Lock::write("firmware/update")))
        },
        precheck,
        state_check,
        scope: Some(scope),
        supports_dry_run: true,
        deadline_s: Some(WEEK_S),
        ..options::ACT
    },
    run: |run| Box::pin(firmware_update(run)),
};

fn applies_plan(params: &Params) -> bool {
    params.contains_key("plan") || params::flag(params, "unseen")
}

fn precheck(params: &Params) -> Result<(), RpcError> {
    let has = |name: &str| params.contains_key(name);
    if !["devices", "snapshot", "plan"].into_iter().any(has) {
        return Err(RpcError::invalid("devices", "give `devices`, `snapshot` or `plan`"));
    }
    for name in params.keys() {
        let why = match APPLY_PARAMS.contains(&name.as_str()) {
            false if has("plan") => "a plan is done as it was made; give this when you plan",
            false if has("snapshot") && ["to", "tag"].contains(&name.as_str()) => {
                "the snapshot says that"
            }
            true if !applies_plan(params) => "this call only plans; give this with `plan`",
            _ => continue,
        };
        return Err(RpcError::invalid(name, why));
    }
    batch::check_batch_params(params).and(options::check_inherited(params))
}

fn state_check(state: &State, caller: Principal<'_>, params: &Params) -> Result<(), RpcError> {
    let registry = rights::visible_registry(state, caller);
    if !params.contains_key("plan") && params::selected_devices(&registry, params)?.is_empty() {
        return Err(RpcError::invalid("devices", "no device is left; device_list shows them"));
    }
    if params::flag(params, "any_device")
        && !images(&state.config).contains_key(params::text(params, "to"))
    {
        return Err(RpcError::invalid("any_device", "name an image in `to`"));
    }
    params
        .get("snapshot")
        .map(|_| references::find_snapshot(state, params, "snapshot"))
        .transpose()?;
    params
        .get("tell")
        .map(|_| registry.action_program("tell", params::text(params, "tell")))
        .transpose()?;
    preconditions::required_checks(&registry, params).map(drop)
}

fn has_no_admin_params(params: &Params) -> bool {
    ADMIN_PARAMS.iter().all(|name| params.get(*name).is_none_or(|value| value == false))
}

/// Returns the permits that may cover the call. State does not contain a plan's devices, and
/// planning consumes no permit, so the job checks the permits again when it runs.
fn scope(state: &State, caller: Principal<'_>, params: &Params) -> DeviceScope {
    let registry = DeviceRegistry::from_config(&state.config);
    let rights = DeviceRights::for_caller(state, caller, &registry);
    let is_covered = has_no_admin_params(params)
        && params::selected_devices(&rights.filter_visible(registry), params).is_ok();
    let permits = if is_covered {
        rights.covering_permits((JOB.declaration.name, ""), &[])
    } else {
        Vec::new()
    };
    DeviceScope { permits, ..DeviceScope::default() }
}

async fn firmware_update(run: Run) -> Result<Value, JobError> {
    if !applies_plan(run.params()) || run.is_preview() {
        return Ok(json!(match run.str_param("plan") {
            Some(id) => UpdateReport::from_rows(&load_plan(&run, id).await?.0.unfold_rows()),
            None => plan::build_plan(&run).await?,
        }));
    }
    // Memoize the outcome. The `tell` program runs only once, so a rerun must not end differently.
    let ended = async {
        Ok(match apply_plan(&run).await {
            Ok(report) => (Outcome::Ok, report.summary.clone(), json!(report)),
            Err(error) => (error.outcome(), error.to_string(), json!(error.output())),
        })
    };
    let registry = DeviceRegistry::from_config(&run.state().config);
    let no_device = Device::default();
    let master = DeviceHandle::new(&run, &registry, &ACT_PARAMS, &no_device);
    let (outcome, text, output) = master.memoize("ended", ended).await?;
    if let Some(name) = run.str_param("tell") {
        let words = [
            ("job", run.job_id()),
            ("outcome", outcome.name().to_owned()),
            ("summary", text.clone()),
        ];
        let words = words.map(|(key, word)| (key.to_owned(), word)).into();
        let step =
            DeviceRequest::Program { program: registry.action_program("tell", name)?, words };
        let answer =
            master.send("tell", (step, RESTORE_POLICY), async { Ok(run.master()) }).await?;
        if answer.sent != Delivery::Complete {
            run.warn(format!("tell: {}", answer.message));
        }
    }
    if outcome == Outcome::Ok {
        Ok(output)
    } else {
        Err(JobError::Partly { outcome, text, output })
    }
}

async fn apply_plan(run: &Run) -> Result<UpdateReport, JobError> {
    let planned = async {
        rollout::wait_for_orphans(run).await?;
        let (mut plan, mut params) = match run.str_param("plan") {
            Some(id) => load_plan(run, id).await?,
            None => (plan::build_plan(run).await?, Params::new()),
        };
        params.extend(run.params().clone());
        let all = plan.unfold_rows();
        let ready = all.iter().filter(|(_, rows)| rows.iter().any(plan_format::PlanRow::is_ready));
        let permits = rollout::caller_permits(run, &Vec::from_iter(ready.map(|(name, _)| name)));
        if permits.is_some_and(|permits| permits.is_empty() || !has_no_admin_params(&params)) {
            return Err(JobError::Declined("no valid permit covers the whole plan".to_owned()));
        }
        let older = params.contains_key("snapshot").then(|| json!({"older": true}));
        plan.params = Some(options::child_params(&params, older.unwrap_or_default()));
        Ok(plan)
    };
    rollout::run_rollout(run, &run.memoize(PLAN_KEY, planned).await?).await
}

/// Loads the plan of an earlier job and checks that it is still valid. Also returns that job's
/// parameters.
async fn load_plan(run: &Run, id: &str) -> Result<(UpdateReport, Params), JobError> {
    let state = run.state();
    let record = references::find_plan_record(run, id)
        .filter(|plan| run.viewer().can_see(&plan.user, &plan.job));
    let record = record.ok_or_else(|| JobError::Failed(format!("there is no plan {id}")))?;
    let called = run.world().own_job().and_then(|job| job.record.stages.submitted);
    let age_us = called.zip(record.stages.finished).map(|(called, made)| called.0 - made.0);
    if age_us > Some(DAY_US.cast_signed()) {
        return Err(JobError::Conflict(format!(
            "the plan {id} is more than a day old; plan again"
        )));
    }
    let mut plan: UpdateReport =
        serde_json::from_value(json!(record.result.result_output)).unwrap_or_default();
    let mut all = plan.unfold_rows();
    for name in all.values().flatten().filter(|row| row.is_ready()).flat_map(|row| &row.image) {
        let stored = state.config.at(&["firmware", "images", name]);
        if stored.is_none_or(|image| image.revision() > record.scheduling.base_revision) {
            return Err(JobError::Conflict(format!("{name} has changed or is gone; plan again")));
        }
    }
    let before = all.clone();
    plan::check_files(run, &images(&state.config), &mut all).await?;
    if let Some((row, _)) =
        all.values().flatten().zip(before.values().flatten()).find(|(a, b)| a != b)
    {
        let text = row.why.clone().unwrap_or_default();
        let output = json!(UpdateReport::from_rows(&all));
        return Err(JobError::Partly { outcome: Outcome::Declined, text, output });
    }
    plan.plan = Some(id.to_owned());
    Ok((plan, (*record.parameters).clone()))
}
