//! Why a job waits: what State says, and what only the master knows.

use super::crash_guard;
use crate::engine::Engine;
use crate::engine::command_queue::Awaited;
use tiebeam_core::access::user_name_reuse::Visibility;
use tiebeam_core::job::wait::Wait;

pub fn wait_of(engine: &Engine, id: &str, viewer: &Visibility) -> Option<Wait> {
    let state = engine.applied.state();
    let job = state.live_job(id).filter(|job| !job.has_ended())?;
    let nodes = |what| engine.command_queue.awaited_nodes(job.sequence, what).into_iter();
    let offline = || nodes(Awaited::End).find(|node| engine.cluster.is_offline(*node));
    state
        .wait_of(job, viewer)
        .or_else(|| crash_guard::pause_of(engine, job))
        .or_else(|| offline().map(|node| Wait::Node { node, name: state.node_name(node) }))
        .or_else(|| nodes(Awaited::Slot).next().map(|node| Wait::Slot { node }))
}
