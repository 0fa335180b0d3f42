//! Serializes a configuration for users, with each secret replaced by its digest.

use super::{TreeNode, sealed_secret_digest};
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

/// Serializes a node like [`TreeNode::to_redacted_value`], without building the intermediate
/// value.
pub(crate) struct Redacted<'a>(pub &'a TreeNode);

impl Serialize for Redacted<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            TreeNode::Leaf(leaf) if sealed_secret_digest(&leaf.value).is_none() => {
                leaf.value.serialize(out)
            }
            TreeNode::Leaf(leaf) => redact(&leaf.value).serialize(out),
            TreeNode::Map(map) => {
                out.collect_map(map.iter().map(|(name, node)| (&**name, Redacted(node))))
            }
        }
    }
}

/// A leaf's value as users see it, with a sealed secret replaced by its digest.
pub(super) fn redact(value: &Value) -> Value {
    sealed_secret_digest(value).map_or_else(|| value.clone(), |digest| json!({"secret": digest}))
}
