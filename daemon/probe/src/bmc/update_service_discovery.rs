//! A BMC's update service, its related resources, and the vendor profile that matches them.

use super::redfish::{ROOT, collection_member_paths, get_linked_resource};
use super::redfish_client::RedfishClient;
use serde_json::Value;
use tiebeam_devices::check::{Failure, sanitized_string};
use tiebeam_devices::firmware::bmc_inventory::resource_id;
use tiebeam_devices::firmware::vendor_profiles::{
    self, BmcVendorProfile, VendorDetectionResources,
};

/// A BMC's update service and related resources. `manager` and `enclosure` are null until they are
/// read.
pub struct RedfishUpdateServiceResources<'a> {
    pub root: Value,
    pub system: &'a Value,
    pub service: Value,
    pub manager: Value,
    enclosure: Value,
}

impl<'a> RedfishUpdateServiceResources<'a> {
    pub async fn fetch_from_bmc(
        client: &mut RedfishClient<'_>,
        system: &'a Value,
    ) -> Result<Self, Failure> {
        let root = client.get(ROOT).await?;
        let service = get_linked_resource(client, &root["UpdateService"]).await?;
        Ok(RedfishUpdateServiceResources {
            root,
            system,
            service,
            manager: Value::Null,
            enclosure: Value::Null,
        })
    }

    /// Reads the BMC's manager resource. Prefers a manager that can be restarted, because blades
    /// also list controllers that cannot.
    pub async fn read_manager(&mut self, client: &mut RedfishClient<'_>) -> Result<(), Failure> {
        let can_restart = |manager: &Value| manager["Actions"]["#Manager.Reset"].is_object();
        if self.manager.is_null() {
            self.manager =
                get_linked_resource(client, &self.system["Links"]["ManagedBy"][0]).await?;
        }
        if !can_restart(&self.manager) {
            for path in collection_member_paths(client, &self.root["Managers"]).await? {
                self.manager = client.get(&path).await?;
                if can_restart(&self.manager) {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Reads the chassis with the id `Enclosure`, and returns the paths of all chassis.
    pub async fn read_enclosure_and_list_chassis(
        &mut self,
        client: &mut RedfishClient<'_>,
    ) -> Result<Vec<String>, Failure> {
        let paths = collection_member_paths(client, &self.root["Chassis"]).await?;
        if let Some(path) = paths.iter().find(|path| resource_id(path) == "Enclosure") {
            self.enclosure = client.get(path).await?;
        }
        Ok(paths)
    }

    pub fn vendor_detection_resources(&self) -> VendorDetectionResources<'_> {
        let RedfishUpdateServiceResources { root, system, service, manager, enclosure } = self;
        VendorDetectionResources { root, system, service, manager, enclosure }
    }

    pub fn vendor_profile(&self) -> &'static dyn BmcVendorProfile {
        vendor_profiles::detect_profile(self.vendor_detection_resources())
    }

    /// The Redfish SimpleUpdate action, which makes the BMC download an image.
    pub fn simple_update_action(&self) -> &Value {
        &self.service["Actions"]["#UpdateService.SimpleUpdate"]
    }

    /// The target path of the SimpleUpdate action.
    pub fn simple_update_path(&self) -> Option<String> {
        sanitized_string(&self.simple_update_action()["target"])
    }
}
