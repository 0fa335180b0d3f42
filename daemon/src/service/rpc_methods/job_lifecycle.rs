//! The RPC methods of a job's lifecycle: start, wait, result, exec, info, cancel and file.

use super::arguments::RpcArguments;
use super::{
    RpcLoginRequirement, RpcMethodDeclaration, caller_name, child_job_fields, command_output,
    interruption_of_job_wait, secret_reveal, tree,
};
use crate::auth::AccessDetails;
use crate::cluster::ApplyWaiterCountGuard;
use crate::engine::{Engine, unrecorded_read_results};
use crate::pipeline::unrecorded_read;
use crate::pipeline::{job_result_visibility, large_output, live_command_output, submit};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::ApplyResult;
use tiebeam_core::job::call_validation::CallOptions;
use tiebeam_core::job::live::parse_job_id;
use tiebeam_core::raft_proposal::{Body, CancelJobProposal};
use tiebeam_jobs::shared::affected_resources;
use tiebeam_proto::limits::WAIT_SECONDS;
use tiebeam_proto::outcome::UNFINISHED;
use tiebeam_proto::record::JobRecord;
use tiebeam_proto::{ErrorCode, Kind, ResultObject, RpcError};
use tiebeamd_front::service_trait::{Awaits, RpcCallContext, RpcMethodPlacement};

const START_ARGUMENTS: &[&str] = &["name", "kwargs"];

pub(super) const JOB_START: RpcMethodDeclaration = RpcMethodDeclaration {
    name: "job_start",
    class: RpcMethodPlacement::Master,
    right: RpcLoginRequirement::LoggedIn,
    arguments: START_ARGUMENTS,
    signatures: &[&["string", "string"], &["string", "string", "struct"]],
    help: "job_start(name[, kwargs]): the id of a new job, durable before it is returned",
    run: |engine, call, arguments| tree(job_start(engine, call, arguments)),
};

pub(super) const JOB_EXEC: RpcMethodDeclaration = RpcMethodDeclaration {
    name: "job_exec",
    class: RpcMethodPlacement::Master,
    right: RpcLoginRequirement::LoggedIn,
    arguments: START_ARGUMENTS,
    signatures: &[&["struct", "string"], &["struct", "string", "struct"]],
    help: "job_exec(name[, kwargs]): start, wait and result in one call",
    run: |engine, call, arguments| tree(job_exec(engine, call, arguments)),
};

pub(super) const JOB_WAIT: RpcMethodDeclaration = RpcMethodDeclaration {
    name: "job_wait",
    class: RpcMethodPlacement::Master,
    right: RpcLoginRequirement::LoggedIn,
    arguments: &["id", "timeout_s"],
    signatures: &[&["boolean", "string"], &["boolean", "string", "double"]],
    help: "job_wait(id[, timeout_s]): true once the job has ended, false after the time",
    run: |engine, call, arguments| tree(job_wait(engine, call, arguments)),
};

pub(super) const JOB_FINISHED: RpcMethodDeclaration = RpcMethodDeclaration {
    name: "job_finished",
    class: RpcMethodPlacement::Master,
    right: RpcLoginRequirement::LoggedIn,
    arguments: &["id"],
    signatures: &[&["boolean", "string"]],
    help: "job_finished(id): whether the job has ended, at once",
    run: |engine, call, arguments| tree(async move { job_finished(&engine, &call, &arguments) }),
};

pub(super) const JOB_RESULT: RpcMethodDeclaration = RpcMethodDeclaration {
    name: "job_result",
    class: RpcMethodPlacement::Master,
    right: RpcLoginRequirement::LoggedIn,
    arguments: &["id"],
    signatures: &[&["struct", "string"]],
    help: "job_result(id): the result object; result_code is 5 while the job runs",
    run: |engine, call, arguments| tree(job_result(engine, call, arguments)),
};

