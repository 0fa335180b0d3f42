//! Finds the users' schemas that concern a path or a change, at a cost that other paths' schemas do
//! not raise.

use super::path::{ConfigPath, path};
use super::tree::{ConfigTree, MapKey, MapNode, TreeNode};
use imbl::OrdMap;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use tiebeam_proto::record::Change;

/// A schema with the path for which it is registered.
pub type PathSchema = (ConfigPath, Arc<Value>);

/// The section `schemas` by path. The index is built at its first use, and so is each schema.
#[derive(Debug, Default)]
pub(super) struct SchemaIndex(OnceLock<SchemasByPath>);

type SchemasByPath = OrdMap<ConfigPath, Arc<StoredSchema>>;

impl SchemaIndex {
    /// The index of the section `new`, which shares the unchanged schemas with this index of `old`.
    pub(super) fn patched(&self, old: Option<&TreeNode>, new: Option<&TreeNode>) -> SchemaIndex {
        let [old, new] = [old, new].map(|section| section?.as_map());
        let (Some(known), Some(old), Some(new)) = (self.0.get(), old, new) else {
            return SchemaIndex::default();
        };
        let changed = old.changed_children(new);
        SchemaIndex(refresh(known.clone(), new, changed.iter().map(|(name, ..)| name)).into())
    }
}

fn refresh<'a>(
    mut by_path: SchemasByPath,
    section: &MapNode,
    names: impl Iterator<Item = &'a MapKey>,
) -> SchemasByPath {
    for covered in names.filter_map(|name| ConfigPath::parse(name).ok()) {
        // A name with a leading slash means the same path. Every node must choose the same one of
        // the two, in whatever order it has seen them.
        let text = section.get(covered.as_str()).or_else(|| section.get(&format!("/{covered}")));
        match text.cloned() {
            Some(text) => {
                let stored =
                    StoredSchema { covered: covered.clone(), text, parsed: OnceLock::new() };
                by_path.insert(covered, Arc::new(stored))
            }
            None => by_path.remove(&covered),
        };
    }
    by_path
}

#[derive(Debug)]
struct StoredSchema {
    covered: ConfigPath,
    text: Arc<TreeNode>,
    parsed: OnceLock<Arc<Value>>,
}

impl StoredSchema {
    fn parse(&self) -> PathSchema {
        let schema = self.parsed.get_or_init(|| {
            let text = self.text.to_redacted_value();
            let schema = text.as_str().and_then(|text| serde_json::from_str(text).ok());
            Arc::new(schema.unwrap_or(Value::Bool(true)))
        });
        (self.covered.clone(), schema.clone())
    }
}

/// The schemas registered at, above or below `at`, in the order of their paths.
pub fn overlapping_schemas(tree: &ConfigTree, at: &ConfigPath) -> Vec<PathSchema> {
    overlapping(tree, at).into_iter().map(|schema| schema.parse()).collect()
}

/// How many of those there are, and the revision of the newest.
pub(super) fn count_and_revision(tree: &ConfigTree, at: &ConfigPath) -> (usize, u64) {
    // The index keeps the node of a schema that was removed and set again with the same text.
    let stored =
        |it: &&Arc<StoredSchema>| tree.revision_at(&path(&["schemas", it.covered.as_str()]));
    let all = overlapping(tree, at);
    (all.len(), all.iter().filter_map(stored).max().unwrap_or(0))
}

fn overlapping<'a>(tree: &'a ConfigTree, at: &ConfigPath) -> Vec<&'a Arc<StoredSchema>> {
    let Some(section) = tree.get_by_segments(&["schemas"]).and_then(|node| node.as_map()) else {
        return Vec::new();
    };
    let build = || refresh(OrdMap::new(), section, section.iter().map(|(name, _)| name));
    let by_path = tree.schemas.0.get_or_init(build);
    let above = at.ancestors().filter_map(|path| by_path.get(&path)).chain(by_path.get(at));
    let below = by_path.range(at.descendant_range()).map(|(_, schema)| schema);
    above.chain(below).collect()
}

