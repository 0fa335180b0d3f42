//! What a BMC says of firmware: its items and its tasks. Jobs record these, so they are a format.

use super::image::is_matched;
use crate::cell::text;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// One look at a BMC's update service.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Inventory {
    /// What is installed. A look that finds its task running reads no items.
    pub items: Vec<Item>,
    /// The newest tasks that are about firmware, the newest first.
    pub tasks: Vec<Task>,
    /// Why the BMC takes no image from a member.
    pub obstacle: Option<String>,
    /// Whether the BMC takes uploads, and does not fetch; only in a [`Depth::Full`] look.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub needs_upload: bool,
    /// What is wrong with the hardware; only in a [`Depth::Full`] look.
    pub defect: Option<String>,
    /// By how many seconds the BMC's clock is ahead; only in a [`Depth::Full`] look.
    pub clock_ahead_s: i64,
}

/// How much a look reads: a BMC needs about a second for each resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Depth {
    /// Items, tasks, power supplies and clock.
    Full,
    /// Items and tasks, among them the one at this path.
    Watch(Option<String>),
}

/// One thing that has firmware.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Item {
    /// The name that stays through updates.
    pub target: String,
    /// Redfish's id, which may hold the version.
    pub id: String,
    /// Redfish's name.
    pub name: String,
    /// Where the item is on the BMC.
    pub path: String,
    /// The maker's id of what fits there.
    pub software_id: Option<String>,
    /// As the device says it.
    pub version: String,
    /// Whether the BMC says that it cannot update the item.
    pub is_fixed: bool,
    /// Whether the item belongs to all systems of a BMC that has several.
    pub is_shared: bool,
}

/// A task of a BMC.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Task {
    /// Where the task is on the BMC.
    pub path: String,
    /// How far the task is.
    pub phase: Phase,
    /// The BMC's own words.
    pub said: String,
    /// Only for display: many BMCs write on at 100.
    pub percent: Option<u8>,
}

/// How far a task is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// The task has not ended, and does not wait for a restart.
    Running,
    /// The image waits for a restart.
    Staged,
    /// The task has ended well.
    Done,
    /// The task has ended badly.
    Failed,
}

/// The last part of a path.
pub fn id_of(path: &str) -> &str {
    path.trim_end_matches('/').rsplit('/').next().unwrap_or(path)
}

impl Inventory {
    /// The item of a target.
    pub fn item(&self, target: &str) -> Option<&Item> {
        self.items.iter().find(|item| item.target == target)
    }

    /// Why the BMC is not at rest.
    pub fn unrest(&self) -> Option<String> {
        let open = self.tasks.iter().find(|task| task.is_open())?;
        Some(format!("its BMC has the task {} open ({})", open.path, open.said))
    }
}

impl Item {
    /// Whether one of the patterns fits the target, the id or the name.
    pub fn is_named_by(&self, patterns: &[String]) -> bool {
        [&self.target, &self.id, &self.name].iter().any(|text| is_matched(patterns, text))
    }

    /// The installed items among a BMC's resources, without those of its other `systems`.
    pub fn all(resources: &[(String, Value)], own: &str, systems: &[String]) -> Vec<Item> {
        let mut items = Vec::from_iter(resources.iter().filter_map(|(path, resource)| {
            let item = Item::of(path, resource)?;
            let links = || resource["RelatedItem"].as_array().into_iter().flatten();
            let owns = |system: &&String| {
                let below = |path: &str| format!("{}/", path.trim_end_matches('/'));
                let mut paths = links().filter_map(|link| link["@odata.id"].as_str());
                item.id.starts_with(&format!("{}.", id_of(system)))
                    || paths.any(|path| below(path).starts_with(&below(system)))
            };
            let owners = Vec::from_iter(systems.iter().filter(owns).map(|path| id_of(path)));
            let is_shared = systems.len() > 1 && owners.len() != 1;
            (owners.is_empty() || owners.contains(&id_of(own)))
                .then_some(Item { is_shared, ..item })
        }));
        // Dell lists what runs twice, as "Current" and as "Installed".
        items.sort_by_key(|item| (item.target.clone(), item.id.starts_with("Current-")));
        items
            .dedup_by(|twin, first| twin.target == first.target && twin.id.starts_with("Current-"));
        for alike in items.chunk_by_mut(|a, b| a.target == b.target).filter(|all| all.len() > 1) {
            alike.iter_mut().for_each(|item| item.target = format!("{} {}", item.target, item.id));
        }
        items
    }

