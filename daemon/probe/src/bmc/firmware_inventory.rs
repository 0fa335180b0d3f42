//! Reads a BMC's firmware inventory, its update tasks, and the conditions that block an update.

use super::redfish::{
    allowed_parameter_values, collection_member_paths, get_linked_resource, read_collection,
};
use super::redfish_client::RedfishClient;
use super::update_service_discovery::RedfishUpdateServiceResources;
use super::{image_upload, redfish_tasks};
use serde_json::{Value, json};
use std::time::{SystemTime, UNIX_EPOCH};
use tiebeam_devices::check::{Failure, sanitized_string};
use tiebeam_devices::firmware::bmc_inventory::{
    BmcFirmwareInventory, FirmwareInventoryItem, FirmwarePollDepth, resource_id,
};
use tiebeam_devices::firmware::bmc_task::BmcTaskPhase;
use tiebeam_devices::probe_protocol::BmcComputerSystem;
use tiebeam_devices::selector::json_array_strings;
use tiebeam_proto::time::Time;

/// Reads the firmware inventory of the system at `path`. Also adds vendor-specific details to the
/// system description `described`.
pub async fn read_inventory(
    client: &mut RedfishClient<'_>,
    (path, system): (&str, &Value),
    described: &mut BmcComputerSystem,
    depth: &FirmwarePollDepth,
) -> Result<BmcFirmwareInventory, Failure> {
    let mut found = BmcFirmwareInventory::default();
    let mut bmc = RedfishUpdateServiceResources::fetch_from_bmc(client, system).await?;
    if let FirmwarePollDepth::Watch(Some(own)) = depth {
        found.tasks.extend(redfish_tasks::read_task(client, &bmc, own).await?);
    }
    if found.tasks.iter().all(|own| own.phase != BmcTaskPhase::Running) {
        bmc.read_manager(client).await?;
        if *depth == FirmwarePollDepth::Full {
            read_update_preconditions(client, &mut bmc, &mut found).await?;
            bmc.vendor_profile()
                .add_oem_system_details(bmc.vendor_detection_resources(), described);
        }
        let profile = bmc.vendor_profile();
        found.tasks.extend(redfish_tasks::list_writes(client, &bmc).await?);
        let systems = collection_member_paths(client, &bmc.root["Systems"]).await?;
        let mut resources = read_installed_firmware(client, &bmc).await?;
        let spare = profile.inactive_item_paths(&bmc.manager, &resources);
        resources.retain(|(path, _)| !spare.contains(path));
        found.items = FirmwareInventoryItem::from_resources(profile, &resources, path, &systems);
    }
    found
        .tasks
        .iter_mut()
        .for_each(|task| task.said = client.conversation.login.mask_secret(&task.said));
    Ok(found)
}

/// Reads the conditions that decide whether and how the BMC can receive an image.
async fn read_update_preconditions(
    client: &mut RedfishClient<'_>,
    bmc: &mut RedfishUpdateServiceResources<'_>,
    found: &mut BmcFirmwareInventory,
) -> Result<(), Failure> {
    let all_chassis = bmc.read_enclosure_and_list_chassis(client).await?;
    let profile = bmc.vendor_profile();
    let protocols =
        allowed_parameter_values(client, bmc.simple_update_action(), "TransferProtocol").await?;
    found.obstacle = download_unsupported_reason(bmc, &protocols);
    if bmc.service["ServiceEnabled"] != false && image_upload::supports_upload(&bmc.service) {
        found.needs_upload = found.obstacle.take().is_some();
    }
    found.obstacle =
        profile.reason_update_unsupported(&protocols).map(str::to_owned).or(found.obstacle.take());
    let times =
        &bmc.simple_update_action()["@Redfish.OperationApplyTimeSupport"]["SupportedValues"];
    let can_apply_at_once =
        found.needs_upload || json_array_strings(times).any(|time| time == "Immediate");
    found.restarts_host_itself = profile.restarts_host_itself() && can_apply_at_once;
    found.schedules = profile.components_flashed_on_reboot().to_vec();
    found.can_clear_queue =
        profile.build_clear_job_queue_request(bmc.vendor_detection_resources(), false).is_some();
    found.clock_ahead_s = clock_ahead_s(&bmc.manager).unwrap_or(0);
    let own_chassis = sanitized_string(&bmc.system["Links"]["Chassis"][0]["@odata.id"]);
    match find_failed_power_supply(client, own_chassis.as_ref().or(all_chassis.first())).await {
        Ok(failed) => found.defect = failed,
        Err(failure) => {
            found.warning = Some(format!("the power supplies cannot be read: {}", failure.why))
        }
    }
    if found.defect.is_none() && has_critical_health(bmc.system) {
        found.defect = Some("its health is critical".to_owned());
    }
    Ok(())
}