/// The schemas of `tree` that these changes have set, or whose values they have touched.
pub fn affected_schemas(tree: &ConfigTree, changes: &[Change]) -> BTreeMap<ConfigPath, Arc<Value>> {
    let mut schemas = BTreeMap::new();
    for change in changes {
        let at = ConfigPath::parse(&change.path).unwrap_or_default();
        if at.section() == "schemas" || at.is_root() {
            let name = at.segments().nth(1).unwrap_or_default();
            let near = overlapping_schemas(tree, &ConfigPath::from_unchecked(&name)).into_iter();
            schemas.extend(near.filter(|(it, _)| at.covers(&path(&["schemas", it.as_str()]))));
        } else if at.section() == "app" {
            schemas.extend(overlapping_schemas(tree, &at));
        }
    }
    schemas
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::diff::diff_trees;
    use crate::config::schema_check::tests::Dice;
    use serde_json::json;

    fn set(tree: &ConfigTree, names: &[&str], value: &str) -> ConfigTree {
        tree.set(&path(names), &json!(value), tree.root().revision() + 1).unwrap()
    }

    fn two_services() -> ConfigTree {
        let tree = set(&ConfigTree::new(), &["schemas", "app/a"], "{}");
        set(&set(&tree, &["schemas", "app/b"], "{}"), &["app", "a", "port"], "1")
    }

    #[test]
    fn a_change_of_a_value_keeps_the_index_and_a_change_of_a_schema_renews_it() {
        let schema =
            |tree: &ConfigTree| overlapping_schemas(tree, &path(&["app", "a"])).remove(0).1;
        let first = two_services();
        let second = set(&first, &["app", "a", "port"], "2");
        assert!(Arc::ptr_eq(&schema(&first), &schema(&second)));
        let third = set(&second, &["schemas", "app/a"], "false");
        assert_eq!([&*schema(&second), &*schema(&third)], [&json!({}), &json!(false)]);
        let none = third.without_path(&path(&["schemas"]), 9).unwrap();
        assert!(overlapping_schemas(&none, &path(&["app"])).is_empty());
    }

    #[test]
    fn a_change_of_one_schema_keeps_the_others_parsed() {
        let schema =
            |tree: &ConfigTree| overlapping_schemas(tree, &path(&["app", "a"])).remove(0).1;
        let first = two_services();
        let before = schema(&first);
        assert!(Arc::ptr_eq(&before, &schema(&set(&first, &["schemas", "app/b"], "false"))));
    }

    /// The answer by a walk over the whole section, in which a later name replaces an earlier one.
    fn by_full_scan(tree: &ConfigTree, at: &ConfigPath) -> Vec<PathSchema> {
        let all = tree.parse_children::<String>(&["schemas"]).map(|(name, text)| {
            (ConfigPath::parse(&name).unwrap(), Arc::new(serde_json::from_str(&text).unwrap()))
        });
        let near = all.filter(|(covered, _)| covered.covers(at) || at.covers(covered));
        BTreeMap::from_iter(near).into_iter().collect()
    }

    #[test]
    fn a_patched_index_answers_as_a_full_scan_does() {
        for seed in 0..10 {
            let mut dice = Dice(seed);
            let mut tree = ConfigTree::new();
            for step in 1..=600 {
                let below = dice.pick(&["", "/x", "/x/y", "-x", "0"]);
                let at = ConfigPath::parse(&format!("app/s{}{below}", dice.below(15))).unwrap();
                let name = format!("{}{at}", dice.pick(&["", "/"]));
                // The section first outgrows a narrow map, and then shrinks again.
                tree = match dice.below(600) < step {
                    true => tree.without_path(&path(&["schemas", &name]), step as u64).unwrap(),
                    false => set(&tree, &["schemas", &name], &step.to_string()),
                };
                let at = dice.pick(&[at, path(&["app"]), ConfigPath::root()]);
                assert_eq!(overlapping_schemas(&tree, &at), by_full_scan(&tree, &at), "{seed}");
            }
        }
    }

    #[test]
    fn a_change_affects_only_its_own_schemas() {
        let old = two_services();
        for (names, expected) in [
            (&["app", "a", "port"][..], &["app/a"][..]),
            (&["app", "c"], &[]),
            (&["schemas", "app/b"], &["app/b"]),
            (&["schemas", "app"], &["app"]),
        ] {
            let new = set(&old, names, "true");
            let found = affected_schemas(&new, &diff_trees(&old, &new, &ConfigPath::root()));
            assert_eq!(Vec::from_iter(found.keys().map(ConfigPath::as_str)), expected, "{names:?}");
        }
    }
}
