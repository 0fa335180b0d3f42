//! The limits that are checked before a call becomes a job: disk space, and how much one user may
//! add to State and the history. These limits only refuse new calls, so they are not enforced when
//! log entries are applied.

use crate::engine::Engine;
use serde_json::Value;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_core::job::deferred::DEFERRED_MAX;
use tiebeam_core::{Job, State, feature_level};
use tiebeam_executor::job_call_admission::AdmittedJobCall;
use tiebeam_proto::json::weight_of_members;
use tiebeam_proto::limits::{
    BODY_BYTES_MAX, READ_PARAMETERS_BYTES_PER_HOUR, WAITING_JOBS_BYTES_MAX,
};
use tiebeam_proto::{ErrorCode, Kind, RpcError};

/// Job parameters up to this estimated size do not count towards a user's byte quotas. The number
/// of jobs is limited too, which already bounds the total size of such small parameters.
const SMALL_PARAMETERS_BYTES: usize = 2048;
const FULL_DISK: &str = "the disk of this node is full";
const NEARLY_FULL_DISK: &str = "the disk of this node is nearly full";

/// Checks the limits that apply to every recorded job.
///
/// # Errors
/// The error names the exceeded limit and a remedy.
pub fn check_admission_limits(
    engine: &Engine,
    state: &State,
    call: &AdmittedJobCall,
) -> Result<(), RpcError> {
    check_disk_space(engine, call)?;
    check_deferred_job_limit(state, call)?;
    charge_read_job_history_quota(engine, state, call)
}

/// Only a configuration may be larger than [`BODY_BYTES_MAX`]. Other parameters go to commands,
/// plug-ins and devices, whose channels are sized for that limit.
///
/// # Errors
/// The parameters are too large for this job, or for the cluster's feature level.
pub fn check_parameter_bytes(
    state: &State,
    job: &Declaration,
    params: &Params,
) -> Result<(), RpcError> {
    let hint = match job.takes_configuration {
        true if state.feature_level >= feature_level::LARGE_CALLS => return Ok(()),
        _ if params.values().map(least_bytes).sum::<usize>() <= BODY_BYTES_MAX => return Ok(()),
        true => "upgrade all nodes, or send it in several calls",
        false => "send it in several calls, or put large content into a bucket",
    };
    let text = format!("the parameters of {} may have {} MiB", job.name, BODY_BYTES_MAX >> 20);
    Err(RpcError::new(ErrorCode::TooLarge, text).field("params").hint(hint))
}

/// No protocol sends the value in fewer bytes.
fn least_bytes(value: &Value) -> usize {
    2 + match value {
        Value::String(text) => text.len(),
        Value::Array(items) => items.iter().map(least_bytes).sum(),
        Value::Object(members) => members.iter().map(|(key, it)| key.len() + least_bytes(it)).sum(),
        Value::Null | Value::Bool(_) | Value::Number(_) => 0,
    }
}

pub fn is_disk_full_error(error: &RpcError) -> bool {
    [FULL_DISK, NEARLY_FULL_DISK].contains(&error.message.as_str())
}

fn check_disk_space(engine: &Engine, call: &AdmittedJobCall) -> Result<(), RpcError> {
    if engine.space.is_exhausted() {
        return Err(RpcError::new(ErrorCode::TooBusy, FULL_DISK)
            .hint("make room; reads with `volatile` go on, for they leave no record"));
    }
    let is_remedy = call.declaration.runs_on_full_disk;
    if call.declaration.kind == Kind::Read || is_remedy || engine.space.has_enough_space() {
        return Ok(());
    }
    Err(RpcError::new(ErrorCode::TooBusy, NEARLY_FULL_DISK)
        .hint("make room, or lower disk.free_bytes_min; reads go on"))
}

fn check_deferred_job_limit(state: &State, call: &AdmittedJobCall) -> Result<(), RpcError> {
    let own = state.deferred.iter().filter(|job| *state.jobs[*job].record.user == *call.user);
    if call.kwargs.not_before.is_some() && own.count() >= DEFERRED_MAX {
        let text = format!("{DEFERRED_MAX} of your jobs wait for their time; cancel some");
        return Err(RpcError::invalid("not_before", text));
    }
    Ok(())
}

/// Limits the bytes that a user's read jobs add to the history. Young reads are never pruned, so a
/// read-only user must not be able to fill the disk with parameters.
fn charge_read_job_history_quota(
    engine: &Engine,
    state: &State,
    call: &AdmittedJobCall,
) -> Result<(), RpcError> {
    if call.declaration.kind != Kind::Read || state.may_issue_permits(&call.user) {
        return Ok(());
    }
    let bytes = weight_of_members(&call.params).saturating_sub(SMALL_PARAMETERS_BYTES);
    if bytes == 0
        || engine.read_parameters.try_consume(&call.user, bytes, READ_PARAMETERS_BYTES_PER_HOUR)
    {
        return Ok(());
    }
    let mib = READ_PARAMETERS_BYTES_PER_HOUR >> 20;
    let text = format!("your reads have put {mib} MiB of parameters into the history in this hour");
    Err(RpcError::new(ErrorCode::TooLarge, text)
        .field("params")
        .hint("call with `volatile`, which leaves no record"))
}

/// Checks that the parameters of a job that must queue fit into the byte limits for waiting jobs.
///
/// # Errors
/// The parameters of this user's waiting jobs, or of all users' waiting jobs, would exceed their
/// size limit.
pub fn check_queued_parameter_bytes(state: &State, call: &AdmittedJobCall) -> Result<(), RpcError> {
    let bytes = weight_of_members(&call.params);
    let has_to_wait = call.kwargs.not_before.is_some() || state.has_lock_conflict(&call.locks);
    if bytes <= SMALL_PARAMETERS_BYTES || !has_to_wait {
        return Ok(());
    }
    let mut own = bytes;
    let mut all = bytes;
    for job in state.waiting.iter().chain(&state.deferred).map(|job| &state.jobs[job]) {
        let weight = estimated_parameter_bytes(job);
        all += weight;
        if *job.record.user == *call.user {
            own += weight;
        }
    }
    let (user_max, all_max) = WAITING_JOBS_BYTES_MAX;
    // Ordinary users may fill the total limit only up to `all_max - user_max`. The rest is kept
    // free, so that an administrator can still queue jobs.
    let capacity = if state.may_issue_permits(&call.user) { all_max } else { all_max - user_max };
    let (whose, limit) = match (own > user_max, all > capacity) {
        (true, _) => ("your", user_max),
        (_, true) => ("all", capacity),
        _ => return Ok(()),
    };
    let text = format!("the parameters of {whose} waiting jobs may have {} MiB", limit >> 20);
    Err(RpcError::new(ErrorCode::TooLarge, text)
        .field("params")
        .hint("wait until some have begun, or cancel some; `tiebeam history` lists them"))
}

/// Estimates the memory that a queued job's parameters need. The job holds them twice: in its
/// record, which omits the secrets, and as encrypted JSON, whose length does not include the memory
/// overhead of parsed values. Either size can be too low, so the larger one is used. Small
/// parameters count as 0.
fn estimated_parameter_bytes(job: &Job) -> usize {
    let sealed = job.inputs.as_ref().map_or(0, |text| text.len() / 4 * 3);
    let weight = weight_of_members(&job.record.parameters).max(sealed);
    if weight > SMALL_PARAMETERS_BYTES { weight } else { 0 }
}
