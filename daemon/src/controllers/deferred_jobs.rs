//! Moves each deferred job into the job queue once its earliest start time (`not_before`) is
//! reached.

use crate::engine::Engine;
use crate::pipeline::upgrade_floor;
use tiebeam_core::State;
use tiebeam_core::raft_proposal::Body;
use tiebeam_proto::time::Time;

pub(super) async fn enqueue_due_jobs(engine: &Engine, state: &State, now: Time) {
    for enqueue in state.due_deferred_jobs(now) {
        // In the queue it would hold up the jobs behind it.
        if upgrade_floor::is_paused(state, &state.jobs[&enqueue.job]) {
            continue;
        }
        // If the proposal is lost, the next poll finds the job again.
        let _ = engine.proposer.propose(Body::Enqueue(enqueue)).await;
    }
}
