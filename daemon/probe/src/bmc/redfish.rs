//! The few resources of Redfish that describe and switch a computer. Every path but the root comes
//! from the BMC's own links, because makers name their systems as they like.

use super::https::Client;
use super::service::UpdateService;
use super::{BmcOperation, Conversation, Report, inventory, tasks, update};
use crate::deadline;
use serde_json::{Value, json};
use tiebeam_devices::act::Power;
use tiebeam_devices::cell::{self, CheckFailure, CheckFailureKind, text};
use tiebeam_devices::entry::{MachineIdentity, Pins};
use tiebeam_devices::firmware::inventory::id_of;
use tiebeam_devices::firmware::makers::{self, Resources};
use tiebeam_devices::firmware::update_task::Phase;
use tiebeam_devices::probe_protocol::System;
use tiebeam_devices::select::texts;

/// The one path that is the same on every BMC.
pub const ROOT: &str = "/redfish/v1/";
/// Members of a collection that are looked at: a server full of disks has 100 firmware items.
const MEMBERS_MAX: usize = 256;
/// Pages of a collection. Links that run in a circle end here.
const PAGES_MAX: usize = 64;
/// Statuses after which the same power request cannot work either.
const FINAL_STATUSES: [u16; 10] = [301, 307, 308, 403, 404, 405, 412, 415, 428, 501];

/// Has one conversation.
pub async fn talk(conversation: Conversation<'_>) -> Result<Report, CheckFailure> {
    let mut client = Client::connect(conversation).await?;
    let report = match client.conversation.purpose {
        BmcOperation::Discover => all_systems(&mut client).await,
        _ => own_system(&mut client).await,
    };
    let bmc = Some(client.key());
    client.close().await;
    report.map(|report| Report { pins: Pins { bmc, ..report.pins }, ..report })
}

async fn all_systems(client: &mut Client<'_>) -> Result<Report, CheckFailure> {
    let mut report = Report::default();
    for path in listed(client).await? {
        let resource = read(client, &path).await?;
        let reset_types = reset_types(client, &resource).await?;
        report.systems.push(System { reset_types, ..describe(&path, &resource) });
    }
    Ok(report)
}

async fn own_system(client: &mut Client<'_>) -> Result<Report, CheckFailure> {
    let (path, resource) = find(client).await?;
    let mut system = describe(&path, &resource);
    client.conversation.check_identity(&system)?;
    if matches!(client.conversation.purpose, BmcOperation::Identify | BmcOperation::Inventory(_)) {
        // Many BMCs stay at the last step of the self-test, or at OSBootStarted, for good.
        let is_self_test = |step: &String| step.ends_with("Started") && step != "OSBootStarted";
        let step = text(&resource["BootProgress"]["LastState"]).filter(is_self_test);
        let none = &Value::Null;
        let resources = Resources {
            root: none,
            system: &resource,
            service: none,
            manager: none,
            enclosure: none,
        };
        let step = step.or(makers::recognise(resources).self_test_step(&resource));
        system.starting = step.filter(|_| system.power.as_deref() != Some("off"));
    }
    if client.conversation.purpose == BmcOperation::Identify {
        let task = Box::pin(update_task(client, &resource)).await;
        (system.has_told_tasks, system.updating) = (task.is_ok(), task.unwrap_or_default());
    }
    let mut report = Report::default();
    match client.conversation.purpose {
        BmcOperation::Switch { to, needed_s } => {
            report.sent = reset(client, &resource, to, needed_s).await?
        }
        BmcOperation::Inventory(depth) => {
            let read = inventory::read(client, (&path, &resource), &mut system, depth);
            report.firmware = Some(Box::pin(read).await?)
        }
        BmcOperation::Update(step) => {
            report.receipt = Box::pin(update::send(client, &resource, step)).await?
        }
        _ => {}
    }
    let pins = Pins { system: Some(path), ..Pins::default() };
    Ok(Report { pins, systems: vec![system], ..report })
}

/// The name of a running task that writes firmware.
async fn update_task(
    client: &mut Client<'_>,
    system: &Value,
) -> Result<Option<String>, CheckFailure> {
    let bmc = UpdateService::read(client, system).await?;
    for (task, resource) in tasks::updates(client, &bmc).await? {
        let state = resource["TaskState"].as_str().unwrap_or_default();
        let has_handed_over = state == "Completed" && task.phase == Phase::Running;
        if has_handed_over || ["Starting", "Running"].contains(&state) {
            return Ok(Some(text(&resource["Name"]).unwrap_or(task.path)));
        }
    }
    let own = bmc.profile().service_task(&bmc.service);
    Ok(own.filter(|task| task.phase == Phase::Running).map(|task| task.said))
}

