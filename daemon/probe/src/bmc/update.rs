//! The requests of an update: the image or its address, the BMC's restart, a task's deletion.

use super::https::{Client, Payload, header, location};
use super::redfish::allowed;
use super::service::UpdateService;
use super::{tasks, upload};
use crate::deadline;
use http::{Method, Response};
use serde_json::{Value, json};
use std::time::Duration;
use tiebeam_devices::act::{Update, UpdateResponse};
use tiebeam_devices::cell::{CheckFailure, CheckFailureKind, text};
use tiebeam_devices::firmware::inventory::id_of;
use tiebeam_devices::firmware::makers::Transfer;
use tiebeam_devices::firmware::update_task::Phase;
use tiebeam_devices::select::texts;

/// A request that is ready to be sent.
pub enum Request {
    /// A POST of JSON, to a path.
    Action(String, Value),
    /// A POST of a file, to a path.
    Upload(String, Payload),
    Delete(String),
}

pub fn not_offered() -> CheckFailure {
    CheckFailureKind::Refused.because("the BMC offers no such action")
}

/// Sends one request. An error means that nothing was sent.
pub async fn send(
    client: &mut Client<'_>,
    system: &Value,
    update: &Update,
) -> Result<UpdateResponse, CheckFailure> {
    let mut bmc = UpdateService::read(client, system).await?;
    bmc.read_manager(client).await?;
    let request = match update {
        Update::Fetch { url, item, at_once } => fetch(client, &bmc, url, item, *at_once).await?,
        Update::Upload(upload) => upload::prepare(client, &bmc, upload).await?,
        Update::RestartBmc => restart(client, &bmc).await?,
        Update::Withdraw { task } => {
            let phase = tasks::one(client, &bmc, task).await?.map(|task| task.phase);
            if phase != Some(Phase::Staged) {
                return Err(CheckFailureKind::Refused
                    .because("the task does not wait for a restart any more"));
            }
            Request::Delete(task.clone())
        }
        Update::ClearQueue { force } => {
            let action = bmc.profile().clear_queue(bmc.resources(), *force);
            let (path, body) = action.ok_or_else(not_offered)?;
            Request::Action(path, body)
        }
    };
    client.reconnect().await?;
    deadline::check(update.answer_s())?;
    client.allow(Duration::from_secs(update.answer_s()));
    let answer = match request {
        Request::Action(path, body) => client.post(&path, &body, None).await,
        Request::Upload(path, payload) => client.send(Method::POST, &path, payload).await,
        Request::Delete(path) => client.send(Method::DELETE, &path, Payload::default()).await,
    };
    Ok(match answer {
        Ok(answer) => UpdateResponse {
            status: Some(answer.status().as_u16()),
            said: client.said(&answer),
            task: task_of(&answer),
            retry_after_s: header(&answer, "retry-after").and_then(|text| text.trim().parse().ok()),
        },
        // The request may have arrived.
        Err(failure) => UpdateResponse { said: failure.why, ..UpdateResponse::default() },
    })
}

/// The parameters that say what an image is for, in the maker's form.
pub async fn target_parameters(
    client: &mut Client<'_>,
    bmc: &UpdateService<'_>,
    item_path: &str,
    is_upload: bool,
) -> Result<Value, CheckFailure> {
    let transfer = Transfer {
        resources: bmc.resources(),
        item_path,
        item: &client.get(item_path).await?,
        allowed_targets: &allowed(client, bmc.simple_update(), "Targets").await?,
        is_upload,
    };
    bmc.profile().target_parameters(transfer).map_err(|why| CheckFailureKind::Refused.because(why))
}

/// A task outlives its monitor, so the task's own path comes first.
fn task_of(answer: &Response<Value>) -> Option<String> {
    let own = text(&answer.body()["@odata.id"]);
    let is_task = answer.body()["TaskState"].is_string();
    own.clone()
        .filter(|_| is_task)
        .or(location(answer))
        .or(own)
        .filter(|_| answer.status().is_success())
}

/// BMCs refuse parameters that they do not know, so only those are sent that the action lists.
async fn fetch(
    client: &mut Client<'_>,
    bmc: &UpdateService<'_>,
    url: &str,
    item: &str,
    at_once: bool,
) -> Result<Request, CheckFailure> {
    let action = bmc.simple_update();
    let components = allowed(client, action, "UpdateComponent").await?;
    let mut body = if components.is_empty() {
        target_parameters(client, bmc, item, false).await?
    } else {
        let fitting = components.iter().filter(|one| id_of(item).starts_with(*one)).max();
        let none = || {
            CheckFailureKind::Refused
                .because(format!("the BMC updates only {}", components.join(", ")))
        };
        json!({"UpdateComponent": fitting.ok_or_else(none)?})
    };
    body["ImageURI"] = json!(url);
    if !allowed(client, action, "TransferProtocol").await?.is_empty() {
        body["TransferProtocol"] = json!("HTTP");
    }
    let time = if at_once { "Immediate" } else { "OnReset" };
    let times = &action["@Redfish.OperationApplyTimeSupport"]["SupportedValues"];
    if texts(times).any(|one| one == time) {
        body["@Redfish.OperationApplyTime"] = json!(time);
    }
    Ok(Request::Action(bmc.simple_update_path().ok_or_else(not_offered)?, body))
}

async fn restart(
    client: &mut Client<'_>,
    bmc: &UpdateService<'_>,
) -> Result<Request, CheckFailure> {
    let action = &bmc.manager["Actions"]["#Manager.Reset"];
    let listed = allowed(client, action, "ResetType").await?;
    let is_gentle = listed.is_empty() || listed.iter().any(|kind| kind == "GracefulRestart");
    let kind = if is_gentle { "GracefulRestart" } else { "ForceRestart" };
    let path = text(&action["target"]).ok_or_else(not_offered)?;
    Ok(Request::Action(path, json!({"ResetType": kind})))
}
