//! Lets the calls of a node share a read index, so that a change's watchers cost raft one request.

use super::Engine;
use parking_lot::Mutex;
use tokio::time::Instant;

#[derive(Default)]
pub struct SharedReadIndex {
    /// The beginning of the last round that has succeeded.
    confirmed: Mutex<Option<Instant>>,
    /// Held during a round. It has the end of the last one that has failed.
    round: tokio::sync::Mutex<Option<Instant>>,
}

impl Engine {
    /// Waits until this node has applied every change that was acknowledged before `time`. Returns
    /// false if no majority confirms that.
    pub async fn catch_up_to(&self, time: Instant) -> bool {
        let shared = &self.shared_read_index;
        let is_confirmed = || *shared.confirmed.lock() > Some(time);
        if is_confirmed() {
            return true;
        }
        let arrived = Instant::now();
        let mut failed = shared.round.lock().await;
        if is_confirmed() || *failed > Some(arrived) {
            return is_confirmed();
        }
        self.cluster.wait_for_election().await;
        let begun = Instant::now();
        let read =
            tokio::time::timeout(2 * self.cluster.election_timeout(), self.linearizable_state());
        if self.cluster.online_leader().is_some() && matches!(read.await, Ok(Ok(_))) {
            *shared.confirmed.lock() = Some(begun);
            return true;
        }
        *failed = Some(Instant::now());
        false
    }
}
