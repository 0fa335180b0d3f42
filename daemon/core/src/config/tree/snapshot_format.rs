//! Serializes the configuration tree for a snapshot of State, with each node's revision. A tree is
//! stored whole, or as a patch of another tree.

use super::*;
use serde::ser::{SerializeMap, Serializer};
use std::collections::BTreeMap;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged, try_from = "StoredFields")]
enum SnapshotNode {
    #[serde(serialize_with = "serialize_whole")]
    Whole(Arc<TreeNode>),
    /// The children that differ from those of another map. `None` is an absent child.
    Patch { d: BTreeMap<String, Option<SnapshotNode>>, r: u64 },
}

/// An untagged enum would buffer a copy of its subtree at each level.
#[derive(Deserialize)]
struct StoredFields {
    #[serde(default)]
    v: Value,
    m: Option<BTreeMap<String, SnapshotNode>>,
    d: Option<BTreeMap<String, Option<SnapshotNode>>>,
    r: u64,
}

const MISPLACED_PATCH: &str = "a whole tree contains a patch";

impl TryFrom<StoredFields> for SnapshotNode {
    type Error = &'static str;

    fn try_from(StoredFields { v, m, d, r }: StoredFields) -> Result<SnapshotNode, &'static str> {
        let node = match (m, d) {
            (Some(m), _) => {
                let children = m.into_iter().map(|(n, c)| Some((Arc::from(n), c.into_node(None)?)));
                let children = children.collect::<Option<_>>().ok_or(MISPLACED_PATCH)?;
                TreeNode::Map(MapNode::from_children(children, r))
            }
            (None, Some(d)) => return Ok(SnapshotNode::Patch { d, r }),
            (None, None) => TreeNode::Leaf(new_leaf(v, r)),
        };
        Ok(SnapshotNode::Whole(Arc::new(node)))
    }
}

fn serialize_whole<S: Serializer>(node: &TreeNode, out: S) -> Result<S::Ok, S::Error> {
    struct Members<'a>(&'a MapNode);

    impl Serialize for Members<'_> {
        fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
            out.collect_map(
                self.0.iter().map(|(name, it)| (&**name, SnapshotNode::Whole(it.clone()))),
            )
        }
    }

    let mut fields = out.serialize_map(Some(2))?;
    match node {
        TreeNode::Leaf(leaf) => fields.serialize_entry("v", &leaf.value)?,
        TreeNode::Map(map) => fields.serialize_entry("m", &Members(map))?,
    }
    fields.serialize_entry("r", &node.revision())?;
    fields.end()
}

impl SnapshotNode {
    /// Returns `None` if the nodes are equal in content, number types and all revisions. Which
    /// nodes share memory only saves work, so every node of a cluster gets the same result.
    fn difference(node: &Arc<TreeNode>, other: &Arc<TreeNode>) -> Option<SnapshotNode> {
        match (&**node, &**other) {
            _ if Arc::ptr_eq(node, other) => None,
            (TreeNode::Leaf(leaf), TreeNode::Leaf(other)) if leaf == other => None,
            (TreeNode::Map(map), TreeNode::Map(other)) => {
                let absent = other.iter().filter(|(name, _)| map.get(name).is_none());
                let mut d = BTreeMap::from_iter(absent.map(|(name, _)| (name.to_string(), None)));
                for (name, child) in map.iter() {
                    let stored = match other.get(name) {
                        Some(other) => SnapshotNode::difference(child, other),
                        None => Some(SnapshotNode::Whole(child.clone())),
                    };
                    d.extend(stored.map(|stored| (name.to_string(), Some(stored))));
                }
                let differs = !d.is_empty() || map.revision != other.revision;
                differs.then_some(SnapshotNode::Patch { d, r: map.revision })
            }
            _ => Some(SnapshotNode::Whole(node.clone())),
        }
    }

    /// Returns `None` for a patch if `other` is no map.
    fn into_node(self, other: Option<&Arc<TreeNode>>) -> Option<Arc<TreeNode>> {
        let (d, r) = match self {
            SnapshotNode::Whole(node) => return Some(node),
            SnapshotNode::Patch { d, r } => (d, r),
        };
        let mut map = MapNode { revision: r, ..other?.as_map()?.clone() };
        for (name, stored) in d {
            let child = match stored {
                Some(stored) => Some(stored.into_node(map.get(&name))?),
                None => None,
            };
            map = map.with_child(&name, child, r);
        }
        Some(Arc::new(TreeNode::Map(map)))
    }
}

/// A tree, as its difference from another tree.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct TreePatch(Option<SnapshotNode>);

impl ConfigTree {
    pub(crate) fn as_patch_of(&self, other: &ConfigTree) -> TreePatch {
        TreePatch(SnapshotNode::difference(&self.root, &other.root))
    }

    /// Returns `None` if the patch was made for another tree, and does not fit this one.
    pub(crate) fn patched(&self, patch: TreePatch) -> Option<ConfigTree> {
        let Some(stored) = patch.0 else { return Some(self.clone()) };
        Some(self.with_root(stored.into_node(Some(&self.root))?))
    }

    /// An equal tree that shares the memory of its equal nodes with `other`.
    pub(crate) fn sharing_nodes_with(&self, other: &ConfigTree) -> ConfigTree {
        other.patched(self.as_patch_of(other)).unwrap_or_else(|| self.clone())
    }
}

impl Serialize for ConfigTree {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        serialize_whole(&self.root, out)
    }
}

impl<'de> Deserialize<'de> for ConfigTree {
    fn deserialize<D: serde::Deserializer<'de>>(input: D) -> Result<ConfigTree, D::Error> {
        let root = SnapshotNode::deserialize(input)?.into_node(None);
        let root = root.ok_or_else(|| serde::de::Error::custom(MISPLACED_PATCH))?;
        Ok(ConfigTree { root, schemas: Arc::default() })
    }
}
