//! Limits a writer of derived files to a twentieth of a core.
//!
//! Only CPU time counts. Elapsed time would turn a disk's stall into a far longer pause.

use rustix::time::{ClockId, clock_gettime};
use std::time::Duration;

const PAUSE_FACTOR: u32 = 19;
pub const PAUSE_MAX: Duration = Duration::from_secs(2);

/// Work on the current thread.
pub struct Work(Duration);

fn cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

impl Work {
    pub fn begin() -> Work {
        Work(cpu_time())
    }

    pub fn pause(self, longest: Duration) -> Duration {
        pause_after(cpu_time().saturating_sub(self.0), longest)
    }
}

fn pause_after(cpu_time: Duration, longest: Duration) -> Duration {
    (cpu_time * PAUSE_FACTOR).min(longest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_has_19_times_the_work_and_2_s_at_most() {
        for (work_ms, pause_ms) in [(0, 0), (10, 190), (105, 1995), (106, 2000), (98_000, 2000)] {
            assert_eq!(
                pause_after(Duration::from_millis(work_ms), PAUSE_MAX).as_millis(),
                pause_ms
            );
        }
    }
}
