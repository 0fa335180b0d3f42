//! Defines a device's fields and which of them are strings, merges sets of fields, and reads the
//! `yaml` format, which lists the fields explicitly.

use crate::builder::{ImportedDeviceListBuilder, InventoryParseResult};
use serde_json::{Value, json};
use tiebeam_proto::yaml::{self, Content};

/// All fields of a device.
pub const NAMES: [&str; 24] = [
    "address",
    "also",
    "bmc",
    "checks",
    "down_s",
    "groups",
    "held",
    "host",
    "is",
    "labels",
    "ladder",
    "look_s",
    "node",
    "outlets",
    "pdu",
    "per_day",
    "pins",
    "profile",
    "repin",
    "scheduler",
    "ssh",
    "up_s",
    "via",
    "want",
];

/// JSON pointers to the string fields of a device, profile, program or advice rule.
pub const STRING_FIELDS: [&str; 21] = [
    "/address",
    "/also",
    "/argv",
    "/bmc/address",
    "/bmc/credential",
    "/bmc/system",
    "/checks",
    "/credential",
    "/groups",
    "/is",
    "/labels",
    "/pdu/credential",
    "/profile",
    "/say",
    "/ssh/boot_id",
    "/ssh/credential",
    "/ssh/reboot",
    "/ssh/user",
    "/when",
    "/with/program",
    "/with/to",
];

pub(crate) fn parse_yaml_inventory(
    text: &str,
    builder: &mut ImportedDeviceListBuilder,
) -> InventoryParseResult {
    let Some(document) = yaml::read(text).map_err(|error| error.to_string())? else {
        return Ok(());
    };
    let Content::Map(devices) = document.content else {
        return Err(
            builder.error_at_line("write a map of devices, such as `n1: {address: 10.0.0.1}`")
        );
    };
    for (name, mut node) in devices {
        builder.line = name.place.line;
        node.stringify_scalars_at(&STRING_FIELDS);
        let fields = node.to_value().map_err(|error| error.to_string())?;
        if !fields.is_object() && !fields.is_null() {
            return Err(
                builder.error_at_line(format!("{:.63} must have a map of fields", name.text))
            );
        }
        builder.merge_fields_or_fail(&name.text, &fields)?;
    }
    Ok(())
}

/// Merges the fields that only `new` has into `stored`. Returns the conflicting fields, which keep
/// their stored value.
pub fn merge_missing_fields(stored: &mut Value, new: &Value) -> Vec<String> {
    if stored.is_null() {
        *stored = json!({});
    }
    let mut differing = Vec::new();
    for (field, new) in new.as_object().into_iter().flatten().filter(|(_, new)| !new.is_null()) {
        match (&mut stored[field], new) {
            (stored @ (Value::Null | Value::Object(_)), Value::Object(_)) => {
                differing.extend(
                    merge_missing_fields(stored, new).iter().map(|key| format!("{field}.{key}")),
                );
            }
            (stored @ Value::Null, _) => *stored = new.clone(),
            (Value::Array(stored), Value::Array(new)) => {
                let more: Vec<_> =
                    new.iter().filter(|item| !stored.contains(item)).cloned().collect();
                stored.extend(more);
            }
            (stored, _) => differing.extend((stored != new).then(|| field.clone())),
        }
    }
    differing
}
