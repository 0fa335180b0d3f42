//! Graceful shutdown of the front: a stop signal, and a count of open connections.
//!
//! A request that was read is answered. So draining is in this order: listeners close;
//! connections without a request close; the others finish what they have, and calls that wait see
//! the signal and answer. Nothing here bounds a request: the process may be killed, not hurried.

use std::future::Future;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// An idle connection gets this long to close during shutdown, so that a client which does not read
/// its last response cannot delay the node.
pub const IDLE_WHILE_DRAINING: Duration = Duration::from_secs(5);

/// The stop signal and the count of what still runs; clones share both.
#[derive(Clone, Debug, Default)]
pub struct Drain {
    close: CancellationToken,
    listeners: TaskTracker,
    stop: CancellationToken,
    connections: TaskTracker,
}

impl Drain {
    /// A drain that has not begun.
    pub fn new() -> Drain {
        Drain::default()
    }

    /// The signal, to be awaited or handed to a call.
    pub fn stop_token(&self) -> &CancellationToken {
        &self.stop
    }

    /// Whether draining has begun.
    pub fn is_draining(&self) -> bool {
        self.stop.is_cancelled()
    }

    /// The signal for one listener, which may also be closed alone.
    pub fn listener_token(&self) -> CancellationToken {
        self.close.child_token()
    }

    /// Spawns a listener, which ends by its [`Drain::listener_token`] signal. The returned token is
    /// cancelled when the task has ended.
    pub fn spawn_listener<F>(&self, work: F) -> CancellationToken
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let ended = CancellationToken::new();
        let guard = ended.clone().drop_guard();
        self.listeners.spawn(async move {
            let _guard = guard;
            work.await;
        });
        ended
    }

    /// Spawns a connection, which ends some time after [`Drain::stop_token`].
    pub fn spawn_connection<F>(&self, work: F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.connections.spawn(work);
    }

    /// Closes the listeners, then stops the connections, and returns when all have ended.
    pub async fn finish(&self) {
        self.close.cancel();
        self.listeners.close();
        self.listeners.wait().await;
        self.stop.cancel();
        self.connections.close();
        self.connections.wait().await;
    }
}
