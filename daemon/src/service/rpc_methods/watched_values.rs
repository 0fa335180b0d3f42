//! Compares the values at several paths with the digests that a caller knows. `values` does that on
//! any node, and `events` with `known` is its case of one path on the master.

use super::caller_name;
use super::value_watch::{Consistency, Interest, wait_until};
use super::watch_rights::{Refusal, check_paths};
use crate::engine::Engine;
use crate::engine::event_subscriptions::{SubscriptionFilter, format_cursor};
use crate::engine::value_digests::{Encoded, Form};
use crate::pipeline::environment::JobExecutionIdentity;
use crate::pipeline::job_function_runner::run_job_function;
use crate::pipeline::submit::find_job_definition;
use serde_json::{Value, json};
use std::sync::Arc;
use tiebeam_core::{ConfigPath, State};
use tiebeam_proto::keys::KeyMatch;
use tiebeam_proto::limits::VALUES_BYTES_MAX;
use tiebeam_proto::{ErrorCode, Outcome, RpcError};
use tiebeamd_front::service_trait::RpcCallContext;
use tokio::time::Instant;

pub(super) struct WatchedValues<'a> {
    pub interest: Interest<'a>,
    /// For each path, the digest that the caller knows.
    pub known: &'a [Option<&'a str>],
    pub form: Form,
}

pub(super) struct Entry {
    pub encoded: Arc<Encoded>,
    pub is_changed: bool,
    /// The value as this caller sees it, if others may see another.
    own: Option<Value>,
}

impl WatchedValues<'_> {
    /// Runs the function of `config_get`, so that the same secrets are hidden. The digest is taken
    /// from that result, and so tells nothing about them.
    async fn read_as_caller(
        &self,
        state: Arc<State>,
        path: &ConfigPath,
    ) -> Result<Value, RpcError> {
        let Interest { engine, call, .. } = self.interest;
        let job = find_job_definition(engine, "config_get")?;
        let params = [("path".to_owned(), json!(path.as_str()))].into_iter().collect();
        let (user, identity) = (caller_name(call), JobExecutionIdentity::default());
        let plan = run_job_function(engine, job, user, &params, state, identity, false).await;
        match plan.outcome {
            Outcome::Ok => Ok(plan.output.map(Arc::unwrap_or_clone).unwrap_or_default()),
            _ => Err(RpcError::new(ErrorCode::Internal, plan.error.unwrap_or_default())),
        }
    }

    /// One entry for each path. The caller's rights must have been checked for this State.
    pub async fn read(&self, state: &Arc<State>) -> Result<Vec<Entry>, RpcError> {
        let Interest { engine, paths, .. } = self.interest;
        let nodes = paths.iter().filter_map(|path| state.config.get(path));
        if nodes.map(|node| node.size_bytes()).sum::<usize>() > VALUES_BYTES_MAX {
            let text = format!(
                "the paths have more than {} MiB: leave out those that lie below another one, or \
                 ask for smaller ones",
                VALUES_BYTES_MAX >> 20
            );
            return Err(RpcError::new(ErrorCode::TooLarge, text).field("paths"));
        }
        let mut entries = Vec::with_capacity(paths.len());
        for (path, known) in paths.iter().zip(self.known) {
            let shared = engine.value_digests.shared(state, path, self.form);
            let mut own = None;
            if shared.is_none() && state.config.get(path).is_some() {
                own = Some(Box::pin(self.read_as_caller(state.clone(), path)).await?);
            }
            let encoded = shared.unwrap_or_else(|| Arc::new(self.form.encode(own.as_ref())));
            entries.push(Entry { is_changed: *known != Some(&encoded.digest), encoded, own });
        }
        Ok(entries)
    }

    pub async fn differs(&self, state: &Arc<State>) -> Result<bool, RpcError> {
        Ok(self.known.contains(&None) || self.read(state).await?.iter().any(|it| it.is_changed))
    }

    async fn is_due(&self, state: Arc<State>) -> Result<bool, Refusal> {
        check_paths(&self.interest, &state)?;
        Ok(self.differs(&state).await?)
    }
}

fn parse(filter: &Value) -> Result<(ConfigPath, &str), RpcError> {
    let mut rest = filter.as_object().cloned().unwrap_or_default();
    rest.remove("known");
    SubscriptionFilter::parse(&rest.into())?.path.zip(filter["known"].as_str()).ok_or_else(|| {
        let text = "`known` must be a digest or an empty string, and needs `path`";
        RpcError::new(ErrorCode::InvalidArguments, text).field("known")
    })
}

/// `events` with `known`.
pub(super) async fn wait_for_other_digest(
    engine: &Arc<Engine>,
    call: &RpcCallContext,
    filter: &Value,
    until: Instant,
) -> Result<Value, RpcError> {
    let (path, known) = parse(filter)?;
    let paths = std::slice::from_ref(&path);
    let interest = Interest { engine, call, paths, rule: KeyMatch::Key, lock_keys: None };
    let watched = &WatchedValues { interest, known: &[Some(known)], form: Form::Canonical };
    let first_cursor = engine.applied.newest_event_cursor();
    let wait = wait_until(&watched.interest, Consistency::Master, until, |it| watched.is_due(it));
    let reading = wait.await.map_err(|refusal| *refusal.error)?;
    let cursor = reading.as_ref().map_or(first_cursor, |it| it.cursor);
    let mut answer = json!([{"cursor": format_cursor(cursor), "digest": known}]);
    if let Some(reading) = reading
        && let Some(entry) = watched.read(&reading.state).await?.pop().filter(|it| it.is_changed)
    {
        let value = entry.own.or_else(|| reading.state.config.redacted_value(&path));
        answer[0]["digest"] = entry.encoded.digest.as_str().into();
        answer[0]["value"] = value.unwrap_or_default();
    }
    Ok(answer)
}
