//! Builds the nodes of a changed tree, and shares the unchanged ones with the old tree.

use super::{MapNode, SEALED, TreeError, TreeNode, new_leaf, sealed_secret_digest};
use crate::config::path::{ConfigPath, can_round_trip_json};
use imbl::OrdMap;
use serde_json::Value;
use std::borrow::Cow;
use std::sync::Arc;
use tiebeam_proto::limits::CONFIG_LIMITS;

/// The size limit of each leaf.
#[derive(Clone, Copy)]
pub(in crate::config) struct LeafLimit {
    pub bytes_max: usize,
    /// Whether a text counts without its quotes and escapes.
    pub counts_text: bool,
}

/// Builds the node for `value`, reusing the unchanged subtrees of `old`.
pub(super) fn build_node(
    at: &ConfigPath,
    depth: usize,
    value: &Value,
    old: Option<&Arc<TreeNode>>,
    revision: u64,
    limit: LeafLimit,
) -> Result<Arc<TreeNode>, TreeError> {
    // Count the nesting inside a list towards the depth limit, although a list is a leaf. The JSON
    // parser could not read back a snapshot that is nested too deeply.
    let in_list = |levels| value.is_array() && !can_round_trip_json(value, levels);
    if CONFIG_LIMITS.2.checked_sub(depth).is_none_or(in_list) {
        return Err(TreeError::TooDeep(at.clone()));
    }
    let object = value.as_object().filter(|_| sealed_secret_digest(value).is_none());
    let Some(object) = object else {
        let leaf = new_leaf(value.clone(), revision);
        let LeafLimit { bytes_max, counts_text } = limit;
        let bytes = value.as_str().filter(|_| counts_text).map_or(leaf.bytes, str::len);
        if bytes > bytes_max {
            return Err(TreeError::ValueTooLarge { at: at.clone(), bytes, bytes_max });
        }
        return Ok(reuse_if_equal(TreeNode::Leaf(leaf), old));
    };
    let mut children = OrdMap::new();
    for (name, value) in object {
        if name.is_empty() || name.chars().any(char::is_control) {
            return Err(TreeError::BadName(at.clone()));
        }
        if name == SEALED {
            return Err(TreeError::Reserved(at.clone()));
        }
        let old = old.and_then(|old| old.as_map()?.get(name));
        children.insert(
            Arc::from(name.as_str()),
            build_node(&at.child(name), depth + 1, value, old, revision, limit)?,
        );
    }
    Ok(reuse_if_equal(TreeNode::Map(MapNode::from_children(children, revision)), old))
}

fn reuse_if_equal(node: TreeNode, old: Option<&Arc<TreeNode>>) -> Arc<TreeNode> {
    match old {
        Some(old) if old.has_same_content(&node) => old.clone(),
        _ => Arc::new(node),
    }
}

pub(super) fn replace_subtree(
    node: &Arc<TreeNode>,
    names: &[Cow<'_, str>],
    depth: usize,
    child: Option<Arc<TreeNode>>,
    revision: u64,
) -> Result<Arc<TreeNode>, TreeError> {
    let Some((first, rest)) = names[depth..].split_first() else {
        return Ok(child.expect("only a set replaces the root"));
    };
    let TreeNode::Map(map) = &**node else {
        let at = names[..depth].iter().fold(ConfigPath::root(), |at, name| at.child(name));
        return Err(TreeError::NotAMap(at));
    };
    let below = if rest.is_empty() {
        child
    } else {
        let empty = || Arc::new(TreeNode::Map(MapNode::from_children(OrdMap::new(), revision)));
        let next = map.get(first).cloned().unwrap_or_else(empty);
        Some(replace_subtree(&next, names, depth + 1, child, revision)?)
    };
    Ok(Arc::new(TreeNode::Map(map.with_child(first, below, revision))))
}
