//! The deadline of an action. The master relies on it, because another action may start afterwards.

use rustix::time::{ClockId, clock_gettime};
use std::time::Duration;
use tiebeam_devices::cell::{CheckFailure, CheckFailureKind};

/// The variable that holds the end, in milliseconds of [`uptime`].
pub const VARIABLE: &str = "TIEBEAM_ACT_UNTIL_MS";

/// A clock that all processes of a machine share, and that also runs while the machine sleeps.
pub fn uptime() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or_default()
}

/// Refuses to send unless more than so many seconds are left. Asked right before each request.
pub(crate) fn check(needed_s: u64) -> Result<(), CheckFailure> {
    let Ok(end) = std::env::var(VARIABLE) else { return Ok(()) };
    match uptime() + Duration::from_secs(needed_s) < Duration::from_millis(end.parse().unwrap_or(0))
    {
        true => Ok(()),
        false => Err(CheckFailureKind::Late.because("the request's time is over")),
    }
}