pub(super) const JOB_INFO: RpcMethodDeclaration = RpcMethodDeclaration {
    name: "job_info",
    class: RpcMethodPlacement::Master,
    right: RpcLoginRequirement::LoggedIn,
    arguments: &["id"],
    signatures: &[&["struct", "string"]],
    help: "job_info(id): the record so far: stages with times, commands, who, why; in `live` the \
           last 8 KiB that each command which runs has printed",
    run: |engine, call, arguments| tree(job_info(engine, call, arguments)),
};

pub(super) const JOB_CANCEL: RpcMethodDeclaration = RpcMethodDeclaration {
    name: "job_cancel",
    class: RpcMethodPlacement::Master,
    right: RpcLoginRequirement::LoggedIn,
    arguments: &["id"],
    signatures: &[&["string", "string"]],
    help: "job_cancel(id): \"cancelled\", \"stopping\" or \"too_late\"",
    run: |engine, call, arguments| tree(job_cancel(engine, call, arguments)),
};

pub(super) const JOB_FILE: RpcMethodDeclaration = RpcMethodDeclaration {
    name: "job_file",
    class: RpcMethodPlacement::Master,
    right: RpcLoginRequirement::LoggedIn,
    arguments: &["id", "command"],
    signatures: &[&["string", "string"], &["string", "string", "string"]],
    help: "job_file(id): everything that is kept of the job, as YAML; job_file(id, command): the \
        complete output of that command, from whichever node has it",
    run: |engine, call, arguments| tree(job_file(engine, call, arguments)),
};

/// The time for which `job_file` and `job_info` wait for an ended job's final record. The wait is
/// needed because the record of a config change is finalized a few milliseconds after the job's
/// caller gets its response.
const ARCHIVE_WAIT: Duration = Duration::from_secs(2);

async fn job_start(
    engine: Arc<Engine>,
    call: RpcCallContext,
    a: RpcArguments,
) -> Result<Value, RpcError> {
    let kwargs = CallOptions::parse(a.value_at(1))?;
    secret_reveal::reject_reveal_in_job_start(a.required_string(0)?, &kwargs)?;
    if kwargs.wait_ms.is_some() {
        return Err(RpcError::new(ErrorCode::InvalidParameter, "`wait_s` is for job_exec only")
            .field("wait_s")
            .hint("job_start returns at once; wait with job_wait"));
    }
    if kwargs.volatile {
        let _waits = engine.wait_limits.acquire(caller_name(&call))?;
        let result =
            unrecorded_read::run_unrecorded_read(&engine, &call, a.required_string(0)?, kwargs)
                .await?;
        engine.volatile.insert(&volatile_result_owner_key(&engine, &call), &result, false);
        return Ok(json!(result.result_jobid));
    }
    Ok(json!(submit::start_job_by_name(&engine, &call, a.required_string(0)?, kwargs).await?.id))
}

