//! Reading a BMC's tasks. A task may go on as a job, and a job may outlive its task.

use super::https::Client;
use super::redfish::{entries, linked};
use super::service::UpdateService;
use serde_json::{Value, json};
use tiebeam_devices::cell::{CheckFailure, text};
use tiebeam_devices::firmware::inventory::id_of;
use tiebeam_devices::firmware::update_task::{Phase, Task};

/// Tasks or jobs of one list that are looked at, the newest: each costs a request.
const TASKS_MAX: usize = 12;

/// The task at a path, or else the job of the same id.
pub async fn one(
    client: &mut Client<'_>,
    bmc: &UpdateService<'_>,
    path: &str,
) -> Result<Option<Task>, CheckFailure> {
    let lists = bmc.profile().job_lists(bmc.resources());
    let jobs = lists.iter().map(|list| format!("{list}/{}", id_of(path)));
    for place in [path.to_owned()].into_iter().chain(jobs) {
        let resource = client.get_task(&place).await?;
        if let Some(task) = follow(client, bmc, path, &resource).await? {
            return Ok(Some(task));
        }
    }
    Ok(None)
}

/// Reads a task. One that has handed over to a job has that job's state, under its own path.
async fn follow(
    client: &mut Client<'_>,
    bmc: &UpdateService<'_>,
    path: &str,
    resource: &Value,
) -> Result<Option<Task>, CheckFailure> {
    let task = bmc.profile().task(path, resource);
    let Some(job) = Task::successor(resource) else { return Ok(task) };
    let job = bmc.profile().task(path, &client.get_task(job).await?);
    // Without the job nobody knows how the write ended.
    Ok(job.or(task.map(|task| Task { phase: Phase::Failed, is_unclear: true, ..task })))
}

/// The newest tasks that write firmware, the newest first, each with its resource.
pub async fn updates(
    client: &mut Client<'_>,
    bmc: &UpdateService<'_>,
) -> Result<Vec<(Task, Value)>, CheckFailure> {
    // The root links to the task service, and the service to its collection, under one name.
    let service = linked(client, &bmc.root["Tasks"]).await?;
    let mut paths = newest(client, &service["Tasks"]).await?;
    for list in bmc.profile().job_lists(bmc.resources()) {
        let mut jobs = newest(client, &json!({"@odata.id": list})).await?;
        if !jobs.is_empty() {
            jobs.retain(|job| paths.iter().all(|task| id_of(task) != id_of(job)));
            paths.extend(jobs);
            break;
        }
    }
    let mut tasks = Vec::new();
    for path in paths {
        let resource = client.get_task(&path).await?;
        if Task::is_update(&resource) {
            let task = follow(client, bmc, &path, &resource).await?;
            tasks.extend(task.map(|task| (task, resource)));
        }
    }
    Ok(tasks)
}

async fn newest(client: &mut Client<'_>, list: &Value) -> Result<Vec<String>, CheckFailure> {
    let links = entries(client, list).await?;
    let mut paths = Vec::from_iter(links.iter().filter_map(|link| text(&link["@odata.id"])));
    // Some BMCs list numbered tasks in no order. Of other ids only the list tells the age.
    let number = |path: &String| id_of(path).parse::<u64>().ok();
    if paths.iter().all(|path| number(path).is_some()) {
        paths.sort_by_key(number);
    }
    Ok(paths.into_iter().rev().take(TASKS_MAX).collect())
}
