//! Notices that this node is cut off from the log, so that the calls that wait on it can end.
//!
//! Such a node applies no more entries. A call that waits for a job or a change would sleep on
//! while the rest of the cluster goes ahead.

use crate::engine::Engine;
use crate::local::poll_timer::next_poll;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A silent master and a hung disk raise no event, so the loop polls.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Whether this node knows no master, which includes that it was removed, or follows one with a
/// hung disk.
fn is_cut_off(engine: &Engine) -> bool {
    engine.cluster.online_leader().is_none()
        || engine.metrics.log_stalls.active_for().is_some() && !engine.role.borrow().leads
}

/// Keeps `ClusterHandle::isolated` up to date. The delay of one election timeout lets calls sleep
/// through an ordinary election.
pub async fn monitor(engine: Arc<Engine>) {
    let mut since: Option<Instant> = None;
    loop {
        since = is_cut_off(&engine).then(|| since.unwrap_or_else(Instant::now));
        *engine.cluster.cut_off_since.lock() = since;
        let isolated = since.is_some_and(|at| at.elapsed() >= engine.cluster.election_timeout());
        engine
            .cluster
            .isolated
            .send_if_modified(|was| std::mem::replace(was, isolated) != isolated);
        tokio::select! {
            () = next_poll(POLL_INTERVAL) => {}
            () = engine.stop.cancelled() => return,
        }
    }
}

pub fn has_lasted(engine: &Engine, time: Duration) -> bool {
    let since = *engine.cluster.cut_off_since.lock();
    since.is_some_and(|since| since.elapsed() >= time) && is_cut_off(engine)
}

/// Resolves once this node has been cut off for an election timeout.
pub async fn wait(engine: &Engine) {
    let mut isolated = engine.cluster.isolated.subscribe();
    // The flag is lowered only at the next poll, so a node that is back must not go by it alone.
    // The wait cannot fail, because the engine holds the sender.
    let _ = isolated.wait_for(|isolated| *isolated && is_cut_off(engine)).await;
}
