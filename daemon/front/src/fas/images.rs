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
    let (name, image) = find(calls, id).await?.ok_or_else(|| not_found("images", id))?;
    Ok(describe(&name, &image, 0))
}

/// An image of the service has one target, so a stored image is listed once for each of its own.
pub async fn list(calls: &Calls) -> Result<Value> {
    let mut entries = Vec::new();
    for (name, image) in calls.config(PATH).await? {
        let count = items(&image["fits"]["targets"]).count().max(1);
        entries.extend((0..count).map(|target| describe(&name, &image, target)));
    }
    Ok(json!({"images": entries}))
}

fn describe(name: &str, image: &Value, target: usize) -> Value {
    let fits = &image["fits"];
    let tags = image["tags"].as_array().filter(|tags| !tags.is_empty());
    without_nulls(json!({
        "imageID": format::name_id(Some(name)), "name": name,
        "manufacturer": text(&fits["makers"][0]).trim_end_matches('*'),
        "models": Vec::from_iter(items(&fits["models"])),
        "softwareIds": Vec::from_iter(items(&fits["ids"])),
        "target": text(&fits["targets"][target]),
        "tags": tags.map_or(json!(["default"]), |tags| json!(tags)),
        "firmwareVersion": image["version"],
        "semanticFirmwareVersion": image.get("order").unwrap_or(&image["version"]),
        "allowableDeviceStates": image["needs"]["power"],
        "waitTimeBeforeManualRebootSeconds": image["wait_s"],
        "waitTimeAfterRebootSeconds": image["settle_s"],
    }))
}
