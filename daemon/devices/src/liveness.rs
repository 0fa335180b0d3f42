//! Derives a device's state from its checks. A device that does not respond is never reported as
//! off.

use crate::check::{CheckResult, FailureKind};
use serde::{Deserialize, Serialize};

/// A device's overall state, ordered from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Liveness {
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
pub fn derive_not_up_device_state(signs: &[CheckResult], power: &CheckResult) -> Option<Liveness> {
    let fault = |cell: &CheckResult| cell.as_ref().err().map(|failure| failure.fault);
    let any = |wanted: FailureKind| signs.iter().any(|sign| fault(sign) == Some(wanted));
    let answers = signs.iter().flatten().any(|value| !value.is_null());
    Some(match power.as_ref().ok().and_then(|word| word.as_str()) {
        Some("off") => Liveness::Off,
        _ if any(FailureKind::Late) => return None,
        _ if answers || any(FailureKind::Refused) || any(FailureKind::Changed) => Liveness::Partly,
        _ if fault(power) == Some(FailureKind::Late) => return None,
        Some("on") if any(FailureKind::Silent) => Liveness::Hung,
        _ => Liveness::Unknown,
    })
}

#[cfg(test)]
mod tests {
    use super::Liveness::{Hung, Off, Partly, Unknown};
    use super::*;

    #[test]
    fn a_state_needs_evidence() {
        let cell = |word: &str| match word {
            "silent" => Err(FailureKind::Silent.into_failure("")),
            "refused" => Err(FailureKind::Refused.into_failure("")),
            "failed" => Err(FailureKind::Failed.into_failure("")),
            "late" => Err(FailureKind::Late.into_failure("")),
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
