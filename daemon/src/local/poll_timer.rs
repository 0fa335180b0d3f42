//! A timer that makes all polling loops wake at the same instants.
//!
//! On an idle node, waking a thread costs more than the polls themselves. Every poll is therefore
//! due at a multiple of its interval, counted from one common instant.

use std::sync::LazyLock;
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep};

/// Sleeps until the next multiple of `interval`, which is at most `interval` away.
pub fn next_poll(interval: Duration) -> Sleep {
    static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);
    sleep(time_to_next_multiple(EPOCH.elapsed(), interval))
}

fn time_to_next_multiple(elapsed: Duration, interval: Duration) -> Duration {
    let into_interval = elapsed.as_nanos().checked_rem(interval.as_nanos()).unwrap_or(0);
    interval - Duration::from_nanos(into_interval as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polls_are_due_at_multiples_of_their_interval() {
        let ms = Duration::from_millis;
        for (elapsed, interval, wait) in [
            (0, 250, 250),
            (1, 250, 249),
            (990, 250, 10),
            (990, 500, 10),
            (1000, 500, 500),
            (7, 0, 0),
        ] {
            assert_eq!(time_to_next_multiple(ms(elapsed), ms(interval)), ms(wait));
        }
    }
}
