//! Profiles of makers: the places where a maker's BMC differs from plain Redfish.
//!
//! The probe and the jobs ask a [`VendorProfile`], and have no case for a maker themselves. A profile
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
use super::inventory::FirmwareItem;
use super::update_task::BmcTask;
use crate::check_result::sanitized_string;
use crate::probe_protocol::BmcSystem;
use serde_json::{Value, json};

/// The resources by which a BMC is recognised. One that was not read is null.
#[derive(Clone, Copy)]
pub struct RedfishResources<'a> {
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

impl RedfishResources<'_> {
    /// Whether the root or the update service has this maker's name, or its extension.
    fn is_made_by(&self, maker: &str) -> bool {
        let is_vendor = self.root["Vendor"].as_str().is_some_and(|v| v.eq_ignore_ascii_case(maker));
        is_vendor || self.has_extension(maker)
    }

    fn has_extension(&self, maker: &str) -> bool {
        [self.root, self.service, self.system].iter().any(|one| one["Oem"].get(maker).is_some())
    }

    fn has_manufacturer_prefix(&self, maker: &str) -> bool {
        self.system["Manufacturer"].as_str().is_some_and(|own| own.starts_with(maker))
    }

    /// The path of the BMC's own resource.
    fn manager_path(&self) -> Option<String> {
        sanitized_string(&self.system["Links"]["ManagedBy"][0]["@odata.id"])
            .or(sanitized_string(&self.manager["@odata.id"]))
    }
}

/// A request that gives a BMC an image.
#[derive(Clone, Copy)]
pub struct ImageTransfer<'a> {
    /// The BMC.
    pub resources: RedfishResources<'a>,
    /// The path of the item that the image is for.
    pub item_path: &'a str,
    /// That item.
    pub item: &'a Value,
    /// The values that `SimpleUpdate` lists for `Targets`.
    pub allowed_targets: &'a [String],
    /// Whether the file comes with the request.
    pub is_upload: bool,
}

impl ImageTransfer<'_> {
    fn related_item(&self) -> Option<String> {
        sanitized_string(&self.item["RelatedItem"][0]["@odata.id"])
    }
}

/// One maker's ways. Each default is what Redfish itself says.
pub trait VendorProfile: Sync {
    /// The name that the manual uses.
    fn name(&self) -> &'static str;

    /// Adds what the maker's extensions say of the machine.
    fn describe_system(&self, _resources: RedfishResources<'_>, _system: &mut BmcSystem) {}

    /// The step of the self-test that the machine is in, if the maker has its own field for that.
    fn self_test_step(&self, _system: &Value) -> Option<String> {
        None
    }

    /// Whether an item is worth a request, by its id and those of all items.
    fn should_read_item(&self, _id: &str, _all: &[&str]) -> bool {
        true
    }

    /// Adds what the maker's extensions say of an item.
    fn describe_item(&self, _resource: &Value, _item: &mut FirmwareItem) {}

    /// The items that are listed although they do not run, by their paths.
    fn inactive_items(&self, _manager: &Value, _items: &[(String, Value)]) -> Vec<String> {
        Vec::new()
    }

    /// The reason for which the BMC takes no image, if the standard fields do not show that.
    fn update_obstacle(&self, _protocols: &[String]) -> Option<&'static str> {
        None
    }

    /// The parameters that say what an image is for.
    ///
    /// # Errors
    /// The BMC cannot be told to write this item.
    fn target_parameters(&self, transfer: ImageTransfer<'_>) -> Result<Value, String> {
        let is_known = |path: &String| path.contains("/Managers/") || path.ends_with("/Bios");
        let related = transfer.related_item().filter(|path| transfer.is_upload && is_known(path));
        Ok(json!({"Targets": [related.as_deref().unwrap_or(transfer.item_path)]}))
    }

    /// Whether the apply time `Immediate` makes the BMC restart the machine.
    fn restarts_host_itself(&self) -> bool {
        false
    }

    /// Components that the BMC writes only during a restart, although their default is none.
    fn staged_components(&self) -> &'static [Component] {
        &[]
    }

    /// Reads a task or a job.
    fn parse_task(&self, path: &str, resource: &Value) -> Option<BmcTask> {
        BmcTask::from_resource(path, resource)
    }

    /// The update that the update service itself shows.
    fn service_task(&self, _service: &Value) -> Option<BmcTask> {
        None
    }

    /// The collections in which a job outlives its task, under the same id.
    fn job_collections(&self, _resources: RedfishResources<'_>) -> Vec<String> {
        Vec::new()
    }

    /// The path and the body of the action that deletes all jobs.
    fn clear_queue_request(
        &self,
        _resources: RedfishResources<'_>,
        _force: bool,
    ) -> Option<(String, Value)> {
        None
    }
}

/// An iDRAC or an OpenBMC under another brand is not recognised, so this reads their items, too.
struct PlainRedfish;

impl VendorProfile for PlainRedfish {
    fn name(&self) -> &'static str {
        "Redfish"
    }

    fn should_read_item(&self, id: &str, all: &[&str]) -> bool {
        dell::IDRAC_9.should_read_item(id, all)
    }

    fn describe_item(&self, resource: &Value, item: &mut FirmwareItem) {
        dell::IDRAC_9.describe_item(resource, item);
    }

    fn inactive_items(&self, manager: &Value, items: &[(String, Value)]) -> Vec<String> {
        openbmc::PROFILE.inactive_items(manager, items)
    }
}

/// The profile of a BMC.
pub fn detect_profile(resources: RedfishResources<'_>) -> &'static dyn VendorProfile {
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
