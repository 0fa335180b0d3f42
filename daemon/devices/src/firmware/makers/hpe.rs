//! HPE's iLO 5 and later, as HPE's ilorest and its API reference describe them.

use super::{Profile, Resources, Transfer};
use crate::cell::text;
use crate::firmware::inventory::Item;
use crate::firmware::update_task::{Phase, Task};
use crate::select::texts;
use serde_json::{Value, json};

struct Ilo;

/// The controllers of HPE Cray EX have the same manufacturer, and no extension.
pub fn recognise(resources: Resources<'_>) -> Option<&'static dyn Profile> {
    resources.has_extension("Hpe").then_some(&Ilo)
}

impl Profile for Ilo {
    fn name(&self) -> &'static str {
        "HPE iLO"
    }

    /// A machine without HPE's agent stays at `InPostDiscoveryComplete` while its system runs.
    fn self_test_step(&self, system: &Value) -> Option<String> {
        text(&system["Oem"]["Hpe"]["PostState"])
            .filter(|state| ["Reset", "InPost"].contains(&&**state))
    }

    fn describe_item(&self, resource: &Value, item: &mut Item) {
        let own = &resource["Oem"]["Hpe"];
        item.other_ids = texts(&own["Targets"]).take(16).map(crate::cell::line).collect();
        item.class = text(&own["DeviceClass"]);
    }

    /// A package names its targets itself.
    fn target_parameters(&self, transfer: Transfer<'_>) -> Result<Value, String> {
        Ok(if transfer.is_upload { json!({"Targets": []}) } else { json!({}) })
    }

    fn service_task(&self, service: &Value) -> Option<Task> {
        let own = &service["Oem"]["Hpe"];
        let state = text(&own["State"])?;
        let word = state.to_lowercase();
        let phase = match word.as_str() {
            "idle" => return None,
            "complete" | "completed" => Phase::Done,
            // Uploading, Verifying, Writing, Updating, Progressing, BackingUp.
            word if word.contains("ing") => Phase::Running,
            _ => Phase::Failed,
        };
        let is_unclear = phase == Phase::Failed && !["error", "rejected"].contains(&word.as_str());
        let said = match text(&own["Result"]["MessageId"]).filter(|_| phase == Phase::Failed) {
            Some(result) => format!("{state}: {result}"),
            None => state,
        };
        Some(Task { is_unclear, ..Task::of_service(service, phase, said) })
    }
}
