//! `/snapshots`: the firmware snapshots. One is not `ready` while its job still reads the BMCs.

use super::actions::{self, Action};
use super::calls::Calls;
use super::format::{self, items, text, without_nulls};
use super::{Result, not_found, problem, request};
use crate::rpc::job_calls::{JobCall, JobInfo};
use http::StatusCode;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;
use tiebeam_proto::time::Time;
use tiebeam_proto::{Outcome, RpcError};

const CREATE: &str = "firmware_snapshot_create";
/// A request waits so long for its job, so that an early failure is the answer.
const WAIT_S: u64 = 2;

/// The stored snapshots by name. One whose job still runs has no `targets`.
async fn all(calls: &Calls) -> Result<Map<String, Value>> {
    // The jobs are read first, so that one which ends between the two reads is not missed.
    let jobs = calls.jobs(CREATE, 1).await?;
    let mut all = calls.config("firmware/snapshots").await?;
    for job in jobs.iter().filter(|job| job["outcome"].is_null()) {
        let pending = json!({"job": job["job"], "taken": job["stages"]["submitted"]});
        all.entry(text(&job["parameters"]["name"])).or_insert(pending);
    }
    Ok(all)
}

async fn find(calls: &Calls, name: &str) -> Result<Value> {
    all(calls).await?.remove(name).ok_or_else(|| not_found("snapshots", name))
}

async fn check_ready(calls: &Calls, name: &str) -> Result<()> {
    if find(calls, name).await?["targets"].is_null() {
        return Err(problem(StatusCode::CONFLICT, "the snapshot is not ready yet"));
    }
    Ok(())
}

async fn run_job(calls: &Calls, call: JobCall<'_>) -> Result<()> {
    let is_creation = call.job == CREATE;
    let result = calls.run_job(call).await?;
    let status = match result.outcome() {
        None | Some(Outcome::Ok) => return Ok(()),
        Some(Outcome::Conflict) => StatusCode::CONFLICT,
        // The job has read no BMC. Clients would repeat a 502 in vain.
        _ if is_creation => StatusCode::BAD_REQUEST,
        _ => StatusCode::BAD_GATEWAY,
    };
    Err(problem(status, [result.result_warnings, vec![result.result_desc]].concat().join("; ")))
}

pub async fn create(calls: &Calls, query: &str, body: &[u8]) -> Result<Value> {
    request::parse_query(query, &[])?;
    let request = request::parse(request::SNAPSHOT, body)?;
    let mut params = request::selection(calls, &request).await?;
    params["name"] = request["name"].clone();
    if let Some(time) = request["expirationTime"].as_str() {
        let now_s = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().cast_signed();
        let left_s = Time::parse(time).map(|time| time.0 / 1_000_000 - now_s);
        let invalid = || RpcError::invalid("expirationTime", "give a future time, as in RFC 3339");
        params["expires_in_s"] = json!(left_s.filter(|left_s| *left_s > 0).ok_or_else(invalid)?);
    }
    if all(calls).await?.contains_key(text(&request["name"])) {
        return Err(problem(StatusCode::CONFLICT, "`name`: a snapshot has it; take another one"));
    }
    let call = JobCall::new(CREATE, without_nulls(params));
    run_job(calls, JobCall { wait_s: Some(WAIT_S), ..call }).await?;
    Ok(json!({"name": request["name"]}))
}

pub async fn delete(calls: &Calls, name: &str) -> Result<()> {
    check_ready(calls, name).await?;
    run_job(calls, JobCall::new("firmware_snapshot_delete", json!({"name": name}))).await
}

pub async fn restore(calls: &Calls, name: &str, query: &str, body: &[u8]) -> Result<Value> {
    let query = request::parse_query(query, &["confirm", "overrideDryrun", "timeLimit", "batch"])?;
    if !body.is_empty() {
        request::parse(&[], body)?;
    }
    let says =
        |key: &str, word: &str| query.get(key).is_some_and(|it| it.eq_ignore_ascii_case(word));
    if !says("confirm", "yes") {
        return Err(RpcError::invalid("confirm", "give confirm=yes").into());
    }
    check_ready(calls, name).await?;
    let number = |text: &String| text.parse::<u64>().map_or(json!(text), Value::from);
    let command = json!({
        "overrideDryrun": says("overrideDryrun", "true"),
        // The route has no key for this, and the way back from a bad version is not needed.
        "restoreNotPossibleOverride": true,
        "timeLimit": query.get("timeLimit").map(number),
        "version": "explicit",
        "description": format!("restore snapshot {name}"),
    });
    let request = request::complete(request::ACTION, &json!({"command": command}))?;
    actions::start(calls, json!({"snapshot": name, "fas_request": request}), query.get("batch"))
        .await
}

pub async fn list(calls: &Calls) -> Result<Value> {
    let all = all(calls).await?;
    let actions = actions::recent(calls).await?;
    let summaries = all.iter().map(|(name, snapshot)| {
        let mut summary = summarize(name, snapshot, &actions);
        summary["uniqueDeviceCount"] = json!(targets_by_device(snapshot).len());
        summary
    });
    Ok(json!({"snapshots": Value::from_iter(summaries)}))
}

pub async fn read(calls: &Calls, name: &str) -> Result<Value> {
    let snapshot = find(calls, name).await?;
    let record = match snapshot["job"].as_str() {
        Some(job) => calls.record(job).await?.unwrap_or_default(),
        None => JobInfo::default(),
    };
    let mut answer = summarize(name, &snapshot, &actions::recent(calls).await?);
    let read = targets_by_device(&snapshot).into_iter();
    let read = read.map(|(xname, targets)| json!({"xname": xname, "targets": targets}));
    let error = "its BMC could not be read; firmware_status says why";
    let unread = format::names(record.output("unread"));
    let unread = unread.iter().map(|xname| json!({"xname": xname, "targets": [], "error": error}));
    answer["devices"] = read.chain(unread).collect();
    answer["errors"] = json!(record.result.result_warnings);
    let request = request::complete(request::SNAPSHOT, &record["parameters"]["fas_request"]);
    answer["parameters"] = request.unwrap_or_default();
    answer["parameters"]["name"] = json!(name);
    Ok(answer)
}

fn summarize(name: &str, snapshot: &Value, actions: &[Action]) -> Value {
    let restores = actions.iter().filter(|Action(record)| {
        record["parameters"]["snapshot"] == name
            && text(&record["stages"]["submitted"]) > text(&snapshot["taken"])
    });
    without_nulls(json!({
        "name": name,
        "captureTime": format::time(&snapshot["taken"]),
        "expirationTime": format::time(&snapshot["expires"]),
        "ready": snapshot["targets"].is_object(),
        "relatedActions": Value::from_iter(restores.map(Action::brief)),
    }))
}

fn targets_by_device(snapshot: &Value) -> BTreeMap<String, Vec<Value>> {
    let mut devices = BTreeMap::<_, Vec<_>>::new();
    for row in snapshot["targets"].as_object().into_iter().flat_map(Map::values).flat_map(items) {
        let target = json!({
            "name": row["target"],
            "targetName": row["target"],
            "firmwareVersion": row["version"],
            "imageID": format::name_id(row["image"].as_str()),
        });
        for name in format::names(&row["devices"]) {
            devices.entry(name).or_default().push(target.clone());
        }
    }
    devices
}
