//! The profile for HPE Cray EX controllers. They use plain Redfish. Their image metadata is written
//! for HPE's Firmware Action Service, which has its own names for maker and model.

use super::{VendorProfile, VendorProfileRedfishInputs};
use crate::check_result::sanitized_string;
use crate::device_config::MachineIdentity;
use crate::probe_protocol::BmcSystem;

struct Cray;

pub fn detect_cray_profile(
    resources: VendorProfileRedfishInputs<'_>,
) -> Option<&'static dyn VendorProfile> {
    let maker = resources.enclosure["Manufacturer"].as_str()?;
    (maker.starts_with("HPE") || maker.starts_with("Cray")).then_some(&Cray)
}

impl VendorProfile for Cray {
    fn name(&self) -> &'static str {
        "HPE Cray EX"
    }

    /// Adds an alias that identifies the machine as HPE's Firmware Action Service does: the maker
    /// is "cray", and the model is that of the enclosure.
    fn add_oem_system_details(
        &self,
        resources: VendorProfileRedfishInputs<'_>,
        system: &mut BmcSystem,
    ) {
        let model = sanitized_string(&resources.enclosure["Model"]);
        system.alias = Some(MachineIdentity {
            maker: Some("cray".to_owned()),
            model,
            ..MachineIdentity::default()
        });
    }
}
