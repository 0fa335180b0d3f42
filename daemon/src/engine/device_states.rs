//! The result of the master's periodic probe of all devices.

use std::collections::BTreeMap;
use tiebeam_core::State;
use tiebeam_core::device_action::device_action_lock;
use tiebeam_devices::device_hold::DeviceHold;

/// By the device's name.
pub type ProbedDeviceStates = BTreeMap<String, ProbedDeviceState>;

pub struct ProbedDeviceState {
    /// Such as `up` or `off`.
    pub state: String,
    /// A device that was probed in the middle of a restart may be up again long before the next
    /// probe.
    pub was_in_maintenance: bool,
}

/// Whether somebody holds the device, or a job acts on it.
pub fn is_in_maintenance(state: &State, device: &str) -> bool {
    DeviceHold::for_device(&state.config, device).is_some()
        || state.locks_held.conflicts_with_any(&[device_action_lock(device)])
}
