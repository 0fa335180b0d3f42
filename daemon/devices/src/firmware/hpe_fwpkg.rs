//! Converts the description of an HPE `.fwpkg` package into the fields of images. The description
//! is the package's `payload.json`, or a `.json` file beside it. The rules follow HPE's ilorest.

use super::image::{FirmwareComponentKind, FirmwareImageMetadata};
use super::version_ordering::FirmwareVersionSortKey;
use crate::selector::json_array_strings;
use serde_json::{Value, json};
use tiebeam_core::config::tree::merge_patch;

/// Maps keywords in `DeviceName` to components. The first match wins.
const COMPONENTS: [(&str, FirmwareComponentKind); 4] = [
    ("ilo", FirmwareComponentKind::Bmc),
    ("system rom", FirmwareComponentKind::Bios),
    ("programmable logic", FirmwareComponentKind::Cpld),
    ("power supply", FirmwareComponentKind::Psu),
];

/// One image of a package.
#[derive(Clone, Debug, PartialEq)]
pub struct HpeFirmwarePackageImage {
    /// The file in the package that is sent to iLO; `None` if the entire package is sent.
    pub member: Option<String>,
    /// The image's fields, except `file`.
    pub fields: Value,
    /// A limit in the description that `fields` cannot express.
    pub warning: Option<String>,
}

/// Looks up a key case-insensitively, because HPE's files vary in the case of their keys.
fn get_ignore_case<'a>(object: &'a Value, key: &str) -> &'a Value {
    let mut members = object.as_object().into_iter().flatten();
    members
        .find(|(name, _)| name.eq_ignore_ascii_case(key))
        .map_or(&Value::Null, |(_, value)| value)
}

fn get_array<'a>(object: &'a Value, key: &str) -> &'a [Value] {
    get_ignore_case(object, key).as_array().map_or(&[], Vec::as_slice)
}

/// Whether a JSON document is the description of an `.fwpkg` package.
pub fn is_fwpkg_description(all: &Value) -> bool {
    !get_array(get_ignore_case(all, "Devices"), "Device").is_empty()
}

/// The images of a package. Devices that get the same file and version share one image.
///
/// # Errors
/// iLO cannot flash the package by itself, or the description is incomplete.
pub fn parse_fwpkg_description(all: &Value) -> Result<Vec<HpeFirmwarePackageImage>, String> {
    if !is_fwpkg_description(all) {
        return Err("its description names no device".to_owned());
    }
    let by = Vec::from_iter(json_array_strings(get_ignore_case(all, "UpdatableBy")));
    if !by.iter().any(|agent| agent.eq_ignore_ascii_case("Bmc")) {
        let by = by.join(" or ");
        return Err(format!("iLO cannot write it: it needs UEFI's queue or an agent ({by:.80})"));
    }
    let mut payloads: Vec<(HpeFirmwarePackageImage, Vec<&Value>)> = Vec::new();
    for device in get_array(get_ignore_case(all, "Devices"), "Device") {
        let payload = parse_device_image(all, device)?;
        match payloads.iter_mut().find(|(known, _)| *known == payload) {
            Some((_, targets)) => targets.push(get_ignore_case(device, "Target")),
            None => payloads.push((payload, vec![get_ignore_case(device, "Target")])),
        }
    }
    let finish = |(mut payload, targets): (HpeFirmwarePackageImage, Vec<&Value>)| {
        payload.fields["fits"]["ids"] = json!(targets);
        FirmwareImageMetadata::parse(&payload.fields).map_err(|error| error.message)?;
        Ok(payload)
    };
    payloads.into_iter().map(finish).collect()
}

fn parse_device_image(all: &Value, device: &Value) -> Result<HpeFirmwarePackageImage, String> {
    let images = get_array(device, "FirmwareImages");
    let any = |key: &str| images.iter().any(|image| *get_ignore_case(image, key) == true);
    if images.is_empty()
        || images.iter().any(|image| *get_ignore_case(image, "DirectFlashOk") != true)
    {
        return Err(
            "iLO cannot write it directly (DirectFlashOk): it needs UEFI's queue".to_owned()
        );
    }
    let is_v2 = get_ignore_case(all, "PackageFormat")
        .as_str()
        .is_some_and(|f| f.eq_ignore_ascii_case("FWPKG-v2"));
    let member = match images {
        _ if is_v2 => None,
        [image] => Some(
            get_ignore_case(image, "FileName").as_str().ok_or("`FileName` is missing")?.to_owned(),
        ),
        _ => return Err("it has several files for one device; load each with `fields`".to_owned()),
    };
    let name = get_ignore_case(device, "DeviceName").as_str().unwrap_or_default().to_lowercase();
    let component = COMPONENTS.iter().find(|(word, _)| name.contains(word)).map(|(_, one)| *one);
    let restart = if any("ServerPowerOff") {
        Some("cold")
    } else if component == Some(FirmwareComponentKind::Bmc) {
        None
    } else if any("ResetRequired") {
        Some("host")
    } else {
        Some("none")
    };
    let oldest = [device, all]
        .into_iter()
        .find_map(|one| get_ignore_case(one, "MinimumActiveVersion").as_str());
    let is_ordered = |version: &&str| FirmwareVersionSortKey::parse(version).is_some();
    let warning = oldest
        .filter(|version| !is_ordered(version) && !["", "null"].contains(version))
        .map(|version| format!("MinimumActiveVersion {version} is ignored: it is no number"));
    let oldest = oldest.filter(is_ordered);
    let wait_s = images
        .iter()
        .filter_map(|image| get_ignore_case(image, "DelayAfterInstallSec").as_u64())
        .max();
    let class = get_ignore_case(all, "DeviceClass").as_str().filter(|class| !class.is_empty());
    let fields = json!({
        "component": component,
        "version": get_ignore_case(device, "Version"),
        "compare": "number",
        "fits": {"classes": class.map(|class| [class])},
        "needs": {"from": oldest, "power": any("SysPowerOn").then_some(["on"])},
        "restart": restart,
        "wait_s": wait_s.filter(|seconds| *seconds > 0),
    });
    Ok(HpeFirmwarePackageImage { member, fields: merge_patch(None, &fields), warning })
}
