//! Computes the diff between two configurations, and reverts a diff.
//!
//! Revisions share their equal subtrees, so the cost depends only on the size of the change. An
//! added or removed subtree is one change. In a map that exists on both sides, each changed leaf is
//! a separate change.

use super::path::ConfigPath;
use super::tree::{ChildDiff, ConfigTree, TreeError, TreeNode};
use std::sync::Arc;
use tiebeam_proto::limits::{DIFF_BYTES_MAX, VALUES_BYTES_MAX};
use tiebeam_proto::record::{Change, ChangeOp};
use tiebeam_proto::whole_floats::changes_only_type;

/// The JSON around the path and the values of one change.
const CHANGE_BYTES: usize = 48;

/// A change that still shares its values with the trees, so that it can be measured first.
pub struct Difference {
    pub at: ConfigPath,
    pub old: Option<Arc<TreeNode>>,
    pub new: Option<Arc<TreeNode>>,
}

impl Difference {
    pub fn to_change(&self) -> Change {
        let op = match (&self.old, &self.new) {
            (None, _) => ChangeOp::Add,
            (_, None) => ChangeOp::Remove,
            _ => ChangeOp::Replace,
        };
        let [old, value] = [&self.old, &self.new].map(|it| Some(it.as_ref()?.to_redacted_value()));
        Change { op, path: self.at.as_str().to_owned(), old, value }
    }

    fn sizes(&self) -> [usize; 2] {
        [&self.old, &self.new].map(|it| it.as_ref().map_or(0, |node| node.size_bytes()))
    }

    /// About the size of its change as JSON.
    pub fn size_bytes(&self) -> usize {
        CHANGE_BYTES + self.at.as_str().len() + self.sizes().iter().sum::<usize>()
    }
}

impl ConfigTree {
    /// The entries of a map that differ in `other`. There are none unless both have that map.
    pub fn changed_children(&self, other: &ConfigTree, names: &[&str]) -> Vec<ChildDiff> {
        let [old, new] = [self, other].map(|tree| tree.get_by_segments(names)?.as_map());
        old.zip(new).map(|(old, new)| old.changed_children(new)).unwrap_or_default()
    }
}

/// The changes from `old` to `new` below `at`, sorted by path.
pub fn diff_trees(old: &ConfigTree, new: &ConfigTree, at: &ConfigPath) -> Vec<Change> {
    let mut changes = Vec::new();
    let both = Difference { at: at.clone(), old: old.get(at).cloned(), new: new.get(at).cloned() };
    walk(both, |_| false, &mut |it| changes.push(it.to_change()));
    changes
}

/// As [`diff_trees`], for trees that may be old revisions. A secret is one value, whether it is
/// encrypted or only a hash.
pub fn differences(old: &ConfigTree, new: &ConfigTree, at: &ConfigPath) -> Vec<Difference> {
    let mut found = Vec::new();
    let both = Difference { at: at.clone(), old: old.get(at).cloned(), new: new.get(at).cloned() };
    walk(both, |node| node.secret_digest().is_some(), &mut |it| {
        let [old, new] = [&it.old, &it.new].map(|node| node.as_ref()?.secret_digest());
        if old.is_none() || old != new {
            found.push(it);
        }
    });
    found
}

/// Checks that these differences may be one change. Its undo then passes too.
pub fn check_size(differences: &[Difference]) -> Result<(), TreeError> {
    let side = |at: usize| differences.iter().map(|it| it.sizes()[at]).sum::<usize>();
    let fits = side(0).max(side(1)) <= VALUES_BYTES_MAX
        && differences.iter().map(Difference::size_bytes).sum::<usize>() <= DIFF_BYTES_MAX;
    if fits { Ok(()) } else { Err(TreeError::ChangeTooLarge) }
}

/// A map that passes `is_leaf` changes only as a whole.
fn walk(both: Difference, is_leaf: fn(&TreeNode) -> bool, visit: &mut dyn FnMut(Difference)) {
    match (&both.old, &both.new) {
        (None, None) => {}
        (Some(old), Some(new)) if Arc::ptr_eq(old, new) => {}
        (Some(old), Some(new)) => match (&**old, &**new) {
            (TreeNode::Map(before), TreeNode::Map(after)) if !is_leaf(old) && !is_leaf(new) => {
                for (name, old, new) in before.changed_children(after) {
                    walk(Difference { at: both.at.child(&name), old, new }, is_leaf, visit);
                }
            }
            _ if old.is_identical_to(new) => {}
            _ => visit(both),
        },
        _ => visit(both),
    }
}

