//! Derives a device's state from its checks. A device that does not respond is never reported as
//! off.

use crate::check_result::{DeviceCheckFailureKind, DeviceCheckResult};
use serde::{Deserialize, Serialize};

/// A device's overall state, ordered from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DeviceLivenessState {
    /// The power is on, but the machine does not respond.
    Hung,
    /// The machine does not respond, and its power state is unknown.
    Unknown,
    /// The machine responds to some check, but the login fails.
    Partly,
    /// The BMC reports that the power is off.
    Off,
    /// The SSH login worked or, on a device without SSH, a port accepts connections.
    Up,
}

/// Derives the state of a device that is not up. `signs` are the results of the ping, port and SSH
/// checks. Returns `None` if the probe request timed out before the state could be determined.
pub fn derive_not_up_device_state(
    signs: &[DeviceCheckResult],
    power: &DeviceCheckResult,
) -> Option<DeviceLivenessState> {
    let fault = |cell: &DeviceCheckResult| cell.as_ref().err().map(|failure| failure.fault);
    let any = |wanted: DeviceCheckFailureKind| signs.iter().any(|sign| fault(sign) == Some(wanted));
    let answers = signs.iter().flatten().any(|value| !value.is_null());
    Some(match power.as_ref().ok().and_then(|word| word.as_str()) {
        Some("off") => DeviceLivenessState::Off,
        _ if any(DeviceCheckFailureKind::Late) => return None,
        _ if answers
            || any(DeviceCheckFailureKind::Refused)
            || any(DeviceCheckFailureKind::Changed) =>
        {
            DeviceLivenessState::Partly
        }
        _ if fault(power) == Some(DeviceCheckFailureKind::Late) => return None,
        Some("on") if any(DeviceCheckFailureKind::Silent) => DeviceLivenessState::Hung,
        _ => DeviceLivenessState::Unknown,
    })
}

#[cfg(test)]
mod tests {
    use super::DeviceLivenessState::{Hung, Off, Partly, Unknown};
    use super::*;

    #[test]
    fn a_state_needs_evidence() {
        let cell = |word: &str| match word {
            "silent" => Err(DeviceCheckFailureKind::Silent.into_failure("")),
            "refused" => Err(DeviceCheckFailureKind::Refused.into_failure("")),
            "failed" => Err(DeviceCheckFailureKind::Failed.into_failure("")),
            "late" => Err(DeviceCheckFailureKind::Late.into_failure("")),
            word => Ok(word.into()),
        };
        for (echo, ssh, power, state) in [
            ("silent", "silent", "on", Some(Hung)),
            ("silent", "silent", "off", Some(Off)),
            ("silent", "silent", "silent", Some(Unknown)),
            ("silent", "silent", "PoweringOff", Some(Unknown)),
            ("failed", "failed", "on", Some(Unknown)),
            ("ok", "silent", "on", Some(Partly)),
            ("silent", "refused", "on", Some(Partly)),
            ("ok", "late", "on", None),
            ("silent", "silent", "late", None),
        ] {
            assert_eq!(
                derive_not_up_device_state(&[cell(echo), cell(ssh)], &cell(power)),
                state,
                "{echo} {ssh} {power}"
            );
        }
    }
}
