//! OpenBMC, as bmcweb's `update_service.hpp` has it.

use super::{Profile, Resources, Transfer};
use crate::firmware::inventory::id_of;
use crate::firmware::update_task::{Phase, Task};
use serde_json::{Value, json};

struct OpenBmc;

pub const PROFILE: &dyn Profile = &OpenBmc;

pub fn recognise(resources: Resources<'_>) -> Option<&'static dyn Profile> {
    let is_bmcweb = resources.manager["Model"] == "OpenBmc"
        || resources.manager_path().is_some_and(|path| id_of(&path) == "bmc");
    is_bmcweb.then_some(&OpenBmc)
}

fn is_bmc_image(item: &Value) -> bool {
    item["Description"] == "BMC image"
}

impl Profile for OpenBmc {
    fn name(&self) -> &'static str {
        "OpenBMC"
    }

    /// An uploaded or a former image stands beside the one that runs, under the same words.
    fn spare_items(&self, manager: &Value, items: &[(String, Value)]) -> Vec<String> {
        let Some(active) = manager["Links"]["ActiveSoftwareImage"]["@odata.id"].as_str() else {
            return Vec::new();
        };
        let images = Vec::from_iter(items.iter().filter(|(_, item)| is_bmc_image(item)));
        let spare =
            images.iter().filter(|(path, _)| images.len() > 1 && id_of(path) != id_of(active));
        spare.map(|(path, _)| path.clone()).collect()
    }

    /// Every build takes the manager for its own image. All else must be an item.
    fn target_parameters(&self, transfer: Transfer<'_>) -> Result<Value, String> {
        let manager = transfer.related_item().filter(|path| path.contains("/Managers/"));
        let manager = manager.filter(|_| transfer.is_upload);
        Ok(json!({"Targets": [manager.as_deref().unwrap_or(transfer.item_path)]}))
    }

    fn task(&self, path: &str, resource: &Value) -> Option<Task> {
        let mut task = Task::of(path, resource)?;
        if resource["TaskState"] == "Stopping" && Task::message_id(resource).ends_with("TaskPaused")
        {
            task.set(Phase::Staged);
        }
        Some(task)
    }
}
