//! Admission: from a call to a job in the log, or an error that made no job.
//!
//! Checks are in this order: is there such a job, are kwargs and parameters well formed, may the
//! caller, was the call made before, is there room. Then the one-entry path where it can be taken,
//! the long path where not; what is decided on the way is in [`tiebeam_executor::submit`].
//! Everything from here on runs in a task of its own: a client that goes away stops nothing.

use super::{execute, limits};
use crate::engine::Engine;
use crate::pipeline::world::WorldFacts;
use crate::state::proposer::ProposeError;
use serde_json::Value;
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_core::admit::Kwargs;
use tiebeam_core::declaration::{Declaration, ExecutionMode, Params, Principal};
use tiebeam_core::proposal::{Body, Submission};
use tiebeam_executor::fault_injection::NoFaults;
pub use tiebeam_executor::submit::Started;
use tiebeam_executor::submit::{
    self, AdmissionError, Attempts, CallContext, RetryDecision, SubmitOutcome,
};
use tiebeam_jobs::world::ChildOptions;
use tiebeam_jobs::{Job, reserved};
use tiebeam_proto::nearest::nearest;
use tiebeam_proto::record::{JobRecord, RequestFacts};
use tiebeam_proto::report;
use tiebeam_proto::{ErrorCode, RpcError, canonical};
use tiebeamd_front::service::{Call, Source};

/// A call that passed its checks, and the job that it is for.
struct Admitted {
    job: &'static Job,
    call: submit::Admitted,
}

/// The job of this name at the cluster's feature level, or the error that there is none.
pub fn find_job(engine: &Engine, name: &str) -> Result<&'static Job, RpcError> {
    tiebeam_jobs::find_at(name, engine.applied.state().feature_level).ok_or_else(|| {
        if reserved::is_reserved(name) {
            return reserved::refusal(name);
        }
        let shown: String = name.chars().filter(|c| !c.is_control()).take(64).collect();
        let names = tiebeam_jobs::JOBS.iter().map(|job| job.declaration.name);
        let meant = nearest(&shown, names).map(|job| format!("did you mean `{job}`? "));
        RpcError::new(ErrorCode::UnknownJob, format!("there is no job {shown:?}"))
            .field("name")
            .hint(format!("{}job_list lists the jobs", meant.unwrap_or_default()))
    })
}

/// Starts a job. What it returns has an id and is durable.
///
/// # Errors
/// Everything that makes no job.
pub async fn start(
    engine: &Arc<Engine>,
    call: &Call,
    name: &str,
    kwargs: Kwargs,
) -> Result<Started, RpcError> {
    let key = kwargs.request_id.clone();
    let started = match find_job(engine, name) {
        Ok(job) => start_job(engine, call, job, kwargs).await,
        Err(error) => Err(error),
    };
    started.map_err(|error| RpcError { request_id: error.request_id.clone().or(key), ..error })
}

/// As [`start`], for a job that may be unlisted.
///
/// # Errors
/// As [`start`].
pub async fn start_job(
    engine: &Arc<Engine>,
    call: &Call,
    job: &'static Job,
    kwargs: Kwargs,
) -> Result<Started, RpcError> {
    start_admitted(engine, admit(engine, &Submitter::of(call)?, job, kwargs)?).await
}

/// Starts a child job of a job (see [`tiebeam_jobs::world::ChildJob`]) for the job's user.
///
/// # Errors
/// As [`start`].
pub async fn start_child(
    engine: &Arc<Engine>,
    whole: &JobRecord,
    job: &'static Job,
    kwargs: Kwargs,
    child_options: &ChildOptions,
) -> Result<Started, RpcError> {
    let source = format!("job {}", whole.job);
    let (protocol, peer) = ("internal".to_owned(), whole.request.peer.clone());
    let facts = RequestFacts { protocol, peer, ..RequestFacts::default() };
    let asker = Submitter {
        user: whole.user.to_string(),
        source,
        facts: Arc::new(facts),
        child_options: child_options.clone(),
    };
    start_admitted(engine, admit(engine, &asker, job, kwargs)?).await
}

