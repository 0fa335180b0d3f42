//! The Redfish resources that describe a computer and control its power. Every path except the root
//! comes from the BMC's own links, because vendors name their systems differently.

use super::redfish_client::RedfishClient;
use super::update_service_discovery::RedfishUpdateServiceResources;
use super::{
    BmcOperation, BmcOperationContext, BmcOperationReport, firmware_inventory,
    firmware_update_requests, redfish_boot, redfish_log, redfish_tasks,
};
use crate::action_deadline;
use serde_json::{Value, json};
use tiebeam_devices::check::{self, Failure, FailureKind, OFFERS_ONLY, THE_BMC, sanitized_string};
use tiebeam_devices::config::{HardwareIdentity, Pins};
use tiebeam_devices::firmware::bmc_inventory::resource_id;
use tiebeam_devices::firmware::bmc_task::BmcTaskPhase;
use tiebeam_devices::firmware::vendor_profiles::{self, VendorDetectionResources};
use tiebeam_devices::probe_action_request::BmcPowerAction;
use tiebeam_devices::probe_protocol::BmcComputerSystem;
use tiebeam_devices::selector::json_array_strings;

/// The Redfish service root, which is the only path that is the same on every BMC.
pub const ROOT: &str = "/redfish/v1/";
/// Maximum number of members of a collection. A server full of disks has 100 firmware items.
const MEMBERS_MAX: usize = 256;
/// Maximum number of pages of a collection. This bounds endless chains of links.
pub const PAGES_MAX: usize = 64;
/// HTTP statuses after which retrying the same power request is pointless.
const FINAL_STATUSES: [u16; 10] = [301, 307, 308, 403, 404, 405, 412, 415, 428, 501];

/// Performs one BMC operation over Redfish.
pub async fn run_operation(
    conversation: BmcOperationContext<'_>,
) -> Result<BmcOperationReport, Failure> {
    let mut client = RedfishClient::connect(conversation).await?;
    let report = match client.conversation.operation {
        BmcOperation::Discover => discover_systems(&mut client).await,
        _ => run_system_operation(&mut client).await,
    };
    let bmc = Some(client.key_pin());
    client.close().await;
    report.map(|report| BmcOperationReport { pins: Pins { bmc, ..report.pins }, ..report })
}

async fn discover_systems(client: &mut RedfishClient<'_>) -> Result<BmcOperationReport, Failure> {
    let mut report = BmcOperationReport::default();
    for path in list_systems(client).await? {
        let resource = read_system(client, &path).await?;
        let reset_types = allowed_reset_types(client, &resource).await?;
        report.systems.push(BmcComputerSystem { reset_types, ..parse_system(&path, &resource) });
    }
    Ok(report)
}

