//! Graceful shutdown of the API server: a stop signal, and a count of open connections.
//!
//! Every request that was read gets a response. Draining therefore closes the listeners first, then
//! the idle connections. The other connections finish their requests, and waiting calls return when
//! they see the stop signal. This module sets no timeout on a request, so only killing the process
//! aborts a request.

use std::future::Future;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// An idle connection gets this long to close during shutdown, so that a client which does not read
/// its last response cannot delay the node.
pub const IDLE_WHILE_DRAINING: Duration = Duration::from_secs(5);

/// The shutdown signals and the trackers of running tasks. Clones share both.
#[derive(Clone, Debug, Default)]
pub struct ServerShutdownSignals {
    close: CancellationToken,
    listeners: TaskTracker,
    stop: CancellationToken,
    connections: TaskTracker,
}

impl ServerShutdownSignals {
    /// Creates the shutdown signals in their initial, untriggered state.
    pub fn new() -> ServerShutdownSignals {
        ServerShutdownSignals::default()
    }

    /// The token that is cancelled when connections and waiting calls must stop.
    pub fn stop_token(&self) -> &CancellationToken {
        &self.stop
    }

    /// A new close token for one listener. Cancelling it closes only that listener.
    pub fn new_listener_close_token(&self) -> CancellationToken {
        self.close.child_token()
    }

    /// Spawns a listener task, which must exit when its
    /// [`ServerShutdownSignals::new_listener_close_token`] is cancelled. The returned token is
    /// cancelled when the task has ended.
    pub fn spawn_stoppable_listener<F>(&self, work: F) -> CancellationToken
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

    /// Spawns a connection task, which must exit some time after
    /// [`ServerShutdownSignals::stop_token`] is cancelled.
    pub fn spawn_connection<F>(&self, work: F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.connections.spawn(work);
    }

    /// Closes the listeners, then stops the connections, and returns when all have ended.
    pub async fn shut_down_and_wait(&self) {
        self.close.cancel();
        self.listeners.close();
        self.listeners.wait().await;
        self.stop.cancel();
        self.connections.close();
        self.connections.wait().await;
    }
}
