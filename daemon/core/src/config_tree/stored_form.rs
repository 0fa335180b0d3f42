//! Serializes the configuration tree for a snapshot of State, with each node's revision.

use super::*;

/// A tree node as stored in a snapshot, including its config revision.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum StoredNode {
    Leaf { v: Value, r: u64 },
    Map { m: std::collections::BTreeMap<String, StoredNode>, r: u64 },
}

impl StoredNode {
    fn from_node(node: &Node) -> StoredNode {
        match node {
            Node::Leaf(leaf) => StoredNode::Leaf { v: leaf.value.clone(), r: leaf.revision },
            Node::Map(map) => StoredNode::Map {
                m: map.iter().map(|(n, c)| (n.to_string(), StoredNode::from_node(c))).collect(),
                r: map.revision,
            },
        }
    }

    fn into_node(self) -> Node {
        match self {
            StoredNode::Leaf { v, r } => Node::Leaf(new_leaf(v, r)),
            StoredNode::Map { m, r } => Node::Map(MapNode::from_children(
                m.into_iter().map(|(n, c)| (Arc::from(n), Arc::new(c.into_node()))).collect(),
                r,
            )),
        }
    }
}

impl Serialize for Tree {
    fn serialize<S: serde::Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        StoredNode::from_node(&self.root).serialize(out)
    }
}

impl<'de> Deserialize<'de> for Tree {
    fn deserialize<D: serde::Deserializer<'de>>(input: D) -> Result<Tree, D::Error> {
        Ok(Tree { root: Arc::new(StoredNode::deserialize(input)?.into_node()) })
    }
}
