//! Reading a BMC's firmware, its update tasks, and what speaks against an update.

use super::https::Client;
use super::redfish::{ROOT, allowed, entries, linked, members};
use super::upload;
use serde_json::Value;
use std::time::{SystemTime, UNIX_EPOCH};
use tiebeam_devices::cell::{Miss, text};
use tiebeam_devices::firmware::inventory::{Depth, Inventory, Item, Phase, Task, id_of};
use tiebeam_proto::time::Time;

/// Tasks that are looked at, the newest: each costs a request.
const TASKS_MAX: usize = 12;

/// The action that makes a BMC fetch an image.
pub fn update_action(service: &Value) -> &Value {
    &service["Actions"]["#UpdateService.SimpleUpdate"]
}

/// One look at the system at `path`.
pub async fn read(
    client: &mut Client<'_>,
    (path, system): (&str, &Value),
    depth: &Depth,
) -> Result<Inventory, Miss> {
    let mut found = Inventory::default();
    if let Depth::Watch(Some(own)) = depth {
        found.tasks.extend(Task::of(own, &client.get_task(own).await?));
    }
    if found.tasks.iter().all(|own| own.phase != Phase::Running) {
        let root = client.get(ROOT).await?;
        let service = linked(client, &root["UpdateService"]).await?;
        let listed = update_tasks(client, &root).await?;
        found.tasks.extend(listed.iter().filter_map(|(path, task)| Task::of(path, task)));
        found.tasks.extend(makers_task(&service));
        let systems = members(client, &root["Systems"]).await?;
        let mut resources = installed(client, &service).await?;
        drop_spare_images(client, system, &mut resources).await?;
        found.items = Item::all(&resources, path, &systems);
        if *depth == Depth::Full {
            found.obstacle = obstacle(client, &service).await?;
            if service["ServiceEnabled"] != false && upload::is_offered(&service) {
                found.needs_upload = found.obstacle.take().is_some();
            }
            found.defect = defect(client, &root, system).await?;
            found.clock_ahead_s = clock_ahead_s(&manager(client, system).await?).unwrap_or(0);
        }
    }
    found.tasks.iter_mut().for_each(|task| task.said = client.conversation.login.mask(&task.said));
    Ok(found)
}

async fn installed(client: &mut Client<'_>, service: &Value) -> Result<Vec<(String, Value)>, Miss> {
    let list = service.get("FirmwareInventory").unwrap_or(&service["SoftwareInventory"]);
    let mut resources = Vec::new();
    for path in members(client, list).await? {
        let resource = client.get(&path).await?;
        resources.extend(resource.is_object().then_some((path, resource)));
    }
    Ok(resources)
}

/// OpenBMC lists an uploaded or a former image beside the one that runs, under the same words.
async fn drop_spare_images(
    client: &mut Client<'_>,
    system: &Value,
    resources: &mut Vec<(String, Value)>,
) -> Result<(), Miss> {
    let is_bmcs = |resource: &Value| resource["Description"] == "BMC image";
    if resources.iter().filter(|(_, resource)| is_bmcs(resource)).count() > 1 {
        let links = &manager(client, system).await?["Links"];
        if let Some(active) = links["ActiveSoftwareImage"]["@odata.id"].as_str() {
            resources.retain(|(path, resource)| !is_bmcs(resource) || id_of(path) == id_of(active));
        }
    }
    Ok(())
}

/// The newest tasks that write firmware, the newest first.
pub async fn update_tasks(
    client: &mut Client<'_>,
    root: &Value,
) -> Result<Vec<(String, Value)>, Miss> {
    // The root links to the task service, and the service to its collection, under one name.
    let service = linked(client, &root["Tasks"]).await?;
    let links = entries(client, &service["Tasks"]).await?;
    let mut paths = Vec::from_iter(links.iter().filter_map(|link| text(&link["@odata.id"])));
    // AMI lists its numbered tasks in no order. Of other ids only the list tells the age.
    let number = |path: &String| path.trim_end_matches('/').rsplit('/').next()?.parse::<u64>().ok();
    if paths.iter().all(|path| number(path).is_some()) {
        paths.sort_by_key(number);
    }
    let mut tasks = Vec::new();
    for path in paths.into_iter().rev().take(TASKS_MAX) {
        let task = client.get_task(&path).await?;
        tasks.extend(Task::is_update(&task).then_some((path, task)));
    }
    Ok(tasks)
}

/// HPE and AMI tell of a running update in the update service itself.
fn makers_task(service: &Value) -> Option<Task> {
    let places = ["/Oem/Hpe/State", "/Oem/AMIUpdateService/UpdateInformation/UpdateStatus"];
    let said = places.iter().find_map(|place| text(service.pointer(place)?))?;
    let path = text(&service["@odata.id"]).unwrap_or_default();
    // Uploading, Verifying, Writing, Updating, Downloading, Flashing.
    said.contains("ing").then_some(Task { path, phase: Phase::Running, said, percent: None })
}

/// Why the BMC does not fetch from a member.
async fn obstacle(client: &mut Client<'_>, service: &Value) -> Result<Option<String>, Miss> {
    let action = update_action(service);
    let protocols = allowed(client, action, "TransferProtocol").await?;
    let why = match action["target"].as_str() {
        _ if service["ServiceEnabled"] == false => "its update service is switched off",
        None => "it offers no updates",
        Some(_) if protocols.is_empty() || protocols.iter().any(|one| one == "HTTP") => {
            return Ok(None);
        }
        Some(_) => &format!("its BMC fetches only by {}", protocols.join(", ")),
    };
    Ok(Some(why.to_owned()))
}

/// The BMC's own resource. Blades also list controllers that cannot be restarted.
pub async fn manager(client: &mut Client<'_>, system: &Value) -> Result<Value, Miss> {
    let root = client.get(ROOT).await?;
    let own = text(&system["Links"]["ManagedBy"][0]["@odata.id"]);
    let mut found = Value::Null;
    for path in own.into_iter().chain(members(client, &root["Managers"]).await?) {
        found = client.get(&path).await?;
        if found["Actions"]["#Manager.Reset"].is_object() {
            break;
        }
    }
    Ok(found)
}

async fn chassis(client: &mut Client<'_>, root: &Value, system: &Value) -> Result<Value, Miss> {
    if let Some(own) = system["Links"]["Chassis"].get(0) {
        return linked(client, own).await;
    }
    let list = linked(client, &root["Chassis"]).await?;
    linked(client, &list["Members"][0]).await
}

async fn defect(
    client: &mut Client<'_>,
    root: &Value,
    system: &Value,
) -> Result<Option<String>, Miss> {
    let is_critical = |part: &Value| {
        let status = &part["Status"];
        status["State"] != "Absent"
            && [&status["Health"], &status["HealthRollup"]].iter().any(|word| *word == "Critical")
    };
    let chassis = chassis(client, root, system).await?;
    let power = linked(client, &chassis["Power"]).await?;
    let failed = power["PowerSupplies"].as_array().into_iter().flatten().position(is_critical);
    let failed = failed.map(|at| format!("power supply {} has failed", at + 1));
    Ok(failed.or(is_critical(system).then(|| "its health is critical".to_owned())))
}

fn clock_ahead_s(manager: &Value) -> Option<i64> {
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).ok()?.as_secs();
    (Time::parse(manager["DateTime"].as_str()?)?.0 / 1_000_000).checked_sub_unsigned(now_s)
}
