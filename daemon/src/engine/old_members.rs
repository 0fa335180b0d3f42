//! The members whose release is older than the previous one, and so make most jobs wait.

use super::Engine;
use tiebeam_core::State;
use tiebeam_core::feature_level::{FLOOR, first_release};

/// The other members that are not known to support the floor.
pub fn old_members(engine: &Engine, state: &State) -> Vec<u32> {
    let old = state.members.iter().filter(|(_, it)| state.member_feature_level(it.raft_id) < FLOOR);
    old.map(|(node, _)| *node).filter(|node| *node != engine.identity.node_id).collect()
}

/// Says which members hold the level below the floor, and what to do about them.
pub fn obstacle(engine: &Engine, state: &State) -> Option<String> {
    let old = old_members(engine, state);
    let names = Vec::from_iter(old.iter().map(|node| state.node_name(*node))).join(", ");
    (state.feature_level < FLOOR && !old.is_empty()).then(|| {
        format!(
            "changes wait until every node has {} or later. Upgrade {names}, and then remove any \
             that will not return with `tiebeam node remove`",
            first_release(FLOOR)
        )
    })
}
