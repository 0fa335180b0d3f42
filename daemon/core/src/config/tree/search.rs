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
    match node.as_map() {
        Some(map) => {
            map.iter().for_each(|(name, it)| collect(at.child(name), it, is_wanted, found))
        }
        None if is_wanted(&node.to_sealed_value()) => found.push(at),
        None => {}
    }
}
