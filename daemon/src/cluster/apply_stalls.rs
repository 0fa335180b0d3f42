//! Notices members that keep reporting, but apply nothing although they are behind.
//!
//! Such a member soon stops storing entries too, as when its disk is full. It is online by every
//! other sign, and yet the cluster cannot count on it for a majority.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// A busy member may need seconds for one large batch of entries.
const STALLED_AFTER: Duration = Duration::from_secs(5);

/// The times of each member's first and last report since it stopped making progress.
#[derive(Default)]
pub struct ApplyStalls(Mutex<BTreeMap<u64, (Instant, Instant)>>);

impl ApplyStalls {
    pub fn record_report(&self, member: u64, is_stuck: bool, now: Instant) {
        let mut stalls = self.0.lock();
        if is_stuck {
            stalls.entry(member).or_insert((now, now)).1 = now;
        } else {
            stalls.remove(&member);
        }
    }

    pub fn is_stalled(&self, member: u64) -> bool {
        self.0.lock().get(&member).is_some_and(|(first, last)| *last - *first >= STALLED_AFTER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_takes_seconds_of_reports_and_ends_with_any_progress() {
        let (stalls, start) = (ApplyStalls::default(), Instant::now());
        for (second, is_stuck, expected) in [
            (0, true, false),
            (4, true, false),
            (5, true, true),
            (6, false, false),
            (7, true, false),
        ] {
            stalls.record_report(12, is_stuck, start + Duration::from_secs(second));
            assert_eq!((stalls.is_stalled(12), stalls.is_stalled(13)), (expected, false));
        }
    }
}
