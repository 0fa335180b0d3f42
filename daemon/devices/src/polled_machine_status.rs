//! A machine's status from one poll. Jobs store the status in the log, so the fields must stay
//! backward compatible.

use crate::check::kind::CheckKind;
use crate::check::{Failure, FailureKind};
use crate::liveness::Liveness;
use crate::probe_protocol::DeviceCheckReport;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The device checks from which a machine's status is derived.
pub const CHECKS: [CheckKind; 4] =
    [CheckKind::State, CheckKind::Power, CheckKind::Ssh, CheckKind::Boot];

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MachinePowerAndBootStatus {
    /// The device's state; `None` if no node could poll it.
    pub state: Option<Liveness>,
    /// The power state that the BMC reports.
    pub power: Result<String, Failure>,
    /// Whether ssh worked.
    pub login: Result<(), Failure>,
    /// The boot id.
    pub boot: Option<String>,
    /// The ssh host key that the machine shows, if it is not the pinned one. Only a network boot
    /// asks for it. `state` and `boot` then come from a login with this key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_key: Option<String>,
}

impl MachinePowerAndBootStatus {
    /// Builds the status from a report's results for [`CHECKS`].
    pub fn from_report(report: &DeviceCheckReport) -> MachinePowerAndBootStatus {
        let text = |check: CheckKind, part: &str| match report.cells.get(&check) {
            Some(Ok(Value::String(text))) if !text.is_empty() => Ok(text.clone()),
            Some(Err(failure)) => Err(failure.clone()),
            _ => Err(FailureKind::Skipped.into_failure(format!("the device has no {part}"))),
        };
        // If the poll timed out, the check `State` has failed and `report.state` holds only the
        // last known state. Discard that stale state.
        let is_fresh = !matches!(report.cells.get(&CheckKind::State), Some(Err(_)));
        MachinePowerAndBootStatus {
            state: report.state.filter(|_| is_fresh),
            power: text(CheckKind::Power, "BMC"),
            login: text(CheckKind::Ssh, "ssh").map(drop),
            boot: text(CheckKind::Boot, "ssh").ok(),
            host_key: None,
        }
    }

    /// Whether the state is up.
    pub fn is_up(&self) -> bool {
        self.state == Some(Liveness::Up)
    }

    /// Whether the machine itself responds to any check, as opposed to its BMC.
    pub fn is_responsive(&self) -> bool {
        matches!(self.state, Some(Liveness::Up | Liveness::Partly))
    }

    /// Whether the BMC reports this power state.
    pub fn has_power_state(&self, word: &str) -> bool {
        self.power.as_deref() == Ok(word)
    }

    /// Whether sshd runs with a host key other than the pinned one.
    pub fn has_new_host_key(&self) -> bool {
        self.login.as_ref().is_err_and(|failure| failure.fault == FailureKind::Changed)
    }

    /// Whether sshd runs but the login or host key is rejected. A restart cannot fix that.
    pub fn is_ssh_login_or_key_rejected(&self) -> bool {
        self.login.as_ref().is_err_and(|failure| match failure.fault {
            FailureKind::Refused => !failure.is_closed(),
            fault => fault == FailureKind::Changed,
        })
    }
}
