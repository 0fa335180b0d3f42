//! Reads a BMC's firmware inventory, its update tasks, and the conditions that block an update.

use super::https::RedfishClient;
use super::redfish::{allowed_values, get_linked, member_paths, read_collection};
use super::update_service::UpdateService;
use super::{tasks, upload};
use serde_json::{Value, json};
use std::time::{SystemTime, UNIX_EPOCH};
use tiebeam_devices::check_result::{CheckFailure, sanitized_string};
use tiebeam_devices::firmware::inventory::{FirmwareItem, Inventory, PollDepth, resource_id};
use tiebeam_devices::firmware::update_task::TaskPhase;
use tiebeam_devices::probe_protocol::BmcSystem;
use tiebeam_devices::select::string_items;
use tiebeam_proto::time::Time;

/// Reads the firmware inventory of the system at `path`. The vendor's profile adds details to
/// `described`.
pub async fn read_inventory(
    client: &mut RedfishClient<'_>,
    (path, system): (&str, &Value),
    described: &mut BmcSystem,
    depth: &PollDepth,
) -> Result<Inventory, CheckFailure> {
    let mut found = Inventory::default();
    let mut bmc = UpdateService::read(client, system).await?;
    if let PollDepth::Watch(Some(own)) = depth {
        found.tasks.extend(tasks::read_task(client, &bmc, own).await?);
    }
    if found.tasks.iter().all(|own| own.phase != TaskPhase::Running) {
        bmc.read_manager(client).await?;
        if *depth == PollDepth::Full {
            read_conditions(client, &mut bmc, &mut found).await?;
            bmc.profile().describe_system(bmc.resources(), described);
        }
        let profile = bmc.profile();
        found.tasks.extend(
            tasks::list_update_tasks(client, &bmc).await?.into_iter().map(|(task, _)| task),
        );
        found.tasks.extend(profile.service_task(&bmc.service));
        let systems = member_paths(client, &bmc.root["Systems"]).await?;
        let mut resources = read_installed(client, &bmc).await?;
        let spare = profile.inactive_items(&bmc.manager, &resources);
        resources.retain(|(path, _)| !spare.contains(path));
        found.items = FirmwareItem::from_resources(profile, &resources, path, &systems);
    }
    found
        .tasks
        .iter_mut()
        .for_each(|task| task.said = client.conversation.login.mask_secret(&task.said));
    Ok(found)
}

/// Reads the conditions that decide whether and how the BMC can receive an image.
async fn read_conditions(
    client: &mut RedfishClient<'_>,
    bmc: &mut UpdateService<'_>,
    found: &mut Inventory,
) -> Result<(), CheckFailure> {
    let all_chassis = bmc.read_enclosure(client).await?;
    let profile = bmc.profile();
    let protocols = allowed_values(client, bmc.simple_update(), "TransferProtocol").await?;
    found.obstacle = download_blocker(bmc, &protocols);
    if bmc.service["ServiceEnabled"] != false && upload::supports_upload(&bmc.service) {
        found.needs_upload = found.obstacle.take().is_some();
    }
    found.obstacle =
        profile.update_obstacle(&protocols).map(str::to_owned).or(found.obstacle.take());
    let times = &bmc.simple_update()["@Redfish.OperationApplyTimeSupport"]["SupportedValues"];
    let can_apply_at_once =
        found.needs_upload || string_items(times).any(|time| time == "Immediate");
    found.restarts_host_itself = profile.restarts_host_itself() && can_apply_at_once;
    found.schedules = profile.staged_components().to_vec();
    found.can_clear_queue = profile.clear_queue_request(bmc.resources(), false).is_some();
    found.clock_ahead_s = clock_ahead_s(&bmc.manager).unwrap_or(0);
    let own_chassis = sanitized_string(&bmc.system["Links"]["Chassis"][0]["@odata.id"]);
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

/// Reads the firmware items with their paths. Tries a single `$expand` request first, because a BMC
/// needs about a second for each request.
async fn read_installed(
    client: &mut RedfishClient<'_>,
    bmc: &UpdateService<'_>,
) -> Result<Vec<(String, Value)>, CheckFailure> {
    let list = bmc.service.get("FirmwareInventory").unwrap_or(&bmc.service["SoftwareInventory"]);
    let mut listed = Vec::new();
    if let Some(path) = list["@odata.id"].as_str()
        && bmc.root["ProtocolFeaturesSupported"]["ExpandQuery"]["NoLinks"] == true
    {
        let expanded = json!({"@odata.id": format!("{path}?$expand=.")});
        match read_collection(client, &expanded).await {
            Err(failure) if failure.is_denial() => return Err(failure),
            // Ignore other errors. The plain listing below shows whether the BMC works at all.
            entries => listed = entries.unwrap_or_default(),
        }
    }
    if listed.is_empty() {
        let paths = member_paths(client, list).await?;
        listed = paths.into_iter().map(|path| json!({"@odata.id": path})).collect();
    }
    let paths = Vec::from_iter(
        listed.iter().map(|one| sanitized_string(&one["@odata.id"]).unwrap_or_default()),
    );
    let ids = Vec::from_iter(paths.iter().map(|path| resource_id(path)));
    let mut resources = Vec::new();
    for (path, mut resource) in paths.iter().zip(listed) {
        if path.is_empty() || !bmc.profile().should_read_item(resource_id(path), &ids) {
            continue;
        }
        if resource.get("Version").is_none() {
            resource = client.get(path).await?;
        }
        resources.extend(resource.is_object().then_some((path.clone(), resource)));
    }
    Ok(resources)
}

/// The reason why the BMC cannot download an image from a node.
fn download_blocker(bmc: &UpdateService<'_>, protocols: &[String]) -> Option<String> {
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
    client: &mut RedfishClient<'_>,
    chassis: Option<&String>,
) -> Result<Option<String>, CheckFailure> {
    let Some(path) = chassis else { return Ok(None) };
    let chassis = client.get(path).await?;
    let power = get_linked(client, &chassis["Power"]).await?;
    let failed = power["PowerSupplies"].as_array().into_iter().flatten().position(is_critical);
    Ok(failed.map(|at| format!("power supply {} has failed", at + 1)))
}

fn clock_ahead_s(manager: &Value) -> Option<i64> {
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).ok()?.as_secs();
    (Time::parse(manager["DateTime"].as_str()?)?.0 / 1_000_000).checked_sub_unsigned(now_s)
}
