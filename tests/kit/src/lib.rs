//! Waits, time limits and seeds, for all tests. Product code must not import this crate.
//!
//! A wait that times out panics and names what it awaited, so a broken test fails and never hangs.

mod random;
mod seeds;

pub use random::SplitMixRng;
pub use seeds::{proptest_config, seed};

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The default deadline. It is far above what a wait needs, because test machines are busy.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// The first pause between two polls, and every pause of [`eventually_async`].
const PAUSE_MIN: Duration = Duration::from_millis(2);
/// Pauses double up to this one, because a poll of a real node is a request.
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// The result of one poll. `true` or `Some` ends the wait.
pub trait PollResult {
    /// The value that the wait returns.
    type Value;

    /// Returns `None` if the wait goes on.
    fn ready(self) -> Option<Self::Value>;
}

impl PollResult for bool {
    type Value = ();

    fn ready(self) -> Option<()> {
        self.then_some(())
    }
}

impl<T> PollResult for Option<T> {
    type Value = T;

    fn ready(self) -> Option<T> {
        self
    }
}

/// Polls until the result is `true` or `Some`.
///
/// # Panics
/// After [`PATIENCE`].
#[track_caller]
pub fn eventually<R: PollResult>(what: &str, poll: impl FnMut() -> R) -> R::Value {
    eventually_within(PATIENCE, what, poll)
}

/// [`eventually`] with another deadline. It polls at least once and cannot interrupt a poll.
///
/// # Panics
/// After `limit`.
#[track_caller]
pub fn eventually_within<R: PollResult>(
    limit: Duration,
    what: &str,
    mut poll: impl FnMut() -> R,
) -> R::Value {
    let begun = Instant::now();
    let mut pause = PAUSE_MIN;
    loop {
        if let Some(value) = poll().ready() {
            return value;
        }
        assert!(begun.elapsed() < limit, "{what}: not within {limit:?}");
        std::thread::sleep(pause);
        pause = PAUSE_MAX.min(2 * pause);
    }
}

/// [`eventually`] on a Tokio runtime. The deadline also ends a poll that never completes.
///
/// # Panics
/// After [`PATIENCE`].
pub async fn eventually_async<R: PollResult>(
    what: &str,
    mut poll: impl AsyncFnMut() -> R,
) -> R::Value {
    let polling = async {
        loop {
            if let Some(value) = poll().await.ready() {
                return value;
            }
            tokio::time::sleep(PAUSE_MIN).await;
        }
    };
    let result = tokio::time::timeout(PATIENCE, polling).await;
    result.unwrap_or_else(|_| panic!("{what}: not within {PATIENCE:?}"))
}

/// Asserts an upper limit on elapsed time, but only with `TIEBEAM_TIME_LIMITS=1`, because a busy
/// machine can exceed any limit.
///
/// # Panics
/// The variable is set and `took` reaches `limit`.
#[track_caller]
pub fn assert_time_limit(what: &str, took: Duration, limit: Duration) {
    if std::env::var_os("TIEBEAM_TIME_LIMITS").is_some_and(|value| value == "1") {
        assert!(took < limit, "{what} took {took:?}; the limit is {limit:?}");
    }
}

/// Sets a stop flag when it is dropped.
///
/// `std::thread::scope` joins its threads before it passes on a panic. Without this guard, a failed
/// assertion would wait for ever for threads that run until the flag is set.
#[must_use = "the flag is set when the guard is dropped"]
pub struct StopOnDrop<'a>(pub &'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_returns_the_first_value() {
        let mut results = [None, None, Some(3), Some(4)].into_iter();
        assert_eq!(eventually("a value", || results.next().flatten()), 3);
    }

    #[test]
    #[should_panic(expected = "a miracle: not within 10ms")]
    fn a_timeout_names_what_was_awaited() {
        eventually_within(Duration::from_millis(10), "a miracle", || false);
    }

    #[tokio::test]
    async fn an_async_wait_lets_other_tasks_run() {
        let task = tokio::spawn(async {});
        eventually_async("the task ends", async || task.is_finished()).await;
    }
}