/// Reconstructs the configuration before `changes` from the configuration after them. Secrets are
/// restored only as their hashes (commitments), so use the result only for reading and comparing.
pub fn config_before_changes(
    tree: &ConfigTree,
    changes: &[Change],
    revision: u64,
) -> Result<ConfigTree, TreeError> {
    let mut tree = tree.clone();
    for change in changes.iter().rev() {
        let path = ConfigPath::from_unchecked(&change.path);
        tree = match &change.old {
            // `set` would keep an equal number of the other type.
            Some(old) if changes_only_type(change) => {
                tree.without_path(&path, revision)?.set(&path, old, revision)?
            }
            Some(old) => tree.set(&path, old, revision)?,
            None => tree.without_path(&path, revision)?,
        };
    }
    Ok(tree)
}

/// The deepest path that covers all of these changes.
pub fn common_ancestor(changes: &[Change]) -> &str {
    tiebeam_proto::path::common_ancestor(changes.iter().map(|change| change.path.as_str()))
}

/// The changes at and below the path `at`. A change to an ancestor of `at` is reduced to the part
/// that affects `at`.
pub fn changes_within(changes: &[Change], at: &ConfigPath) -> Vec<Change> {
    let narrow = |change: &Change| {
        let changed = ConfigPath::from_unchecked(&change.path);
        if !changed.covers(at) {
            return at.covers(&changed).then(|| change.clone());
        }
        let part = |whole: &Option<serde_json::Value>| {
            let mut names = at.segments().skip(changed.depth());
            names.try_fold(whole.as_ref()?, |value, name| value.get(&*name)).cloned()
        };
        let old = part(&change.old);
        let value = part(&change.value);
        let op = match (&old, &value) {
            _ if old == value => return None,
            (None, _) => ChangeOp::Add,
            (_, None) => ChangeOp::Remove,
            _ => ChangeOp::Replace,
        };
        Some(Change { old, op, path: at.as_str().to_owned(), value })
    };
    changes.iter().filter_map(narrow).collect()
}

/// The change's path. If that is the whole `section`, the path of each entry in `content` instead.
pub fn paths_by_entry(
    change: &Change,
    section: &str,
    content: Option<&serde_json::Value>,
) -> Vec<ConfigPath> {
    let at = ConfigPath::from_unchecked(&change.path);
    match content.and_then(|it| it.as_object()).filter(|_| change.path == section) {
        Some(entries) => entries.keys().map(|name| at.child(name)).collect(),
        None => vec![at],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::path::PATH_BYTES_MAX;
    use serde_json::{Value, json};

    #[test]
    fn diff_lists_leaves_and_can_be_undone() {
        let p = |text: &str| ConfigPath::parse(text).unwrap();
        let old =
            ConfigTree::new().set(&p("app"), &json!({"a": 1, "b": {"c": 2, "d": 3}}), 1).unwrap();
        let new = old.set(&p("app/b/c"), &json!(5), 2).unwrap();
        let new = new.without_path(&p("app/a"), 2).unwrap();
        let new = new.set(&p("app/e"), &json!({"f": 1}), 2).unwrap();
        let changes = diff_trees(&old, &new, &ConfigPath::root());
        let lines: Vec<_> = changes.iter().map(|c| (c.op, c.path.as_str())).collect();
        let expected =
            [(ChangeOp::Remove, "app/a"), (ChangeOp::Replace, "app/b/c"), (ChangeOp::Add, "app/e")];
        assert_eq!(lines, expected);
        assert_eq!(config_before_changes(&new, &changes, 3).unwrap().hash(), old.hash());
    }

    #[test]
    fn diff_below_an_overlong_name_can_be_undone() {
        let app = ConfigPath::parse("app").unwrap();
        let name = "n".repeat(PATH_BYTES_MAX);
        let with = |value: Value| json!({ name.as_str(): value, "b": 2 });
        let old = ConfigTree::new().set(&app, &with(json!({"a": 1})), 1).unwrap();
        let new = old.set(&app, &with(json!(5)), 2).unwrap();
        let changes = diff_trees(&old, &new, &ConfigPath::root());
        assert!(ConfigPath::parse(&changes[0].path).is_err(), "nobody could write it");
        assert_eq!(config_before_changes(&new, &changes, 3).unwrap().hash(), old.hash());
    }
}