/// Starts a controller's job. Its user is root, whom nobody can delete.
///
/// # Errors
/// As for a call.
pub async fn start_as_root(
    engine: &Arc<Engine>,
    name: &str,
    params: Params,
    reason: &str,
) -> Result<Started, RpcError> {
    let facts =
        Arc::new(RequestFacts { protocol: "internal".to_owned(), ..RequestFacts::default() });
    let asker = Submitter {
        user: "root".to_owned(),
        source: "master".to_owned(),
        facts,
        child_options: ChildOptions::default(),
    };
    let kwargs = Kwargs { params, reason: Some(reason.to_owned()), ..Kwargs::default() };
    start_admitted(engine, admit(engine, &asker, find_job(engine, name)?, kwargs)?).await
}

async fn start_admitted(engine: &Arc<Engine>, admitted: Admitted) -> Result<Started, RpcError> {
    let state = engine.applied.state();
    if let Some(id) = admitted.call.made_before(&state) {
        if !engine.viewer(&admitted.call.user).owns(&admitted.call.user, &id) {
            let text = "a deleted user of your name has used this `request_id`";
            return Err(RpcError::invalid("request_id", text).hint("give another one"));
        }
        return Ok(Started { id, record: None });
    }
    (admitted.job.declaration.state_check)(
        &state,
        principal(engine, &admitted.call.user),
        &admitted.call.params,
    )?;
    limits::check(engine, &state, &admitted.call)?;
    let engine = engine.clone();
    let task = tokio::spawn(async move { run(&engine, admitted).await });
    task.await.unwrap_or_else(|_| Err(RpcError::new(ErrorCode::Internal, "the call failed here")))
}

/// Runs a volatile read: no record. This node stores the result under its id
/// ([`crate::engine::volatile`]).
///
/// # Errors
/// Everything that gives no result.
pub async fn volatile(
    engine: &Arc<Engine>,
    call: &Call,
    name: &str,
    kwargs: Kwargs,
) -> Result<tiebeam_proto::ResultObject, RpcError> {
    let job = find_job(engine, name)?;
    let admitted = admit(engine, &Submitter::of(call)?, job, kwargs)?;
    if job.declaration.way == ExecutionMode::Long {
        return Err(RpcError::new(ErrorCode::InvalidParameter, "this job always leaves a record")
            .field("volatile"));
    }
    let state = engine.confirmed_state().await.map_err(|error| error.to_rpc(true))?;
    if !engine.role.borrow().leadership().is_master(&state) {
        // This State may have a newer master's changes, which that master does not show yet. A
        // client must not see them here and then miss them there.
        return Err(ProposeError::NotMaster.to_rpc(true));
    }
    let submit::Admitted { user, params, nonce, .. } = admitted.call;
    (job.declaration.state_check)(&state, principal(engine, &user), &params)?;
    let facts = WorldFacts { nonce, live: None };
    let plan = execute::once(engine, job, &user, &params, state, facts, false).await;
    let id = engine.volatile.next_id();
    let mut result =
        tiebeam_proto::ResultObject::finished(&id, plan.outcome, plan.error.as_deref());
    result.result_output = plan.output.map(Arc::unwrap_or_clone);
    result.result_warnings = plan.warnings;
    engine.metrics.volatile_reads.inc();
    Ok(result)
}

/// The user and the source of a job call.
struct Submitter {
    user: String,
    source: String,
    facts: Arc<RequestFacts>,
    child_options: ChildOptions,
}

impl Submitter {
    fn of(call: &Call) -> Result<Submitter, RpcError> {
        let caller = call.caller.as_ref().map(|caller| caller.user.clone());
        let user = caller.ok_or_else(|| RpcError::new(ErrorCode::Forbidden, "log in first"))?;
        Ok(Submitter {
            user,
            source: source_text(call.source),
            facts: call.facts.clone(),
            child_options: ChildOptions::default(),
        })
    }
}

