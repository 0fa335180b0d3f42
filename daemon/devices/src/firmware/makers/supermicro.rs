//! Supermicro's X12 and later, as its Redfish guide, bmclib and NVIDIA's libredfish use them.

use super::{Profile, Resources, Transfer};
use crate::cell::text;
use crate::firmware::inventory::{Item, id_of};
use serde_json::{Value, json};

/// Items that the BMC lists, and fills by itself.
const COPIES: [&str; 3] = ["Backup_", "Golden_", "Staging_"];

struct Supermicro;

pub fn recognise(resources: Resources<'_>) -> Option<&'static dyn Profile> {
    let is_own = resources.is_made_by("Supermicro") || resources.manufacturer_begins("Supermicro");
    is_own.then_some(&Supermicro)
}

impl Profile for Supermicro {
    fn name(&self) -> &'static str {
        "Supermicro"
    }

    fn describe_item(&self, _resource: &Value, item: &mut Item) {
        item.is_fixed |= COPIES.iter().any(|copy| item.id.starts_with(copy));
    }

    fn target_parameters(&self, transfer: Transfer<'_>) -> Result<Value, String> {
        let Transfer { resources, item_path, allowed_targets, is_upload, .. } = transfer;
        let system = text(&resources.system["@odata.id"]);
        let is_listed = !is_upload && allowed_targets.iter().any(|path| path == item_path);
        let target = match id_of(item_path) {
            "BMC" if !is_listed => resources.manager_path(),
            "BIOS" if is_upload => system.map(|system| format!("{system}/Bios")),
            "BIOS" if !is_listed => system,
            _ => Some(item_path.to_owned()),
        };
        let mut parameters = json!({"Targets": [target.ok_or("the BMC names no such target")?]});
        if is_upload && id_of(item_path) == "BMC" {
            // Without its settings and its key the BMC could not be reached again.
            let kept = json!({"PreserveCfg": true, "PreserveSdr": true, "PreserveSsl": true});
            parameters["Oem"] = json!({"Supermicro": {"BMC": kept}});
        }
        Ok(parameters)
    }
}
