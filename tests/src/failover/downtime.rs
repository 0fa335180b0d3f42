//! Measures downtime as the longest interval between two acknowledged calls of any client.
//!
//! For a failover, it runs from the old master's last response to the new master's first.

use parking_lot::Mutex;
use std::time::{Duration, Instant};

/// Tracks the acknowledgements of all clients of a load.
#[derive(Debug)]
pub struct DowntimeMeter(Mutex<AckStats>);

#[derive(Debug)]
struct AckStats {
    last: Instant,
    longest: Duration,
    beats: u64,
}

impl Default for DowntimeMeter {
    fn default() -> DowntimeMeter {
        DowntimeMeter(Mutex::new(AckStats {
            last: Instant::now(),
            longest: Duration::ZERO,
            beats: 0,
        }))
    }
}

impl DowntimeMeter {
    /// Resets the longest interval.
    pub fn reset(&self) {
        self.with_stats(|stats| stats.longest = Duration::ZERO);
    }

    /// A call was acknowledged.
    pub fn record_ack(&self) {
        self.with_stats(|stats| {
            let now = Instant::now();
            stats.longest = stats.longest.max(now - stats.last);
            stats.last = now;
            stats.beats += 1;
        });
    }

    /// The number of acknowledged calls.
    pub fn ack_count(&self) -> u64 {
        self.with_stats(|stats| stats.beats)
    }

    /// The longest time without an acknowledged call, up to now.
    pub fn longest(&self) -> Duration {
        self.with_stats(|stats| stats.longest.max(stats.last.elapsed()))
    }

    fn with_stats<T>(&self, access: impl FnOnce(&mut AckStats) -> T) -> T {
        access(&mut self.0.lock())
    }
}