fn principal<'a>(engine: &Engine, user: &'a str) -> Principal<'a> {
    Principal { user, now: engine.expiry_clock() }
}

fn admit(
    engine: &Arc<Engine>,
    asker: &Submitter,
    job: &'static Job,
    kwargs: Kwargs,
) -> Result<Admitted, RpcError> {
    check_numbers(&kwargs.params)?;
    let declaration = &job.declaration;
    let user = asker.user.clone();
    let nonce = engine.keys.cluster.fresh_nonce();
    let nonce = nonce.map_err(|error| internal("make a nonce", &error))?;
    let (request, submitted) = (asker.facts.clone(), engine.proposer.wall());
    let caller = CallContext { user: user.clone(), request, nonce, submitted };
    let state = engine.applied.state();
    let digest = |call: &Value| {
        engine.keys.cluster.digest(&zeroize::Zeroizing::new(canonical::to_vec(call)))
    };
    let needs = |declaration: &Declaration, params: &Params| {
        let mut needs =
            tiebeam_jobs::needs_of(&state, principal(engine, &user), declaration, params);
        let ChildOptions { permits, paid, .. } = &asker.child_options;
        if !permits.is_empty() || paid.is_some() {
            let scope = needs.scope.get_or_insert_default();
            (scope.permits, scope.paid) = (permits.clone(), *paid);
        }
        needs
    };
    let others = (needs, digest, NoFaults);
    let checked = submit::admit(&state, declaration, caller, kwargs, others);
    match checked {
        Ok(call) => Ok(Admitted { job, call }),
        Err(AdmissionError::Malformed(error)) => Err(error),
        Err(AdmissionError::Denied(why)) => {
            engine.auth.note_denied(&user, &asker.source, declaration.name);
            Err(RpcError::new(ErrorCode::Forbidden, why).hint("right_check tells who may"))
        }
    }
}

/// Whole numbers are those of 64 bits with a sign: XML-RPC has no larger ones.
fn check_numbers(params: &Params) -> Result<(), RpcError> {
    fn fits(value: &Value) -> bool {
        match value {
            Value::Number(number) => number.is_i64() || number.is_f64(),
            Value::Array(items) => items.iter().all(fits),
            Value::Object(map) => map.values().all(fits),
            Value::Null | Value::Bool(_) | Value::String(_) => true,
        }
    }
    let Some((name, _)) = params.iter().find(|(_, value)| !fits(value)) else { return Ok(()) };
    let text = format!("`{name}` has a whole number above {}", i64::MAX);
    Err(RpcError::new(ErrorCode::InvalidParameter, text)
        .field(name.as_str())
        .hint("give it as a text"))
}

/// A source as audit records show it.
pub fn source_text(source: Source) -> String {
    match source {
        Source::Address(address) => address.to_string(),
        Source::Unix => "unix".to_owned(),
    }
}

fn internal(what: &str, error: &dyn std::error::Error) -> RpcError {
    tracing::error!(error = %report::chain(error), "cannot {what}");
    RpcError::new(ErrorCode::Internal, format!("cannot {what}"))
}

async fn run(engine: &Arc<Engine>, admitted: Admitted) -> Result<Started, RpcError> {
    let state = engine.applied.state();
    match engine.inflight_locks.reserve(&state, &admitted.call) {
        Some(_reserved) => one_entry(engine, &admitted, state).await,
        None => Box::pin(queue(engine, &admitted.call, &state)).await,
    }
}