async fn job_exec(
    engine: Arc<Engine>,
    call: RpcCallContext,
    a: RpcArguments,
) -> Result<Value, RpcError> {
    let kwargs = CallOptions { is_answered_directly: true, ..CallOptions::parse(a.value_at(1))? };
    let reveal = secret_reveal::path_to_reveal(a.required_string(0)?, &kwargs)?;
    let wait = kwargs.wait_ms.map(Duration::from_millis);
    let waits = engine.wait_limits.acquire(caller_name(&call))?;
    if kwargs.volatile {
        let result =
            unrecorded_read::run_unrecorded_read(&engine, &call, a.required_string(0)?, kwargs)
                .await?;
        engine.volatile.insert(&volatile_result_owner_key(&engine, &call), &result, true);
        return result_to_json(result);
    }
    let awaits_members = call.policy.awaits == Awaits::AllMembers;
    let _awaits = awaits_members.then(|| ApplyWaiterCountGuard::begin(&engine.cluster));
    // Build a warning for each job parameter that has a number where a string is expected. This
    // must happen here, on the raw parameters. Submitting the job converts such numbers to strings,
    // so the job's own code cannot detect them.
    let declaration =
        tiebeam_jobs::find_available_job(&engine.applied.state(), a.required_string(0)?)
            .map(|job| &job.declaration);
    let numbers = declaration.map(|job| {
        tiebeam_core::job::call_validation::non_string_value_warnings(job, &kwargs.params)
    });
    let is_read = declaration.is_some_and(|job| job.kind == Kind::Read);
    let anew = is_read.then(|| CallOptions { request_id: None, ..kwargs.clone() });
    let name = a.required_string(0)?;
    let mut started = submit::start_job_by_name(&engine, &call, name, kwargs).await?;
    let until = wait.map(|wait| tokio::time::Instant::now() + wait);
    let mut record = ended_record(&engine, &call, &mut started, wait).await;
    // A repeated call finds its first job, whose output may be gone. A read can run again.
    let is_gone = record.as_ref().is_some_and(|it| large_output::check_is_kept(it).is_err());
    if let Some(kwargs) = anew.filter(|_| is_gone) {
        started = Box::pin(submit::start_job_by_name(&engine, &call, name, kwargs)).await?;
        record = ended_record(&engine, &call, &mut started, wait).await;
    }
    let answer = match (record, until) {
        (None, _) => None,
        (Some(record), _) if !awaits_members => {
            Some(job_result_visibility::job_result_for_user(&engine, &call, &record))
        }
        (Some(record), None) => Some(wait_for_committed_result(&engine, &call, &record).await),
        (Some(record), Some(until)) => {
            // Wait for the other nodes to apply the job's config change, but not beyond the
            // caller's `wait_s`.
            let committed = wait_for_committed_result(&engine, &call, &record);
            tokio::time::timeout_at(until, committed).await.ok()
        }
    };
    drop(waits);
    let mut answer = answer.unwrap_or_else(|| ResultObject::unfinished(&started.id));
    for warning in numbers.into_iter().flatten() {
        if !answer.result_warnings.contains(&warning) {
            answer.result_warnings.push(warning);
        }
    }
    if let Some((path, output)) = reveal.zip(answer.result_output.as_mut()) {
        secret_reveal::reveal_secrets(&engine, &call, &path, output).await?;
    }
    result_to_json(answer)
}

async fn ended_record(
    engine: &Arc<Engine>,
    call: &RpcCallContext,
    started: &mut submit::AcceptedJob,
    wait: Option<Duration>,
) -> Option<Arc<JobRecord>> {
    match started.record.take() {
        Some(record) => Some(record),
        None => wait_for_job(engine, call, &started.id, wait).await,
    }
}

/// The raft log index of a job's config change, if the job is still waiting for the members to
/// apply that change. A job counts as committed only once that wait has ended.
fn uncommitted_change_log_index(engine: &Engine, id: &str) -> Option<u64> {
    tiebeam_executor::change_propagation_wait::change_index_awaiting_members(
        &engine.applied.state(),
        id,
    )
}

/// Waits until the members have applied the config change of an ended job, or the wait for them has
/// timed out, and returns the job's result. If this node loses leadership meanwhile, it cannot
/// track the members any more, and reports the job as unfinished.
async fn wait_for_committed_result(
    engine: &Arc<Engine>,
    call: &RpcCallContext,
    record: &JobRecord,
) -> ResultObject {
    let mut answer = job_result_visibility::job_result_for_user(engine, call, record);
    if record.result.result_revision.is_none() {
        return answer;
    }
    let Some(index) = uncommitted_change_log_index(engine, &record.job) else {
        // The wait for the members to apply the change has already ended. Reload the job's record,
        // which now lists the nodes that did not apply the change in time.
        let reloaded = engine.job_record(&record.job).ok().flatten().map(|(record, _)| record);
        return reloaded.map_or(answer, |record| {
            let record = job_result_visibility::redact_shared(engine, caller_name(call), record);
            job_result_visibility::job_result_for_user(engine, call, &record)
        });
    };
    match engine.cluster.wait_for_cluster_wide_apply(index).await {
        Some(progress) => {
            let pending = progress.pending.into_iter().map(|(node, _)| node);
            answer.result_nodes_pending = pending.collect();
        }
        None => return ResultObject::unfinished(&record.job),
    }
    answer
}

