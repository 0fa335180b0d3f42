//! Applies the two-person rule to a call, and notes in its record if it goes without an approval.

use super::admission::{Origin, audited_path};
use super::environment::{DaemonJobEnvironment, JobExecutionIdentity};
use super::submit::calling_user_and_time;
use crate::engine::Engine;
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_core::saved_plans::{DryRunPlanFingerprint, LIFETIME_US, SavedDryRunPlan};
use tiebeam_executor::job_call_admission::AdmittedJobCall;
use tiebeam_history::cause::Exemption;
use tiebeam_jobs::shared::freezes::{self, Subject};
use tiebeam_jobs::shared::saved_plan_records::FIRMWARE_UPDATE;
use tiebeam_jobs::shared::{approvals, exemptions, plan_sight, plan_state, ways_back};
use tiebeam_proto::record::{Change, JobRecord};
use tiebeam_proto::{ErrorCode, RpcError, request_headers};
use tiebeamd_front::service_trait::{AuthMethod, RpcCallContext};

/// A plan is saved a moment apart from the end of its dry run.
const USUAL_LIFETIME_MAX_US: u64 = LIFETIME_US + 60_000_000;

fn history(engine: &Arc<Engine>) -> DaemonJobEnvironment {
    DaemonJobEnvironment::new(engine.clone(), JobExecutionIdentity::default())
}

fn find_exemption(
    engine: &Arc<Engine>,
    user: &str,
    call: (&Declaration, &Params),
    plan: Option<&JobRecord>,
) -> Option<Exemption> {
    let caller = calling_user_and_time(engine, user);
    exemptions::of_call(&engine.applied.state(), &history(engine), caller, call, plan)
}

/// Whether the user is an approver whose permits cover this request.
pub(super) fn may_decide(engine: &Arc<Engine>, user: &str, record: &JobRecord) -> bool {
    let caller = calling_user_and_time(engine, user);
    plan_sight::is_within_permit(&engine.applied.state(), &history(engine), caller, record)
}

/// A hidden plan must get the refusal of an absent one, and no job.
fn check_sight(
    engine: &Arc<Engine>,
    state: &State,
    call: &AdmittedJobCall,
) -> Result<(), RpcError> {
    let names = [approvals::GRANT, approvals::REJECT, approvals::REQUEST];
    let id = call.params.get("plan").and_then(Value::as_str);
    let Some(id) = id.filter(|_| names.contains(&call.declaration.name)) else { return Ok(()) };
    let viewer = engine.job_visibility_for_user(&call.user);
    let caller = calling_user_and_time(engine, &call.user);
    let found = plan_sight::find(state, &history(engine), (&viewer, caller), id);
    found.map(drop).ok_or_else(|| plan_sight::unknown_plan(id))
}

/// Revoking the token must not let its issuer approve what it has planned.
fn note_token_issuer(state: &State, call: &mut AdmittedJobCall) {
    let name = request_headers::token_name(&call.request.headers);
    let own =
        state.api_tokens.values().filter(|it| it.user == call.user && Some(&*it.name) == name);
    if let Some(issuer) = own.max_by_key(|it| it.created).map(|it| it.issuer.clone()) {
        Arc::make_mut(&mut call.request)
            .headers
            .insert(request_headers::TOKEN_ISSUER.into(), issuer);
    }
}

/// GitLab and GitHub say who has started a pipeline.
fn note_actor(context: &RpcCallContext, call: &mut AdmittedJobCall) {
    if let Some(AuthMethod::Workload(workload)) = context.caller.as_ref().map(|it| &it.via)
        && let Some(actor) =
            ["user_login", "actor"].iter().find_map(|it| workload.claims[it].as_str())
    {
        let actor = tiebeam_proto::error::shown(actor);
        Arc::make_mut(&mut call.request).headers.insert(request_headers::ACTOR.into(), actor);
    }
}

/// A permit becomes the call's only right. State checks that right at the submission, at the start
/// and before the first request to a device.
fn exempt(call: &mut AdmittedJobCall, exemption: Exemption) {
    exemption.write(&mut Arc::make_mut(&mut call.request).headers);
    if let Exemption::Permit(id) = exemption {
        let needs = Arc::make_mut(&mut call.needs);
        needs.users.clear();
        needs.groups.clear();
        needs.scope.get_or_insert_default().permits.retain(|it| *it == id);
    }
}

pub(super) fn inherit(parent: &JobRecord, child: &mut AdmittedJobCall) {
    Exemption::read(&parent.request.headers).into_iter().for_each(|it| exempt(child, it));
}

pub(super) fn check(
    engine: &Arc<Engine>,
    context: &RpcCallContext,
    call: &mut AdmittedJobCall,
) -> Result<(), RpcError> {
    let state = engine.applied.state();
    if call.kwargs.dry_run {
        note_token_issuer(&state, call);
        note_actor(context, call);
    }
    if approvals::group(&state.config).is_none()
        || call.kwargs.dry_run
        || call.declaration.kind == tiebeam_proto::Kind::Read
    {
        return Ok(());
    }
    check_sight(engine, &state, call)?;
    let job = (call.declaration, &call.params);
    let plan = call.kwargs.plan.as_deref().and_then(|id| state.open_plan(id));
    let is_local =
        context.caller.as_ref().is_some_and(|it| matches!(it.via, AuthMethod::Unix { .. }));
    let exemption =
        match approvals::check_call(&state, job, &call.kwargs, &call.user, call.submitted) {
            Ok(()) if plan.is_some_and(|plan| plan.approved_by.is_some()) => return Ok(()),
            Ok(()) if !approvals::is_free_job(&state.config, job.0.name) => return Ok(()),
            _ if is_local && call.user == "root" => find_exemption(engine, "root", job, None)
                .filter(|it| *it == Exemption::FreePaths)
                .unwrap_or(Exemption::Root),
            Ok(()) => Exemption::FreeJob,
            // The retry of a call that has become a job starts nothing.
            Err(_) if call.existing_job_id(&state).is_some() => return Ok(()),
            Err(refusal) => {
                let plan =
                    call.controls.plan.as_ref().and_then(|it| engine.job_record(&it.id).ok()?);
                let plan = plan.as_ref().map(|(record, _)| &**record);
                let Some(exemption) = find_exemption(engine, &call.user, job, plan) else {
                    let path = audited_path(job.0, &call.params);
                    Origin::Client(context).audit_denial(engine, &call.user, job.0.name, path);
                    // No approval makes up for a missing right.
                    let checked = (job.0.state_check)(
                        &state,
                        calling_user_and_time(engine, &call.user),
                        job.1,
                    );
                    return Err(checked
                        .err()
                        .filter(|it| it.code == ErrorCode::Forbidden)
                        .unwrap_or(refusal));
                };
                exemption
            }
        };
    exempt(call, exemption);
    Ok(())
}

