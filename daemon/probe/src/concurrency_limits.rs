//! Concurrency limits that all probe requests on a node share.

use std::time::Duration;
use tokio::sync::Semaphore;

/// Limits open sockets. The limit is high enough to poll a thousand BMCs within three seconds, if
/// each BMC takes one second.
static SOCKETS: Semaphore = Semaphore::const_new(512);
/// Limits child processes. An idle ssh needs about 1 MB of private memory.
static CHILDREN: Semaphore = Semaphore::const_new(256);
/// Limits the child processes that have just started and are CPU-bound. Too many at once would
/// compete for the CPU and time out.
static STARTING: Semaphore = Semaphore::const_new(32);
/// After this time a child process is assumed to be waiting for its device instead of using the
/// CPU, so its permit from the `STARTING` semaphore is released.
const STARTUP_TIME: Duration = Duration::from_secs(1);

/// Runs `work` while holding a socket permit.
pub async fn with_socket_permit<T>(work: impl Future<Output = T>) -> T {
    let _socket = SOCKETS.acquire().await;
    work.await
}

/// Runs `work` while holding a permit for a child process.
pub async fn with_process_permit<T>(work: impl Future<Output = T>) -> T {
    let _child = CHILDREN.acquire().await;
    let starting = STARTING.acquire().await;
    tokio::pin!(work);
    if let Ok(done) = tokio::time::timeout(STARTUP_TIME, &mut work).await {
        return done;
    }
    drop(starting);
    work.await
}
