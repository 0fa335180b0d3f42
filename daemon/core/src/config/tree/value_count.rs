//! Counts the values of a tree.

use super::TreeNode;
use serde_json::Value;

impl TreeNode {
    /// The number of values, as counted for [`tiebeam_proto::limits::CONFIG_VALUES_MAX`]. It must
    /// bound the memory, so it includes the maps that do not branch, and the items of lists.
    pub fn value_count(&self) -> usize {
        fn sixteenths(item: &Value) -> usize {
            match item {
                Value::Array(items) => 1 + items.iter().map(sixteenths).sum::<usize>(),
                Value::Object(members) => 16 + members.values().map(sixteenths).sum::<usize>(),
                _ => 1,
            }
        }
        match self {
            TreeNode::Map(map) => map.values + usize::from(map.len() < 2),
            TreeNode::Leaf(leaf) if leaf.value.is_array() => 1 + sixteenths(&leaf.value) / 16,
            TreeNode::Leaf(_) => 1,
        }
    }
}
