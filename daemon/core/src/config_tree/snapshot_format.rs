//! Serializes the configuration tree for a snapshot of State, with each node's revision.

use super::*;

/// A tree node as stored in a snapshot, including its config revision.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum StoredConfigNode {
    Leaf { v: Value, r: u64 },
    Map { m: std::collections::BTreeMap<String, StoredConfigNode>, r: u64 },
}

impl StoredConfigNode {
    fn from_node(node: &ConfigTreeNode) -> StoredConfigNode {
        match node {
            ConfigTreeNode::Leaf(leaf) => {
                StoredConfigNode::Leaf { v: leaf.value.clone(), r: leaf.revision }
            }
            ConfigTreeNode::Map(map) => StoredConfigNode::Map {
                m: map
                    .iter()
                    .map(|(n, c)| (n.to_string(), StoredConfigNode::from_node(c)))
                    .collect(),
                r: map.revision,
            },
        }
    }

    fn into_node(self) -> ConfigTreeNode {
        match self {
            StoredConfigNode::Leaf { v, r } => ConfigTreeNode::Leaf(new_leaf(v, r)),
            StoredConfigNode::Map { m, r } => ConfigTreeNode::Map(ConfigMapNode::from_children(
                m.into_iter().map(|(n, c)| (Arc::from(n), Arc::new(c.into_node()))).collect(),
                r,
            )),
        }
    }
}

impl Serialize for ConfigTree {
    fn serialize<S: serde::Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        StoredConfigNode::from_node(&self.root).serialize(out)
    }
}

impl<'de> Deserialize<'de> for ConfigTree {
    fn deserialize<D: serde::Deserializer<'de>>(input: D) -> Result<ConfigTree, D::Error> {
        Ok(ConfigTree { root: Arc::new(StoredConfigNode::deserialize(input)?.into_node()) })
    }
}
