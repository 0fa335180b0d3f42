//! Converts an image description of HPE's Firmware Action Service into the fields of an image.

use serde_json::{Map, Value, json};

/// The seconds between two looks at a BMC, unless the device says otherwise.
const LOOK_S: u64 = 30;
/// Words in a target's name, and the component that each one means. The first match wins.
const COMPONENTS: [(&str, &str); 5] =
    [("bmc", "bmc"), ("ilo", "bmc"), ("bios", "bios"), ("rom", "bios"), ("cpld", "cpld")];

/// Returns the fields, and the warnings for whoever loads the image.
pub fn convert(mut keys: Map<String, Value>) -> (Value, Vec<String>) {
    keys.retain(|_, value| ![json!(null), json!(""), json!([])].contains(value));
    let (mut keys, mistyped): (Map<_, _>, Map<_, _>) =
        keys.into_iter().partition(|(key, value)| match key.to_lowercase().as_str() {
            "needmanualreboot" => value.is_boolean(),
            "forceresettype" | "semanticfirmwareversion" => value.is_string(),
            _ => true,
        });
    let denies_reboot = keys
        .iter()
        .any(|(key, value)| key.eq_ignore_ascii_case("needManualReboot") && value == false);
    let fields = take_fields(&mut keys);
    keys.extend(mistyped);
    let mut warnings = Vec::new();
    let interval = keys.keys().find(|key| key.eq_ignore_ascii_case("pollingSpeedSeconds")).cloned();
    if interval.and_then(|key| keys.remove(&key)).is_some_and(|seconds| seconds != LOOK_S) {
        warnings.push("pollingSpeedSeconds is ignored; a device's `look_s` sets that".to_owned());
    }
    if !keys.is_empty() {
        let names = Vec::from_iter(keys.keys().map(String::as_str));
        warnings.push(format!("these keys are ignored: {}", names.join(", ")));
    }
    if denies_reboot && matches!(fields["component"].as_str(), Some("bios" | "cpld")) {
        warnings.push(
            "needManualReboot is false, but the machine will be restarted, because only that \
             activates such an image; see `restart` of firmware_image_set"
                .to_owned(),
        );
    }
    if fields["fits"]["models"].is_null() && fields["fits"]["ids"].is_null() {
        let text = "without models or softwareIds, it fits every model of its maker";
        warnings.push(format!("{text}; firmware_image_set can add fits.models"));
    }
    (fields, warnings)
}

/// Removes each key that it uses, so that no other key goes unnoticed.
fn take_fields(keys: &mut Map<String, Value>) -> Value {
    // The service ignores the case of keys, and its documents use both singular and plural.
    let mut take = |spellings: &[&str]| {
        let find = |name: &&str| keys.keys().find(|key| key.eq_ignore_ascii_case(name)).cloned();
        let key = spellings.iter().find_map(find);
        key.and_then(|key| keys.remove(&key)).unwrap_or_default()
    };
    let targets = take(&["targets", "target"]);
    let words = targets.to_string().to_lowercase();
    let component = COMPONENTS.iter().find(|(word, _)| words.contains(word)).map(|(_, name)| *name);
    let reset_type = take(&["forceResetType"]);
    let restart = match (take(&["needManualReboot"]).as_bool(), reset_type.as_str()) {
        (Some(false), _) | (None, None) => None,
        _ if component == Some("bmc") => Some("bmc"),
        (_, Some("PowerCycle" | "ForceOff")) => Some("cold"),
        _ => Some("host"),
    };
    let makers = match take(&["manufacturer"]) {
        // A description says "intel" where a BMC reports "Intel Corporation".
        Value::String(maker) => json!(format!("{maker}*")),
        other => other,
    };
    let power = take(&["allowableDeviceStates"]);
    json!({
        "file": take(&["fileName"]),
        "component": component,
        "version": take(&["firmwareVersion"]),
        "order": take(&["semanticFirmwareVersion"]),
        "tags": take(&["tags", "tag"]),
        "fits": {
            "makers": makers,
            "models": take(&["models", "model"]),
            "ids": take(&["softwareIds", "softwareId"]),
            "targets": targets,
            "types": take(&["deviceType"]),
        },
        "needs": (!power.is_null()).then(|| json!({"power": power})),
        "restart": restart,
        "wait_s": take(&["waitTimeBeforeManualRebootSeconds"]),
        "settle_s": take(&["waitTimeAfterRebootSeconds"]),
    })
}