/// The device's system: at the path that trust noted, or else among those that the BMC lists.
async fn find(client: &mut Client<'_>) -> Result<(String, Value), CheckFailure> {
    let Conversation { target, bmc, .. } = client.conversation;
    let is_meant = |path: &&String| bmc.system.as_ref().is_none_or(|id| id == id_of(path));
    if let Some(path) = target.pins.system.as_ref().filter(is_meant)
        && let resource @ Value::Object(_) = client.get(path).await?
    {
        return Ok((path.clone(), resource));
    }
    let paths = listed(client).await?;
    let [path] = paths.iter().filter(is_meant).collect::<Vec<_>>()[..] else {
        let ids: Vec<&str> = paths.iter().map(|path| id_of(path)).collect();
        return Err(CheckFailureKind::Failed
            .because(format!("set bmc.system to one of {}", ids.join(", "))));
    };
    Ok((path.clone(), read(client, path).await?))
}

async fn read(client: &mut Client<'_>, path: &str) -> Result<Value, CheckFailure> {
    let resource = Some(client.get(path).await?).filter(Value::is_object);
    resource.ok_or_else(|| {
        CheckFailureKind::Failed.because(format!("the BMC lists {path} and lacks it"))
    })
}

/// The paths of the systems; for a controller without systems, the path of its enclosure.
async fn listed(client: &mut Client<'_>) -> Result<Vec<String>, CheckFailure> {
    // The root needs no login, so a web server that is no BMC never sees a password.
    let answer = client.get_public(ROOT).await?;
    if matches!(answer.status().as_u16(), 401 | 403 | 429 | 500..) {
        let why = format!("the service root answers {}", client.said(&answer));
        return Err(CheckFailureKind::Failed.because(why));
    }
    let root = answer.into_body();
    if !root["RedfishVersion"].is_string() {
        return Err(CheckFailureKind::Failed.because("no Redfish service answers there"));
    }
    let systems = members(client, &root["Systems"]).await?;
    if !systems.is_empty() {
        return Ok(systems);
    }
    for path in members(client, &root["Chassis"]).await? {
        if client.get(&path).await?["ChassisType"] == "Enclosure" {
            return Ok(vec![path]);
        }
    }
    Err(CheckFailureKind::Failed.because("the BMC lists neither a system nor an enclosure"))
}

/// The resource behind a link; null without a link or a resource.
pub async fn linked(client: &mut Client<'_>, link: &Value) -> Result<Value, CheckFailure> {
    let Some(path) = link["@odata.id"].as_str() else { return Ok(Value::Null) };
    client.get(path).await
}

/// The paths in the collection behind a link.
pub async fn members(client: &mut Client<'_>, link: &Value) -> Result<Vec<String>, CheckFailure> {
    let entries = entries(client, link).await?;
    let paths = Vec::from_iter(entries.iter().filter_map(|entry| text(&entry["@odata.id"])));
    if paths.len() > MEMBERS_MAX {
        return Err(CheckFailureKind::Failed
            .because(format!("the BMC lists more than {MEMBERS_MAX} members")));
    }
    Ok(paths)
}

/// The members of the collection behind a link, from all of its pages.
pub async fn entries(client: &mut Client<'_>, link: &Value) -> Result<Vec<Value>, CheckFailure> {
    let mut entries = Vec::new();
    let mut pages = Vec::new();
    let mut next = link["@odata.id"].as_str().map(str::to_owned);
    while let Some(path) = next.filter(|path| !pages.contains(path)) {
        if pages.len() == PAGES_MAX {
            let why = format!("{} has more than {PAGES_MAX} pages", pages[0]);
            return Err(CheckFailureKind::Failed.because(why));
        }
        let mut page = client.get(&path).await?;
        next = text(&page["Members@odata.nextLink"]).or(text(&page["@odata.nextLink"]));
        if let Some(Value::Array(members)) = page.get_mut("Members").map(Value::take) {
            entries.extend(members);
        }
        pages.push(path);
    }
    // A list that changes between two pages repeats a member.
    let mut seen = std::collections::BTreeSet::new();
    entries.retain(|entry| seen.insert(entry["@odata.id"].to_string()));
    Ok(entries)
}

