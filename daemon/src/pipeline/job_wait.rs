//! Why a job waits: what State says, and what only the master knows.

use super::crash_guard;
use crate::engine::Engine;
use tiebeam_core::access::user_name_reuse::Visibility;
use tiebeam_core::job::wait::Wait;

pub fn wait_of(engine: &Engine, id: &str, viewer: &Visibility) -> Option<Wait> {
    let state = engine.applied.state();
    let job = state.live_job(id).filter(|job| !job.has_ended())?;
    state
        .wait_of(job, viewer)
        .or_else(|| crash_guard::is_held(engine, job).then_some(Wait::SafeMode))
        .or_else(|| engine.command_queue.awaited_node(job.sequence).map(|node| Wait::Slot { node }))
}
