//! A machine is back after a restart when each sign of life that it showed before has returned.
//! Jobs and holds store the signs, so their names must not change.

use crate::polled_machine_status::MachinePowerAndBootStatus;
use crate::probe_protocol::BmcComputerSystem;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The signs, in the order in which a starting machine shows them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Sign {
    Power,
    /// Some BMCs report a step of the self-test for ever. Their machines never show this sign.
    NoSelfTest,
    OsRunning,
    Ping,
    /// The ssh login works or, on a device without ssh, a port is open.
    Up,
    Vcenter,
}

impl Sign {
    /// Tells an operator that this sign is missing.
    pub const fn absence(self) -> &'static str {
        match self {
            Sign::Power => "its power is not on",
            Sign::NoSelfTest => "it is starting, or its BMC does not answer",
            Sign::OsRunning => "its BMC does not report OSRunning",
            Sign::Ping => "it does not answer ping",
            Sign::Up => "it is not up",
            Sign::Vcenter => "vCenter does not reach the host",
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signs(pub BTreeSet<Sign>);

impl Signs {
    /// The signs in one poll of a machine and its BMC. vCenter is asked separately.
    pub fn from_polls(
        status: Option<&MachinePowerAndBootStatus>,
        system: &BmcComputerSystem,
    ) -> Signs {
        let is_on = system.power.as_deref() == Some("on");
        let all = [
            (Sign::Power, is_on),
            (Sign::NoSelfTest, system.power.is_some() && system.starting.is_none()),
            (Sign::OsRunning, is_on && system.is_os_running),
            (Sign::Ping, status.is_some_and(MachinePowerAndBootStatus::is_responsive)),
            (Sign::Up, status.is_some_and(MachinePowerAndBootStatus::is_up)),
        ];
        Signs(all.into_iter().filter(|(_, is_shown)| *is_shown).map(|(sign, _)| sign).collect())
    }

    pub fn has(&self, sign: Sign) -> bool {
        self.0.contains(&sign)
    }

    /// The first of these signs that `now` lacks. A machine that is up has booted, even if its BMC
    /// is slow to say so.
    pub fn first_missing(&self, now: &Signs) -> Option<Sign> {
        let is_implied = |sign: Sign| sign < Sign::Up && now.has(Sign::Up);
        self.0.iter().copied().find(|sign| !now.has(*sign) && !is_implied(*sign))
    }

    /// Whether the machine or its BMC tells of a running operating system.
    pub fn shows_boot(&self) -> bool {
        [Sign::OsRunning, Sign::Ping, Sign::Up].into_iter().any(|sign| self.has(sign))
    }
}

#[cfg(test)]
mod tests {
    use super::Sign::{NoSelfTest, OsRunning, Ping, Power, Up, Vcenter};
    use super::*;

    #[test]
    fn only_the_signs_from_before_must_return() {
        let cases: [(&[Sign], &[Sign], _); 5] = [
            (&[Power, OsRunning, Ping], &[Power, Ping], Some(OsRunning)),
            (&[Power, NoSelfTest, Ping], &[Power, NoSelfTest], Some(Ping)),
            (&[Power], &[Power], None),
            (&[Power, OsRunning, Ping, Up], &[Ping, Up], None),
            (&[Up, Vcenter], &[Up], Some(Vcenter)),
        ];
        for (before, now, missing) in cases {
            let [before, now] = [before, now].map(|all| Signs(all.iter().copied().collect()));
            assert_eq!(before.first_missing(&now), missing, "{before:?} {now:?}");
        }
    }
}
