//! The requests of an update: the image or its address, the BMC's restart, a task's deletion.

use super::https::{Client, Payload, location};
use super::inventory::{manager, update_action};
use super::redfish::{ROOT, allowed, linked};
use super::upload;
use crate::expiry;
use http::{Method, Response};
use serde_json::{Value, json};
use std::time::Duration;
use tiebeam_devices::act::{Receipt, Update};
use tiebeam_devices::cell::{Fault, Miss, text};
use tiebeam_devices::firmware::inventory::{Phase, Task, id_of};
use tiebeam_devices::select::texts;

/// Sends one request. An error means that nothing was sent.
pub async fn send(
    client: &mut Client<'_>,
    system: &Value,
    update: &Update,
) -> Result<Receipt, Miss> {
    let (method, (place, body)) = match update {
        Update::Fetch { url, item, at_once } => {
            (Method::POST, fetch(client, url, item, *at_once).await?)
        }
        Update::Upload(upload) => (Method::POST, upload::prepare(client, upload).await?),
        Update::RestartBmc => (Method::POST, restart(client, system).await?),
        Update::Withdraw { task } => {
            let phase = Task::of(task, &client.get_task(task).await?).map(|task| task.phase);
            if phase != Some(Phase::Staged) {
                return Err(Fault::Refused.because("the task does not wait for a restart any more"));
            }
            (Method::DELETE, (Some(task.clone()), Payload::default()))
        }
    };
    let place = place.ok_or_else(|| Fault::Refused.because("the BMC offers no such action"))?;
    client.reconnect().await?;
    expiry::check(update.answer_s())?;
    client.allow(Duration::from_secs(update.answer_s()));
    Ok(match client.send(method, &place, body).await {
        Ok(answer) => {
            let status = Some(answer.status().as_u16());
            Receipt { status, said: client.said(&answer), task: task_of(&answer) }
        }
        // The request may have arrived.
        Err(miss) => Receipt { said: miss.why, ..Receipt::default() },
    })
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

/// The action's address and body. BMCs refuse parameters that they do not know.
async fn fetch(
    client: &mut Client<'_>,
    url: &str,
    item: &str,
    at_once: bool,
) -> Result<(Option<String>, Payload), Miss> {
    let root = client.get(ROOT).await?;
    let service = linked(client, &root["UpdateService"]).await?;
    let (action, mut body) = (update_action(&service), json!({"ImageURI": url}));
    if !allowed(client, action, "TransferProtocol").await?.is_empty() {
        body["TransferProtocol"] = json!("HTTP");
    }
    let components = allowed(client, action, "UpdateComponent").await?;
    let is_dell = ["Installed-", "Current-"].iter().any(|start| id_of(item).starts_with(start));
    if !components.is_empty() {
        let fitting = components.iter().filter(|one| id_of(item).starts_with(*one)).max();
        let none =
            || Fault::Refused.because(format!("the BMC updates only {}", components.join(", ")));
        body["UpdateComponent"] = json!(fitting.ok_or_else(none)?);
    } else if !is_dell && service["Oem"]["Hpe"].is_null() {
        // The packages of Dell and HPE name their targets themselves.
        body["Targets"] = json!([item]);
    }
    let time = if at_once { "Immediate" } else { "OnReset" };
    if texts(&action["@Redfish.OperationApplyTimeSupport"]["SupportedValues"])
        .any(|one| one == time)
    {
        body["@Redfish.OperationApplyTime"] = json!(time);
    }
    Ok((text(&action["target"]), Payload::from(&body)))
}

async fn restart(
    client: &mut Client<'_>,
    system: &Value,
) -> Result<(Option<String>, Payload), Miss> {
    let manager = manager(client, system).await?;
    let action = &manager["Actions"]["#Manager.Reset"];
    let listed = allowed(client, action, "ResetType").await?;
    let is_gentle = listed.is_empty() || listed.iter().any(|kind| kind == "GracefulRestart");
    let kind = if is_gentle { "GracefulRestart" } else { "ForceRestart" };
    Ok((text(&action["target"]), Payload::from(&json!({"ResetType": kind}))))
}
