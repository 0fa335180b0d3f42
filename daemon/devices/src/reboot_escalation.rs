//! Restart escalation: maps each step, from gentle to hard, to a request that the machine supports.

use crate::config::Device;
use crate::pdu::ResolvedPduOutlet;
use crate::polled_machine_status::MachinePowerAndBootStatus;
use crate::probe_action_request::{BmcPowerAction, DeviceActionRequest};
use crate::reboot_escalation_step::{NOTIFY_PROGRAM, RebootEscalationStep};
use crate::registry::DeviceRegistry;

impl RebootEscalationStep {
    /// Builds the device request for this restart method, given the machine's status.
    ///
    /// # Errors
    /// Returns the reason why this restart method is skipped.
    pub fn to_device_request(
        &self,
        registry: &DeviceRegistry,
        device: &Device,
        status: &MachinePowerAndBootStatus,
    ) -> Result<DeviceActionRequest, String> {
        let cycle = |feeds| DeviceActionRequest::Cycle {
            down_s: device.entry.shutdown_timeout_s(),
            feeds,
            gentle: *self == RebootEscalationStep::Shutdown,
        };
        let program = |name: &str| match registry.find_device_action_program("ladder", name) {
            Ok(_) => registry.program_step("ladder", name).map_err(|error| error.message),
            Err(_) => Err(format!("there is no program {name} that runs as an action")),
        };
        match self {
            RebootEscalationStep::Ssh => status
                .login
                .clone()
                .map(|()| DeviceActionRequest::Ssh)
                .map_err(|failure| failure.why),
            RebootEscalationStep::Shutdown
            | RebootEscalationStep::Reset
            | RebootEscalationStep::Cycle => {
                match status.power.as_deref().map_err(|failure| &failure.why)? {
                    _ if *self == RebootEscalationStep::Cycle => Ok(cycle(Vec::new())),
                    "on" if *self == RebootEscalationStep::Shutdown => Ok(cycle(Vec::new())),
                    // Use a power cycle instead of a reset. The machine does not respond and has no
                    // SSH or port check, so nothing would show whether a reset took effect. A power
                    // cycle can be confirmed from the power state that the BMC reports.
                    "on" if !device.target.has_liveness_check() && !status.is_responsive() => {
                        Ok(cycle(Vec::new()))
                    }
                    "on" => Ok(DeviceActionRequest::Power(BmcPowerAction::Reset)),
                    power => Err(format!("the power is {power}")),
                }
            }
            RebootEscalationStep::Outlet => {
                resolve_outlets_unless_shared(registry, device).map(cycle)
            }
            RebootEscalationStep::Program(name) => program(name),
            RebootEscalationStep::Tell => program(NOTIFY_PROGRAM),
        }
    }

    /// Describes the step for a dry run.
    pub fn describe_for_dry_run(&self, device: &Device) -> String {
        match (self, &device.target.bmc) {
            (
                RebootEscalationStep::Shutdown
                | RebootEscalationStep::Reset
                | RebootEscalationStep::Cycle,
                Some(bmc),
            ) => {
                format!("{self} by {}", bmc.kind.as_str())
            }
            (RebootEscalationStep::Outlet, _) => {
                format!("outlets {}", device.entry.outlets.join(", "))
            }
            _ => self.to_string(),
        }
    }
}

fn resolve_outlets_unless_shared(
    registry: &DeviceRegistry,
    device: &Device,
) -> Result<Vec<ResolvedPduOutlet>, String> {
    let feeds = device.entry.outlets.iter().map(|name| registry.resolve_outlet(name));
    let feeds: Vec<ResolvedPduOutlet> =
        feeds.collect::<Result<_, _>>().map_err(|error| error.message)?;
    match feeds.iter().find(|feed| registry.is_outlet_shared(feed, &device.target.name)) {
        Some(shared) => Err(format!("another device hangs on {}", shared.name)),
        None if feeds.is_empty() => Err("the device has no outlets".to_owned()),
        None => Ok(feeds),
    }
}
