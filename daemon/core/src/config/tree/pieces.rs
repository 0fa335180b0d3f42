//! Cuts a large tree into [pieces](tiebeam_proto::pieces), and builds a tree from them.

use super::build::{build_node, replace_subtree};
use super::{ConfigTree, LeafLimit, MapNode, TreeError, TreeNode};
use crate::ConfigPath;
use serde_json::{Map, Value};
use std::borrow::Cow;
use std::sync::Arc;

impl MapNode {
    /// The redacted values that follow the one with these keys, until they have `bytes`. The piece
    /// is empty if none follows.
    pub fn piece(&self, after: &[Cow<'_, str>], mut bytes: usize) -> Value {
        Value::Object(self.take(after, &mut bytes))
    }

    fn take(&self, after: &[Cow<'_, str>], room: &mut usize) -> Map<String, Value> {
        let (first, rest) = after.split_first().map_or(("", after), |(it, rest)| (&**it, rest));
        let mut piece = Map::new();
        let begun = self.get(first).and_then(|it| it.as_map()).filter(|_| !rest.is_empty());
        if let Some(end) = begun.map(|it| it.take(rest, room)).filter(|it| !it.is_empty()) {
            piece.insert(first.to_owned(), Value::Object(end));
        }
        let mut later = Vec::from_iter(self.unordered().filter(|(name, _)| ***name > *first));
        later.sort_unstable_by_key(|(name, _)| *name);
        for (name, child) in later {
            let value = match child.as_map() {
                _ if *room == 0 => break,
                Some(map) if child.size_bytes() > *room => Value::Object(map.take(&[], room)),
                _ => {
                    *room = room.saturating_sub(name.len() + 4 + child.size_bytes());
                    child.to_redacted_value()
                }
            };
            piece.insert(name.to_string(), value);
        }
        piece
    }
}

fn sharing(node: &Arc<TreeNode>, other: Option<&Arc<TreeNode>>) -> Arc<TreeNode> {
    match (other, node.as_map().zip(other.and_then(|it| it.as_map()))) {
        (Some(other), _) if other.is_identical_to(node) => other.clone(),
        (_, Some((own, other))) => {
            let children =
                own.unordered().map(|(key, it)| (key.clone(), sharing(it, other.get(key))));
            Arc::new(TreeNode::Map(MapNode::from_children(children.collect(), own.revision)))
        }
        _ => node.clone(),
    }
}

impl ConfigTree {
    /// Adds a piece of the map at `at`. Values that `present` has too take no further memory, and
    /// keep the revisions that they have there.
    pub fn with_piece(
        self,
        at: &ConfigPath,
        piece: &Value,
        present: &ConfigTree,
    ) -> Result<ConfigTree, TreeError> {
        if let Some(members) = piece.as_object().filter(|_| self.get(at).is_some()) {
            let add = |tree: ConfigTree, (key, it): (&String, _)| {
                tree.with_piece(&at.child(key), it, present)
            };
            return members.iter().try_fold(self, add);
        }
        let limit = LeafLimit { bytes_max: usize::MAX, counts_text: false };
        let node = build_node(at, at.depth(), piece, None, 0, limit)?;
        self.with_node(at, sharing(&node, present.get(at)))
    }

    pub(crate) fn with_node(
        &self,
        at: &ConfigPath,
        node: Arc<TreeNode>,
    ) -> Result<ConfigTree, TreeError> {
        let names = Vec::from_iter(at.segments());
        Ok(self.with_root(replace_subtree(&self.root, &names, 0, Some(node), 0)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use tiebeam_proto::pieces::last_path;

    #[test]
    fn pieces_of_any_size_give_the_same_tree() {
        let wide = Value::from_iter((0..80).map(|n| (format!("k{n}"), n)));
        let secret = super::super::encode_sealed_secret("sealed", "sha256:ab");
        let mut value = json!({"a": {"b/c": 1.0, "d": {}, "secret": "x", "z": [{}]}, "wide": wide});
        value["p"] = json!({"word": secret, "x": {"y": {"z": null}}});
        let root = ConfigPath::root();
        let tree = ConfigTree::new().set(&root, &value, 1).unwrap();
        let present = ConfigTree::new().set(&root, &json!({"a": {"b/c": 1}, "wide": wide}), 2);
        for bytes in 1..tree.size_bytes() {
            let (mut built, mut after, mut count) = (ConfigTree::new(), root.clone(), 0);
            loop {
                let keys = Vec::from_iter(after.segments());
                let piece = tree.root().as_map().unwrap().piece(&keys, bytes);
                if piece == json!({}) {
                    break;
                }
                built = built.with_piece(&root, &piece, present.as_ref().unwrap()).unwrap();
                (after, count) = (ConfigPath::from_unchecked(&last_path("", &piece)), count + 1);
                assert!(piece.to_string().len() < bytes + 100);
            }
            assert_eq!(built.redacted_value(&root), tree.redacted_value(&root), "{bytes}");
            assert!(count <= tree.size_bytes() / bytes + 1);
        }
    }
}
