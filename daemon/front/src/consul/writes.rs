//! `PUT` and `DELETE /v1/kv/KEY`, each as an ordinary job. `false` means a failed `cas`.

use super::request::{KeyName, Query};
use super::{Refusal, Result, invalid};
use crate::api_v1::{ApiHttpError, run_unrecorded_read_job};
use crate::rpc::dispatch::DispatchContext;
use crate::rpc::job_calls::JobCall;
use crate::service_trait::MasterLocation;
use http::StatusCode;
use serde_json::{Value, json};
use tiebeam_proto::keys::KeyMatch;
use tiebeam_proto::{FailureCause, Outcome, ResultObject, RpcError};

pub(super) async fn put(
    context: &DispatchContext,
    key: &KeyName,
    query: &Query,
    text: String,
) -> Result<bool> {
    key.check_not_empty()?;
    if query.number("flags")?.is_some_and(|flags| flags != 0) {
        return Err(invalid("a key has no flags here: leave `flags` out"));
    }
    if !key.is_folder() {
        let params = json!({"path": key.path(), "value": text, "as_text": true});
        return run(context, "config_set", params, query).await;
    }
    if !text.is_empty() {
        return Err(invalid("a key that ends in `/` cannot have a value: leave the `/` out"));
    }
    // An export has folder keys, and its import must work.
    check_right(context, "config_set", key).await?;
    Ok(condition(query)?.is_none_or(|index| index == 0))
}

pub(super) async fn delete(
    context: &DispatchContext,
    key: &KeyName,
    query: &Query,
) -> Result<bool> {
    key.check_not_empty()?;
    let rule = match (query.has("recurse"), condition(query)?) {
        (true, Some(_)) => return Err(invalid("`cas` cannot go with `recurse`")),
        (true, None) => key.prefix_rule(),
        (false, _) if key.is_folder() => {
            return check_right(context, "config_delete", key).await.map(|()| true);
        }
        (false, _) => KeyMatch::Key,
    };
    run(context, "config_delete", json!({"path": key.path(), "match": rule.name()}), query).await
}

/// A folder key starts no job, but needs the same right.
async fn check_right(context: &DispatchContext, job: &str, key: &KeyName) -> Result<()> {
    let question = json!({"job": job, "params": {"path": key.path()}});
    let right = run_unrecorded_read_job(context, "right_check", question).await;
    match right.map_err(|ApiHttpError(_, error)| error)?["allowed"].as_bool() {
        Some(true) => Ok(()),
        _ => Err(Refusal(
            StatusCode::FORBIDDEN,
            format!("you need a permit for {job} on {}", key.path()),
        )),
    }
}

/// An index that is too large for a parameter fails as any other wrong one.
fn condition(query: &Query) -> Result<Option<u64>> {
    match query.number("cas")? {
        None if query.has("cas") => Err(invalid("`cas` needs an index, or 0 for an absent key")),
        index => Ok(index.map(|it| it.min((1 << 53) - 1))),
    }
}

/// A client of Consul cannot say whether a value is a secret.
fn with_own_hint(error: RpcError) -> RpcError {
    let Some(path) = error.paths.first() else { return error };
    let path = tiebeam_proto::shell::shell_quote(path);
    let hint = format!("set it by `tiebeam config set {path} VALUE`, with --secret or --plain");
    error.hint(hint)
}

async fn run(
    context: &DispatchContext,
    job: &str,
    mut params: Value,
    query: &Query,
) -> Result<bool> {
    if let Some(index) = condition(query)? {
        params["expect_revision"] = index.into();
    }
    let call = |params: Value| {
        // With an id, a follower can repeat the call at a new master.
        let is_master = context.shared.service.master_location() == MasterLocation::Here;
        let request_id = (!is_master).then(|| uuid::Uuid::now_v7().to_string());
        JobCall { reason: query.text("reason"), request_id, ..JobCall::new(job, params) }
    };
    let result = match context.run_job(call(params.clone())).await {
        Err(error) if error.cause == Some(FailureCause::NewSecret) => {
            params["secrets"] = json!(error.paths);
            context.run_job(call(params)).await
        }
        result => result,
    };
    answer(&result.map_err(with_own_hint)?)
}

fn answer(result: &ResultObject) -> Result<bool> {
    let status = match (result.outcome(), result.result_cause) {
        (Some(Outcome::Ok), _) => return Ok(true),
        (_, Some(FailureCause::IndexDiffers)) => return Ok(false),
        (_, Some(FailureCause::Frozen)) => StatusCode::FORBIDDEN,
        (_, Some(FailureCause::TooLarge)) => StatusCode::PAYLOAD_TOO_LARGE,
        (Some(Outcome::Conflict), _) => StatusCode::CONFLICT,
        (Some(Outcome::Declined | Outcome::Failed), _) => StatusCode::BAD_REQUEST,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    Err(Refusal(status, format!("{} (job {})", result.result_desc, result.result_jobid)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(outcome: Outcome, cause: Option<FailureCause>, words: &str) -> String {
        let ended = ResultObject::finished("11.1", outcome, Some(words));
        match answer(&ResultObject { result_cause: cause, ..ended }) {
            Ok(is_done) => is_done.to_string(),
            Err(Refusal(status, _)) => status.as_str().to_owned(),
        }
    }

    #[test]
    fn the_cause_decides_on_the_status_whatever_the_words() {
        for (cause, with, without) in [
            (FailureCause::IndexDiffers, "false", "409"),
            (FailureCause::Frozen, "403", "400"),
            (FailureCause::TooLarge, "413", "400"),
        ] {
            for words in ["", "other words", "the index of a frozen key is too large"] {
                assert_eq!(status(cause.outcome(), Some(cause), words), with, "{cause:?}");
                assert_eq!(status(cause.outcome(), None, words), without, "{cause:?}");
            }
        }
    }
}
