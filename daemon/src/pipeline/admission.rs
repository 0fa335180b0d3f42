//! Decides whether a call may become a job. Every call passes `admit`, whatever its origin.
//!
//! The order of the checks decides which refusal a caller gets, so it must stay: the form of the
//! parameters, the saved plan, the caller's rights, the reason, the limits of an API token, and the
//! two-person rule. A freeze is checked when the job begins, unless that would waste an approval.

use super::submit::{calling_user_and_time, format_request_source, internal_error};
use super::{admission_limits, approval, call_locks, failed_devices, saved_plan_lookup};
use crate::auth::AccessDetails;
use crate::engine::Engine;
use crate::engine::config_read_permission::denial;
use crate::features::DueJob;
use serde_json::Value;
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_core::access::second_factor::SecondFactor;
use tiebeam_core::job::call_validation::CallOptions;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_executor::fault_injection::NoFaults;
use tiebeam_executor::job_call_admission::{
    AdmittedJobCall, JobCallAdmissionError, JobCallContext, admit_job_call,
};
use tiebeam_history::cause::Cause;
use tiebeam_jobs::framework::environment::ChildJobOptions;
use tiebeam_jobs::schedules::due_runs::DueScheduledRun;
use tiebeam_jobs::shared::second_factor::needs_fresh_code;
use tiebeam_jobs::shared::{approvals, authority, owners};
use tiebeam_proto::json::integers_fit_i64;
use tiebeam_proto::record::{JobRecord, RequestFacts};
use tiebeam_proto::{ErrorCode, RpcError, canonical, request_headers};
use tiebeamd_front::service_trait::AuthMethod;
use tiebeamd_front::service_trait::RpcCallContext;

