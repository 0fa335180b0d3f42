//! Finds leaves by their stored values.

use super::{ConfigTree, TreeNode};
use crate::ConfigPath;
use serde_json::Value;

impl ConfigTree {
    /// `is_wanted` sees a secret in its encrypted form.
    pub fn leaves_where(&self, is_wanted: &dyn Fn(&Value) -> bool) -> Vec<ConfigPath> {
        let mut found = Vec::new();
        collect(ConfigPath::root(), self.root(), is_wanted, &mut found);
        found
    }
}

fn collect(
    at: ConfigPath,
    node: &TreeNode,
    is_wanted: &dyn Fn(&Value) -> bool,
    found: &mut Vec<ConfigPath>,
) {
    for (name, child) in node.children() {
        match &**child {
            TreeNode::Map(_) => collect(at.child(name), child, is_wanted, found),
            TreeNode::Leaf(leaf) if is_wanted(&leaf.value) => found.push(at.child(name)),
            TreeNode::Leaf(_) => {}
        }
    }
}
