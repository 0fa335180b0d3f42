//! `/images`: the stored firmware images, under the service's keys.

use super::calls::Calls;
use super::format::{self, items, text, without_nulls};
use super::{Result, not_found};
use serde_json::{Value, json};

const PATH: &str = "firmware/images";

/// The name and the fields of the image with this id.
pub async fn find(calls: &Calls, id: &str) -> Result<Option<(String, Value)>> {
    let mut all = calls.config(PATH).await?.into_iter();
    Ok(all.find(|(name, _)| format::name_id(Some(name)).eq_ignore_ascii_case(id)))
}

pub async fn read(calls: &Calls, id: &str) -> Result<Value> {
    find(calls, id).await?.map(describe).ok_or_else(|| not_found("images", id))
}

pub async fn list(calls: &Calls) -> Result<Value> {
    Ok(json!({"images": Value::from_iter(calls.config(PATH).await?.into_iter().map(describe))}))
}

fn describe((name, image): (String, Value)) -> Value {
    let fits = &image["fits"];
    let tags = image["tags"].as_array().filter(|tags| !tags.is_empty());
    without_nulls(json!({
        "imageID": format::name_id(Some(&name)),
        "name": name,
        "manufacturer": text(&fits["makers"][0]).trim_end_matches('*'),
        "models": Vec::from_iter(items(&fits["models"])),
        "softwareIds": Vec::from_iter(items(&fits["ids"])),
        "target": text(&fits["targets"][0]),
        "tags": tags.map_or(json!(["default"]), |tags| json!(tags)),
        "firmwareVersion": image["version"],
        "semanticFirmwareVersion": image.get("order").unwrap_or(&image["version"]),
        "allowableDeviceStates": image["needs"]["power"],
        "waitTimeBeforeManualRebootSeconds": image["wait_s"],
        "waitTimeAfterRebootSeconds": image["settle_s"],
    }))
}
