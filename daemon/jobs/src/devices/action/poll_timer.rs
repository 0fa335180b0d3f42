//! A timer for the loops that poll a BMC or vCenter. Timeouts are given in seconds,
//! or as a multiple of the device's configured poll interval.

use super::action_context::DeviceActionContext;
use crate::JobError;

/// Number of polls after which a wait that makes no progress is abandoned.
pub const STALL_POLLS: u32 = 30;

/// An in-memory timer for polling loops. After a failover the new master restarts the timer, which
/// only lengthens the wait. Hard deadlines are persisted separately.
#[derive(Clone, Copy)]
pub struct PollTimer<'a> {
    machine: &'a DeviceActionContext<'a>,
    since_us: u64,
}

impl<'a> PollTimer<'a> {
    /// Starts the timer.
    pub fn new(machine: &'a DeviceActionContext<'a>) -> PollTimer<'a> {
        PollTimer { machine, since_us: machine.run.clock().cluster_time_us() }
    }

    fn elapsed_ms(self) -> u64 {
        self.machine.run.clock().cluster_time_us().saturating_sub(self.since_us) / 1000
    }

    /// Whether `polls` poll intervals have passed.
    pub fn has_elapsed_poll_intervals(self, polls: u32) -> bool {
        self.elapsed_ms() >= u64::from(polls) * self.machine.device.entry.poll_interval_ms()
    }

    /// Whether `seconds` have passed.
    pub fn has_elapsed_seconds(self, seconds: impl Into<u64>) -> bool {
        self.elapsed_ms() >= seconds.into() * 1000
    }

    /// Reports progress and sleeps. The sleep grows with the elapsed time, up to one poll interval.
    pub async fn report_progress_and_sleep(self, percent: u8, text: &str) -> Result<(), JobError> {
        let environment = self.machine.run.environment();
        let interval_ms = self.machine.device.entry.poll_interval_ms();
        environment.report_progress(percent, text);
        environment.clock().sleep((self.elapsed_ms() / 10).max(2000).min(interval_ms)).await;
        self.machine.ensure_not_stopped()
    }
}
