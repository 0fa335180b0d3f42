//! `/actions`: each one is a job `firmware_update`.

use super::calls::Calls;
use super::format::{self, NIL, text, without_nulls};
use super::operations::{self, Operation};
use super::{Result, images, not_found, request};
use crate::rpc::job_calls::JobInfo;
use http::StatusCode;
use serde_json::{Value, json};
use tiebeam_proto::RpcError;

const JOB: &str = "firmware_update";
const LISTED_MAX: usize = 100;
/// The largest `limit_s` of the job.
const TIME_LIMIT_MAX_S: u64 = 14_400;

pub struct Action(pub JobInfo);

pub async fn create(calls: &Calls, query: &str, body: &[u8]) -> Result<Value> {
    let query = request::parse_query(query, &["batch"])?;
    let request = request::parse(request::ACTION, body)?;
    let command = &request["command"];
    let mut params = request::selection(calls, &request).await?;
    let image = match text(&request["imageFilter"]["imageID"]) {
        NIL => None,
        id => {
            let unknown = || RpcError::invalid("imageID", "there is no such image; see /images");
            Some(images::find(calls, id).await?.ok_or_else(unknown)?.0)
        }
    };
    let any_device = request["imageFilter"]["overrideImage"] == true;
    let (to, older) = match (text(&command["version"]).to_lowercase().as_str(), &image) {
        ("latest" | "earliest" | "explicit", Some(name)) => (name.as_str(), true),
        (_, None) if any_device => {
            return Err(RpcError::invalid("overrideImage", "it needs an imageID").into());
        }
        ("latest", None) => ("newest", false),
        ("earliest", None) => ("oldest", true),
        _ => {
            let why = "give latest or earliest, or explicit with an imageID";
            return Err(RpcError::invalid("version", why).into());
        }
    };
    params["to"] = json!(to);
    params["older"] = json!(older);
    params["any_device"] = json!(any_device);
    params["text_order"] = json!(true);
    params["tag"] = command["tag"].clone();
    start(calls, params, query.get("batch")).await
}

/// Starts the job. `params` has the selection and the request.
pub async fn start(calls: &Calls, mut params: Value, batch: Option<&String>) -> Result<Value> {
    let command = params["fas_request"]["command"].clone();
    params["no_way_back"] = command["restoreNotPossibleOverride"].clone();
    params["same"] = command["overwriteSameImage"].clone();
    if command["overrideDryrun"] == true {
        params["unseen"] = json!(true);
        params["batch"] = json!(batch);
        params["limit_s"] = json!(command["timeLimit"].as_u64().map(|s| s.min(TIME_LIMIT_MAX_S)));
    }
    let reason = command["description"].as_str().filter(|text| !text.is_empty());
    let kwargs = json!({"params": without_nulls(params), "reason": reason});
    let job = calls.call("job_start", vec![json!(JOB), kwargs]).await?;
    let id = format::action_id(text(&job));
    Ok(json!({"actionID": id, "overrideDryrun": command["overrideDryrun"]}))
}

pub async fn find(calls: &Calls, id: &str) -> Result<Action> {
    let job = format::job_id(id).filter(|job| format::action_id(job).eq_ignore_ascii_case(id));
    let record = calls.record(&job.ok_or_else(|| not_found("actions", id))?).await?;
    record
        .filter(|record| record["name"] == JOB)
        .map(Action)
        .ok_or_else(|| not_found("actions", id))
}

pub async fn recent(calls: &Calls) -> Result<Vec<Action>> {
    Ok(calls.jobs(JOB, LISTED_MAX).await?.into_iter().map(Action).collect())
}

pub async fn list(calls: &Calls) -> Result<Value> {
    Ok(json!({"actions": Value::from_iter(recent(calls).await?.iter().map(Action::with_counts))}))
}

pub async fn abort(calls: &Calls, id: &str) -> Result<StatusCode> {
    let job = find(calls, id).await?.0["job"].clone();
    let is_over = calls.call("job_cancel", vec![job]).await? == "too_late";
    Ok(if is_over { StatusCode::OK } else { StatusCode::ACCEPTED })
}

impl Action {
    /// An update that was not started by these routes has no request, so its main facts stand in.
    fn request(&self) -> Value {
        let params = &self.0["parameters"];
        let stand_in = json!({
            "targetFilter": {"targets": params["targets"]},
            "command": {"tag": params["tag"], "description": self.0["reason"]},
        });
        let given = params.get("fas_request").unwrap_or(&stand_in);
        let mut request = request::complete(request::ACTION, given).unwrap_or_default();
        request["command"]["overrideDryrun"] = json!(operations::writes(&self.0));
        request
    }

    fn state(&self) -> &'static str {
        match (self.0["outcome"].as_str(), text(&self.0["stage"])) {
            (None, "submitted") if operations::writes(&self.0) => "blocked",
            (None, _) if self.0["rows"].is_null() => "new",
            (None, _) => "running",
            // A machine finishes the update that it has begun.
            (Some(_), _) if self.0["parts"].is_array() => "abortSignaled",
            (Some("cancelled" | "timeout"), _) => "aborted",
            (Some(_), _) => "completed",
        }
    }

    /// The id, state and times.
    pub fn brief(&self) -> Value {
        without_nulls(json!({
            "actionID": format::action_id(text(&self.0["job"])),
            "state": self.state(),
            "startTime": format::time(&self.0["stages"]["submitted"]),
            "endTime": format::time(&self.0["stages"]["finished"]),
        }))
    }

    fn with(&self, key: &str, operations: Value) -> Value {
        let result = &self.0.result;
        let error = result.result_desc.iter().filter(|_| self.0["outcome"] != "ok");
        // Scripts stop at any entry in `errors`, so a warning goes there only to explain no rows.
        let warnings =
            result.result_warnings.iter().filter(|_| *self.0.output("rows") == json!([]));
        let mut action = self.brief();
        action["snapshotID"] = json!(format::name_id(self.0["parameters"]["snapshot"].as_str()));
        action["command"] = self.request()["command"].take();
        action["blockedBy"] = json!([]);
        action["errors"] = error.chain(warnings).cloned().collect();
        if !result.result_warnings.is_empty() {
            action["warnings"] = json!(result.result_warnings);
        }
        action[key] = operations;
        action
    }

    pub fn with_counts(&self) -> Value {
        self.with("operationCounts", operations::counts(&self.0))
    }

    pub fn with_operation_keys(&self) -> Value {
        let mut action =
            self.with("operationSummary", operations::by_state(&self.0, Operation::key));
        action["parameters"] = self.request();
        action
    }

    pub async fn with_operations(&self, calls: &Calls) -> Result<Value> {
        let devices = calls.devices().await?;
        let details = operations::by_state(&self.0, |operation| operation.details(&devices));
        let mut action = self.with("operationDetails", details);
        action["parameters"] = self.request();
        Ok(action)
    }

    pub async fn operation(&self, calls: &Calls, id: &str) -> Result<Value> {
        let devices = calls.devices().await?;
        let found = operations::all(&self.0).find(|one| one.id().eq_ignore_ascii_case(id));
        Ok(found.ok_or_else(|| not_found("operations", id))?.details(&devices))
    }
}
