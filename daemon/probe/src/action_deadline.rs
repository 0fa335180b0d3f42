//! Enforces the deadline of a device action. No request may be sent after the deadline, because the
//! master may then start another action on the device.

use rustix::time::{ClockId, clock_gettime};
use std::time::Duration;
use tiebeam_devices::check::{Failure, FailureKind};

/// The environment variable that holds the deadline, in milliseconds since the machine booted.
pub const DEADLINE_VAR: &str = "TIEBEAM_ACT_UNTIL_MS";

/// A clock that all processes of a machine share, and that also runs while the machine sleeps.
pub fn time_since_boot() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or_default()
}

/// Fails unless more than `needed_s` seconds remain. Call it immediately before each request.
pub(crate) fn ensure_time_left(needed_s: u64) -> Result<(), Failure> {
    let Ok(end) = std::env::var(DEADLINE_VAR) else { return Ok(()) };
    match time_since_boot() + Duration::from_secs(needed_s)
        < Duration::from_millis(end.parse().unwrap_or(0))
    {
        true => Ok(()),
        false => Err(FailureKind::Late.into_failure("the request's time is over")),
    }
}
