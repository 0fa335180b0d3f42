//! `PUT` and `DELETE /v1/kv/KEY`, each as an ordinary job. `false` means a failed `cas`.

use super::request::{KeyName, Query};
use super::{Refusal, Result, invalid};
use crate::api_v1::{ApiHttpError, run_unrecorded_read_job};
use crate::rpc::dispatch::DispatchContext;
use crate::service_trait::MasterLocation;
use http::StatusCode;
use serde_json::{Value, json};
use tiebeam_proto::keys::{FREEZE_OUTPUT, INDEX_OUTPUT, KeyMatch, TOO_LARGE_OUTPUT};
use tiebeam_proto::{Outcome, Params, RpcError};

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
    let hint = format!("set it once by `tiebeam config set {path}`, with --secret or --plain");
    error.hint(hint)
}

async fn run(context: &DispatchContext, job: &str, params: Value, query: &Query) -> Result<bool> {
    let mut options = json!({"params": params});
    if let Some(index) = condition(query)? {
        options["params"]["expect_revision"] = index.into();
    }
    if let Some(reason) = query.text("reason") {
        options["reason"] = reason.into();
    }
    // With an id, a follower can repeat the call at a new master.
    if context.shared.service.master_location() != MasterLocation::Here {
        options["request_id"] = uuid::Uuid::now_v7().to_string().into();
    }
    let call = Params::Positional(vec![job.into(), options]);
    let result = context.dispatch_rpc_call("job_exec", call).await.map_err(with_own_hint)?;
    let outcome = Outcome::ALL.into_iter().find(|it| result["result_code"] == it.code());
    let has = |name: &str| !result["result_output"][name].is_null();
    let status = match outcome {
        Some(Outcome::Ok) => return Ok(true),
        Some(Outcome::Conflict) if has(INDEX_OUTPUT) => return Ok(false),
        Some(Outcome::Declined) if has(FREEZE_OUTPUT) => StatusCode::FORBIDDEN,
        Some(Outcome::Failed) if has(TOO_LARGE_OUTPUT) => StatusCode::PAYLOAD_TOO_LARGE,
        Some(Outcome::Declined | Outcome::Failed) => StatusCode::BAD_REQUEST,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    let why = result["result_desc"].as_str().unwrap_or("the job has not ended yet");
    let id = result["result_jobid"].as_str().unwrap_or_default();
    Err(Refusal(status, format!("{why} (job {id})")))
}
