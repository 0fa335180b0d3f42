//! The few resources of Redfish that describe and switch a computer. Every path but the root comes
//! from the BMC's own links, because makers name their systems as they like.

use super::https::Client;
use super::{Conversation, Purpose, Report};
use crate::expiry;
use serde_json::{Value, json};
use tiebeam_devices::act::Power;
use tiebeam_devices::cell::{self, Fault, Miss};
use tiebeam_devices::entry::{Identity, Pins};
use tiebeam_devices::order::System;
use tiebeam_devices::select::texts;

const ROOT: &str = "/redfish/v1/";
/// Members of a collection that are looked at: a large enclosure has 17 chassis.
const MEMBERS_MAX: usize = 64;
/// Tasks that are looked at, the newest: each costs a request.
const TASKS_MAX: usize = 12;

/// Has one conversation.
pub async fn talk(conversation: Conversation<'_>) -> Result<Report, Miss> {
    let mut client = Client::connect(conversation).await?;
    let report = match client.conversation.purpose {
        Purpose::Discover => all_systems(&mut client).await,
        _ => own_system(&mut client).await,
    };
    let bmc = Some(client.key());
    client.close().await;
    report.map(|report| Report { pins: Pins { bmc, ..report.pins }, ..report })
}

async fn all_systems(client: &mut Client<'_>) -> Result<Report, Miss> {
    let mut report = Report::default();
    for path in listed(client).await? {
        let resource = read(client, &path).await?;
        let reset_types = reset_types(client, &resource).await?;
        report.systems.push(System { reset_types, ..describe(&path, &resource) });
    }
    Ok(report)
}

async fn own_system(client: &mut Client<'_>) -> Result<Report, Miss> {
    let (path, resource) = find(client).await?;
    let mut system = describe(&path, &resource);
    client.conversation.check_identity(&system)?;
    if client.conversation.purpose == Purpose::Identify {
        // Many BMCs stay at the last step of the self-test, or at OSBootStarted, for good.
        let is_self_test = |step: &String| step.ends_with("Started") && step != "OSBootStarted";
        let step = text(&resource["BootProgress"]["LastState"]).filter(is_self_test);
        system.starting = step.filter(|_| system.power.as_deref() != Some("off"));
        let task = update_task(client).await;
        (system.has_told_tasks, system.updating) = (task.is_ok(), task.unwrap_or_default());
    }
    let sent = match client.conversation.purpose {
        Purpose::Switch { to, needed_s } => reset(client, &resource, to, needed_s).await?,
        _ => String::new(),
    };
    Ok(Report { pins: Pins { system: Some(path), ..Pins::default() }, systems: vec![system], sent })
}

/// The name of a running task that writes firmware. Makers mark such tasks in their own words.
async fn update_task(client: &mut Client<'_>) -> Result<Option<String>, Miss> {
    let mut resource = client.get(ROOT).await?;
    // The root links to the task service, and the service to its collection, under one name.
    for _ in 0..2 {
        let Some(path) = text(&resource["Tasks"]["@odata.id"]) else { return Ok(None) };
        resource = client.get(&path).await?;
    }
    let links = resource["Members"].as_array().into_iter().flatten().rev().take(TASKS_MAX);
    for path in links.filter_map(|link| text(&link["@odata.id"])).collect::<Vec<_>>() {
        let task = client.get(&path).await?;
        let words = task.to_string().to_lowercase();
        if matches!(task["TaskState"].as_str(), Some("Starting" | "Running"))
            && ["update", "firmware", "flash"].iter().any(|word| words.contains(word))
        {
            return Ok(text(&task["Name"]).or(Some(path)));
        }
    }
    Ok(None)
}

fn id_of(path: &str) -> &str {
    path.trim_end_matches('/').rsplit('/').next().unwrap_or(path)
}

/// The device's system: at the path that trust noted, or else among those that the BMC lists.
async fn find(client: &mut Client<'_>) -> Result<(String, Value), Miss> {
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
        return Err(Fault::Failed.because(format!("set bmc.system to one of {}", ids.join(", "))));
    };
    Ok((path.clone(), read(client, path).await?))
}