/// Whether the config change of an ended job counts as committed, which here means that the job
/// need not wait any longer for the members to apply the change. Also true if the job changed
/// nothing.
fn is_change_committed(engine: &Engine, id: &str) -> bool {
    uncommitted_change_log_index(engine, id)
        .is_none_or(|index| engine.cluster.is_applied_cluster_wide(index))
}

fn result_to_json(mut result: ResultObject) -> Result<Value, RpcError> {
    // The output can be the whole configuration, so it is moved and not copied.
    let output = result.result_output.take();
    let mut json = serde_json::to_value(result)
        .map_err(|_| RpcError::new(ErrorCode::Internal, "the result cannot be written as JSON"))?;
    if let Some(output) = output {
        json["result_output"] = output;
    }
    if let Some(time) = json["result_plan"].get("confirm_by").cloned() {
        json["result_confirm_by"] = time;
    }
    Ok(json)
}

/// The key that identifies the caller in the cache of results of read-only jobs that leave no
/// history record (volatile reads). A new account gets a different key than a deleted account of
/// the same name, so it cannot read that account's results.
fn volatile_result_owner_key(engine: &Engine, call: &RpcCallContext) -> String {
    let user = caller_name(call);
    let created = tiebeam_core::access::user_name_reuse::account_creation_revision(
        &engine.applied.state().config,
        user,
    );
    format!("{user} {}", created.unwrap_or(0))
}

