//! The configuration: a persistent tree with a hash and a revision at every node.
//!
//! Revisions share unchanged subtrees, so cloning is a pointer copy and a change copies only the
//! nodes on its path. Maps are inner nodes. All other values, including lists, are leaves.
//!
//! A leaf stores the config revision that wrote it, and a map stores the revision of the last
//! change at or below it. Conflict detection compares a job's reads with these revisions. A node's
//! hash covers only its content, so a rollback restores the earlier hash.
//!
//! A map's hash is computed when it is first asked for. A change needs none, and most revisions are
//! replaced before anything publishes them.
//!
//! A map with more than [`NARROW_MAX`] children hashes them in 256 buckets by name, so that one
//! change in a wide map re-hashes one bucket and not every child.

mod build;
mod error;
mod json_merge_patch;
mod number_types;
mod pieces;
mod redacted;
mod sealed;
mod search;
mod snapshot_format;
mod value_count;

use super::path::ConfigPath;
use super::schema_index::SchemaIndex;
use build::{build_node, replace_subtree};
pub use error::TreeError;
use imbl::OrdMap;
use imbl::ordmap::DiffItem;
pub use json_merge_patch::merge_patch;
pub(crate) use redacted::Redacted;
use redacted::redact;
pub use sealed::{encode_sealed_secret, sealed_ciphertext, sealed_secret_digest};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest, Sha256};
pub(crate) use snapshot_format::TreePatch;
use std::sync::{Arc, OnceLock};
use tiebeam_proto::canonical;
use tiebeam_proto::limits::APP_VALUE_BYTES_MAX;

pub(super) use build::LeafLimit;

/// A map with at most this many children gets its digest in one pass. A larger map is split into
/// buckets, each with its own digest.
pub const NARROW_MAX: usize = 64;

/// The key of the JSON object that represents a sealed secret: `{"$sealed": [text, digest]}`.
pub const SEALED: &str = "$sealed";

/// A SHA-256.
pub type Hash = [u8; 32];

/// The key of a child in a map node.
pub type MapKey = Arc<str>;

/// A node of the configuration tree. Nodes are equal if their hashes and revisions are equal.
#[derive(Clone, Debug)]
pub enum TreeNode {
    Map(MapNode),
    /// Any value other than a map.
    Leaf(Leaf),
}

/// A leaf of the configuration tree: any value other than a map.
#[derive(Clone, Debug, PartialEq)]
pub struct Leaf {
    /// The value. An encrypted (sealed) secret is stored here in its `{"$sealed": …}` form.
    pub value: Value,
    /// The revision that wrote the value.
    pub revision: u64,
    hash: Hash,
    bytes: usize,
    floats: u64,
}

/// An inner node of the configuration tree.
#[derive(Clone, Debug)]
pub struct MapNode {
    children: Children,
    /// The revision of the last change at or below this map.
    pub revision: u64,
    hash: OnceLock<Hash>,
    bytes: usize,
    /// The sum of [`TreeNode::value_count`] over the children.
    values: usize,
    floats: u64,
}

#[derive(Clone, Debug)]
enum Children {
    Narrow(OrdMap<MapKey, Arc<TreeNode>>),
    Wide { buckets: OrdMap<u8, Arc<HashBucket>>, count: usize },
}

#[derive(Debug)]
struct HashBucket {
    children: OrdMap<MapKey, Arc<TreeNode>>,
    hash: OnceLock<Hash>,
}

impl HashBucket {
    fn new(children: OrdMap<MapKey, Arc<TreeNode>>) -> Arc<HashBucket> {
        Arc::new(HashBucket { children, hash: OnceLock::new() })
    }

    fn hash(&self) -> Hash {
        *self.hash.get_or_init(|| hash_children(b"bucket\0", &self.children))
    }
}

impl PartialEq for HashBucket {
    fn eq(&self, other: &HashBucket) -> bool {
        let mut pairs = self.children.iter().zip(&other.children);
        self.children.len() == other.children.len()
            && pairs.all(|(own, other)| own.0 == other.0 && own.1.is_identical_to(other.1))
    }
}

// With `Eq` implemented, the standard library compares two `Arc`s of this type by pointer first,
// and skips comparing the contents if the pointers are equal.
impl Eq for HashBucket {}

impl PartialEq for TreeNode {
    fn eq(&self, other: &TreeNode) -> bool {
        self.revision() == other.revision() && self.is_identical_to(other)
    }
}

/// A child that differs between two maps: its name, its old node and its new node.
pub type ChildDiff = (MapKey, Option<Arc<TreeNode>>, Option<Arc<TreeNode>>);

