//! A BMC's firmware inventory and tasks. Jobs record these types, so they are a stored format.

use super::image::{Component, is_matched};
use super::makers::Profile;
use super::update_task::Task;
use crate::cell::text;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// One look at a BMC's update service.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Inventory {
    /// The installed firmware. A poll that finds its task running reads no items.
    pub items: Vec<Item>,
    /// The newest tasks that are about firmware, the newest first.
    pub tasks: Vec<Task>,
    /// The reason why the BMC cannot take an image from a node.
    pub obstacle: Option<String>,
    /// Whether the BMC takes uploads, and does not fetch; only in a [`Depth::Full`] look.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub needs_upload: bool,
    /// A hardware fault. Only a [`Depth::Full`] poll reads it.
    pub defect: Option<String>,
    /// By how many seconds the BMC's clock is ahead; only in a [`Depth::Full`] look.
    pub clock_ahead_s: i64,
    /// Names a resource that could not be read, although the versions could.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// Whether `when: now` makes the BMC restart the machine.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub restarts_host_itself: bool,
    /// Components that the BMC writes only during a restart, although their default is none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub schedules: Vec<Component>,
    /// Whether `firmware_queue_clear` works on this BMC.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub can_clear_queue: bool,
}

/// The extent of a poll. A BMC needs about a second for each resource.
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
    pub path: String,
    /// The maker's id of what fits there.
    pub software_id: Option<String>,
    /// Further ids of that kind, from the maker's extension.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub other_ids: Vec<String>,
    /// The maker's kind of part. Parts of several kinds may share an id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub class: Option<String>,
    /// The PCI ids in hex: `VENDOR:DEVICE:SUBVENDOR:SUBDEVICE`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pci: Option<String>,
    /// Whether the item only repeats another one of the same target, if there is such an item.
    #[serde(skip)]
    pub is_repeated: bool,
    /// As the device says it.
    pub version: String,
    /// Whether the BMC says that it cannot update the item.
    pub is_fixed: bool,
    /// Whether the item belongs to all systems of a BMC that has several.
    pub is_shared: bool,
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

    /// The reason why the BMC is busy, if it is.
    pub fn busy_reason(&self) -> Option<String> {
        let open = self.tasks.iter().find(|task| task.is_open())?;
        Some(format!("its BMC has the task {} open ({})", open.path, open.said))
    }

    /// The task that blocks an update, with the way out.
    pub fn blocking_task(&self) -> Option<String> {
        let way_out =
            if self.can_clear_queue { "; firmware_queue_clear deletes a stuck one" } else { "" };
        self.busy_reason().map(|why| format!("{why}{way_out}"))
    }
}

impl Item {
    /// The ids by which images name the item. BMCs give 0 to parts that have no id.
    pub fn ids(&self) -> impl Iterator<Item = &String> {
        self.software_id.iter().chain(&self.other_ids).filter(|id| *id != "0")
    }

    /// Whether one of the patterns fits the target, the id or the name.
    pub fn is_named_by(&self, patterns: &[String]) -> bool {
        [&self.target, &self.id, &self.name].iter().any(|text| is_matched(patterns, text))
    }

    /// The installed items among a BMC's resources, without those of its other `systems`.
    pub fn all(
        profile: &dyn Profile,
        resources: &[(String, Value)],
        own: &str,
        systems: &[String],
    ) -> Vec<Item> {
        let mut items = Vec::from_iter(resources.iter().filter_map(|(path, resource)| {
            let mut item = Item::of(path, resource);
            profile.describe_item(resource, &mut item);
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
        items.sort_by_key(|item| (item.target.clone(), item.is_repeated));
        items.dedup_by(|twin, first| twin.target == first.target && twin.is_repeated);
        for alike in items.chunk_by_mut(|a, b| a.target == b.target).filter(|all| all.len() > 1) {
            alike.iter_mut().for_each(|item| item.target = format!("{} {}", item.target, item.id));
        }
        items
    }

    fn of(path: &str, resource: &Value) -> Item {
        let id = text(&resource["Id"]).unwrap_or_else(|| id_of(path).to_owned());
        let name = text(&resource["Name"]).unwrap_or_default();
        let telling =
            Some(name.clone()).filter(|name| !["", "Software Inventory"].contains(&&**name));
        let is_hash = id.len() >= 8 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        let target = if is_hash {
            telling.or(text(&resource["Description"]))
        } else {
            telling.filter(|_| id.bytes().all(|byte| byte.is_ascii_digit()))
        };
        Item {
            target: target.unwrap_or_else(|| id.clone()),
            id,
            name,
            path: path.to_owned(),
            software_id: text(&resource["SoftwareId"]),
            version: text(&resource["Version"]).unwrap_or_default(),
            is_fixed: resource["Updateable"] == false,
            ..Item::default()
        }
    }
}
