//! Limits a writer of derived files to a twentieth of a core.
//!
//! Only CPU time counts. Elapsed time would turn a disk's stall into a far longer pause.

use rustix::time::{ClockId, clock_gettime};
use std::time::Duration;

const PAUSE_FACTOR: u32 = 19;
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// Work on the current thread.
pub struct Work(Duration);

fn cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

impl Work {
    pub fn begin() -> Work {
        Work(cpu_time())
    }

    pub fn pause(self) -> Duration {
        (cpu_time().saturating_sub(self.0) * PAUSE_FACTOR).min(PAUSE_MAX)
    }
}
