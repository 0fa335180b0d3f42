//! Reads a BMC's tasks. A Redfish task may continue as a Redfish job, and the job may outlive the
//! task.

use super::redfish::{get_linked_resource, read_collection};
use super::redfish_client::RedfishClient;
use super::update_service_discovery::RedfishUpdateServiceResources;
use serde_json::{Value, json};
use tiebeam_devices::check_result::{DeviceCheckFailure, sanitized_string};
use tiebeam_devices::firmware::bmc_inventory::resource_id;
use tiebeam_devices::firmware::bmc_task::{BmcTask, BmcTaskPhase};

/// Maximum number of tasks or jobs that are read from one Redfish collection, newest first. Each
/// one costs an HTTP request.
const TASKS_MAX: usize = 12;

/// Reads the task at a path, or otherwise the Redfish job with the same id.
pub async fn read_task(
    client: &mut RedfishClient<'_>,
    bmc: &RedfishUpdateServiceResources<'_>,
    path: &str,
) -> Result<Option<BmcTask>, DeviceCheckFailure> {
    let lists = bmc.vendor_profile().job_collection_paths(bmc.vendor_detection_resources());
    let jobs = lists.iter().map(|list| format!("{list}/{}", resource_id(path)));
    for candidate in [path.to_owned()].into_iter().chain(jobs) {
        let resource = client.get_task(&candidate).await?;
        if let Some(task) = parse_task_following_job_link(client, bmc, path, &resource).await? {
            return Ok(Some(task));
        }
    }
    Ok(None)
}

/// Parses a Redfish task. If the task has continued as a Redfish job, returns that job's state
/// under the task's path.
async fn parse_task_following_job_link(
    client: &mut RedfishClient<'_>,
    bmc: &RedfishUpdateServiceResources<'_>,
    path: &str,
    resource: &Value,
) -> Result<Option<BmcTask>, DeviceCheckFailure> {
    let task = bmc.vendor_profile().parse_task(path, resource);
    let Some(job) = BmcTask::successor_bmc_job_path(resource) else { return Ok(task) };
    let job = bmc.vendor_profile().parse_task(path, &client.get_task(job).await?);
    // If the Redfish job that continued the task is missing, the outcome of the firmware write is
    // unknown. Report the task as failed, and set `is_unclear` to show that the write may have
    // succeeded anyway.
    Ok(job.or(task.map(|task| BmcTask { phase: BmcTaskPhase::Failed, is_unclear: true, ..task })))
}

/// Lists the BMC's most recent tasks that write firmware, newest first. Each task is paired with
/// its Redfish JSON.
pub async fn list_update_tasks(
    client: &mut RedfishClient<'_>,
    bmc: &RedfishUpdateServiceResources<'_>,
) -> Result<Vec<(BmcTask, Value)>, DeviceCheckFailure> {
    // The root's link to the task service and the service's link to its collection are both named
    // `Tasks`.
    let service = get_linked_resource(client, &bmc.root["Tasks"]).await?;
    let mut paths = newest_task_paths(client, &service["Tasks"]).await?;
    for list in bmc.vendor_profile().job_collection_paths(bmc.vendor_detection_resources()) {
        let mut jobs = newest_task_paths(client, &json!({"@odata.id": list})).await?;
        if !jobs.is_empty() {
            jobs.retain(|job| paths.iter().all(|task| resource_id(task) != resource_id(job)));
            paths.extend(jobs);
            break;
        }
    }
    let mut tasks = Vec::new();
    for path in paths {
        let resource = client.get_task(&path).await?;
        if BmcTask::is_firmware_update(&resource) {
            let task = parse_task_following_job_link(client, bmc, &path, &resource).await?;
            tasks.extend(task.map(|task| (task, resource)));
        }
    }
    Ok(tasks)
}

async fn newest_task_paths(
    client: &mut RedfishClient<'_>,
    list: &Value,
) -> Result<Vec<String>, DeviceCheckFailure> {
    let links = read_collection(client, list).await?;
    let mut paths =
        Vec::from_iter(links.iter().filter_map(|link| sanitized_string(&link["@odata.id"])));
    // Order the tasks from oldest to newest. If all task ids are numbers, sort by id, because some
    // BMCs list such tasks in arbitrary order. Otherwise assume that the BMC lists the oldest task
    // first.
    let number = |path: &String| resource_id(path).parse::<u64>().ok();
    if paths.iter().all(|path| number(path).is_some()) {
        paths.sort_by_key(number);
    }
    Ok(paths.into_iter().rev().take(TASKS_MAX).collect())
}