async fn run_system_operation(
    client: &mut RedfishClient<'_>,
) -> Result<BmcOperationReport, Failure> {
    let (path, resource) = find_system(client).await?;
    let mut system = parse_system(&path, &resource);
    client.conversation.check_identity(&system)?;
    if matches!(client.conversation.operation, BmcOperation::Identify | BmcOperation::Inventory(_))
    {
        // Many BMCs keep reporting the last step of the self-test, or `OSBootStarted`, after the
        // machine has booted. Only the other `…Started` states show that the machine is still
        // starting.
        let is_self_test = |step: &String| step.ends_with("Started") && step != "OSBootStarted";
        let step = sanitized_string(&resource["BootProgress"]["LastState"]).filter(is_self_test);
        let none = &Value::Null;
        let resources = VendorDetectionResources {
            root: none,
            system: &resource,
            service: none,
            manager: none,
            enclosure: none,
        };
        let step =
            step.or(vendor_profiles::detect_profile(resources).current_bios_post_step(&resource));
        system.starting = step.filter(|_| system.power.as_deref() != Some("off"));
        system.is_os_running = resource["BootProgress"]["LastState"] == "OSRunning";
    }
    if client.conversation.operation == BmcOperation::Identify {
        let task = Box::pin(find_running_update_task(client, &resource)).await;
        system.has_told_tasks =
            task.as_ref().is_ok_and(|running| running.is_some() || !client.has_unreadable_task);
        let unreadable = FailureKind::Refused.into_failure("a task answers with an error");
        system.tasks_failure =
            task.clone().err().or((!system.has_told_tasks).then_some(unreadable));
        system.updating = task.unwrap_or_default();
    }
    let mut report = BmcOperationReport::default();
    match client.conversation.operation {
        BmcOperation::Switch { to, needed_s } => {
            report.sent = send_power_request(client, &resource, to, needed_s).await?
        }
        BmcOperation::Inventory(depth) => {
            let read =
                firmware_inventory::read_inventory(client, (&path, &resource), &mut system, depth);
            report.firmware = Some(Box::pin(read).await?)
        }
        BmcOperation::Update(step) => {
            report.receipt =
                Box::pin(firmware_update_requests::send_update_request(client, &resource, step))
                    .await?
        }
        BmcOperation::Boot(change) => {
            report.boot =
                Box::pin(redfish_boot::change(client, (&path, &resource), change)).await?;
        }
        BmcOperation::EventLog(query) => {
            report.event_log = Some(Box::pin(redfish_log::read(client, &resource, query)).await?);
        }
        _ => {}
    }
    let pins = Pins { system: Some(path), ..Pins::default() };
    Ok(BmcOperationReport { pins, systems: vec![system], ..report })
}

/// The name of a running task that writes firmware.
async fn find_running_update_task(
    client: &mut RedfishClient<'_>,
    system: &Value,
) -> Result<Option<String>, Failure> {
    let bmc = RedfishUpdateServiceResources::fetch_from_bmc(client, system).await?;
    let writes = redfish_tasks::list_writes(client, &bmc).await?;
    Ok(writes
        .into_iter()
        .find(|task| task.phase == BmcTaskPhase::Running)
        .map(|task| client.conversation.login.mask_secret(&task.said)))
}

/// Finds the device's system, at its pinned path or otherwise among the systems that the BMC lists.
async fn find_system(client: &mut RedfishClient<'_>) -> Result<(String, Value), Failure> {
    let BmcOperationContext { target, bmc, .. } = client.conversation;
    let is_selected = |path: &&String| bmc.system.as_ref().is_none_or(|id| id == resource_id(path));
    if let Some(path) = target.pins.system.as_ref().filter(is_selected)
        && let resource @ Value::Object(_) = client.get(path).await?
    {
        return Ok((path.clone(), resource));
    }
    let paths = list_systems(client).await?;
    let [path] = paths.iter().filter(is_selected).collect::<Vec<_>>()[..] else {
        let ids: Vec<&str> = paths.iter().map(|path| resource_id(path)).collect();
        return Err(FailureKind::Failed
            .into_failure(format!("set bmc.system to one of {}", ids.join(", "))));
    };
    Ok((path.clone(), read_system(client, path).await?))
}

async fn read_system(client: &mut RedfishClient<'_>, path: &str) -> Result<Value, Failure> {
    let resource = Some(client.get(path).await?).filter(Value::is_object);
    resource.ok_or_else(|| {
        FailureKind::Failed.into_failure(format!("the BMC lists {path} and lacks it"))
    })
}