async fn read(client: &mut Client<'_>, path: &str) -> Result<Value, Miss> {
    let resource = Some(client.get(path).await?).filter(Value::is_object);
    resource.ok_or_else(|| Fault::Failed.because(format!("the BMC lists {path} and lacks it")))
}

/// The paths of the systems; for a controller without systems, the path of its enclosure.
async fn listed(client: &mut Client<'_>) -> Result<Vec<String>, Miss> {
    // The root needs no login, so a web server that is no BMC never sees a password.
    let root = client.get_public(ROOT).await?;
    if !root["RedfishVersion"].is_string() {
        return Err(Fault::Failed.because("no Redfish service answers there"));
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
    Err(Fault::Failed.because("the BMC lists neither a system nor an enclosure"))
}

async fn members(client: &mut Client<'_>, link: &Value) -> Result<Vec<String>, Miss> {
    let Some(path) = link["@odata.id"].as_str() else { return Ok(Vec::new()) };
    let collection = client.get(path).await?;
    let links = collection["Members"].as_array().into_iter().flatten();
    Ok(links.filter_map(|link| text(&link["@odata.id"])).take(MEMBERS_MAX).collect())
}

fn text(value: &Value) -> Option<String> {
    value.as_str().map(cell::line).filter(|text| !text.is_empty())
}

fn describe(path: &str, resource: &Value) -> System {
    let field = |name: &str| text(&resource[name]);
    // Some BMCs show a UUID of zeros until the host has started once.
    let uuid = field("UUID").filter(|uuid| uuid.contains(|c| !"0-".contains(c)));
    let known =
        |word: String| Power::named(&word.to_lowercase()).map_or(word, |to| to.word().into());
    System {
        system: resource["ChassisType"].is_null().then(|| id_of(path).to_owned()),
        is: Identity {
            maker: field("Manufacturer"),
            model: field("Model"),
            serial: field("SerialNumber"),
            uuid: uuid.map(|uuid| uuid.to_lowercase()),
        },
        power: field("PowerState").map(known),
        health: text(&resource["Status"]["HealthRollup"]).or(text(&resource["Status"]["Health"])),
        ..System::default()
    }
}

fn reset_action(system: &Value) -> &Value {
    &system["Actions"]["#ComputerSystem.Reset"]
}

/// Half of the makers list the types in the action, the others in a resource of its own.
async fn reset_types(client: &mut Client<'_>, system: &Value) -> Result<Vec<String>, Miss> {
    let action = reset_action(system);
    let mut allowed = action["ResetType@Redfish.AllowableValues"].clone();
    if let (Value::Null, Some(path)) = (&allowed, action["@Redfish.ActionInfo"].as_str()) {
        let about = client.get(path).await?;
        let mut parameters = about["Parameters"].as_array().into_iter().flatten();
        let found = parameters.find(|parameter| parameter["Name"] == "ResetType");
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
) -> Result<String, Miss> {
    let place = reset_action(system)["target"].as_str();
    let place = place.ok_or_else(|| Fault::Refused.because("the BMC offers no power action"))?;
    let listed = reset_types(client, system).await?;
    let fitting: &[&str] = match to {
        Power::On => &["On", "ForceOn"],
        Power::Off => &["ForceOff"],
        Power::SoftOff => &["GracefulShutdown"],
        Power::Reset => &["ForceRestart"],
    };
    let is_listed = |kind: &&&str| listed.is_empty() || listed.iter().any(|one| one == **kind);
    let Some(kind) = fitting.iter().find(is_listed) else {
        return Err(Fault::Refused.because(format!("the BMC offers only {}", listed.join(", "))));
    };
    expiry::check(needed_s)?;
    let answer = match client.post(place, &json!({"ResetType": kind})).await {
        Ok(answer) => answer,
        // The request may have arrived.
        Err(miss) => return Ok(format!("{kind}: {miss}")),
    };
    let error = &answer.body()["error"];
    let message =
        error["@Message.ExtendedInfo"][0]["Message"].as_str().or(error["message"].as_str());
    let message = client.conversation.login.mask(message.unwrap_or_default());
    let said = cell::line(&format!("{kind}: {} {message}", answer.status()));
    match answer.status().as_u16() {
        401 | 403 => Err(Fault::Refused.because(said)),
        _ => Ok(said),
    }
}