/// Reads the firmware items with their paths. Tries a single `$expand` request first, because a BMC
/// needs about a second for each request.
async fn read_installed_firmware(
    client: &mut RedfishClient<'_>,
    bmc: &RedfishUpdateServiceResources<'_>,
) -> Result<Vec<(String, Value)>, Failure> {
    let list = bmc.service.get("FirmwareInventory").unwrap_or(&bmc.service["SoftwareInventory"]);
    let mut listed = Vec::new();
    if let Some(path) = list["@odata.id"].as_str()
        && bmc.root["ProtocolFeaturesSupported"]["ExpandQuery"]["NoLinks"] == true
    {
        let expanded = json!({"@odata.id": format!("{path}?$expand=.")});
        match read_collection(client, &expanded).await {
            Err(failure) if failure.is_login_denied() => return Err(failure),
            // Ignore other errors of the `$expand` request. The code below then lists the items
            // without `$expand`, and fails if the BMC does not work at all.
            entries => listed = entries.unwrap_or_default(),
        }
    }
    if listed.is_empty() {
        let paths = collection_member_paths(client, list).await?;
        listed = paths.into_iter().map(|path| json!({"@odata.id": path})).collect();
    }
    let paths = Vec::from_iter(
        listed.iter().map(|one| sanitized_string(&one["@odata.id"]).unwrap_or_default()),
    );
    let ids = Vec::from_iter(paths.iter().map(|path| resource_id(path)));
    let mut resources = Vec::new();
    for (path, mut resource) in paths.iter().zip(listed) {
        if path.is_empty()
            || !bmc.vendor_profile().should_fetch_inventory_item(resource_id(path), &ids)
        {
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
fn download_unsupported_reason(
    bmc: &RedfishUpdateServiceResources<'_>,
    protocols: &[String],
) -> Option<String> {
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

fn has_critical_health(part: &Value) -> bool {
    let status = &part["Status"];
    status["State"] != "Absent"
        && [&status["Health"], &status["HealthRollup"]].iter().any(|word| *word == "Critical")
}

async fn find_failed_power_supply(
    client: &mut RedfishClient<'_>,
    chassis: Option<&String>,
) -> Result<Option<String>, Failure> {
    let Some(path) = chassis else { return Ok(None) };
    let chassis = client.get(path).await?;
    let power = get_linked_resource(client, &chassis["Power"]).await?;
    let list = |array: &Value| array.as_array().cloned().unwrap_or_default();
    let mut supplies = list(&power["PowerSupplies"]);
    let mut redundancy = list(&power["Redundancy"]);
    // `PowerSubsystem` replaces `Power`, but costs a request for each supply.
    if supplies.is_empty() {
        let subsystem = get_linked_resource(client, &chassis["PowerSubsystem"]).await?;
        for path in collection_member_paths(client, &subsystem["PowerSupplies"]).await? {
            supplies.push(client.get(&path).await?);
        }
        redundancy.extend(list(&subsystem["PowerSupplyRedundancy"]));
    }
    if let Some(at) = supplies.iter().position(has_critical_health) {
        return Ok(Some(format!("power supply {} has failed", at + 1)));
    }
    redundancy.retain(|group| group["Status"]["State"] != "Disabled");
    let is_lost = redundancy.iter().any(has_critical_health);
    Ok(is_lost.then(|| "its power supply redundancy is lost".to_owned()))
}

fn clock_ahead_s(manager: &Value) -> Option<i64> {
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).ok()?.as_secs();
    (Time::parse(manager["DateTime"].as_str()?)?.0 / 1_000_000).checked_sub_unsigned(now_s)
}
