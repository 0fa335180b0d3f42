//! The POST routes. Each starts one job, and responds with that job's URL.

use super::routes::{ApiResponseFormat, ParsedApiQueryString};
use super::{ApiHttpError, PREFIX, run_unrecorded_read_job};
use crate::http_response::{self, HttpResponse};
use crate::rpc::dispatch::DispatchContext;
use http::header::{CONTENT_LENGTH, HeaderValue, LOCATION, TRANSFER_ENCODING};
use http::request::Parts;
use http::{Method, StatusCode};
use serde_json::{Value, json};
use tiebeam_proto::limits::HOLD_WHY_BYTES_MAX;
use tiebeam_proto::{ErrorCode, Params, RpcError};

/// Rejects a POST with a body, because parameters in it, such as `dry_run`, would be silently
/// ignored.
pub fn reject_post_body(parts: &Parts) -> Result<(), RpcError> {
    let has_body = parts.headers.get(CONTENT_LENGTH).is_some_and(|length| length != "0")
        || parts.headers.contains_key(TRANSFER_ENCODING);
    match has_body && parts.method == Method::POST {
        true => Err(RpcError::invalid("body", "give the parameters in the query, and no body")),
        false => Ok(()),
    }
}

/// Starts the job that a validated query specifies.
pub(super) async fn start_job_from_post(
    context: &DispatchContext,
    query: &ParsedApiQueryString,
) -> Result<HttpResponse, ApiHttpError> {
    let device = query.last_value("tc_worker_id").or(query.last_value("h")).unwrap_or_default();
    let rule = query.last_value("rule");
    let task = query.last_value("task_name").unwrap_or("reboot");
    if !is_device_name(device) && query.last_value("tc_worker_id").or(rule).is_some() {
        let field = rule.map_or("tc_worker_id", |_| "h");
        return Err(RpcError::invalid(field, "name one device").into());
    }
    let reason =
        query.last_value("reason").map(str::to_owned).or(rule.map(|r| format!("advice {r}")));
    let request_id = query.last_value("request_id");
    let mut options = json!({"params": {}, "reason": reason, "request_id": request_id});
    for name in ["drain", "resume"] {
        match query.last_value(name) {
            None | Some("false") => {}
            Some("true") => options["params"][name] = json!(true),
            Some(_) => return Err(RpcError::invalid(name, "give true or false").into()),
        }
    }
    let id = match rule {
        Some(rule) => {
            start(context, job_call_from_advice_rule(context, device, rule).await?, options).await?
        }
        None => start_task(context, device, task, options).await?,
    };
    let started = json!({"task_name": rule.unwrap_or(task), "tc_worker_id": device, "task_id": id});
    let status = if query.format == ApiResponseFormat::Html {
        StatusCode::SEE_OTHER
    } else {
        StatusCode::CREATED
    };
    let mut answer = http_response::json(status, &started);
    let location =
        HeaderValue::try_from(format!("{PREFIX}/jobs/{}", id.as_str().unwrap_or_default()));
    answer.headers_mut().extend(location.map(|place| (LOCATION, place)));
    Ok(answer)
}

/// A name that comes from a script or an alert must not select a group of devices by accident.
pub(super) fn is_device_name(text: &str) -> bool {
    text != "all" && text.chars().all(|c| c.is_alphanumeric() || "-_.".contains(c))
}

/// `options` are those of `job_start`. The call's parameters are added to theirs.
pub(super) async fn start(
    context: &DispatchContext,
    mut call: Value,
    mut options: Value,
) -> Result<Value, RpcError> {
    for (name, value) in call["params"].as_object().into_iter().flatten() {
        options["params"][name] = value.clone();
    }
    context
        .dispatch_rpc_call("job_start", Params::Positional(vec![call["job"].take(), options]))
        .await
}

async fn start_task(
    context: &DispatchContext,
    device: &str,
    task: &str,
    options: Value,
) -> Result<Value, RpcError> {
    let started = start(context, job_call_for_task(device, task), options.clone()).await;
    match (started, fallback_job_call(device, task, options["reason"].as_str())) {
        (Err(error), Some(call))
            if error.is_no_such() && error.field.as_deref() == Some("program") =>
        {
            start(context, call, options).await
        }
        (started, _) => started,
    }
}

fn job_call_for_task(device: &str, task: &str) -> Value {
    let (job, mut params) = match (task, task.strip_prefix("ipmi_")) {
        ("ping", _) => ("device_status", json!({"checks": "echo"})),
        ("status", _) => ("device_status", json!({})),
        ("reboot", _) => ("device_reboot", json!({})),
        (_, Some("list")) => ("device_status", json!({"checks": "bmc,power,health"})),
        (_, Some(to @ ("on" | "off" | "cycle" | "reset"))) => ("device_power", json!({"to": to})),
        (program, _) => ("device_run", json!({"program": program})),
    };
    params["devices"] = json!(device);
    json!({"job": job, "params": params})
}

/// The built-in job for a task that a site's program of the same name replaces.
fn fallback_job_call(device: &str, task: &str, reason: Option<&str>) -> Option<Value> {
    match task {
        "loan" => {
            // A hold's reason is limited to one short line. The job's record keeps the full reason.
            let line = reason.and_then(|text| text.trim().lines().next()).unwrap_or("on loan");
            let why = line[..line.floor_char_boundary(HOLD_WHY_BYTES_MAX)].replace('\t', " ");
            Some(json!({"job": "device_hold", "params": {"devices": device, "why": why}}))
        }
        "reimage" => {
            Some(json!({"job": "device_reboot", "params": {"devices": device, "boot": "network"}}))
        }
        "return" | "return_loan" => {
            Some(json!({"job": "device_release", "params": {"devices": device}}))
        }
        _ => None,
    }
}

/// The job call that an advice rule recommends for a device now. An advice rule maps a device's
/// status to a suggested action. The rule is evaluated again, because the HTML page that offered
/// the action may be hours old.
async fn job_call_from_advice_rule(
    context: &DispatchContext,
    device: &str,
    rule: &str,
) -> Result<Value, ApiHttpError> {
    let table = run_unrecorded_read_job(
        context,
        "device_status",
        json!({"devices": device, "max_age_s": 0}),
    )
    .await?;
    let row = &table["rows"][0];
    if row["advice.rule"] == rule && row["advice.call"].is_object() {
        return Ok(row["advice.call"].clone());
    }
    let error =
        RpcError::new(ErrorCode::Conflict, "the rule offers you no action on this device now");
    Err(error.field("rule").hint("look at the table again").into())
}
