//! `events` with `known`: waits until the value at a path has another digest, and returns it.

use super::{caller_name, interruption};
use crate::engine::Engine;
use crate::engine::config_read_permission::authorize_config_read;
use crate::engine::event_subscriptions::{SubscriptionFilter, format_cursor};
use crate::engine::value_digests;
use crate::pipeline::environment::JobExecutionIdentity;
use crate::pipeline::job_function_runner::run_job_function;
use crate::pipeline::submit::find_job_definition;
use crate::pipeline::unrecorded_read::confirmed_state;
use crate::state::proposer::ProposeError;
use serde_json::{Value, json};
use std::sync::Arc;
use tiebeam_core::{ConfigPath, State};
use tiebeam_proto::{ErrorCode, Outcome, RpcError};
use tiebeamd_front::service_trait::RpcCallContext;
use tokio::time::Instant;

fn parse(filter: &Value) -> Result<(ConfigPath, &str), RpcError> {
    let mut rest = filter.as_object().cloned().unwrap_or_default();
    rest.remove("known");
    SubscriptionFilter::parse(&rest.into())?.path.zip(filter["known"].as_str()).ok_or_else(|| {
        let text = "`known` must be a digest or an empty string, and needs `path`";
        RpcError::new(ErrorCode::InvalidArguments, text).field("known")
    })
}

/// Runs the function of `config_get`, so that the same secrets are hidden. The digest is taken
/// from that result, and so tells nothing about them.
async fn read(
    engine: &Arc<Engine>,
    state: Arc<State>,
    user: &str,
    path: &ConfigPath,
) -> Result<Value, RpcError> {
    if state.config.get(path).is_none() {
        return Ok(Value::Null);
    }
    let job = find_job_definition(engine, "config_get")?;
    let params = [("path".to_owned(), json!(path.as_str()))].into_iter().collect();
    let identity = JobExecutionIdentity::default();
    let plan = run_job_function(engine, job, user, &params, state, identity, false).await;
    match plan.outcome {
        Outcome::Ok => Ok(plan.output.map(Arc::unwrap_or_clone).unwrap_or_default()),
        _ => Err(RpcError::new(ErrorCode::Internal, plan.error.unwrap_or_default())),
    }
}

/// Returns the value and its digest, unless that is `known`.
async fn read_if_changed(
    engine: &Arc<Engine>,
    state: Arc<State>,
    user: &str,
    (path, known): (&ConfigPath, &str),
) -> Result<Option<(String, Value)>, RpcError> {
    authorize_config_read(engine, user, path, false)?;
    if let Some(digest) = engine.value_digests.shared(&state, path) {
        let value = || state.config.redacted_value(path).unwrap_or_default();
        return Ok((digest != known).then(|| (digest, value())));
    }
    let value = Box::pin(read(engine, state, user, path)).await?;
    let digest = value_digests::digest(&value);
    Ok((digest != known).then_some((digest, value)))
}

pub(super) async fn wait(
    engine: &Arc<Engine>,
    call: &RpcCallContext,
    filter: &Value,
    until: Instant,
) -> Result<Value, RpcError> {
    let (path, known) = parse(filter)?;
    let mut slot = None;
    let mut role = engine.role.clone();
    let mut interrupted = std::pin::pin!(interruption(engine, call));
    let mut is_woken = false;
    let cursor = loop {
        let mut cursor = engine.applied.newest_event_cursor();
        let read = |state| read_if_changed(engine, state, caller_name(call), (&path, known));
        let is_over = Instant::now() >= until;
        if is_woken || is_over || !matches!(read(engine.applied.state()).await, Ok(None)) {
            // This node may have been cut off without knowing it yet, so a majority confirms
            // each answer. The calls that one change wakes share a round.
            let state = tokio::select! {
                state = confirmed_state(engine) => state?,
                ended = &mut interrupted => break ended.map(|()| cursor)?,
            };
            if let Some((digest, value)) = read(state).await? {
                let cursor = format_cursor(cursor);
                return Ok(json!([{"cursor": cursor, "digest": digest, "value": value}]));
            }
        }
        if is_over {
            break cursor;
        }
        if slot.is_none() {
            slot = Some(engine.path_watchers.admit()?);
        }
        tokio::select! {
            biased;
            ended = &mut interrupted => break ended.map(|()| cursor)?,
            () = call.stop.cancelled() => break cursor,
            _ = role.wait_for(|role| !role.leads) => {
                return Err(ProposeError::NotMaster.to_rpc_error(true));
            }
            () = tokio::time::sleep_until(until) => {}
            () = engine.path_watchers.changed(engine, &path, &mut cursor) => is_woken = true,
        }
    };
    Ok(json!([{"cursor": format_cursor(cursor), "digest": known}]))
}
