//! The profile for HPE Cray EX controllers. They use plain Redfish. Their image metadata is written
//! for HPE's Firmware Action Service, which has its own names for maker and model.

use super::{BmcVendorProfile, VendorDetectionResources};
use crate::check::sanitized_string;
use crate::config::HardwareIdentity;
use crate::probe_protocol::BmcComputerSystem;

struct CrayVendorProfile;

pub fn detect_cray_profile(
    resources: VendorDetectionResources<'_>,
) -> Option<&'static dyn BmcVendorProfile> {
    let maker = resources.enclosure["Manufacturer"].as_str()?;
    (maker.starts_with("HPE") || maker.starts_with("Cray")).then_some(&CrayVendorProfile)
}

impl BmcVendorProfile for CrayVendorProfile {
    fn name(&self) -> &'static str {
        "HPE Cray EX"
    }

    /// Adds an alias that identifies the machine as HPE's Firmware Action Service does: the maker
    /// is "cray", and the model is that of the enclosure.
    fn add_oem_system_details(
        &self,
        resources: VendorDetectionResources<'_>,
        system: &mut BmcComputerSystem,
    ) {
        let model = sanitized_string(&resources.enclosure["Model"]);
        system.alias = Some(HardwareIdentity {
            maker: Some("cray".to_owned()),
            model,
            ..HardwareIdentity::default()
        });
    }
}
