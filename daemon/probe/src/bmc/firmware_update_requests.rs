//! Sends the requests of a firmware update: the image or its URL, a restart of the BMC, and the
//! deletion of a task.

use super::redfish::allowed_parameter_values;
use super::redfish_client::{RedfishClient, RedfishRequestBody, header_value, location_path};
use super::update_service_discovery::RedfishUpdateServiceResources;
use super::{image_upload, redfish_tasks};
use crate::action_deadline;
use http::{Method, Response};
use serde_json::{Value, json};
use std::time::Duration;
use tiebeam_devices::check::{Failure, FailureKind, sanitized_string};
use tiebeam_devices::firmware::bmc_inventory::resource_id;
use tiebeam_devices::firmware::bmc_task::BmcTaskPhase;
use tiebeam_devices::firmware::vendor_profiles::FirmwareTransferInputs;
use tiebeam_devices::probe_action_request::{
    BmcFirmwareUpdateOperation, BmcFirmwareUpdateResponse,
};
use tiebeam_devices::selector::json_array_strings;

/// A request that is ready to be sent.
pub enum PreparedBmcUpdateRequest {
    /// A POST of JSON, to a path.
    Action(String, Value),
    /// A POST of a file, to a path.
    Upload(String, RedfishRequestBody),
    Delete(String),
}

pub fn action_not_offered_error() -> Failure {
    FailureKind::Refused.into_failure("the BMC offers no such action")
}

/// Sends one firmware update request to the BMC. An error means that nothing was sent.
pub async fn send_update_request(
    client: &mut RedfishClient<'_>,
    system: &Value,
    update: &BmcFirmwareUpdateOperation,
) -> Result<BmcFirmwareUpdateResponse, Failure> {
    let mut bmc = RedfishUpdateServiceResources::fetch_from_bmc(client, system).await?;
    bmc.read_manager(client).await?;
    let request = match update {
        BmcFirmwareUpdateOperation::Fetch { url, item, at_once } => {
            build_simple_update_request(client, &bmc, url, item, *at_once).await?
        }
        BmcFirmwareUpdateOperation::Upload(upload) => {
            image_upload::build_upload_request(client, &bmc, upload).await?
        }
        BmcFirmwareUpdateOperation::RestartBmc => build_bmc_restart_request(client, &bmc).await?,
        BmcFirmwareUpdateOperation::Withdraw { task } => {
            let phase = redfish_tasks::read_task(client, &bmc, task).await?.map(|task| task.phase);
            if phase != Some(BmcTaskPhase::Staged) {
                return Err(FailureKind::Refused
                    .into_failure("the task does not wait for a restart any more"));
            }
            PreparedBmcUpdateRequest::Delete(task.clone())
        }
        BmcFirmwareUpdateOperation::ClearQueue { force } => {
            let action = bmc
                .vendor_profile()
                .build_clear_job_queue_request(bmc.vendor_detection_resources(), *force);
            let (path, body) = action.ok_or_else(action_not_offered_error)?;
            PreparedBmcUpdateRequest::Action(path, body)
        }
    };
    client.reconnect_if_closed().await?;
    action_deadline::ensure_time_left(update.response_timeout_s())?;
    client.extend_timeout(Duration::from_secs(update.response_timeout_s()));
    let answer = match request {
        PreparedBmcUpdateRequest::Action(path, body) => client.post(&path, &body, None).await,
        PreparedBmcUpdateRequest::Upload(path, payload) => {
            client.send(Method::POST, &path, payload).await
        }
        PreparedBmcUpdateRequest::Delete(path) => {
            client.send(Method::DELETE, &path, RedfishRequestBody::default()).await
        }
    };
    Ok(match answer {
        Ok(answer) => BmcFirmwareUpdateResponse {
            status: Some(answer.status().as_u16()),
            said: client.describe_response(&answer),
            task: task_path_from_response(&answer),
            retry_after_s: header_value(&answer, "retry-after")
                .and_then(|text| text.trim().parse().ok()),
        },
        // Report the failure inside an `Ok` response. The caller takes an `Err` to mean that
        // nothing was sent, but this request may have reached the BMC.
        Err(failure) => {
            BmcFirmwareUpdateResponse { said: failure.why, ..BmcFirmwareUpdateResponse::default() }
        }
    })
}

