//! Metrics of devices and firmware.

use crate::engine::gauges::Gauges;
use crate::engine::probed_device_states::{ProbedDeviceStates, is_in_maintenance};
use tiebeam_core::State;
use tiebeam_core::device_action_state::DAY_US;
use tiebeam_proto::Outcome;

const STATES: [&str; 5] = ["up", "partly", "off", "hung", "unknown"];
/// The device states that count as down. The state `partly` (partly up) does not count, because
/// such a device still responds. A device that has only a BMC never reaches a better state than
/// `partly`.
const DOWN_STATES: [&str; 3] = ["off", "hung", "unknown"];

/// The number of devices on which a user or a job has placed a hold, which is the field `held` in
/// the device's configuration.
pub(super) fn held_device_count(state: &State) -> usize {
    let entries = state.config.children(&["devices"]);
    entries.filter_map(|(_, entry)| entry.as_map()?.get("held")).count()
}

pub(super) fn add_device_gauges(state: &State, probed: &ProbedDeviceStates, gauges: &mut Gauges) {
    for word in STATES {
        let count = probed.values().filter(|own| own.state == word).count();
        gauges.set("devices", "Devices by state", &[("state", word)], count as u64);
    }
    for (device, own) in probed.iter().filter(|(_, own)| DOWN_STATES.contains(&&*own.state)) {
        if !own.was_in_maintenance && !is_in_maintenance(state, device) {
            let help = "Devices that are down, and that nobody holds or acts on";
            gauges.set("device_down", help, &[("device", device)], 1);
        }
    }
}

pub(super) fn add_firmware_gauges(state: &State, clock_us: u64, gauges: &mut Gauges) {
    for (device, actions) in &state.acts {
        let last = actions.iter().rfind(|action| action.aim.verb == "firmware");
        let recent = last.filter(|last| clock_us.saturating_sub(last.ended_us) < DAY_US);
        if recent.is_some_and(|last| !matches!(last.outcome, Outcome::Ok | Outcome::Cancelled)) {
            let help = "Devices whose last firmware write failed, within the last 24 hours";
            gauges.set("firmware_failed", help, &[("device", device)], 1);
        }
    }
}