impl TreeNode {
    /// Whether this is an encrypted secret.
    pub fn is_sealed(&self) -> bool {
        matches!(self, TreeNode::Leaf(leaf) if sealed_secret_digest(&leaf.value).is_some())
    }

    /// The hash of the content.
    pub fn hash(&self) -> Hash {
        match self {
            TreeNode::Map(map) => *map.hash.get_or_init(|| map.children.hash()),
            TreeNode::Leaf(leaf) => leaf.hash,
        }
    }

    /// Whether two nodes have the same content. Their hashes are computed only if they are
    /// different objects of the same size.
    pub fn has_same_content(&self, other: &TreeNode) -> bool {
        std::ptr::eq(self, other)
            || self.size_bytes() == other.size_bytes() && self.hash() == other.hash()
    }

    /// The revision of the last change at or below this node.
    pub fn revision(&self) -> u64 {
        match self {
            TreeNode::Map(map) => map.revision,
            TreeNode::Leaf(leaf) => leaf.revision,
        }
    }

    pub fn size_bytes(&self) -> usize {
        match self {
            TreeNode::Map(map) => map.bytes,
            TreeNode::Leaf(leaf) => leaf.bytes,
        }
    }

    /// The hash of a secret. An old revision has it in a map, in place of the encrypted leaf.
    pub fn secret_digest(&self) -> Option<&str> {
        match self {
            TreeNode::Leaf(leaf) => sealed_secret_digest(&leaf.value),
            TreeNode::Map(map) if map.len() == 1 => {
                self.string_field("secret").filter(|text| text.starts_with("sha256:"))
            }
            TreeNode::Map(_) => None,
        }
    }

    /// The value as users see it, with each encrypted secret replaced by `{"secret": digest}`.
    pub fn to_redacted_value(&self) -> Value {
        match self {
            TreeNode::Leaf(leaf) => redact(&leaf.value),
            TreeNode::Map(map) => Value::Object(
                map.iter()
                    .map(|(name, node)| (name.to_string(), node.to_redacted_value()))
                    .collect(),
            ),
        }
    }

    /// As [`TreeNode::to_redacted_value`], but the maps at this depth are empty.
    pub fn value_to_depth(&self, depth: Option<u64>) -> Value {
        match depth.filter(|_| self.as_map().is_some()) {
            None => self.to_redacted_value(),
            Some(0) => Value::Object(Default::default()),
            Some(depth) => {
                let children = self.children();
                children.map(|(key, it)| (&**key, it.value_to_depth(Some(depth - 1)))).collect()
            }
        }
    }

    /// The value with its encrypted (sealed) secrets in their stored form, including the
    /// ciphertext.
    pub fn to_sealed_value(&self) -> Value {
        match self {
            TreeNode::Leaf(leaf) => leaf.value.clone(),
            TreeNode::Map(map) => Value::Object(
                map.iter().map(|(name, node)| (name.to_string(), node.to_sealed_value())).collect(),
            ),
        }
    }

    /// The value of the child `name`, if that child is a leaf.
    pub fn leaf_child_value(&self, name: &str) -> Option<&Value> {
        match &**self.as_map()?.get(name)? {
            TreeNode::Leaf(leaf) => Some(&leaf.value),
            TreeNode::Map(_) => None,
        }
    }

    /// The value of the child `name`, if it is a string.
    pub fn string_field(&self, name: &str) -> Option<&str> {
        self.leaf_child_value(name)?.as_str()
    }

    /// A leaf has none.
    pub fn children(&self) -> impl Iterator<Item = (&MapKey, &Arc<TreeNode>)> {
        self.as_map().into_iter().flat_map(MapNode::iter)
    }

    /// Decodes the value, in which each secret is its hash.
    pub fn parse<T: DeserializeOwned>(&self) -> Option<T> {
        T::deserialize(self.to_redacted_value()).ok()
    }

    pub fn as_map(&self) -> Option<&MapNode> {
        match self {
            TreeNode::Map(map) => Some(map),
            TreeNode::Leaf(_) => None,
        }
    }
}

