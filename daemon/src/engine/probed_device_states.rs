//! The result of the master's periodic probe of all devices.

use std::collections::BTreeMap;
use tiebeam_core::State;
use tiebeam_core::device_action_state::device_action_lock;
use tiebeam_devices::hold::Hold;

/// The last probed state of each device, by device name.
pub type ProbedDeviceStates = BTreeMap<String, ProbedDeviceState>;

pub struct ProbedDeviceState {
    /// Such as `up` or `off`.
    pub state: String,
    /// Whether the device was in maintenance when it was probed. If so, the metric `device_down`
    /// omits the device. A device that was probed during a planned restart would otherwise be
    /// reported as down until the next probe, long after it is up again.
    pub was_in_maintenance: bool,
}

/// Whether the device has a hold (reservation), or a job has locked it for an action.
pub fn is_in_maintenance(state: &State, device: &str) -> bool {
    Hold::for_device(&state.config, device).is_some()
        || state.locks_held.conflicts_with_any(&[device_action_lock(device)])
}
