//! The open calls of this node's watchers that wait for a turn.

use parking_lot::Mutex;
use std::collections::HashMap;
use tiebeam_jobs::framework::servers::Key;
use tokio::sync::oneshot;

#[derive(Default)]
pub struct TurnCalls(Mutex<HashMap<(Key, String), oneshot::Sender<()>>>);

pub struct TurnCall<'a> {
    calls: &'a TurnCalls,
    request: (Key, String),
    granted: oneshot::Receiver<()>,
}

impl TurnCalls {
    /// `version` is that of the values which the watcher wants to install.
    pub fn open(&self, watcher: Key, version: String) -> TurnCall<'_> {
        let (sender, granted) = oneshot::channel();
        let request = (watcher, version);
        self.0.lock().insert(request.clone(), sender);
        TurnCall { calls: self, request, granted }
    }

    /// Returns whether a call was waiting.
    pub fn grant(&self, request: &(Key, String)) -> bool {
        self.0.lock().remove(request).is_some_and(|sender| sender.send(()).is_ok())
    }
}

impl TurnCall<'_> {
    pub async fn granted(&mut self) {
        if (&mut self.granted).await.is_err() {
            // A newer call of the watcher has taken its place.
            std::future::pending().await
        }
    }
}

impl Drop for TurnCall<'_> {
    fn drop(&mut self) {
        self.granted.close();
        let mut calls = self.calls.0.lock();
        if calls.get(&self.request).is_some_and(oneshot::Sender::is_closed) {
            calls.remove(&self.request);
        }
    }
}