fn describe(path: &str, resource: &Value) -> System {
    let field = |name: &str| text(&resource[name]);
    // Some BMCs show a UUID of zeros until the host has started once.
    let uuid = field("UUID").filter(|uuid| uuid.contains(|c| !"0-".contains(c)));
    let known =
        |word: String| Power::named(&word.to_lowercase()).map_or(word, |to| to.as_str().into());
    System {
        system: resource["ChassisType"].is_null().then(|| id_of(path).to_owned()),
        is: MachineIdentity {
            maker: field("Manufacturer"),
            model: field("Model"),
            serial: field("SerialNumber"),
            uuid: uuid.map(|uuid| uuid.to_lowercase()),
        },
        power: field("PowerState").map(known),
        health: worst_health(&resource["Status"]),
        ..System::default()
    }
}

/// Some BMCs leave the system's own health out of its rollup.
fn worst_health(status: &Value) -> Option<String> {
    let severity = |word: &String| ["OK", "Warning"].iter().position(|w| w == word).unwrap_or(2);
    ["Health", "HealthRollup"].iter().filter_map(|key| text(&status[key])).max_by_key(severity)
}

fn reset_action(system: &Value) -> &Value {
    &system["Actions"]["#ComputerSystem.Reset"]
}

async fn reset_types(client: &mut Client<'_>, system: &Value) -> Result<Vec<String>, CheckFailure> {
    allowed(client, reset_action(system), "ResetType").await
}

/// The values of a parameter. Half of the makers list them in the action, the others elsewhere.
pub async fn allowed(
    client: &mut Client<'_>,
    action: &Value,
    name: &str,
) -> Result<Vec<String>, CheckFailure> {
    let mut allowed = action[format!("{name}@Redfish.AllowableValues")].clone();
    if let (Value::Null, Some(path)) = (&allowed, action["@Redfish.ActionInfo"].as_str()) {
        let about = client.get(path).await?;
        let mut parameters = about["Parameters"].as_array().into_iter().flatten();
        let found = parameters.find(|parameter| parameter["Name"] == name);
        allowed = found.map(|found| found["AllowableValues"].clone()).unwrap_or_default();
    }
    Ok(texts(&allowed).map(cell::line).take(MEMBERS_MAX).collect())
}

/// Sends a reset type that the BMC lists, to the address that the BMC names.
async fn reset(
    client: &mut Client<'_>,
    system: &Value,
    to: Power,
    needed_s: u64,
) -> Result<String, CheckFailure> {
    let Some(place) = reset_action(system)["target"].as_str() else {
        return Err(CheckFailureKind::Refused.because(match system["Actions"].get("#Chassis.Reset") {
            Some(_) => {
                "the BMC offers only Chassis.Reset, which is not used: it switches every machine \
                 in the enclosure"
            }
            None => "the BMC offers no power action",
        }));
    };
    let listed = reset_types(client, system).await?;
    let fitting: &[&str] = match to {
        Power::On => &["On", "ForceOn"],
        Power::Off => &["ForceOff"],
        // HPE Cray EX lists `Off` beside `ForceOff`, for the same.
        Power::SoftOff => &["GracefulShutdown", "Off"],
        Power::Reset => &["ForceRestart"],
    };
    let is_listed = |kind: &&&str| listed.is_empty() || listed.iter().any(|one| one == **kind);
    let Some(kind) = fitting.iter().find(is_listed) else {
        return Err(
            CheckFailureKind::Refused.because(format!("the BMC offers only {}", listed.join(", ")))
        );
    };
    deadline::check(needed_s)?;
    let answer =
        match client.post(place, &json!({"ResetType": kind}), system["@odata.etag"].as_str()).await
        {
            Ok(answer) => answer,
            // The request may have arrived.
            Err(failure) => return Ok(format!("{kind}: {failure}")),
        };
    let said = format!("{kind}: {}", client.said(&answer));
    if answer.status() == http::StatusCode::UNAUTHORIZED {
        return Err(client.deny(&said));
    }
    if FINAL_STATUSES.contains(&answer.status().as_u16()) {
        return Err(CheckFailureKind::Refused.because(said));
    }
    Ok(said)
}
