//! The section `app` as the flat keys of Consul's API: each leaf is a key, and no map is one.

use super::path::ConfigPath;
use super::tree::{ConfigTree, MapNode, TreeNode};
use crate::apply::cluster_recovery::GAP;
use crate::feature_level::TIMED_INDEXES;
use crate::replicated_state::State;
use std::collections::BTreeMap;
use std::sync::Arc;
use tiebeam_proto::keys::KeyMatch;

/// A node of the tree, with its path.
pub type Subtree = (ConfigPath, Arc<TreeNode>);

/// The index that stands for a revision. A restore brings old revisions back, and clients miss a
/// change whose index does not rise. Two restores can have the same revision, so indexes continue
/// from the restore's time in microseconds. That stays below 2^53 until the year 2255.
pub fn index_of(state: &State, revision: u64) -> u64 {
    let restored = state.revision / GAP * GAP;
    let time = state.recovery.time.filter(|_| state.feature_level >= TIMED_INDEXES);
    let first = time.and_then(|it| u64::try_from(it.0).ok()).unwrap_or(0).max(restored);
    (first + revision.saturating_sub(restored)).max(1)
}

/// The path at or below which all matching keys lie.
pub fn container(path: &ConfigPath, rule: KeyMatch) -> ConfigPath {
    let above = path.ancestors().last().filter(|it| rule == KeyMatch::Prefix && !it.is_root());
    above.unwrap_or_else(|| path.clone())
}

/// The outermost nodes whose leaves match.
pub fn matching(config: &ConfigTree, path: &ConfigPath, rule: KeyMatch) -> Vec<Subtree> {
    let container = container(path, rule);
    let Some(node) = config.get(&container) else { return Vec::new() };
    if container == *path {
        let fits = node.as_map().is_none() == (rule == KeyMatch::Key);
        return Vec::from_iter(fits.then(|| (container, node.clone())));
    }
    let start = path.segments().last().unwrap_or_default();
    let children = node.as_map().into_iter().flat_map(MapNode::unordered);
    let named = BTreeMap::from_iter(children.filter(|(name, _)| name.starts_with(&*start)));
    named.into_iter().map(|(name, child)| (container.child(name), child.clone())).collect()
}

/// Whether all keys at and below `other` match the prefix at `path`.
pub fn is_matched(other: &ConfigPath, path: &ConfigPath, rule: KeyMatch) -> bool {
    match rule {
        KeyMatch::Prefix => other.as_str().starts_with(path.as_str()),
        KeyMatch::Key | KeyMatch::Below => path.covers(other),
    }
}

/// Whether the last name of `path` begins with that of `other`. Spring asks for `shop,default/`
/// beside `shop/`, and Terraform for `shop-env:`.
pub fn extends(path: &ConfigPath, other: &ConfigPath) -> bool {
    other.depth() == path.depth() && path.as_str().starts_with(other.as_str())
}

/// Appends the leaves at and below a node.
pub fn collect_leaves((path, node): Subtree, leaves: &mut Vec<Subtree>) {
    if node.as_map().is_none() {
        return leaves.push((path, node));
    }
    for (name, child) in node.children() {
        collect_leaves((path.child(name), child.clone()), leaves);
    }
}

/// Any one key at or below a node.
pub fn any_leaf((path, node): Subtree) -> Option<Subtree> {
    let Some(map) = node.as_map() else { return Some((path, node)) };
    map.unordered().find_map(|(name, child)| any_leaf((path.child(name), child.clone())))
}

/// Whether a key lies at or below the node.
pub fn has_leaf(node: &TreeNode) -> bool {
    node.as_map().is_none_or(|map| map.unordered().any(|(_, child)| has_leaf(child)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::single_node_state;
    use tiebeam_proto::time::Time;

    #[test]
    fn indexes_continue_from_the_time_of_a_restore() {
        let restored = 1_800_000_000_000_000;
        for (revision, time, feature_level, indexes) in [
            (9, None, TIMED_INDEXES, [1, 7, 9]),
            (GAP + 2, Some(restored as i64), TIMED_INDEXES, [restored, restored, restored + 2]),
            // A node of the last release gives these.
            (GAP + 2, Some(restored as i64), TIMED_INDEXES - 1, [GAP, GAP, GAP + 2]),
            (GAP + 2, None, TIMED_INDEXES, [GAP, GAP, GAP + 2]),
            (GAP + 2, Some(-1), TIMED_INDEXES, [GAP, GAP, GAP + 2]),
        ] {
            let mut state = State { revision, feature_level, ..single_node_state() };
            state.recovery.time = time.map(Time);
            assert_eq!([0, 7, revision].map(|it| index_of(&state, it)), indexes);
        }
    }
}
