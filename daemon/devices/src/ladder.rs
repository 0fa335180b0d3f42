//! The escalation of a restart: its steps from gentle to hard, and those that a machine supports.

use crate::act::{DeviceRequest, Power};
use crate::entry::Device;
use crate::machine_status::MachineStatus;
use crate::pdu::PowerFeed;
use crate::registry::Registry;
use crate::rung::{Rung, TELL};
use std::collections::BTreeMap;

impl Rung {
    /// The step of this rung for a machine that was seen so.
    ///
    /// # Errors
    /// Why the rung is left out.
    pub fn step(
        &self,
        registry: &Registry,
        device: &Device,
        seen: &MachineStatus,
    ) -> Result<DeviceRequest, String> {
        let cycle = |feeds| DeviceRequest::Cycle { down_s: device.entry.down_s(), feeds };
        let program = |name: &str| match registry.task("ladder", name) {
            Ok(program) => Ok(DeviceRequest::Program { program, words: BTreeMap::new() }),
            Err(_) => Err(format!("there is no program {name} that acts")),
        };
        match self {
            Rung::Ssh => {
                seen.login.clone().map(|()| DeviceRequest::Ssh).map_err(|failure| failure.why)
            }
            Rung::Reset | Rung::Cycle => {
                match seen.power.as_deref().map_err(|failure| &failure.why)? {
                    _ if *self == Rung::Cycle => Ok(cycle(Vec::new())),
                    // There a reset would leave no trace.
                    "on" if !device.target.can_be_up() && !seen.answers() => Ok(cycle(Vec::new())),
                    "on" => Ok(DeviceRequest::Power(Power::Reset)),
                    power => Err(format!("the power is {power}")),
                }
            }
            Rung::Outlet => own_feeds(registry, device).map(cycle),
            Rung::Program(name) => program(name),
            Rung::Tell => program(TELL),
        }
    }

    /// The rung in a dry run.
    pub fn describe(&self, device: &Device) -> String {
        match (self, &device.target.bmc) {
            (Rung::Reset | Rung::Cycle, Some(bmc)) => format!("{self} by {}", bmc.kind.as_str()),
            (Rung::Outlet, _) => format!("outlets {}", device.entry.outlets.join(", ")),
            _ => self.to_string(),
        }
    }
}

fn own_feeds(registry: &Registry, device: &Device) -> Result<Vec<PowerFeed>, String> {
    let feeds = device.entry.outlets.iter().map(|name| registry.feed(name));
    let feeds: Vec<PowerFeed> = feeds.collect::<Result<_, _>>().map_err(|error| error.message)?;
    match feeds.iter().find(|feed| registry.is_shared(feed, &device.target.name)) {
        Some(shared) => Err(format!("another device hangs on {}", shared.name)),
        None if feeds.is_empty() => Err("the device has no outlets".to_owned()),
        None => Ok(feeds),
    }
}
