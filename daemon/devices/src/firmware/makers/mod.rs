//! Profiles of makers: the places where a maker's BMC differs from plain Redfish.
//!
//! The probe and the jobs ask a [`Profile`], and have no case for a maker themselves. A profile
//! only reads resources that the probe has fetched. Each file names the sources that it follows.

mod ami;
mod cray;
mod dell;
mod hpe;
mod lenovo;
mod openbmc;
mod supermicro;
#[cfg(test)]
mod tests;

use super::image::Component;
use super::inventory::Item;
use super::update_task::Task;
use crate::cell::text;
use crate::probe_protocol::System;
use serde_json::{Value, json};

/// The resources by which a BMC is recognised. One that was not read is null.
#[derive(Clone, Copy)]
pub struct Resources<'a> {
    /// The service root.
    pub root: &'a Value,
    /// The device's own system.
    pub system: &'a Value,
    /// The update service.
    pub service: &'a Value,
    /// The BMC's own resource.
    pub manager: &'a Value,
    /// The chassis with the id `Enclosure`.
    pub enclosure: &'a Value,
}

impl Resources<'_> {
    /// Whether the root or the update service has this maker's name, or its extension.
    fn is_made_by(&self, maker: &str) -> bool {
        let is_vendor = self.root["Vendor"].as_str().is_some_and(|v| v.eq_ignore_ascii_case(maker));
        is_vendor || self.has_extension(maker)
    }

    fn has_extension(&self, maker: &str) -> bool {
        [self.root, self.service, self.system].iter().any(|one| one["Oem"].get(maker).is_some())
    }

    fn manufacturer_begins(&self, maker: &str) -> bool {
        self.system["Manufacturer"].as_str().is_some_and(|own| own.starts_with(maker))
    }

    /// The path of the BMC's own resource.
    fn manager_path(&self) -> Option<String> {
        text(&self.system["Links"]["ManagedBy"][0]["@odata.id"])
            .or(text(&self.manager["@odata.id"]))
    }
}

/// A request that gives a BMC an image.
#[derive(Clone, Copy)]
pub struct Transfer<'a> {
    /// The BMC.
    pub resources: Resources<'a>,
    /// The path of the item that the image is for.
    pub item_path: &'a str,
    /// That item.
    pub item: &'a Value,
    /// The values that `SimpleUpdate` lists for `Targets`.
    pub allowed_targets: &'a [String],
    /// Whether the file comes with the request.
    pub is_upload: bool,
}

impl Transfer<'_> {
    fn related_item(&self) -> Option<String> {
        text(&self.item["RelatedItem"][0]["@odata.id"])
    }
}

/// One maker's ways. Each default is what Redfish itself says.
pub trait Profile: Sync {
    /// The name that the manual uses.
    fn name(&self) -> &'static str;

    /// Adds what the maker's extensions say of the machine.
    fn describe_system(&self, _resources: Resources<'_>, _system: &mut System) {}

    /// The step of the self-test that the machine is in, if the maker has its own field for that.
    fn self_test_step(&self, _system: &Value) -> Option<String> {
        None
    }

    /// Whether an item is worth a request, by its id and those of all items.
    fn is_worth_reading(&self, _id: &str, _all: &[&str]) -> bool {
        true
    }

    /// Adds what the maker's extensions say of an item.
    fn describe_item(&self, _resource: &Value, _item: &mut Item) {}

    /// The items that are listed although they do not run, by their paths.
    fn spare_items(&self, _manager: &Value, _items: &[(String, Value)]) -> Vec<String> {
        Vec::new()
    }

    /// The reason for which the BMC takes no image, if the standard fields do not show that.
    fn obstacle(&self, _protocols: &[String]) -> Option<&'static str> {
        None
    }

    /// The parameters that say what an image is for.
    ///
    /// # Errors
    /// The BMC cannot be told to write this item.
    fn target_parameters(&self, transfer: Transfer<'_>) -> Result<Value, String> {
        let is_known = |path: &String| path.contains("/Managers/") || path.ends_with("/Bios");
        let related = transfer.related_item().filter(|path| transfer.is_upload && is_known(path));
        Ok(json!({"Targets": [related.as_deref().unwrap_or(transfer.item_path)]}))
    }

    /// Whether the apply time `Immediate` makes the BMC restart the machine.
    fn restarts_host_itself(&self) -> bool {
        false
    }

    /// Components that the BMC writes only during a restart, although their default is none.
    fn schedules(&self) -> &'static [Component] {
        &[]
    }

    /// Reads a task or a job.
    fn task(&self, path: &str, resource: &Value) -> Option<Task> {
        Task::of(path, resource)
    }

    /// The update that the update service itself shows.
    fn service_task(&self, _service: &Value) -> Option<Task> {
        None
    }

    /// The collections in which a job outlives its task, under the same id.
    fn job_lists(&self, _resources: Resources<'_>) -> Vec<String> {
        Vec::new()
    }

    /// The path and the body of the action that deletes all jobs.
    fn clear_queue(&self, _resources: Resources<'_>, _force: bool) -> Option<(String, Value)> {
        None
    }
}

/// An iDRAC or an OpenBMC under another brand is not recognised, so this reads their items, too.
struct PlainRedfish;

impl Profile for PlainRedfish {
    fn name(&self) -> &'static str {
        "Redfish"
    }

    fn is_worth_reading(&self, id: &str, all: &[&str]) -> bool {
        dell::IDRAC_9.is_worth_reading(id, all)
    }

    fn describe_item(&self, resource: &Value, item: &mut Item) {
        dell::IDRAC_9.describe_item(resource, item);
    }

    fn spare_items(&self, manager: &Value, items: &[(String, Value)]) -> Vec<String> {
        openbmc::PROFILE.spare_items(manager, items)
    }
}

/// The profile of a BMC.
pub fn recognise(resources: Resources<'_>) -> &'static dyn Profile {
    // AMI's firmware also runs under other makers' names, so it comes before those.
    let tests = [
        dell::recognise,
        hpe::recognise,
        ami::recognise,
        lenovo::recognise,
        supermicro::recognise,
        cray::recognise,
        openbmc::recognise,
    ];
    tests.iter().find_map(|test| test(resources)).unwrap_or(&PlainRedfish)
}
