//! Concurrency limits that all surveys of a node share.

use std::time::Duration;
use tokio::sync::Semaphore;

/// Sockets: a thousand BMCs that take a second each are asked within three.
static SOCKETS: Semaphore = Semaphore::const_new(512);
/// Child processes: an idle ssh needs about 1 MB of its own.
static CHILDREN: Semaphore = Semaphore::const_new(256);
/// Children that have just begun and need the processor. More would make each other late.
static STARTING: Semaphore = Semaphore::const_new(32);
/// After this time a child waits for a device, which must not delay the other devices.
const STARTUP_TIME: Duration = Duration::from_secs(1);

/// Does work that needs a socket.
pub async fn with_socket<T>(work: impl Future<Output = T>) -> T {
    let _socket = SOCKETS.acquire().await;
    work.await
}

/// Does work that needs a child process.
pub async fn with_child<T>(work: impl Future<Output = T>) -> T {
    let _child = CHILDREN.acquire().await;
    let starting = STARTING.acquire().await;
    tokio::pin!(work);
    if let Ok(done) = tokio::time::timeout(STARTUP_TIME, &mut work).await {
        return done;
    }
    drop(starting);
    work.await
}