impl MapNode {
    /// The children in the order of their names.
    pub fn iter(&self) -> Box<dyn Iterator<Item = (&MapKey, &Arc<TreeNode>)> + '_> {
        match &self.children {
            Children::Narrow(children) => Box::new(children.iter()),
            Children::Wide { buckets, .. } => {
                let mut all: Vec<_> = buckets.values().flat_map(|b| b.children.iter()).collect();
                all.sort_by(|a, b| a.0.cmp(b.0));
                Box::new(all.into_iter())
            }
        }
    }

    /// The children in any order, which spares a wide map the sorting.
    pub fn unordered(&self) -> Box<dyn Iterator<Item = (&MapKey, &Arc<TreeNode>)> + '_> {
        match &self.children {
            Children::Narrow(children) => Box::new(children.iter()),
            Children::Wide { buckets, .. } => {
                Box::new(buckets.values().flat_map(|it| &it.children))
            }
        }
    }

    /// The children that differ in `other`, sorted by name. Shared subtrees are skipped.
    pub fn changed_children(&self, other: &MapNode) -> Vec<ChildDiff> {
        let mut found = Vec::new();
        match (&self.children, &other.children) {
            (Children::Narrow(old), Children::Narrow(new)) => diff_children(old, new, &mut found),
            (Children::Wide { buckets: old, .. }, Children::Wide { buckets: new, .. }) => {
                let empty = OrdMap::new();
                for item in old.diff(new) {
                    match item {
                        DiffItem::Add(_, new) => diff_children(&empty, &new.children, &mut found),
                        DiffItem::Remove(_, old) => {
                            diff_children(&old.children, &empty, &mut found)
                        }
                        DiffItem::Update { old: (_, old), new: (_, new) } => {
                            diff_children(&old.children, &new.children, &mut found);
                        }
                    }
                }
            }
            _ => {
                let all = |map: &MapNode| map.iter().map(|(n, c)| (n.clone(), c.clone())).collect();
                diff_children(&all(self), &all(other), &mut found);
            }
        }
        found.sort_by(|a, b| a.0.cmp(&b.0));
        found
    }

    /// The child of this name.
    pub fn get(&self, name: &str) -> Option<&Arc<TreeNode>> {
        match &self.children {
            Children::Narrow(children) => children.get(name),
            Children::Wide { buckets, .. } => buckets.get(&bucket_index(name))?.children.get(name),
        }
    }

    /// The number of children.
    pub fn len(&self) -> usize {
        match &self.children {
            Children::Narrow(children) => children.len(),
            Children::Wide { count, .. } => *count,
        }
    }

    /// Whether there are no children.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn from_children(children: OrdMap<MapKey, Arc<TreeNode>>, revision: u64) -> MapNode {
        let bytes = 2 + children.iter().map(|(n, c)| n.len() + 4 + c.size_bytes()).sum::<usize>();
        let floats = children.iter().fold(0, |all, (n, c)| all ^ number_types::of_child(n, c));
        let values = children.values().map(|child| child.value_count()).sum();
        let children = if children.len() > NARROW_MAX {
            split_into_buckets(children)
        } else {
            Children::Narrow(children)
        };
        MapNode { children, revision, hash: OnceLock::new(), bytes, values, floats }
    }

    /// This map with `name` set to `child` or removed.
    fn with_child(&self, name: &str, child: Option<Arc<TreeNode>>, revision: u64) -> MapNode {
        let sides = [self.get(name), child.as_ref()];
        let [old, new] = sides.map(|it| {
            it.map_or((0, 0), |node| (name.len() + 4 + node.size_bytes(), node.value_count()))
        });
        let (bytes, values) = (self.bytes - old.0 + new.0, self.values - old.1 + new.1);
        let sides = sides.into_iter().flatten();
        let floats = sides.fold(self.floats, |all, node| all ^ number_types::of_child(name, node));
        let children = self.children.with_child(name, child);
        MapNode { children, revision, hash: OnceLock::new(), bytes, values, floats }
    }
}

impl Children {
    fn with_child(&self, name: &str, child: Option<Arc<TreeNode>>) -> Children {
        match self {
            Children::Narrow(children) => {
                let children = set_child(children, name, child);
                if children.len() > NARROW_MAX {
                    split_into_buckets(children)
                } else {
                    Children::Narrow(children)
                }
            }
            Children::Wide { buckets, count } => {
                let key = bucket_index(name);
                let before = buckets.get(&key).map_or(0, |bucket| bucket.children.len());
                let children = set_child(
                    &buckets.get(&key).map(|b| b.children.clone()).unwrap_or_default(),
                    name,
                    child,
                );
                let count = count - before + children.len();
                let mut buckets = buckets.clone();
                if children.is_empty() {
                    buckets.remove(&key);
                } else {
                    buckets.insert(key, HashBucket::new(children));
                }
                if count <= NARROW_MAX {
                    merge_buckets(&buckets)
                } else {
                    Children::Wide { buckets, count }
                }
            }
        }
    }

