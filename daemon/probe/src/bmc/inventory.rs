//! Reads a BMC's firmware inventory, its update tasks, and the conditions that block an update.

use super::https::Client;
use super::redfish::{allowed, entries, linked, members};
use super::service::UpdateService;
use super::{tasks, upload};
use serde_json::{Value, json};
use std::time::{SystemTime, UNIX_EPOCH};
use tiebeam_devices::cell::{CheckFailure, text};
use tiebeam_devices::firmware::inventory::{Depth, Inventory, Item, id_of};
use tiebeam_devices::firmware::update_task::Phase;
use tiebeam_devices::probe_protocol::System;
use tiebeam_devices::select::texts;
use tiebeam_proto::time::Time;

/// One look at the system at `path`. The maker's profile adds to `described`.
pub async fn read(
    client: &mut Client<'_>,
    (path, system): (&str, &Value),
    described: &mut System,
    depth: &Depth,
) -> Result<Inventory, CheckFailure> {
    let mut found = Inventory::default();
    let mut bmc = UpdateService::read(client, system).await?;
    if let Depth::Watch(Some(own)) = depth {
        found.tasks.extend(tasks::one(client, &bmc, own).await?);
    }
    if found.tasks.iter().all(|own| own.phase != Phase::Running) {
        bmc.read_manager(client).await?;
        if *depth == Depth::Full {
            read_conditions(client, &mut bmc, &mut found).await?;
            bmc.profile().describe_system(bmc.resources(), described);
        }
        let profile = bmc.profile();
        found.tasks.extend(tasks::updates(client, &bmc).await?.into_iter().map(|(task, _)| task));
        found.tasks.extend(profile.service_task(&bmc.service));
        let systems = members(client, &bmc.root["Systems"]).await?;
        let mut resources = installed(client, &bmc).await?;
        let spare = profile.spare_items(&bmc.manager, &resources);
        resources.retain(|(path, _)| !spare.contains(path));
        found.items = Item::all(profile, &resources, path, &systems);
    }
    found.tasks.iter_mut().for_each(|task| task.said = client.conversation.login.mask(&task.said));
    Ok(found)
}

/// Reads everything that decides whether and how the BMC gets an image.
async fn read_conditions(
    client: &mut Client<'_>,
    bmc: &mut UpdateService<'_>,
    found: &mut Inventory,
) -> Result<(), CheckFailure> {
    let all_chassis = bmc.read_enclosure(client).await?;
    let profile = bmc.profile();
    let protocols = allowed(client, bmc.simple_update(), "TransferProtocol").await?;
    found.obstacle = obstacle(bmc, &protocols);
    if bmc.service["ServiceEnabled"] != false && upload::is_offered(&bmc.service) {
        found.needs_upload = found.obstacle.take().is_some();
    }
    found.obstacle = profile.obstacle(&protocols).map(str::to_owned).or(found.obstacle.take());
    let times = &bmc.simple_update()["@Redfish.OperationApplyTimeSupport"]["SupportedValues"];
    let can_apply_at_once = found.needs_upload || texts(times).any(|time| time == "Immediate");
    found.restarts_host_itself = profile.restarts_host_itself() && can_apply_at_once;
    found.schedules = profile.schedules().to_vec();
    found.can_clear_queue = profile.clear_queue(bmc.resources(), false).is_some();
    found.clock_ahead_s = clock_ahead_s(&bmc.manager).unwrap_or(0);
    let own_chassis = text(&bmc.system["Links"]["Chassis"][0]["@odata.id"]);
    match failed_power_supply(client, own_chassis.as_ref().or(all_chassis.first())).await {
        Ok(failed) => found.defect = failed,
        Err(failure) => {
            found.warning = Some(format!("the power supplies cannot be read: {}", failure.why))
        }
    }
    if found.defect.is_none() && is_critical(bmc.system) {
        found.defect = Some("its health is critical".to_owned());
    }
    Ok(())
}

/// The items with their paths. A BMC needs about a second for each request, so one is tried first.
async fn installed(
    client: &mut Client<'_>,
    bmc: &UpdateService<'_>,
) -> Result<Vec<(String, Value)>, CheckFailure> {
    let list = bmc.service.get("FirmwareInventory").unwrap_or(&bmc.service["SoftwareInventory"]);
    let mut listed = Vec::new();
    if let Some(path) = list["@odata.id"].as_str()
        && bmc.root["ProtocolFeaturesSupported"]["ExpandQuery"]["NoLinks"] == true
    {
        let expanded = json!({"@odata.id": format!("{path}?$expand=.")});
        match entries(client, &expanded).await {
            Err(failure) if failure.is_denial() => return Err(failure),
            // The plain list below tells whether the BMC works at all.
            entries => listed = entries.unwrap_or_default(),
        }
    }
    if listed.is_empty() {
        let paths = members(client, list).await?;
        listed = paths.into_iter().map(|path| json!({"@odata.id": path})).collect();
    }
    let paths =
        Vec::from_iter(listed.iter().map(|one| text(&one["@odata.id"]).unwrap_or_default()));
    let ids = Vec::from_iter(paths.iter().map(|path| id_of(path)));
    let mut resources = Vec::new();
    for (path, mut resource) in paths.iter().zip(listed) {
        if path.is_empty() || !bmc.profile().is_worth_reading(id_of(path), &ids) {
            continue;
        }
        if resource.get("Version").is_none() {
            resource = client.get(path).await?;
        }
        resources.extend(resource.is_object().then_some((path.clone(), resource)));
    }
    Ok(resources)
}

/// The reason for which the BMC does not fetch from a member.
fn obstacle(bmc: &UpdateService<'_>, protocols: &[String]) -> Option<String> {
    if bmc.service["ServiceEnabled"] == false {
        Some("its update service is switched off".to_owned())
    } else if bmc.simple_update_path().is_none() {
        Some("it offers no updates".to_owned())
    } else if protocols.is_empty() || protocols.iter().any(|one| one == "HTTP") {
        None
    } else {
        Some(format!("its BMC fetches only by {}", protocols.join(", ")))
    }
}

fn is_critical(part: &Value) -> bool {
    let status = &part["Status"];
    status["State"] != "Absent"
        && [&status["Health"], &status["HealthRollup"]].iter().any(|word| *word == "Critical")
}

async fn failed_power_supply(
    client: &mut Client<'_>,
    chassis: Option<&String>,
) -> Result<Option<String>, CheckFailure> {
    let Some(path) = chassis else { return Ok(None) };
    let chassis = client.get(path).await?;
    let power = linked(client, &chassis["Power"]).await?;
    let failed = power["PowerSupplies"].as_array().into_iter().flatten().position(is_critical);
    Ok(failed.map(|at| format!("power supply {} has failed", at + 1)))
}

fn clock_ahead_s(manager: &Value) -> Option<i64> {
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).ok()?.as_secs();
    (Time::parse(manager["DateTime"].as_str()?)?.0 / 1_000_000).checked_sub_unsigned(now_s)
}