#[derive(Clone, Copy)]
pub enum Origin<'a> {
    /// A client calls a job of the catalogue.
    Client(&'a RpcCallContext),
    /// A join or a first password, whose jobs are not in the catalogue.
    Hidden(&'a RpcCallContext),
    /// A client's read or preview that leaves no record.
    Unrecorded(&'a RpcCallContext),
    /// A running job starts a child job as its own user.
    Child(&'a JobRecord, &'a ChildJobOptions),
    Schedule(&'a DueScheduledRun),
    /// A background controller. Its job runs as root, the only user that cannot be deleted.
    Controller(&'a DueJob),
}

pub(super) fn admit(
    engine: &Arc<Engine>,
    origin: Origin<'_>,
    job: &'static Declaration,
    mut kwargs: CallOptions,
) -> Result<AdmittedJobCall, RpcError> {
    let mut caller = origin.call_context(engine)?;
    admission_limits::check_parameter_bytes(&engine.applied.state(), job, &kwargs.params)?;
    check_integer_range(&kwargs.params)?;
    failed_devices::resolve(engine, &mut caller, job, &mut kwargs.params)?;
    call_locks::resolve_paths(engine, job, &caller.user, &mut kwargs.params)?;
    let plan = saved_plan_lookup::resolve_saved_plan(engine, &caller.user, job, &mut kwargs)?;
    authority::refuse_private_key(job, &kwargs.params)?;
    let state = engine.applied.state();
    let mut call = authorize(engine, &state, origin, job, caller, kwargs)?;
    check_reason(&call)?;
    call.controls.plan = plan;
    call_locks::narrow(engine, &mut call);
    note_dependencies(&state, &mut call);
    match origin {
        Origin::Client(context) => {
            check_api_token(engine, context, &call)?;
            owners::check_service_call(
                &state,
                &call.user,
                job.name,
                call.kwargs.not_before.is_some(),
            )?;
            check_fresh_code(engine, &state, context, &mut call)?;
            approval::check(engine, context, &mut call)?;
            approval::check_not_frozen(engine, &state, &call)?;
        }
        // The token of a join or of a first password is the permission.
        Origin::Hidden(context) => check_api_token(engine, context, &call)?,
        Origin::Unrecorded(context) => check_fresh_code(engine, &state, context, &mut call)?,
        Origin::Child(parent, _) => approval::inherit(parent, &mut call),
        // The approval was needed when the schedule was set.
        Origin::Schedule(run) => {
            call.controls.scheduled = Some(run.claim.clone());
            call.withheld = run.undeclared_secrets(&state, job, &call.params)?;
        }
        // A controller carries out what the configuration says.
        Origin::Controller(_) => {}
    }
    Ok(call)
}

impl Origin<'_> {
    pub(super) fn call_context(self, engine: &Engine) -> Result<JobCallContext, RpcError> {
        let (user, request) = self.user_and_request()?;
        let nonce = engine.keys.cluster.generate_nonce();
        let nonce = nonce.map_err(|error| internal_error("make a nonce", &error))?;
        Ok(JobCallContext { user, request, nonce, submitted: engine.proposer.wall_now() })
    }

    fn user_and_request(self) -> Result<(String, Arc<RequestFacts>), RpcError> {
        let mut facts = RequestFacts::default();
        let user = match self {
            Origin::Client(context) | Origin::Hidden(context) | Origin::Unrecorded(context) => {
                let caller = context.caller.as_ref();
                let caller =
                    caller.ok_or_else(|| RpcError::new(ErrorCode::Forbidden, "log in first"))?;
                return Ok((caller.user.clone(), context.facts.clone()));
            }
            Origin::Child(parent, _) => {
                facts.peer.clone_from(&parent.request.peer);
                &*parent.user
            }
            Origin::Schedule(run) => {
                run.cause().write(&mut facts.headers);
                if run.is_by_token {
                    facts.headers.insert(request_headers::SCHEDULED_BY_TOKEN.into(), "true".into());
                }
                run.user()
            }
            Origin::Controller(due) => {
                Cause::triggered_by(due.triggers.clone()).write(&mut facts.headers);
                "root"
            }
        };
        facts.protocol = RequestFacts::INTERNAL.into();
        Ok((user.to_owned(), Arc::new(facts)))
    }

    pub(super) fn audit_denial(self, engine: &Engine, user: &str, job: &str, path: Option<&str>) {
        let (source, token) = match self {
            Origin::Client(context) | Origin::Hidden(context) | Origin::Unrecorded(context) => (
                format_request_source(context.source),
                request_headers::token_name(&context.facts.headers),
            ),
            Origin::Child(parent, _) => (format!("job {}", parent.job), None),
            Origin::Schedule(_) | Origin::Controller(_) => ("master".to_owned(), None),
        };
        engine.auth.audit_denial(user, &source, job, AccessDetails { token, path, reason: None });
    }
}

/// The path that the record of a denial names. A plug-in's parameter of this name may be a secret.
pub(super) fn audited_path<'a>(job: &Declaration, params: &'a Params) -> Option<&'a str> {
    params.get("path").filter(|_| job.plugin.is_none())?.as_str()
}

/// Checks the parameters and the caller's rights, and records a denial.
fn authorize(
    engine: &Engine,
    state: &State,
    origin: Origin<'_>,
    job: &'static Declaration,
    caller: JobCallContext,
    kwargs: CallOptions,
) -> Result<AdmittedJobCall, RpcError> {
    let user = caller.user.clone();
    let who = calling_user_and_time(engine, &user);
    let needs = |job: &Declaration, params: &Params| {
        let mut needs = tiebeam_jobs::rights_with_permit_scope(state, who, job, params);
        if let Origin::Child(_, ChildJobOptions { permits, charged_permit: paid, .. }) = origin
            && (!permits.is_empty() || paid.is_some())
        {
            let scope = needs.scope.get_or_insert_default();
            (scope.permits, scope.paid) = (permits.clone(), *paid);
        }
        needs.team = match origin {
            Origin::Child(parent, _) => parent.team.clone(),
            _ => tiebeam_jobs::team_of(state, who, (job, params), &needs),
        };
        needs
    };
    let digest = |call: &Value| {
        engine.keys.cluster.keyed_digest(&zeroize::Zeroizing::new(canonical::to_vec(call)))
    };
    let path = audited_path(job, &kwargs.params).map(str::to_owned);
    // Only a holder's refusal needs them again, and they can be large.
    let is_holder = state.valid_user_permits(&user, who.now).next().is_some();
    let params = if is_holder { kwargs.params.clone() } else { Params::new() };
    admit_job_call(state, job, caller, kwargs, needs, digest, NoFaults).map_err(|error| match error
    {
        JobCallAdmissionError::Malformed(error) => error,
        JobCallAdmissionError::Denied(why) => {
            origin.audit_denial(engine, &user, job.name, path.as_deref());
            denial(state, who, (job, &params), &why)
        }
    })
}

fn check_reason(call: &AdmittedJobCall) -> Result<(), RpcError> {
    let is_blank = call.kwargs.reason.as_deref().is_none_or(|it| it.trim().is_empty());
    if call.declaration.needs_reason && is_blank && !call.kwargs.dry_run {
        let text = format!("{} needs a reason", call.declaration.name);
        return Err(RpcError::invalid("reason", text).hint("give --reason, or the option `reason`"));
    }
    Ok(())
}

fn note_dependencies(state: &State, call: &mut AdmittedJobCall) {
    let uses = tiebeam_jobs::uses::of_call(state, call.declaration, &call.params);
    if !uses.is_empty() {
        let mut cause = Cause::read(&call.request.headers);
        cause.uses.extend(uses);
        cause.write(&mut Arc::make_mut(&mut call.request).headers);
    }
}

/// A stolen token must not be able to outlast its revocation, or to stand for a second person.
fn check_api_token(
    engine: &Engine,
    context: &RpcCallContext,
    call: &AdmittedJobCall,
) -> Result<(), RpcError> {
    let name = call.declaration.name;
    let text = match name {
        _ if !context.has_api_token() => return Ok(()),
        approvals::GRANT => "an API token cannot approve",
        _ if tiebeam_jobs::job_creates_credentials(name, &call.params) => {
            "an API token cannot create tokens or set passwords or keys"
        }
        _ => return Ok(()),
    };
    Origin::Client(context).audit_denial(engine, &call.user, name, None);
    Err(RpcError::new(ErrorCode::Forbidden, text).hint("log in with a password"))
}

/// A stolen session must not reach what the second factor guards. Only a job's writes show some of
/// that, so the call is also marked.
fn check_fresh_code(
    engine: &Engine,
    state: &State,
    context: &RpcCallContext,
    call: &mut AdmittedJobCall,
) -> Result<(), RpcError> {
    let Some(AuthMethod::Bearer { token_id, .. }) = context.caller.as_ref().map(|it| &it.via)
    else {
        return Ok(());
    };
    let session = crate::auth::bearer_token::root_token_id(token_id);
    let is_fresh = |it: &SecondFactor| it.is_fresh(session, engine.applied.cluster_time_us());
    if call.kwargs.dry_run || state.second_factor(&call.user).is_none_or(is_fresh) {
        return Ok(());
    }
    let name = call.declaration.name;
    // The retry of a call that has become a job starts nothing.
    if needs_fresh_code(&state.config, name, &call.params) && call.existing_job_id(state).is_none()
    {
        let error = RpcError::new(ErrorCode::CodeRequired, format!("{name} needs a fresh code"));
        return Err(error.field("code").hint("give it to user_verify, or log in again"));
    }
    if call.declaration.kind != tiebeam_proto::Kind::Read {
        let headers = &mut Arc::make_mut(&mut call.request).headers;
        headers.insert(request_headers::STALE_CODE.into(), "true".into());
    }
    Ok(())
}

/// Rejects integers that do not fit into `i64`, because XML-RPC has no larger ones.
fn check_integer_range(params: &Params) -> Result<(), RpcError> {
    let Some((name, _)) = params.iter().find(|(_, value)| !integers_fit_i64(value)) else {
        return Ok(());
    };
    let text = format!("`{name}` has a whole number above {}", i64::MAX);
    Err(RpcError::new(ErrorCode::InvalidParameter, text)
        .field(name.as_str())
        .hint("give it as a text"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn integers_must_fit_into_i64() {
        let check = |value: Value| {
            check_integer_range(&[("value".to_owned(), value)].into_iter().collect())
        };
        assert!(check(json!([i64::MAX, {"a": i64::MIN, "b": 1.5}])).is_ok());
        let error = check(json!({"a": [1, i64::MAX as u64 + 1]})).unwrap_err();
        assert_eq!(
            (error.code, error.field.as_deref()),
            (ErrorCode::InvalidParameter, Some("value"))
        );
    }
}
