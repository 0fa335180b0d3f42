//! Estimates the cluster's wall clock, for the timestamps in request ids.
//!
//! A `request_id` is a UUIDv7, and the cluster rejects one that looks too old. Its timestamp
//! therefore comes from the `Date` header of responses, because the local clock may be days off.
//! This module stores the offset between the two clocks.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The offset's value until a response with a `Date` header has arrived.
const UNKNOWN: i64 = i64::MIN;
/// Offsets up to this many milliseconds are ignored, because `Date` has whole seconds only.
const NOISE_MS: i64 = 2_000;

/// Offset of the cluster's clock from the local one.
#[derive(Debug)]
pub(crate) struct ClusterClockOffset {
    offset_ms: AtomicI64,
}

impl ClusterClockOffset {
    /// Creates a clock with an unknown offset.
    pub(crate) const fn new() -> ClusterClockOffset {
        ClusterClockOffset { offset_ms: AtomicI64::new(UNKNOWN) }
    }

    /// Whether a `Date` header has been received.
    pub(crate) fn is_synced(&self) -> bool {
        self.offset_ms.load(Ordering::Relaxed) != UNKNOWN
    }

    /// Updates the offset from a response's `Date` header.
    pub(crate) fn sync_from_date_header(&self, date: &str) {
        if let Ok(server_time) = jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(date) {
            let offset = server_time.as_millisecond().saturating_sub(local_wall_clock_ms());
            let offset = if offset.abs() <= NOISE_MS { 0 } else { offset };
            self.offset_ms.store(offset, Ordering::Relaxed);
        }
    }

    /// Unix time in milliseconds by the cluster's clock, or by the local clock while the offset is
    /// unknown.
    pub(crate) fn now_ms(&self) -> u64 {
        let offset = match self.offset_ms.load(Ordering::Relaxed) {
            UNKNOWN => 0,
            offset => offset,
        };
        u64::try_from(local_wall_clock_ms().saturating_add(offset)).unwrap_or(0)
    }
}

fn local_wall_clock_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distant_date_is_used_and_invalid_date_ignored() {
        let clock = ClusterClockOffset::new();
        clock.sync_from_date_header("yesterday");
        assert!(!clock.is_synced());
        clock.sync_from_date_header("Fri, 20 Nov 2099 04:05:06 GMT");
        assert!(clock.is_synced());
        let year_2099 = 4_098_830_706_000;
        assert!(clock.now_ms().abs_diff(year_2099) < 60_000);
    }
}
