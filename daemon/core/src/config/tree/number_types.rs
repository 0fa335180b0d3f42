//! Tells trees apart that differ only in `1.0` and `1`, which their hashes do not.

use super::TreeNode;
use serde_json::Value;
use sha2::{Digest, Sha256};
use tiebeam_proto::whole_floats;

fn digest(text: &str, seed: u64) -> u64 {
    let hash = Sha256::new_with_prefix(seed.to_le_bytes()).chain_update(text).finalize();
    hash.iter().take(8).fold(0, |all, byte| (all << 8) | u64::from(*byte))
}

pub(super) fn of_leaf(value: &Value) -> u64 {
    let places = whole_floats::places([value]);
    if places.is_empty() { 0 } else { digest(&places, 0) }
}

/// A map combines these by XOR, so a change of one child needs no pass over the others.
pub(super) fn of_child(name: &str, node: &TreeNode) -> u64 {
    if node.float_digest() == 0 { 0 } else { digest(name, node.float_digest()) }
}

impl TreeNode {
    /// A digest of the places of the whole floats, or 0 if there is none.
    pub fn float_digest(&self) -> u64 {
        match self {
            TreeNode::Map(map) => map.floats,
            TreeNode::Leaf(leaf) => leaf.floats,
        }
    }

    /// Whether two nodes have the same content, and numbers of the same types.
    pub fn is_identical_to(&self, other: &TreeNode) -> bool {
        self.float_digest() == other.float_digest() && self.has_same_content(other)
    }
}
