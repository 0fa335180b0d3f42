//! How long nobody was served: the longest time between two acknowledged calls of any client.
//!
//! That is what users see of a failover: it begins with the last answer of the old master and ends
//! with the first one of the new.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// What all clients of a load have seen together.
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
    /// From now on.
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

    /// How many calls were acknowledged.
    pub fn ack_count(&self) -> u64 {
        self.with_stats(|stats| stats.beats)
    }

    /// The longest time without an acknowledged call, up to now.
    pub fn longest(&self) -> Duration {
        self.with_stats(|stats| stats.longest.max(stats.last.elapsed()))
    }

    fn with_stats<T>(&self, access: impl FnOnce(&mut AckStats) -> T) -> T {
        access(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
