//! Reads a BMC's tasks. A Redfish task may continue as a Redfish job, and the job may outlive the
//! task.

use super::redfish::{get_linked_resource, read_collection};
use super::redfish_client::RedfishClient;
use super::update_service_discovery::RedfishUpdateServiceResources;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tiebeam_devices::check::{Failure, FailureKind, sanitized_string};
use tiebeam_devices::firmware::bmc_inventory::resource_id;
use tiebeam_devices::firmware::bmc_task::{BmcTask, BmcTaskPhase};

/// A collection is read, newest first, until so many entries were finished. Each costs a request.
/// Unfinished ones do not count, because a queue runs its oldest job first.
const FINISHED_MAX: usize = 12;
const TASKS_MAX: usize = 256;

/// Reads the task at a path, or otherwise the Redfish job with the same id.
pub async fn read_task(
    client: &mut RedfishClient<'_>,
    bmc: &RedfishUpdateServiceResources<'_>,
    path: &str,
) -> Result<Option<BmcTask>, Failure> {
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
) -> Result<Option<BmcTask>, Failure> {
    let task = bmc.vendor_profile().parse_task(path, resource);
    let Some(job) = BmcTask::successor_bmc_job_path(resource) else { return Ok(task) };
    let job = bmc.vendor_profile().parse_task(path, &client.get_task(job).await?);
    // If the Redfish job that continued the task is missing, the outcome of the firmware write is
    // unknown. Report the task as failed, and set `is_unclear` to show that the write may have
    // succeeded anyway.
    Ok(job.or(task.map(|task| BmcTask { phase: BmcTaskPhase::Failed, is_unclear: true, ..task })))
}

/// Lists everything by which a BMC tells of a write to its flash memory, newest first. Power
/// actions and firmware updates both decide by this list.
pub async fn list_writes(
    client: &mut RedfishClient<'_>,
    bmc: &RedfishUpdateServiceResources<'_>,
) -> Result<Vec<BmcTask>, Failure> {
    let mut found = Found::default();
    let read = found.read_lists(client, bmc).await;
    let mut writes = found.writes;
    writes.extend(bmc.vendor_profile().parse_update_service_status(&bmc.service));
    // An open task is more precise: the system may also say this while an image awaits its restart.
    if bmc.system["Status"]["State"] == "Updating" && !writes.iter().any(BmcTask::is_unfinished) {
        let message = "the system's state is Updating".to_owned();
        writes.push(BmcTask::from_update_service(bmc.system, BmcTaskPhase::Running, message));
    }
    // One running write is reason enough to wait, whatever the unreadable lists hold.
    if writes.iter().all(|write| write.phase != BmcTaskPhase::Running) {
        read?;
    }
    Ok(writes)
}

#[derive(Default)]
struct Found {
    writes: Vec<BmcTask>,
    /// Whether each id that was read is unfinished. A task and its job have the same id.
    is_open: BTreeMap<String, bool>,
    /// The ids of the jobs in which tasks have continued.
    successors: Vec<String>,
}

impl Found {
    async fn read_lists(
        &mut self,
        client: &mut RedfishClient<'_>,
        bmc: &RedfishUpdateServiceResources<'_>,
    ) -> Result<(), Failure> {
        // The root's link to the task service and the service's link to its collection are both
        // named `Tasks`.
        let service = get_linked_resource(client, &bmc.root["Tasks"]).await?;
        self.read_list(client, bmc, &service["Tasks"]).await?;
        let lists = bmc.vendor_profile().job_collection_paths(bmc.vendor_detection_resources());
        if lists.is_empty() {
            // Many BMCs link a job service that they do not implement.
            let failure = self.read_jobs_without_task(client, bmc).await.err();
            return failure
                .filter(|it| it.is_unavailable() || it.fault == FailureKind::Silent)
                .map_or(Ok(()), Err);
        }
        for list in lists {
            if self.read_list(client, bmc, &json!({"@odata.id": list})).await? {
                break;
            }
        }
        Ok(())
    }

    /// Reads the standard job service, whose ids have nothing to do with those of the tasks.
    async fn read_jobs_without_task(
        &mut self,
        client: &mut RedfishClient<'_>,
        bmc: &RedfishUpdateServiceResources<'_>,
    ) -> Result<(), Failure> {
        let Some(service) = bmc.root["JobService"]["@odata.id"].as_str() else { return Ok(()) };
        let list = json!({"@odata.id": format!("{}/Jobs", service.trim_end_matches('/'))});
        let is_open = self.successors.drain(..).map(|id| (id, false)).collect();
        let mut jobs = Found { is_open, ..Found::default() };
        let read = jobs.read_list(client, bmc, &list).await;
        self.writes.extend(jobs.writes.into_iter().filter(BmcTask::is_unfinished));
        read.map(drop)
    }

    /// Returns false if the collection is empty.
    async fn read_list(
        &mut self,
        client: &mut RedfishClient<'_>,
        bmc: &RedfishUpdateServiceResources<'_>,
        list: &Value,
    ) -> Result<bool, Failure> {
        let paths = newest_task_paths(client, list).await?;
        let mut finished = 0;
        for path in &paths {
            let id = resource_id(path);
            if !self.is_open.contains_key(id) {
                let is_open = self.read_entry(client, bmc, path).await?;
                self.is_open.insert(id.to_owned(), is_open);
            }
            finished += usize::from(!self.is_open[id]);
            if finished == FINISHED_MAX {
                break;
            }
        }
        Ok(!paths.is_empty())
    }

    /// Returns whether the entry is unfinished.
    async fn read_entry(
        &mut self,
        client: &mut RedfishClient<'_>,
        bmc: &RedfishUpdateServiceResources<'_>,
        path: &str,
    ) -> Result<bool, Failure> {
        let resource = client.get_task(path).await?;
        let task = parse_task_following_job_link(client, bmc, path, &resource).await?;
        let Some(task) = task else { return Ok(false) };
        let is_open = task.is_unfinished();
        if BmcTask::is_firmware_update(&resource)
            || task.phase == BmcTaskPhase::Running && BmcTask::is_running_bios_setup(&resource)
        {
            self.writes.push(task);
            let successor = BmcTask::successor_bmc_job_path(&resource);
            self.successors.extend(successor.map(|job| resource_id(job).to_owned()));
        }
        Ok(is_open)
    }
}

async fn newest_task_paths(
    client: &mut RedfishClient<'_>,
    list: &Value,
) -> Result<Vec<String>, Failure> {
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
