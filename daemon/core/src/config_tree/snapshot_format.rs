//! Serializes the configuration tree for a snapshot of State, with each node's revision.

use super::*;

/// A tree node as stored in a snapshot, including its config revision.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum SnapshotConfigTreeNode {
    Leaf { v: Value, r: u64 },
    Map { m: std::collections::BTreeMap<String, SnapshotConfigTreeNode>, r: u64 },
}

impl SnapshotConfigTreeNode {
    fn from_node(node: &ConfigTreeNode) -> SnapshotConfigTreeNode {
        match node {
            ConfigTreeNode::Leaf(leaf) => {
                SnapshotConfigTreeNode::Leaf { v: leaf.value.clone(), r: leaf.revision }
            }
            ConfigTreeNode::Map(map) => SnapshotConfigTreeNode::Map {
                m: map
                    .iter()
                    .map(|(n, c)| (n.to_string(), SnapshotConfigTreeNode::from_node(c)))
                    .collect(),
                r: map.revision,
            },
        }
    }

    fn into_node(self) -> ConfigTreeNode {
        match self {
            SnapshotConfigTreeNode::Leaf { v, r } => ConfigTreeNode::Leaf(new_leaf(v, r)),
            SnapshotConfigTreeNode::Map { m, r } => {
                ConfigTreeNode::Map(ConfigMapNode::from_children(
                    m.into_iter().map(|(n, c)| (Arc::from(n), Arc::new(c.into_node()))).collect(),
                    r,
                ))
            }
        }
    }
}

impl Serialize for ConfigTree {
    fn serialize<S: serde::Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        SnapshotConfigTreeNode::from_node(&self.root).serialize(out)
    }
}

impl<'de> Deserialize<'de> for ConfigTree {
    fn deserialize<D: serde::Deserializer<'de>>(input: D) -> Result<ConfigTree, D::Error> {
        Ok(ConfigTree { root: Arc::new(SnapshotConfigTreeNode::deserialize(input)?.into_node()) })
    }
}
