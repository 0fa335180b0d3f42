//! Limits how many threads of the blocking pool scan the history at once.

use std::sync::LazyLock;
use tokio::sync::Semaphore;
use tokio::task::JoinError;

/// Allows one scan of the whole history at a time. Such a scan occupies a thread of the blocking
/// pool for minutes, and logins need the same small pool.
pub static FULL_SCAN: Semaphore = Semaphore::const_new(1);

/// Limits concurrent history scans by searches, exports and jobs. The limit is half the cores,
/// clamped to the range 2 to 4. The minimum of 2 keeps one long scan from blocking all others.
pub static SCANS: LazyLock<Semaphore> = LazyLock::new(|| {
    let cores = std::thread::available_parallelism().map_or(2, usize::from);
    Semaphore::new((cores / 2).clamp(2, 4))
});

/// Runs long blocking work while holding a semaphore permit. The blocking task owns the permit,
/// because the task keeps running even if the caller stops waiting.
pub async fn run_blocking_with_permit<T: Send + 'static>(
    permits: &'static Semaphore,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    let permit = permits.acquire().await;
    let work = move || {
        let done = work();
        drop(permit);
        done
    };
    tokio::task::spawn_blocking(work).await
}
