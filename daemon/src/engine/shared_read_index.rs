//! Lets the calls of a node share a read index, so that a change's watchers cost raft one request.

use super::Engine;
use crate::local::poll_timer::next_poll;
use parking_lot::Mutex;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::Instant;

/// Long polls end only at multiples of this time.
const POLL_STEP: Duration = Duration::from_millis(250);
const ALIGNED_POLL_MIN: Duration = Duration::from_secs(3);
/// Without reads, a node would not know how old its State is when it loses the majority.
const IDLE_ROUND: Duration = Duration::from_secs(10);
const IDLE_POLL: Duration = Duration::from_millis(500);

#[derive(Default)]
pub struct SharedReadIndex {
    /// The beginning of the last round that has succeeded.
    confirmed: Mutex<Option<Instant>>,
    /// Held during a round. It has the end of the last one that has failed.
    round: tokio::sync::Mutex<Option<Instant>>,
    first_step: OnceLock<Instant>,
}

impl SharedReadIndex {
    /// The time since a majority has confirmed this node's State, if one has since the start.
    pub fn age(&self) -> Option<Duration> {
        self.confirmed.lock().map(|at| at.elapsed())
    }

    /// Delays the end of a long poll a little, so that idle watchers share a round.
    pub fn align(&self, begun: Instant, until: Instant) -> Instant {
        if until < begun + ALIGNED_POLL_MIN {
            return until;
        }
        let first = *self.first_step.get_or_init(|| begun);
        let steps = (until - first).as_millis().div_ceil(POLL_STEP.as_millis());
        until.max(first + POLL_STEP * u32::try_from(steps).unwrap_or(0))
    }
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
        if self.confirm_state().await {
            return true;
        }
        *failed = Some(Instant::now());
        false
    }

    async fn confirm_state(&self) -> bool {
        let begun = Instant::now();
        let read =
            tokio::time::timeout(2 * self.cluster.election_timeout(), self.linearizable_state());
        let is_confirmed =
            self.cluster.online_leader().is_some() && matches!(read.await, Ok(Ok(_)));
        let mut confirmed = self.shared_read_index.confirmed.lock();
        *confirmed = confirmed.max(is_confirmed.then_some(begun));
        is_confirmed
    }
}

/// Runs a round whenever no call has for a while. No call waits for it, or fails with it.
pub async fn confirm_while_idle(engine: Arc<Engine>) {
    let rounds = async {
        loop {
            if engine.shared_read_index.age().is_none_or(|age| age >= IDLE_ROUND) {
                engine.confirm_state().await;
            }
            next_poll(IDLE_POLL).await;
        }
    };
    engine.stop.run_until_cancelled(rounds).await;
}