/// Refuses to start an approved plan that a freeze would decline, so that the approval stays. The
/// refusal has no field `plan`, because the command line would then ask for another approval.
pub(super) fn check_not_frozen(
    engine: &Arc<Engine>,
    state: &State,
    call: &AdmittedJobCall,
) -> Result<(), RpcError> {
    let is_approved = |id: &&str| state.open_plan(id).is_some_and(|it| it.approved_by.is_some());
    let Some(id) = call.kwargs.plan.as_deref().filter(is_approved) else { return Ok(()) };
    let is_deferred = call.kwargs.not_before.is_some_and(|time| time > call.submitted);
    if is_deferred {
        return Ok(());
    }
    let record = engine.job_record(id).ok().flatten().map(|(record, _)| record);
    let plan = record.as_ref().and_then(|record| record.result.result_plan.as_ref());
    let changes =
        plan.and_then(|it| Vec::<Change>::deserialize(&it["diff"]).ok()).unwrap_or_default();
    let subjects = [Subject::Job(call.declaration.name), Subject::Changes(&changes)];
    let history = history(engine);
    let job = (call.declaration.name, &call.params);
    let passes = |freeze: &_| ways_back::passes(state, &history, job, freeze, &changes);
    match freezes::refusal(state, &subjects, (&call.user, call.submitted), passes) {
        None => Ok(()),
        Some(why) => Err(RpcError::new(ErrorCode::Forbidden, why).hint(format!(
            "the approval of {id} stays: apply it after the freeze, or with an override"
        ))),
    }
}

/// A plan expires by the cluster's clock or by the wall clock, whichever comes first.
fn time_left_us(state: &State, plan: &SavedDryRunPlan) -> u64 {
    let by_wall = plan.until.map(|end| u64::try_from(end.0 - state.wall.0).unwrap_or(0));
    plan.expires_us.saturating_sub(state.clock_us).min(by_wall.unwrap_or(u64::MAX))
}

/// The same user's other requests for the same change, oldest first. A stale one is left out.
fn equal_plans(
    engine: &Engine,
    state: &State,
    plan: &SavedDryRunPlan,
    record: &JobRecord,
) -> Vec<Value> {
    let same_calls = state.plans.values().filter(|other| {
        other.user == plan.user
            && other.call_digest == plan.call_digest
            && state.is_plan_open(other)
    });
    let row = |other: &SavedDryRunPlan| {
        let id = other.id.as_deref().filter(|id| **id != *record.job)?;
        let (made, _) = engine.job_record(id).ok()??;
        let fingerprint = DryRunPlanFingerprint::from_dry_run_record;
        let fits = fingerprint(&made) == fingerprint(record)
            && plan_state::stale_path(state, &made).is_none();
        let usual_end = made.stages.finished?.0.saturating_add_unsigned(USUAL_LIFETIME_MAX_US);
        let is_lengthened = other.until.is_some_and(|end| end.0 > usual_end);
        let row = json!({
            "plan": id, "approved_by": other.approved_by, "lengthened": is_lengthened,
            "expires_in_s": time_left_us(state, other) / 1_000_000,
        });
        fits.then_some(row)
    };
    same_calls.filter_map(row).collect()
}

/// Adds `plan_state` and `open_plan` to the `job_info` of a plan.
pub fn add_plan_fields(engine: &Arc<Engine>, info: &mut Value, record: &JobRecord) {
    let state = engine.applied.state();
    if plan_state::is_plan(record) {
        let (word, text) = plan_state::describe(&state, &record.job);
        info["plan_state"] = json!({"state": word, "text": text});
    }
    let Some(plan) = state.open_plan(&record.job) else { return };
    let approvers = approvals::group(&state.config);
    let widens = record.result.result_plan.as_ref().is_some_and(|it| it["widens_permit"] == true);
    let is_free = approvers.is_none()
        || !widens
            && tiebeam_jobs::find_available_job(&state, &record.name).is_some_and(|job| {
                let (job, params) = (&job.declaration, &*record.parameters);
                // Only a running update finds out whether a permit has all its devices.
                approvals::is_free(&state.config, job, &record.user, params)
                    || job.name != FIRMWARE_UPDATE
                        && find_exemption(engine, &record.user, (job, params), Some(record))
                            .is_some()
            });
    info["open_plan"] = json!({
        "approvers": approvers.filter(|_| state.service_team(&record.user).is_none()),
        "approved_by": plan.approved_by, "free": is_free,
        "expires": plan.until, "stale": plan_state::stale_path(&state, record),
        "equal": equal_plans(engine, &state, plan, record),
    });
}
