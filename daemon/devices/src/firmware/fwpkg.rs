//! The description of one of HPE's `.fwpkg` packages, as the fields of images. That description is
//! the package's `payload.json`, or a `.json` file beside it. The rules follow HPE's ilorest.

use super::image::{Component, Image};
use crate::select::texts;
use serde_json::{Value, json};
use tiebeam_core::tree::merge_patch;

/// Words of a `DeviceName`. The first that fits counts.
const COMPONENTS: [(&str, Component); 4] = [
    ("ilo", Component::Bmc),
    ("system rom", Component::Bios),
    ("programmable logic", Component::Cpld),
    ("power supply", Component::Psu),
];

/// One image of a package.
#[derive(Clone, Debug, PartialEq)]
pub struct Payload {
    /// The file in the package that iLO gets; `None` if iLO gets the whole package.
    pub member: Option<String>,
    /// Without `file`.
    pub fields: Value,
}

/// A member of an object. HPE's files differ in the case of their keys.
fn get<'a>(object: &'a Value, key: &str) -> &'a Value {
    let mut members = object.as_object().into_iter().flatten();
    members
        .find(|(name, _)| name.eq_ignore_ascii_case(key))
        .map_or(&Value::Null, |(_, value)| value)
}

fn list<'a>(object: &'a Value, key: &str) -> &'a [Value] {
    get(object, key).as_array().map_or(&[], Vec::as_slice)
}

/// Whether a JSON file is the description of such a package.
pub fn is_description(all: &Value) -> bool {
    !list(get(all, "Devices"), "Device").is_empty()
}

/// The images of a package. Devices that get the same file and version share one image.
///
/// # Errors
/// iLO cannot write the package by itself, or the description lacks something.
pub fn read(all: &Value) -> Result<Vec<Payload>, String> {
    if !is_description(all) {
        return Err("its description names no device".to_owned());
    }
    let by = Vec::from_iter(texts(get(all, "UpdatableBy")));
    if !by.iter().any(|agent| agent.eq_ignore_ascii_case("Bmc")) {
        let by = by.join(" or ");
        return Err(format!("iLO cannot write it: it needs UEFI's queue or an agent ({by:.80})"));
    }
    let mut payloads: Vec<(Payload, Vec<&Value>)> = Vec::new();
    for device in list(get(all, "Devices"), "Device") {
        let payload = payload(all, device)?;
        match payloads.iter_mut().find(|(known, _)| *known == payload) {
            Some((_, targets)) => targets.push(get(device, "Target")),
            None => payloads.push((payload, vec![get(device, "Target")])),
        }
    }
    let finish = |(mut payload, targets): (Payload, Vec<&Value>)| {
        payload.fields["fits"]["ids"] = json!(targets);
        Image::read(&payload.fields).map_err(|error| error.message)?;
        Ok(payload)
    };
    payloads.into_iter().map(finish).collect()
}

fn payload(all: &Value, device: &Value) -> Result<Payload, String> {
    let images = list(device, "FirmwareImages");
    let any = |key: &str| images.iter().any(|image| *get(image, key) == true);
    if images.is_empty() || images.iter().any(|image| *get(image, "DirectFlashOk") != true) {
        return Err(
            "iLO cannot write it directly (DirectFlashOk): it needs UEFI's queue".to_owned()
        );
    }
    let is_whole =
        get(all, "PackageFormat").as_str().is_some_and(|f| f.eq_ignore_ascii_case("FWPKG-v2"));
    let member = match images {
        _ if is_whole => None,
        [image] => Some(get(image, "FileName").as_str().ok_or("`FileName` is missing")?.to_owned()),
        _ => return Err("it has several files for one device; load each with `fields`".to_owned()),
    };
    let name = get(device, "DeviceName").as_str().unwrap_or_default().to_lowercase();
    let component = COMPONENTS.iter().find(|(word, _)| name.contains(word)).map(|(_, one)| *one);
    let restart = if any("ServerPowerOff") {
        Some("cold")
    } else if component == Some(Component::Bmc) {
        None
    } else if any("ResetRequired") {
        Some("host")
    } else {
        Some("none")
    };
    let oldest =
        [device, all].into_iter().find_map(|one| get(one, "MinimumActiveVersion").as_str());
    let oldest = oldest.filter(|version| super::version::VersionKey::of(version).is_some());
    let wait_s =
        images.iter().filter_map(|image| get(image, "DelayAfterInstallSec").as_u64()).max();
    let class = get(all, "DeviceClass").as_str().filter(|class| !class.is_empty());
    let fields = json!({
        "component": component,
        "version": get(device, "Version"),
        "compare": "number",
        "fits": {"classes": class.map(|class| [class])},
        "needs": {"from": oldest, "power": any("SysPowerOn").then_some(["on"])},
        "restart": restart,
        "wait_s": wait_s.filter(|seconds| *seconds > 0),
    });
    Ok(Payload { member, fields: merge_patch(None, &fields) })
}