/// Builds the request parameters that select the firmware component to update, in the vendor's
/// format.
pub async fn build_target_parameters(
    client: &mut RedfishClient<'_>,
    bmc: &RedfishUpdateServiceResources<'_>,
    item_path: &str,
    is_upload: bool,
) -> Result<Value, Failure> {
    let transfer = FirmwareTransferInputs {
        resources: bmc.vendor_detection_resources(),
        item_path,
        item: &client.get(item_path).await?,
        allowed_targets: &allowed_parameter_values(client, bmc.simple_update_action(), "Targets")
            .await?,
        is_upload,
    };
    bmc.vendor_profile()
        .build_update_target_parameters(transfer)
        .map_err(|why| FailureKind::Refused.into_failure(why))
}

/// Extracts the task's path from a response. Prefers the task itself to its monitor, because the
/// task outlives the monitor.
fn task_path_from_response(answer: &Response<Value>) -> Option<String> {
    let own = sanitized_string(&answer.body()["@odata.id"]);
    let is_task = answer.body()["TaskState"].is_string();
    own.clone()
        .filter(|_| is_task)
        .or(location_path(answer))
        .or(own)
        .filter(|_| answer.status().is_success())
}

/// Builds a SimpleUpdate request. It contains only parameters that the action lists, because BMCs
/// reject unknown ones.
async fn build_simple_update_request(
    client: &mut RedfishClient<'_>,
    bmc: &RedfishUpdateServiceResources<'_>,
    url: &str,
    item: &str,
    at_once: bool,
) -> Result<PreparedBmcUpdateRequest, Failure> {
    let action = bmc.simple_update_action();
    let components = allowed_parameter_values(client, action, "UpdateComponent").await?;
    let mut body = if components.is_empty() {
        build_target_parameters(client, bmc, item, false).await?
    } else {
        let fitting = components.iter().filter(|one| resource_id(item).starts_with(*one)).max();
        let none = || {
            FailureKind::Refused
                .into_failure(format!("the BMC updates only {}", components.join(", ")))
        };
        json!({"UpdateComponent": fitting.ok_or_else(none)?})
    };
    body["ImageURI"] = json!(url);
    if !allowed_parameter_values(client, action, "TransferProtocol").await?.is_empty() {
        body["TransferProtocol"] = json!("HTTP");
    }
    let time = if at_once { "Immediate" } else { "OnReset" };
    let times = &action["@Redfish.OperationApplyTimeSupport"]["SupportedValues"];
    if json_array_strings(times).any(|one| one == time) {
        body["@Redfish.OperationApplyTime"] = json!(time);
    }
    Ok(PreparedBmcUpdateRequest::Action(
        bmc.simple_update_path().ok_or_else(action_not_offered_error)?,
        body,
    ))
}

async fn build_bmc_restart_request(
    client: &mut RedfishClient<'_>,
    bmc: &RedfishUpdateServiceResources<'_>,
) -> Result<PreparedBmcUpdateRequest, Failure> {
    let action = &bmc.manager["Actions"]["#Manager.Reset"];
    let listed = allowed_parameter_values(client, action, "ResetType").await?;
    let is_graceful = listed.is_empty() || listed.iter().any(|kind| kind == "GracefulRestart");
    let kind = if is_graceful { "GracefulRestart" } else { "ForceRestart" };
    let path = sanitized_string(&action["target"]).ok_or_else(action_not_offered_error)?;
    Ok(PreparedBmcUpdateRequest::Action(path, json!({"ResetType": kind})))
}