/// The long path: the job waits in State for its locks.
async fn queue(
    engine: &Arc<Engine>,
    call: &submit::Admitted,
    state: &State,
) -> Result<Started, RpcError> {
    super::base_revision::check(
        engine,
        call,
        state,
        call.declaration.way == ExecutionMode::Once || state.has_conflict(&call.locks),
    )?;
    limits::check_waiting_bytes(state, call)?;
    let inputs = sealed_inputs(engine, &call.params)?;
    let submission = submission(engine, call, state, Some(inputs))?;
    propose_call(engine, call, Body::Submit(Box::new(submission)))
        .await?
        .map_or_else(|| Err(RpcError::new(ErrorCode::Internal, "a submission is never stale")), Ok)
}

/// Plans against the newest State and proposes; again while what was read has changed. If another
/// job's lock came first meanwhile, the plan is dropped and the job queues up.
async fn one_entry(
    engine: &Arc<Engine>,
    admitted: &Admitted,
    mut state: Arc<State>,
) -> Result<Started, RpcError> {
    let Admitted { job, call } = admitted;
    let mut attempts = Attempts::default();
    loop {
        super::base_revision::check(engine, call, &state, false)?;
        let scheduled = engine.proposer.wall();
        let plan = match attempts.conflict(state.revision) {
            Some(ended) => ended,
            None => {
                let facts = WorldFacts { nonce: call.nonce.clone(), live: None };
                let (view, dry_run) = (state.clone(), call.kwargs.dry_run);
                execute::once(engine, job, &call.user, &call.params, view, facts, dry_run).await
            }
        };
        let submission = submission(engine, call, &state, None)?;
        let entry = call.run_once(submission, plan, (scheduled, engine.proposer.wall()));
        if let Some(started) = propose_call(engine, call, Body::RunOnce(Box::new(entry))).await? {
            return Ok(started);
        }
        state = engine.applied.state();
        match attempts.stale(&state, &call.locks) {
            RetryDecision::Queue => return Box::pin(queue(engine, call, &state)).await,
            RetryDecision::Plan => engine.metrics.replans.inc(),
        };
    }
}

/// Proposes; `None` if the plan was stale.
async fn propose_call(
    engine: &Engine,
    call: &submit::Admitted,
    body: Body,
) -> Result<Option<Started>, RpcError> {
    let key = &call.kwargs.request_id;
    let with_key = |error: RpcError| RpcError { request_id: key.clone(), ..error };
    let answer = engine.proposer.propose(body).await;
    let answer = answer.map_err(|error| with_key(error.to_rpc(key.is_some())))?;
    match submit::answered(answer) {
        SubmitOutcome::Started(started) => Ok(Some(started)),
        SubmitOutcome::Stale => Ok(None),
        SubmitOutcome::Refused(error) => Err(with_key(error)),
    }
}

fn submission(
    engine: &Engine,
    call: &submit::Admitted,
    state: &State,
    inputs: Option<String>,
) -> Result<Submission, RpcError> {
    let keys = &engine.keys.cluster;
    let commit = |name: &str, bytes: &[u8]| keys.commitment(&call.nonce, name, bytes);
    let shown =
        call.shown(state, commit).map_err(|error| internal("commit to a secret", &error))?;
    let master = (engine.identity.node_id, engine.role.borrow().term);
    Ok(call.submission(state, master, shown, inputs))
}

/// The parameters for the job function, sealed, for the log.
fn sealed_inputs(engine: &Engine, params: &Params) -> Result<String, RpcError> {
    let plain = zeroize::Zeroizing::new(canonical::to_vec(&Value::Object(params.clone())));
    engine.keys.cluster.seal(&plain).map_err(|error| internal("seal the parameters", &error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn whole_numbers_have_64_bits_and_a_sign() {
        let check =
            |value: Value| check_numbers(&[("value".to_owned(), value)].into_iter().collect());
        assert!(check(json!([i64::MAX, {"a": i64::MIN, "b": 1.5}])).is_ok());
        let error = check(json!({"a": [1, i64::MAX as u64 + 1]})).unwrap_err();
        assert_eq!(
            (error.code, error.field.as_deref()),
            (ErrorCode::InvalidParameter, Some("value"))
        );
    }
}
