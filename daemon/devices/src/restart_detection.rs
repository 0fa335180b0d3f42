//! Detects a restart from polls alone: the machine was down, and then up again.

use crate::config::Device;
use crate::polled_machine_status::MachinePowerAndBootStatus;
use serde::{Deserialize, Serialize};

/// The number of consecutive unanswered polls after which the machine counts as down.
const SILENT_POLLS: u32 = 3;
/// The minimum time in seconds that the unanswered polls must span, because a switch or a busy
/// machine may drop a few packets.
const SILENT_S: u64 = 10;

/// The observed outcome of a restart. Jobs store this value in the log, so the variant names must
/// not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeviceRestartOutcome {
    /// The machine is up again.
    Up,
    /// The machine did not go down within `down_s`.
    NotDown,
    /// The machine did not come up within `up_s`.
    NotUp,
    /// The job cut the power, and the power is still off.
    Off,
}

/// Compares two outputs of a command for the boot id, whose lines are joined by ` | `. The last
/// line is the id, and an extra line may be a warning. If only other lines differ, they may be a
/// warning or a part of the id, so the result is `None`, as without an id.
pub fn is_same_boot(before: Option<&String>, now: Option<&String>) -> Option<bool> {
    let [before, now] = [before?, now?].map(|text| Vec::from_iter(text.split(" | ")));
    let has_all = |more: &[&str], fewer: &[&str]| fewer.iter().all(|line| more.contains(line));
    match has_all(&before, &now) || has_all(&now, &before) {
        false if before.last() == now.last() => None,
        is_same => Some(is_same),
    }
}

/// Tracks the polls after a restart request, to detect its outcome.
#[derive(Debug)]
pub struct DeviceRestartTracker<'a> {
    device: &'a Device,
    before: &'a MachinePowerAndBootStatus,
    /// Whether the request cut the power. If so, the machine cannot come up while the power is off.
    pub has_cut_power: bool,
    /// Whether the power may still be off. If so, a machine that does not respond must be powered
    /// on.
    pub may_be_off: bool,
    /// Seconds from the request until the machine was seen down.
    pub down_after_s: Option<u64>,
    /// The time at which the machine stopped responding, and the number of polls since.
    silence: Option<(u64, u32)>,
}