/// Waits for a job to end and returns its record. Returns `None` on timeout, if the node drains or
/// is cut off, or if the caller's login is revoked. The job exists, so its caller must not get
/// `no_master`, which says that a call had no effect.
async fn wait_for_job(
    engine: &Arc<Engine>,
    call: &RpcCallContext,
    id: &str,
    wait: Option<Duration>,
) -> Option<Arc<JobRecord>> {
    let (_, sequence) = parse_job_id(id)?;
    let end = engine.applied.wait_for_job_end(sequence);
    let limit = async {
        match wait {
            Some(wait) => tokio::time::sleep(wait).await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        // Poll the job's end first. A job may revoke its own caller's login, and the caller must
        // still get the result.
        biased;
        _ = end => {}
        () = limit => {}
        () = call.stop.cancelled() => {}
        _ = interruption_of_job_wait(engine, call) => return None,
    }
    engine.job_record(id).ok()?.and_then(|(record, ended)| ended.then_some(record))
}

async fn job_wait(
    engine: Arc<Engine>,
    call: RpcCallContext,
    a: RpcArguments,
) -> Result<Value, RpcError> {
    let id = a.required_string(0)?;
    let seconds = a.seconds_or_default(1, WAIT_SECONDS.1, WAIT_SECONDS.0)?;
    if unrecorded_read_results::is_unrecorded_job_id(id) {
        return cached_volatile_result(&engine, &call, id).map(|_| json!(true));
    }
    let (_, ended) = job_result_visibility::visible_job_record(&engine, caller_name(&call), id)?;
    if ended && is_change_committed(&engine, id) {
        return Ok(json!(true));
    }
    let _waits = engine.wait_limits.acquire(caller_name(&call))?;
    let limit = Duration::from_secs_f64(seconds);
    let until = tokio::time::Instant::now() + limit;
    if wait_for_job(&engine, &call, id, Some(limit)).await.is_none() {
        return Ok(json!(false));
    }
    let Some(index) = uncommitted_change_log_index(&engine, id) else { return Ok(json!(true)) };
    let committed =
        tokio::time::timeout_at(until, engine.cluster.wait_for_cluster_wide_apply(index)).await;
    Ok(json!(matches!(committed, Ok(Some(_)))))
}

fn cached_volatile_result(
    engine: &Engine,
    call: &RpcCallContext,
    id: &str,
) -> Result<ResultObject, RpcError> {
    engine
        .volatile
        .find(&volatile_result_owner_key(engine, call), id)
        .ok_or_else(|| RpcError::unknown_job_id(id))
}

fn job_finished(
    engine: &Arc<Engine>,
    call: &RpcCallContext,
    a: &RpcArguments,
) -> Result<Value, RpcError> {
    let id = a.required_string(0)?;
    if unrecorded_read_results::is_unrecorded_job_id(id) {
        return cached_volatile_result(engine, call, id).map(|_| json!(true));
    }
    let (_, ended) = job_result_visibility::visible_job_record(engine, caller_name(call), id)?;
    Ok(json!(ended && is_change_committed(engine, id)))
}

async fn job_result(
    engine: Arc<Engine>,
    call: RpcCallContext,
    a: RpcArguments,
) -> Result<Value, RpcError> {
    let id = a.required_string(0)?;
    if unrecorded_read_results::is_unrecorded_job_id(id) {
        return result_to_json(cached_volatile_result(&engine, &call, id)?);
    }
    let (record, ended) =
        job_result_visibility::visible_job_record(&engine, caller_name(&call), id)?;
    audit_job_read(&engine, &call, &record);
    large_output::check_is_kept(&record)?;
    result_to_json(match ended && is_change_committed(&engine, id) {
        true => wait_for_committed_result(&engine, &call, &record).await,
        false => ResultObject::unfinished(id),
    })
}

/// Records that an auditor read another user's job.
pub(super) fn audit_job_read(engine: &Engine, call: &RpcCallContext, record: &JobRecord) {
    let user = caller_name(call);
    let is_auditor = engine.applied.state().is_in_any_group(user, &["auditor"]);
    if is_auditor && !engine.job_visibility_for_user(user).owns_job(&record.user, &record.job) {
        engine.auth.audit_job_record_read(
            user,
            &submit::format_request_source(call.source),
            &record.job,
            AccessDetails::of_call(call),
        );
    }
}

async fn job_info(
    engine: Arc<Engine>,
    call: RpcCallContext,
    a: RpcArguments,
) -> Result<Value, RpcError> {
    let id = a.required_string(0)?;
    let (mut record, ended) =
        job_result_visibility::visible_job_record(&engine, caller_name(&call), id)?;
    audit_job_read(&engine, &call, &record);
    let ended = ended && is_change_committed(&engine, id);
    if ended && uncommitted_change_log_index(&engine, id).is_some() {
        // The client that started this job has already been told that the members applied the job's
        // config change, but the job's record does not show that yet. Wait until the record is
        // final and in the history, so that this response does not contradict the earlier one.
        wait_for_archived_record(&engine, id).await;
        record = job_result_visibility::visible_job_record(&engine, caller_name(&call), id)?.0;
    }
    let mut info = json!(*record);
    let state = engine.applied.state();
    let stage = match state.live_job(id) {
        Some(job) => job.stage.name(),
        None if record.stages.committed.is_some() => "committed",
        None => "finished",
    };
    info["stage"] = json!(stage);
    info["ended"] = json!(ended);
    if record.outcome.is_none() {
        // Match `job_result`, which reports `UNFINISHED` until the job has an outcome.
        info["result"] = json!({"result_code": UNFINISHED});
    }
    if let (false, Some((percent, text))) = (ended, engine.metrics.progress.latest_for_job(id)) {
        info["progress"] = json!({"percent": percent, "text": text});
    }
    if !ended {
        let viewer = engine.job_visibility_for_user(caller_name(&call));
        if let Some(wait) = crate::pipeline::job_wait::wait_of(&engine, id, &viewer) {
            info["waiting"] = json!(wait);
            info["waiting"]["text"] = json!(wait.to_string());
        }
        let live = live_command_output::job_output_tails(&engine, id).await;
        if !live.is_empty() {
            info["live"] = Value::Object(live);
        }
        if let Some(rows) = tiebeam_jobs::live_firmware_rows(&state, id) {
            info["rows"] = json!(rows);
        }
    }
    crate::pipeline::approval::add_plan_fields(&engine, &mut info, &record);
    if let Ok(found) = tiebeam_jobs::failed_selector::Failures::of(&record) {
        info["failed_devices"] = found.failed.len().into();
    }
    child_job_fields::add_parent_fields(&mut info, &record);
    affected_resources::add_subject_fields(&mut info, &record);
    affected_resources::mark_automatic(&mut info, &record);
    let children = child_job_fields::live_child_summaries(&engine, &state, id);
    if !children.is_empty() {
        info["parts"] = json!(children);
    }
    let addenda = crate::engine::record_lookup::job_addenda(&engine, id);
    if !addenda.is_empty() {
        info["addenda"] = json!(addenda);
    }
    Ok(info)
}

async fn job_cancel(
    engine: Arc<Engine>,
    call: RpcCallContext,
    a: RpcArguments,
) -> Result<Value, RpcError> {
    let id = a.required_string(0)?;
    let (record, ended) =
        job_result_visibility::visible_job_record(&engine, caller_name(&call), id)?;
    let state = engine.applied.state();
    let user = caller_name(&call);
    // An auditor may read every job's record, but may not cancel other users' jobs.
    let viewer = engine.job_visibility_for_user(user);
    let may_cancel = viewer.owns_job(&record.user, &record.job)
        || viewer.manages(record.team.as_ref())
        || state.can_cancel_any_job(user);
    if !may_cancel {
        engine.auth.audit_denial(
            user,
            &submit::format_request_source(call.source),
            "job_cancel",
            AccessDetails::of_call(&call),
        );
        return Err(RpcError::new(
            ErrorCode::Forbidden,
            "only its user, the team whose permit allowed it, root and exaadm may cancel a job",
        ));
    }
    let Some((_, sequence)) = parse_job_id(id).filter(|_| !ended) else {
        return Ok(json!("too_late"));
    };
    let cancel = CancelJobProposal {
        job: sequence,
        user: user.to_owned(),
        time: engine.proposer.wall_now(),
        late: false,
    };
    match engine.proposer.propose(Body::Cancel(cancel)).await {
        Ok(ApplyResult::Cancel(outcome)) => Ok(json!(outcome)),
        Ok(_) => {
            Err(RpcError::new(ErrorCode::Internal, "the log gave an answer that does not fit"))
        }
        Err(error) => Err(error.to_rpc_error(true)),
    }
}

/// Waits up to `ARCHIVE_WAIT` for the record of an ended job to reach the history.
async fn wait_for_archived_record(engine: &Engine, id: &str) {
    if let Some((_, sequence)) = parse_job_id(id) {
        let _ =
            tokio::time::timeout(ARCHIVE_WAIT, engine.applied.wait_until_archived(sequence)).await;
    }
}

async fn job_file(
    engine: Arc<Engine>,
    call: RpcCallContext,
    a: RpcArguments,
) -> Result<Value, RpcError> {
    let id = a.required_string(0)?;
    let (record, ended) =
        job_result_visibility::visible_job_record(&engine, caller_name(&call), id)?;
    audit_job_read(&engine, &call, &record);
    if ended {
        // Wait for the job's record to reach the history, because only then does the record get its
        // hashes in the history's hash chain. After a timeout, the job's YAML file is returned
        // without those hashes.
        wait_for_archived_record(&engine, id).await;
    }
    match a.value_at(1) {
        Value::Null => {
            let viewer = engine.job_visibility_for_user(caller_name(&call));
            let redactor = job_result_visibility::redactor_for(&engine, &viewer.user);
            let is_redacted = |whole: &[u8]| redactor.redact_shared(&viewer, whole).is_some();
            crate::engine::record_lookup::render_job_file(&engine, id, &record, is_redacted)
                .map(Value::String)
        }
        _ => command_output::read_full_output(&engine, &record, a.required_string(1)?).await,
    }
}
