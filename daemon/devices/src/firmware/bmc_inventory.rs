//! A BMC's firmware inventory and tasks. Jobs store these types in the log, so they must stay
//! backward compatible.

use super::bmc_task::BmcTask;
use super::image::{FirmwareComponentKind, matches_any_pattern};
use super::vendor_profiles::BmcVendorProfile;
use crate::check::sanitized_string;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The result of one poll of a BMC's update service.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct BmcFirmwareInventory {
    /// The installed firmware components. Empty if the poll was watching a BMC task and that task
    /// was still running.
    pub items: Vec<FirmwareInventoryItem>,
    /// The newest tasks that are about firmware, the newest first.
    pub tasks: Vec<BmcTask>,
    /// The reason why the BMC cannot take an image from a node.
    pub obstacle: Option<String>,
    /// Whether images must be uploaded because the BMC cannot download them. Only a
    /// `FirmwarePollDepth::Full` poll sets this field.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub needs_upload: bool,
    /// A hardware fault that the BMC reports. Only a `FirmwarePollDepth::Full` poll sets this
    /// field.
    pub defect: Option<String>,
    /// The number of seconds by which the BMC's clock is ahead. Only a `FirmwarePollDepth::Full`
    /// poll sets it.
    pub clock_ahead_s: i64,
    /// A warning about a resource that could not be read, although the versions were read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// Whether the BMC restarts the machine by itself when an update is applied with `when: now`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub restarts_host_itself: bool,
    /// Component kinds that normally update without a restart, but that this BMC flashes only while
    /// the host restarts.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub schedules: Vec<FirmwareComponentKind>,
    /// Whether `firmware_queue_clear` works on this BMC.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub can_clear_queue: bool,
}

/// The set of Redfish resources that a poll reads. A BMC needs about a second for each resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FirmwarePollDepth {
    /// Reads the firmware inventory, tasks, power supplies and clock.
    Full,
    /// Reads the firmware inventory and tasks, including the task at this Redfish path.
    Watch(Option<String>),
}

/// A component in a BMC's firmware inventory.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct FirmwareInventoryItem {
    /// The component's stable name, which updates do not change.
    pub target: String,
    /// The `Id` of the component's Redfish resource, which may contain the version.
    pub id: String,
    /// The `Name` of the component's Redfish resource.
    pub name: String,
    pub path: String,
    /// The vendor's id of the firmware that is compatible with the component.
    pub software_id: Option<String>,
    /// Additional software ids, from the vendor's OEM extension.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub other_ids: Vec<String>,
    /// The vendor's device class. Components of different classes may share an id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub class: Option<String>,
    /// The PCI ids in hex: `VENDOR:DEVICE:SUBVENDOR:SUBDEVICE`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pci: Option<String>,
    /// Whether to drop the item as a duplicate if another item has the same target.
    #[serde(skip)]
    pub is_repeated: bool,
    /// The version as the device reports it.
    pub version: String,
    /// Whether the BMC says that it cannot update the item.
    pub is_fixed: bool,
    /// Whether the component is shared by all machines of a BMC that manages several.
    pub is_shared: bool,
}

/// The last segment of a Redfish path.
pub fn resource_id(path: &str) -> &str {
    path.trim_end_matches('/').rsplit('/').next().unwrap_or(path)
}

impl BmcFirmwareInventory {
    /// The firmware component whose stable name is `target`.
    pub fn find_item_by_target(&self, target: &str) -> Option<&FirmwareInventoryItem> {
        self.items.iter().find(|item| item.target == target)
    }

    /// The reason why the BMC is busy, if it is.
    pub fn busy_reason(&self) -> Option<String> {
        let open = self.tasks.iter().find(|task| task.is_unfinished())?;
        Some(format!("its BMC has the task {} open ({})", open.path, open.said))
    }

    /// Describes the task that blocks an update, with a hint on how to clear it.
    pub fn describe_blocking_task(&self) -> Option<String> {
        let hint =
            if self.can_clear_queue { "; firmware_queue_clear deletes a stuck one" } else { "" };
        self.busy_reason().map(|why| format!("{why}{hint}"))
    }
}

impl FirmwareInventoryItem {
    /// The software ids that images are matched against. The id 0 is omitted, because BMCs use it
    /// for components without an id.
    pub fn software_ids(&self) -> impl Iterator<Item = &String> {
        self.software_id.iter().chain(&self.other_ids).filter(|id| *id != "0")
    }

    /// Whether any pattern matches the item's target, id or name.
    pub fn matches_name_patterns(&self, patterns: &[String]) -> bool {
        [&self.target, &self.id, &self.name].iter().any(|text| matches_any_pattern(patterns, text))
    }

    /// Builds the firmware components of one Redfish system from a BMC's inventory resources. `own`
    /// is that system's path. Components that belong only to other `systems` are omitted.
    pub fn from_resources(
        profile: &dyn BmcVendorProfile,
        resources: &[(String, Value)],
        own: &str,
        systems: &[String],
    ) -> Vec<FirmwareInventoryItem> {
        let mut items = Vec::from_iter(resources.iter().filter_map(|(path, resource)| {
            let mut item = FirmwareInventoryItem::from_resource(path, resource);
            profile.add_oem_item_details(resource, &mut item);
            let links = || resource["RelatedItem"].as_array().into_iter().flatten();
            let owns = |system: &&String| {
                let below = |path: &str| format!("{}/", path.trim_end_matches('/'));
                let mut paths = links().filter_map(|link| link["@odata.id"].as_str());
                item.id.starts_with(&format!("{}.", resource_id(system)))
                    || paths.any(|path| below(path).starts_with(&below(system)))
            };
            let owners = Vec::from_iter(systems.iter().filter(owns).map(|path| resource_id(path)));
            let is_shared = systems.len() > 1 && owners.len() != 1;
            (owners.is_empty() || owners.contains(&resource_id(own)))
                .then_some(FirmwareInventoryItem { is_shared, ..item })
        }));
        items.sort_by_key(|item| (item.target.clone(), item.is_repeated));
        items.dedup_by(|twin, first| twin.target == first.target && twin.is_repeated);
        for alike in items.chunk_by_mut(|a, b| a.target == b.target).filter(|all| all.len() > 1) {
            alike.iter_mut().for_each(|item| item.target = format!("{} {}", item.target, item.id));
        }
        items
    }

    fn from_resource(path: &str, resource: &Value) -> FirmwareInventoryItem {
        let id = sanitized_string(&resource["Id"]).unwrap_or_else(|| resource_id(path).to_owned());
        let name = sanitized_string(&resource["Name"]).unwrap_or_default();
        let useful_name =
            Some(name.clone()).filter(|name| !["", "Software Inventory"].contains(&&**name));
        let is_hash = id.len() >= 8 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        let target = if is_hash {
            useful_name.or(sanitized_string(&resource["Description"]))
        } else {
            useful_name.filter(|_| id.bytes().all(|byte| byte.is_ascii_digit()))
        };
        FirmwareInventoryItem {
            target: target.unwrap_or_else(|| id.clone()),
            id,
            name,
            path: path.to_owned(),
            software_id: sanitized_string(&resource["SoftwareId"]),
            version: sanitized_string(&resource["Version"]).unwrap_or_default(),
            is_fixed: resource["Updateable"] == false,
            ..FirmwareInventoryItem::default()
        }
    }
}
