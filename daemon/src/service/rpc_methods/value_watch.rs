//! `events` with `known`: waits until the value at a path has another digest, and returns it.

use super::{caller_name, interruption};
use crate::engine::Engine;
use crate::engine::config_read_permission::authorize_config_read;
use crate::engine::event_subscriptions::{SubscriptionFilter, format_cursor};
use crate::pipeline::job_function_runner::run_job_function;
use crate::pipeline::job_runtime_services::JobExecutionIdentity;
use crate::pipeline::submit::find_job_definition;
use crate::pipeline::unrecorded_read::confirmed_state;
use serde_json::{Value, json};
use std::sync::Arc;
use tiebeam_core::ConfigPath;
use tiebeam_proto::{ErrorCode, Outcome, RpcError, canonical};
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
async fn read(engine: &Arc<Engine>, user: &str, path: &ConfigPath) -> Result<Value, RpcError> {
    let state = engine.applied.state();
    authorize_config_read(engine, user, path, false)?;
    if state.config.get(path).is_none() {
        return Ok(Value::Null);
    }
    let job = find_job_definition(engine, "config_get")?;
    let params = [("path".to_owned(), json!(path.as_str()))].into_iter().collect();
    let identity = JobExecutionIdentity { nonce: String::new(), live: None };
    let plan = run_job_function(engine, job, user, &params, state, identity, false).await;
    match plan.outcome {
        Outcome::Ok => Ok(plan.output.map(Arc::unwrap_or_clone).unwrap_or_default()),
        _ => Err(RpcError::new(ErrorCode::Internal, plan.error.unwrap_or_default())),
    }
}

pub(super) async fn wait(
    engine: &Arc<Engine>,
    call: &RpcCallContext,
    filter: &Value,
    until: Instant,
) -> Result<Value, RpcError> {
    let (path, known) = parse(filter)?;
    let mut slot = None;
    // A master that is cut off must neither return an older value than the caller's, nor keep it.
    confirmed_state(engine).await?;
    let mut is_over = Instant::now() >= until;
    let mut interrupted = std::pin::pin!(interruption(engine, call));
    let cursor = loop {
        let mut cursor = engine.applied.newest_event_cursor();
        let value = Box::pin(read(engine, caller_name(call), &path)).await?;
        let digest = canonical::hex(&canonical::digest(&value));
        if digest != known {
            return Ok(
                json!([{"cursor": format_cursor(cursor), "digest": digest, "value": value}]),
            );
        }
        drop(value);
        if is_over {
            break cursor;
        }
        if slot.is_none() && Instant::now() < until {
            slot = Some(engine.path_watchers.admit()?);
        }
        tokio::select! {
            biased;
            ended = &mut interrupted => break ended.map(|()| cursor)?,
            () = call.stop.cancelled() => break cursor,
            () = tokio::time::sleep_until(until) => {
                // This node may have been cut off without knowing it yet, so a majority must
                // confirm that the value is unchanged.
                tokio::select! {
                    read = engine.linearizable_state() => {
                        read.map_err(|error| error.to_rpc_error(true))?;
                    }
                    ended = &mut interrupted => break ended.map(|()| cursor)?,
                }
                is_over = true;
            }
            () = engine.path_watchers.changed(engine, &path, &mut cursor) => {}
        }
    };
    Ok(json!([{"cursor": format_cursor(cursor), "digest": known}]))
}