/// The paths of the BMC's Redfish systems. If the BMC lists no systems, returns the path of its
/// enclosure chassis instead.
async fn list_systems(client: &mut RedfishClient<'_>) -> Result<Vec<String>, Failure> {
    // Read the root without a login first, so that a web server that is not a BMC never sees a
    // password.
    let answer = client.get_unauthenticated(ROOT).await?;
    if matches!(answer.status().as_u16(), 401 | 403 | 429 | 500..) {
        let why = format!("the service root answers {}", client.describe_response(&answer));
        return Err(FailureKind::Failed.into_failure(why));
    }
    let root = answer.into_body();
    if !root["RedfishVersion"].is_string() {
        return Err(FailureKind::Failed.into_failure("no Redfish service answers there"));
    }
    let systems = collection_member_paths(client, &root["Systems"]).await?;
    if !systems.is_empty() {
        return Ok(systems);
    }
    for path in collection_member_paths(client, &root["Chassis"]).await? {
        if client.get(&path).await?["ChassisType"] == "Enclosure" {
            return Ok(vec![path]);
        }
    }
    Err(FailureKind::Failed.into_failure("the BMC lists neither a system nor an enclosure"))
}

/// Reads the resource that a link points to. Returns null if the link or the resource is missing.
pub async fn get_linked_resource(
    client: &mut RedfishClient<'_>,
    link: &Value,
) -> Result<Value, Failure> {
    let Some(path) = link["@odata.id"].as_str() else { return Ok(Value::Null) };
    client.get(path).await
}

/// The paths of the members of a linked collection.
pub async fn collection_member_paths(
    client: &mut RedfishClient<'_>,
    link: &Value,
) -> Result<Vec<String>, Failure> {
    let entries = read_collection(client, link).await?;
    let paths =
        Vec::from_iter(entries.iter().filter_map(|entry| sanitized_string(&entry["@odata.id"])));
    if paths.len() > MEMBERS_MAX {
        return Err(FailureKind::Failed
            .into_failure(format!("the BMC lists more than {MEMBERS_MAX} members")));
    }
    Ok(paths)
}

/// Reads the members of a linked collection, from all of its pages.
pub async fn read_collection(
    client: &mut RedfishClient<'_>,
    link: &Value,
) -> Result<Vec<Value>, Failure> {
    let mut entries = Vec::new();
    let mut pages = Vec::new();
    let mut next = link["@odata.id"].as_str().map(str::to_owned);
    while let Some(path) = next.filter(|path| !pages.contains(path)) {
        if pages.len() == PAGES_MAX {
            let why = format!("{} has more than {PAGES_MAX} pages", pages[0]);
            return Err(FailureKind::Failed.into_failure(why));
        }
        let mut page = client.get(&path).await?;
        next = next_page(&page);
        if let Some(Value::Array(members)) = page.get_mut("Members").map(Value::take) {
            entries.extend(members);
        }
        pages.push(path);
    }
    // A collection that changes between two pages may list a member twice.
    let mut seen = std::collections::BTreeSet::new();
    entries.retain(|entry| seen.insert(entry["@odata.id"].to_string()));
    Ok(entries)
}

/// The path of the page that follows this page of a collection.
pub fn next_page(page: &Value) -> Option<String> {
    sanitized_string(&page["Members@odata.nextLink"]).or(sanitized_string(&page["@odata.nextLink"]))
}

fn parse_system(path: &str, resource: &Value) -> BmcComputerSystem {
    let field = |name: &str| sanitized_string(&resource[name]);
    // Some BMCs show a UUID of zeros until the host has started once.
    let uuid = field("UUID").filter(|uuid| uuid.contains(|c| !"0-".contains(c)));
    let known = |word: String| {
        BmcPowerAction::from_name(&word.to_lowercase())
            .map_or(word, |to| to.resulting_power_state().into())
    };
    BmcComputerSystem {
        system: resource["ChassisType"].is_null().then(|| resource_id(path).to_owned()),
        is: HardwareIdentity {
            maker: field("Manufacturer"),
            model: field("Model"),
            serial: field("SerialNumber"),
            uuid: uuid.map(|uuid| uuid.to_lowercase()),
        },
        power: field("PowerState").map(known),
        health: worst_health(&resource["Status"]),
        ..BmcComputerSystem::default()
    }
}