    fn hash(&self) -> Hash {
        match self {
            Children::Narrow(children) => hash_children(b"map\0", children),
            Children::Wide { buckets, .. } => {
                let mut hasher = Sha256::new_with_prefix(b"wide\0");
                for (key, bucket) in buckets {
                    hasher.update([*key]);
                    hasher.update(bucket.hash());
                }
                hasher.finalize().into()
            }
        }
    }
}

fn diff_children(
    old: &OrdMap<MapKey, Arc<TreeNode>>,
    new: &OrdMap<MapKey, Arc<TreeNode>>,
    found: &mut Vec<ChildDiff>,
) {
    found.extend(old.diff(new).map(|item| match item {
        DiffItem::Add(name, new) => (name.clone(), None, Some(new.clone())),
        DiffItem::Remove(name, old) => (name.clone(), Some(old.clone()), None),
        DiffItem::Update { old: (name, old), new: (_, new) } => {
            (name.clone(), Some(old.clone()), Some(new.clone()))
        }
    }));
}

fn set_child(
    children: &OrdMap<MapKey, Arc<TreeNode>>,
    name: &str,
    child: Option<Arc<TreeNode>>,
) -> OrdMap<MapKey, Arc<TreeNode>> {
    let mut children = children.clone();
    match child {
        Some(node) => match children.get_mut(name) {
            Some(slot) => *slot = node,
            None => drop(children.insert(Arc::from(name), node)),
        },
        None => {
            children.remove(name);
        }
    }
    children
}

fn split_into_buckets(children: OrdMap<MapKey, Arc<TreeNode>>) -> Children {
    let count = children.len();
    let mut parts: std::collections::BTreeMap<u8, OrdMap<MapKey, Arc<TreeNode>>> =
        Default::default();
    for (name, node) in children {
        parts.entry(bucket_index(&name)).or_default().insert(name, node);
    }
    let buckets =
        parts.into_iter().map(|(key, children)| (key, HashBucket::new(children))).collect();
    Children::Wide { buckets, count }
}

fn merge_buckets(buckets: &OrdMap<u8, Arc<HashBucket>>) -> Children {
    Children::Narrow(
        buckets
            .values()
            .flat_map(|bucket| bucket.children.iter().map(|(n, c)| (n.clone(), c.clone())))
            .collect(),
    )
}

/// FNV-1a of the name, folded to 8 bits. The hash needs an even distribution but no cryptographic
/// strength.
fn bucket_index(name: &str) -> u8 {
    let hash = name.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    let folded = hash ^ (hash >> 32);
    let folded = folded ^ (folded >> 16);
    (folded ^ (folded >> 8)) as u8
}

fn hash_children(prefix: &[u8], children: &OrdMap<MapKey, Arc<TreeNode>>) -> Hash {
    let mut hasher = Sha256::new_with_prefix(prefix);
    for (name, node) in children {
        hasher.update((name.len() as u64).to_le_bytes());
        hasher.update(name.as_bytes());
        hasher.update(node.hash());
    }
    hasher.finalize().into()
}

fn new_leaf(value: Value, revision: u64) -> Leaf {
    let canonical = canonical::to_vec(&value);
    let hash = Sha256::new_with_prefix(b"leaf\0").chain_update(&canonical).finalize().into();
    Leaf { floats: number_types::of_leaf(&value), value, revision, hash, bytes: canonical.len() }
}

/// The configuration at one revision.
#[derive(Clone, Debug)]
pub struct ConfigTree {
    root: Arc<TreeNode>,
    /// Revisions share this index for as long as they share the section `schemas`.
    pub(super) schemas: Arc<SchemaIndex>,
}

impl PartialEq for ConfigTree {
    fn eq(&self, other: &ConfigTree) -> bool {
        self.root == other.root
    }
}

impl Default for ConfigTree {
    fn default() -> ConfigTree {
        ConfigTree::new()
    }
}

impl ConfigTree {
    /// The empty tree.
    pub fn new() -> ConfigTree {
        let root = Arc::new(TreeNode::Map(MapNode::from_children(OrdMap::new(), 0)));
        ConfigTree { root, schemas: Arc::default() }
    }

    fn with_root(&self, root: Arc<TreeNode>) -> ConfigTree {
        let [old, new] = [&self.root, &root].map(|it| Some(&**it.as_map()?.get("schemas")?));
        let schemas = match old.map(std::ptr::from_ref) == new.map(std::ptr::from_ref) {
            true => self.schemas.clone(),
            false => Arc::new(self.schemas.patched(old, new)),
        };
        ConfigTree { root, schemas }
    }

    /// The root's hash, which identifies the configuration's content.
    pub fn hash(&self) -> Hash {
        self.root.hash()
    }

