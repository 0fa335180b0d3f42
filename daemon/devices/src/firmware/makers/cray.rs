//! The controllers of HPE Cray EX. Their requests are plain Redfish; their images are described for
//! HPE's Firmware Action Service, which names them in its own way.

use super::{Profile, Resources};
use crate::cell::text;
use crate::entry::MachineIdentity;
use crate::probe_protocol::System;

struct Cray;

pub fn recognise(resources: Resources<'_>) -> Option<&'static dyn Profile> {
    let maker = resources.enclosure["Manufacturer"].as_str()?;
    (maker.starts_with("HPE") || maker.starts_with("Cray")).then_some(&Cray)
}

impl Profile for Cray {
    fn name(&self) -> &'static str {
        "HPE Cray EX"
    }

    /// The service calls the maker "cray", and takes the model from the enclosure.
    fn describe_system(&self, resources: Resources<'_>, system: &mut System) {
        let model = text(&resources.enclosure["Model"]);
        system.alias = Some(MachineIdentity {
            maker: Some("cray".to_owned()),
            model,
            ..MachineIdentity::default()
        });
    }
}