/// Returns the worse of `Health` and `HealthRollup`, because some BMCs leave the system's own
/// health out of the rollup.
fn worst_health(status: &Value) -> Option<String> {
    let severity = |word: &String| ["OK", "Warning"].iter().position(|w| w == word).unwrap_or(2);
    ["Health", "HealthRollup"]
        .iter()
        .filter_map(|key| sanitized_string(&status[key]))
        .max_by_key(severity)
}

fn system_reset_action(system: &Value) -> &Value {
    &system["Actions"]["#ComputerSystem.Reset"]
}

async fn allowed_reset_types(
    client: &mut RedfishClient<'_>,
    system: &Value,
) -> Result<Vec<String>, Failure> {
    allowed_parameter_values(client, system_reset_action(system), "ResetType").await
}

/// The allowed values of an action's parameter. Some vendors list them in the action, and others in
/// a linked ActionInfo resource.
pub async fn allowed_parameter_values(
    client: &mut RedfishClient<'_>,
    action: &Value,
    name: &str,
) -> Result<Vec<String>, Failure> {
    let mut allowed = action[format!("{name}@Redfish.AllowableValues")].clone();
    if let (Value::Null, Some(path)) = (&allowed, action["@Redfish.ActionInfo"].as_str()) {
        let about = client.get(path).await?;
        let mut parameters = about["Parameters"].as_array().into_iter().flatten();
        let found = parameters.find(|parameter| parameter["Name"] == name);
        allowed = found.map(|found| found["AllowableValues"].clone()).unwrap_or_default();
    }
    Ok(json_array_strings(&allowed).map(check::sanitize_line).take(MEMBERS_MAX).collect())
}

/// Sends a power request, using a reset type and a target URL that the BMC advertises.
async fn send_power_request(
    client: &mut RedfishClient<'_>,
    system: &Value,
    to: BmcPowerAction,
    needed_s: u64,
) -> Result<String, Failure> {
    let Some(target_url) = system_reset_action(system)["target"].as_str() else {
        let reason = match system["Actions"].get("#Chassis.Reset") {
            Some(_) => &format!(
                "{THE_BMC} {OFFERS_ONLY} Chassis.Reset, which is not used: it switches every \
                 machine in the enclosure"
            ),
            None => &format!("{THE_BMC} offers no power action"),
        };
        return Err(FailureKind::Refused.into_failure(reason));
    };
    let listed = allowed_reset_types(client, system).await?;
    let fitting: &[&str] = match to {
        BmcPowerAction::On => &["On", "ForceOn"],
        BmcPowerAction::Off => &["ForceOff"],
        // HPE Cray EX lists `Off` in addition to `ForceOff`, and uses `Off` for a graceful
        // shutdown.
        BmcPowerAction::SoftOff => &["GracefulShutdown", "Off"],
        BmcPowerAction::Reset => &["ForceRestart"],
    };
    let is_listed = |kind: &&&str| listed.is_empty() || listed.iter().any(|one| one == **kind);
    let Some(kind) = fitting.iter().find(is_listed) else {
        return Err(FailureKind::Refused
            .into_failure(format!("{THE_BMC} {OFFERS_ONLY} {}", listed.join(", "))));
    };
    action_deadline::ensure_time_left(needed_s)?;
    let answer = match client
        .post(target_url, &json!({"ResetType": kind}), system["@odata.etag"].as_str())
        .await
    {
        Ok(answer) => answer,
        // Report the failure as `Ok`. The caller takes an `Err` to mean that nothing was sent, but
        // this power request may have reached the BMC.
        Err(failure) => return Ok(format!("{kind}: {failure}")),
    };
    let message = format!("{kind}: {}", client.describe_response(&answer));
    if answer.status() == http::StatusCode::UNAUTHORIZED {
        return Err(client.record_login_denied(&message));
    }
    if FINAL_STATUSES.contains(&answer.status().as_u16()) {
        return Err(FailureKind::Refused.into_failure(message));
    }
    Ok(message)
}