    fn of(path: &str, resource: &Value) -> Option<Item> {
        let id = text(&resource["Id"]).unwrap_or_else(|| id_of(path).to_owned());
        let name = text(&resource["Name"]).unwrap_or_default();
        let telling =
            Some(name.clone()).filter(|name| !["", "Software Inventory"].contains(&&**name));
        let is_hash = id.len() >= 8 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        let target = match id.split_once('-') {
            Some(("Previous" | "Available", _)) => return None,
            Some(("Installed" | "Current", rest)) => {
                rest.split_once("__").map(|(_, place)| place.to_owned()).or(telling)
            }
            _ if is_hash => telling.or(text(&resource["Description"])),
            _ => telling.filter(|_| id.bytes().all(|byte| byte.is_ascii_digit())),
        };
        Some(Item {
            target: target.unwrap_or_else(|| id.clone()),
            id,
            name,
            path: path.to_owned(),
            software_id: text(&resource["SoftwareId"]),
            version: text(&resource["Version"]).unwrap_or_default(),
            is_fixed: resource["Updateable"] == false,
            is_shared: false,
        })
    }
}

impl Task {
    /// Reads a task, or a job of Dell's list; `None` if the resource is neither.
    pub fn of(path: &str, resource: &Value) -> Option<Task> {
        let state = text(&resource["TaskState"]).or(text(&resource["JobState"]))?;
        let last = resource["Messages"].as_array().and_then(|all| all.last()).unwrap_or(resource);
        let words = format!("{} {}", last["MessageId"], last["Message"]).to_lowercase();
        let has = |signs: &[&str]| signs.iter().any(|sign| words.contains(sign));
        // "Wait, and do not restart" has all the words of a wish for a restart.
        let awaits_restart = has(&["awaittoactivate", "awaittoupdate", "successfully scheduled"])
            || has(&["restart", "reboot", "reset"])
                && has(&["pending", "required", "awaiting", "waiting for", "next "])
                && !has(&[" not ", "no re", "n't"]);
        let phase = match state.as_str() {
            "Completed" if resource["TaskStatus"] != "Critical" => Phase::Done,
            "Completed" | "CompletedWithErrors" => Phase::Failed,
            "Exception" | "Killed" | "Cancelled" | "Failed" => Phase::Failed,
            _ if awaits_restart || state == "Scheduled" => Phase::Staged,
            _ => Phase::Running,
        };
        let message = text(&last["Message"]).or(text(&last["MessageId"]));
        let said =
            Vec::from_iter([text(&resource["Name"]), Some(state), message].into_iter().flatten());
        let percent = resource["PercentComplete"].as_u64().and_then(|n| n.try_into().ok());
        Some(Task { path: path.to_owned(), phase, said: said.join(": "), percent })
    }

    /// Whether a task writes firmware. Makers mark such tasks in their own words.
    pub fn is_update(resource: &Value) -> bool {
        let words = resource.to_string().to_lowercase();
        ["update", "firmware", "flash"].iter().any(|word| words.contains(word))
    }

    /// Whether the task may still write.
    pub fn is_open(&self) -> bool {
        matches!(self.phase, Phase::Running | Phase::Staged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_a_wish_for_a_restart_makes_an_open_task_staged() {
        for (state, status, message, phase) in [
            ("New", "OK", "", Phase::Running),
            ("Pending", "OK", "", Phase::Running),
            ("Running", "OK", "Write pending. Do not restart the server.", Phase::Running),
            ("Running", "OK", "No reboot required.", Phase::Running),
            ("Pending", "OK", "A restart is required.", Phase::Staged),
            ("Starting", "OK", "Task successfully scheduled.", Phase::Staged),
            ("Completed", "Warning", "Restart pending", Phase::Done),
            ("Completed", "Critical", "", Phase::Failed),
            ("Exception", "OK", "", Phase::Failed),
        ] {
            let task = json!({
                "TaskState": state,
                "TaskStatus": status,
                "Messages": [{"Message": message}],
            });
            assert_eq!(Task::of("/1", &task).unwrap().phase, phase, "{state} {message}");
        }
    }
}