impl<'a> DeviceRestartTracker<'a> {
    /// Starts watching a device whose status before the request was `before`.
    pub fn new(
        device: &'a Device,
        before: &'a MachinePowerAndBootStatus,
    ) -> DeviceRestartTracker<'a> {
        DeviceRestartTracker {
            device,
            before,
            has_cut_power: false,
            may_be_off: false,
            down_after_s: None,
            silence: None,
        }
    }

    /// Processes a poll from `after_s` seconds after the request. Returns `None` if another poll is
    /// needed.
    pub fn process_poll(
        &mut self,
        status: &MachinePowerAndBootStatus,
        after_s: u64,
    ) -> Option<DeviceRestartOutcome> {
        let is_same_boot = is_same_boot(self.before.boot.as_ref(), status.boot.as_ref());
        let is_silent = self.track_unresponsive_polls(status, after_s);
        let is_reinstalled = status.host_key.is_some() && status.host_key != self.before.host_key;
        if is_silent
            || is_reinstalled
            || status.has_power_state("off")
            || is_same_boot == Some(false)
        {
            self.down_after_s.get_or_insert(after_s);
        }
        let was_alive = self.is_machine_alive(self.before);
        // If the boot id is unchanged, the machine did not restart, and unanswered polls only mean
        // that the network was down.
        let was_down = is_reinstalled
            || is_same_boot != Some(true) && (self.down_after_s.is_some() || !was_alive);
        let down_s = self.device.entry.shutdown_timeout_s();
        let up_s = self.device.entry.boot_timeout_s();
        // Treat a machine that no longer answers SSH as still restarting. If the restart were
        // reported as not begun, the job would escalate to a harder restart method and interrupt
        // it.
        let is_under_way = was_down || !self.is_machine_alive(status);
        let is_unreachable = status.power.is_err() && !status.is_responsive();
        match () {
            () if self.may_be_off && is_unreachable => Some(DeviceRestartOutcome::Off),
            () if self.has_cut_power && status.has_power_state("off") => {
                Some(DeviceRestartOutcome::Off)
            }
            () if was_down && self.is_machine_alive(status) && !status.has_power_state("off") => {
                Some(DeviceRestartOutcome::Up)
            }
            () if !is_under_way => (after_s >= down_s).then_some(DeviceRestartOutcome::NotDown),
            () => (after_s >= self.down_after_s.unwrap_or(0) + up_s)
                .then_some(DeviceRestartOutcome::NotUp),
        }
    }

    /// Whether a system that ran before the request no longer answers, as during its shutdown.
    pub fn has_stopped(&self, status: &MachinePowerAndBootStatus) -> bool {
        self.is_machine_alive(self.before) && !self.is_machine_alive(status)
    }

    /// Whether the machine is alive, by the strongest signal that the device supports.
    fn is_machine_alive(&self, status: &MachinePowerAndBootStatus) -> bool {
        match (self.device.target.has_liveness_check(), self.before.is_responsive()) {
            (true, _) => status.is_up(),
            (false, true) => status.is_responsive(),
            (false, false) => status.is_responsive() || status.has_power_state("on"),
        }
    }

    fn track_unresponsive_polls(
        &mut self,
        status: &MachinePowerAndBootStatus,
        after_s: u64,
    ) -> bool {
        if !self.before.is_responsive() || status.is_responsive() || status.state.is_none() {
            self.silence = None;
            return false;
        }
        let (since_s, polls) = self.silence.get_or_insert((after_s, 0));
        *polls += 1;
        *polls >= SILENT_POLLS && after_s >= *since_s + SILENT_S
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::FailureKind;
    use crate::config::{DeviceEntry, deserialize_fields};
    use serde_json::json;

    /// Parses a status from `state power boot key`, with `-` for an unknown value.
    fn parse_status(words: &str) -> MachinePowerAndBootStatus {
        let mut words = words.split(' ').map(|word| Some(word.to_owned()).filter(|w| w != "-"));
        let mut next = || words.next().flatten();
        let state = serde_json::from_value(json!(next())).unwrap();
        let power = next().ok_or(FailureKind::Silent.into_failure(""));
        MachinePowerAndBootStatus { state, power, login: Ok(()), boot: next(), host_key: next() }
    }

    /// The outcome for polls that are 5 s apart. The first poll precedes the request.
    fn outcome_of(checks: &[&str], polls: &str) -> Option<DeviceRestartOutcome> {
        let fields = json!({"checks": checks, "down_s": 15, "up_s": 25});
        let device = deserialize_fields::<DeviceEntry>(&fields).unwrap().into_device("n1").unwrap();
        let polls: Vec<MachinePowerAndBootStatus> = polls.split(", ").map(parse_status).collect();
        let mut watch = DeviceRestartTracker::new(&device, &polls[0]);
        polls[1..].iter().zip(1..).find_map(|(seen, nth)| watch.process_poll(seen, 5 * nth))
    }

    #[test]
    fn a_restart_is_down_and_up_again() {
        use DeviceRestartOutcome::{NotDown, NotUp, Up};
        for (polls, expected) in [
            ("up on a, up on b", Some(Up)),
            ("up on a, up on a, up on a", None),
            ("up on a, up on a, up on a, up on a", Some(NotDown)),
            ("up on a, hung on, hung on, hung on, up on a", Some(NotDown)),
            ("up on, hung on, hung on, hung on, up on", Some(Up)),
            ("up on, hung on, hung on, up on", Some(NotDown)),
            ("up on, -, -, -, up on", Some(NotDown)),
            ("up on, off off, up on", Some(Up)),
            ("up on, off off, partly on, partly on, partly on, partly on", None),
            ("hung on, up on b", Some(Up)),
            ("up on a, partly on - installer, partly on - new", None),
            ("up on a, partly on - installer, up on b new", Some(Up)),
            ("up on a old, up on a old", None),
            ("hung on, hung on, hung on, hung on, hung on, hung on", Some(NotUp)),
        ] {
            assert_eq!(outcome_of(&["port:22"], polls), expected, "{polls}");
        }
    }

    #[test]
    fn where_only_the_bmc_answers_the_power_must_have_been_off() {
        assert_eq!(
            outcome_of(&[], "hung on, hung on, hung on, hung on"),
            Some(DeviceRestartOutcome::NotDown)
        );
        assert_eq!(outcome_of(&[], "hung on, off off, unknown PoweringOn"), None);
        assert_eq!(outcome_of(&[], "hung on, off off, hung on"), Some(DeviceRestartOutcome::Up));
    }
}
