//! Vendor profiles, which describe where a vendor's BMC deviates from standard Redfish.
//!
//! The probe and the jobs contain no vendor-specific code, and call a [`BmcVendorProfile`] instead.
//! A profile only reads resources that the probe has fetched. Each file lists the sources that it
//! is based on.

mod ami;
mod cray;
mod dell;
mod hpe;
mod lenovo;
mod openbmc;
mod supermicro;
#[cfg(test)]
mod tests;

use super::bmc_inventory::FirmwareInventoryItem;
use super::bmc_task::BmcTask;
use super::image::FirmwareComponentKind;
use crate::check::sanitized_string;
use crate::probe_protocol::BmcComputerSystem;
use serde_json::{Value, json};

/// The Redfish resources from which a BMC's vendor is detected. A resource that was not read is
/// null.
#[derive(Clone, Copy)]
pub struct VendorDetectionResources<'a> {
    /// The service root.
    pub root: &'a Value,
    /// The Redfish `ComputerSystem` resource of this device.
    pub system: &'a Value,
    /// The update service.
    pub service: &'a Value,
    /// The BMC's own resource.
    pub manager: &'a Value,
    /// The chassis with the id `Enclosure`.
    pub enclosure: &'a Value,
}

impl VendorDetectionResources<'_> {
    /// Whether the service root names this vendor, or a resource has the vendor's OEM extension.
    fn is_made_by(&self, maker: &str) -> bool {
        let is_vendor = self.root["Vendor"].as_str().is_some_and(|v| v.eq_ignore_ascii_case(maker));
        is_vendor || self.has_oem_extension(maker)
    }

    fn has_oem_extension(&self, maker: &str) -> bool {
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

/// The inputs for building the request that transfers an image to a BMC.
#[derive(Clone, Copy)]
pub struct FirmwareTransferInputs<'a> {
    /// The BMC's resources.
    pub resources: VendorDetectionResources<'a>,
    /// The Redfish path of the firmware component that the image updates.
    pub item_path: &'a str,
    /// The Redfish resource of the firmware component that the image updates.
    pub item: &'a Value,
    /// The values that `SimpleUpdate` lists for `Targets`.
    pub allowed_targets: &'a [String],
    /// Whether the file is uploaded in the request, rather than fetched by the BMC.
    pub is_upload: bool,
}

impl FirmwareTransferInputs<'_> {
    fn related_item_path(&self) -> Option<String> {
        sanitized_string(&self.item["RelatedItem"][0]["@odata.id"])
    }
}

/// The vendor-specific behavior of a BMC. The default methods implement standard Redfish.
pub trait BmcVendorProfile: Sync {
    /// The vendor profile's name, as used in the documentation.
    fn name(&self) -> &'static str;

    /// Adds the details from the vendor's OEM extensions to `system`.
    fn add_oem_system_details(
        &self,
        _resources: VendorDetectionResources<'_>,
        _system: &mut BmcComputerSystem,
    ) {
    }

    /// The machine's current POST step, if the vendor reports it in an OEM field.
    fn current_bios_post_step(&self, _system: &Value) -> Option<String> {
        None
    }

    /// Whether the inventory item `id` should be fetched, given the ids of all items.
    fn should_fetch_inventory_item(&self, _id: &str, _all: &[&str]) -> bool {
        true
    }

    /// Adds the details from the vendor's OEM extensions to `item`.
    fn add_oem_item_details(&self, _resource: &Value, _item: &mut FirmwareInventoryItem) {}

    /// The paths of inventory items that are listed but not running.
    fn inactive_item_paths(&self, _manager: &Value, _items: &[(String, Value)]) -> Vec<String> {
        Vec::new()
    }

    /// The reason why the BMC cannot accept an image, if the standard fields do not show it.
    fn reason_update_unsupported(&self, _protocols: &[String]) -> Option<&'static str> {
        None
    }

    /// The parameters of the update request that select its target.
    ///
    /// # Errors
    /// The item cannot be specified as a target on this BMC.
    fn build_update_target_parameters(
        &self,
        transfer: FirmwareTransferInputs<'_>,
    ) -> Result<Value, String> {
        let is_known = |path: &String| path.contains("/Managers/") || path.ends_with("/Bios");
        let related =
            transfer.related_item_path().filter(|path| transfer.is_upload && is_known(path));
        Ok(json!({"Targets": [related.as_deref().unwrap_or(transfer.item_path)]}))
    }

    /// Whether the apply time `Immediate` makes the BMC restart the machine.
    fn restarts_host_itself(&self) -> bool {
        false
    }

    /// The kinds of components that normally need no restart, but that this vendor's BMC flashes
    /// only during a host restart.
    fn components_flashed_on_reboot(&self) -> &'static [FirmwareComponentKind] {
        &[]
    }

    /// Parses a Redfish task or job.
    fn parse_task(&self, path: &str, resource: &Value) -> Option<BmcTask> {
        BmcTask::from_resource(path, resource)
    }

    /// The update status that the update service itself reports, as a task.
    fn parse_update_service_status(&self, _service: &Value) -> Option<BmcTask> {
        None
    }

    /// The paths of the Redfish job collections to search once a task has disappeared. These
    /// collections still list the matching BMC job under the task's id.
    fn job_collection_paths(&self, _resources: VendorDetectionResources<'_>) -> Vec<String> {
        Vec::new()
    }

    /// The path and body of the Redfish action that deletes all jobs in the BMC's queue.
    fn build_clear_job_queue_request(
        &self,
        _resources: VendorDetectionResources<'_>,
        _force: bool,
    ) -> Option<(String, Value)> {
        None
    }
}

/// The profile for a BMC whose vendor is not recognised. It also understands the inventory formats
/// of iDRAC and OpenBMC, because vendor detection misses such BMCs when they are sold under another
/// brand.
struct GenericRedfishProfile;

impl BmcVendorProfile for GenericRedfishProfile {
    fn name(&self) -> &'static str {
        "Redfish"
    }

    fn should_fetch_inventory_item(&self, id: &str, all: &[&str]) -> bool {
        dell::IDRAC_9.should_fetch_inventory_item(id, all)
    }

    fn add_oem_item_details(&self, resource: &Value, item: &mut FirmwareInventoryItem) {
        dell::IDRAC_9.add_oem_item_details(resource, item);
    }

    fn inactive_item_paths(&self, manager: &Value, items: &[(String, Value)]) -> Vec<String> {
        openbmc::PROFILE.inactive_item_paths(manager, items)
    }
}

/// Detects a BMC's vendor and returns its profile.
pub fn detect_profile(resources: VendorDetectionResources<'_>) -> &'static dyn BmcVendorProfile {
    // Several server vendors ship AMI's BMC firmware under their own name. Test for AMI first, so
    // that those BMCs get the AMI profile rather than the vendor's.
    let tests = [
        dell::detect_idrac_profile,
        hpe::detect_ilo_profile,
        ami::detect_ami_profile,
        lenovo::detect_xcc_profile,
        supermicro::detect_supermicro_profile,
        cray::detect_cray_profile,
        openbmc::detect_openbmc_profile,
    ];
    tests.iter().find_map(|test| test(resources)).unwrap_or(&GenericRedfishProfile)
}