    /// The tree's size in bytes as counted for the size limit: canonical JSON values plus keys.
    pub fn size_bytes(&self) -> usize {
        self.root.size_bytes()
    }

    pub fn root(&self) -> &Arc<TreeNode> {
        &self.root
    }

    /// The node at `path`.
    pub fn get(&self, path: &ConfigPath) -> Option<&Arc<TreeNode>> {
        path.segments().try_fold(&self.root, |node, name| node.as_map()?.get(&name))
    }

    /// The node at the path that consists of these unescaped segments.
    pub fn get_by_segments(&self, names: &[&str]) -> Option<&Arc<TreeNode>> {
        names.iter().try_fold(&self.root, |node, name| node.as_map()?.get(name))
    }

    /// The entries of the map at a path. An absent map has none.
    pub fn children<'a>(
        &'a self,
        names: &[&str],
    ) -> impl Iterator<Item = (&'a MapKey, &'a Arc<TreeNode>)> + use<'a> {
        self.get_by_segments(names).into_iter().flat_map(|node| node.children())
    }

    /// Returns `None` if the value is absent, or does not decode.
    pub fn parse<T: DeserializeOwned>(&self, names: &[&str]) -> Option<T> {
        self.get_by_segments(names)?.parse()
    }

    /// Leaves out an entry that does not decode.
    pub fn parse_children<'a, T: DeserializeOwned>(
        &'a self,
        names: &[&str],
    ) -> impl Iterator<Item = (String, T)> + use<'a, T> {
        self.children(names).filter_map(|(name, node)| Some((name.to_string(), node.parse()?)))
    }

    /// The value at `path`, with each encrypted secret replaced by its digest.
    pub fn redacted_value(&self, path: &ConfigPath) -> Option<Value> {
        self.get(path).map(|node| node.to_redacted_value())
    }

    /// The revision of the last change at or below `path`; `None` if the path does not exist.
    pub fn revision_at(&self, path: &ConfigPath) -> Option<u64> {
        self.get(path).map(|node| node.revision())
    }

    /// The newest revision that can have set or deleted `path`.
    pub fn revision_at_or_above(&self, path: &ConfigPath) -> u64 {
        let mut node = self.root();
        for name in path.segments() {
            let Some(child) = node.as_map().and_then(|map| map.get(&name)) else { break };
            node = child;
        }
        node.revision()
    }

    /// Returns the tree with `value` at `path`, creating missing parent maps. Unchanged nodes keep
    /// their revisions.
    pub fn set(
        &self,
        path: &ConfigPath,
        value: &Value,
        revision: u64,
    ) -> Result<ConfigTree, TreeError> {
        let limit = LeafLimit { bytes_max: APP_VALUE_BYTES_MAX, counts_text: true };
        self.set_within(path, value, revision, limit)
    }

    /// As [`ConfigTree::set`], with this size limit for each leaf.
    pub(super) fn set_within(
        &self,
        path: &ConfigPath,
        value: &Value,
        revision: u64,
        limit: LeafLimit,
    ) -> Result<ConfigTree, TreeError> {
        let names: Vec<_> = path.segments().collect();
        let old = self.get(path);
        let node = build_node(path, names.len(), value, old, revision, limit)?;
        if old.is_some_and(|old| Arc::ptr_eq(old, &node)) {
            return Ok(self.clone());
        }
        if names.is_empty() && node.as_map().is_none() {
            return Err(TreeError::Root);
        }
        Ok(self.with_root(replace_subtree(&self.root, &names, 0, Some(node), revision)?))
    }

    /// Returns the tree with the revision of the map at `path` set to `revision`. The content is
    /// unchanged.
    pub(crate) fn bump_revision_at(
        &self,
        path: &ConfigPath,
        revision: u64,
    ) -> Result<ConfigTree, TreeError> {
        let Some(map) = self.get(path).and_then(|node| node.as_map()) else {
            return Ok(self.clone());
        };
        let node = Arc::new(TreeNode::Map(MapNode { revision, ..map.clone() }));
        let names: Vec<_> = path.segments().collect();
        Ok(self.with_root(replace_subtree(&self.root, &names, 0, Some(node), revision)?))
    }

    /// Returns the tree without `path`, or the same tree if the path does not exist.
    pub fn without_path(&self, path: &ConfigPath, revision: u64) -> Result<ConfigTree, TreeError> {
        let names: Vec<_> = path.segments().collect();
        if names.is_empty() {
            return Err(TreeError::Root);
        }
        if self.get(path).is_none() {
            return Ok(self.clone());
        }
        Ok(self.with_root(replace_subtree(&self.root, &names, 0, None, revision)?))
    }
}

#[cfg(test)]
mod tests;
