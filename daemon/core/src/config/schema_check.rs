//! Checks a large subtree against its schema in the time of a small change.
//!
//! A checker remembers the last subtree that passed. It validates a copy of the next one without
//! the keys that are unchanged, wherever the schema judges each key by itself, and with null for
//! the values that have no rule. If that copy fails, the whole subtree is checked. The result and
//! its text therefore never depend on what a node remembers, and apply stays a pure function.

use super::path::ConfigPath;
use super::tree::{ConfigTree, TreeNode};
use super::validation::{Phase, Violation, allow_any_value_for_secrets, check_against_schema};
use parking_lot::Mutex;
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use tiebeam_schema::Compiled;
pub use tiebeam_schema::limits::THREAD_STACK_BYTES;
use tiebeam_schema::limits::{Budget, Exceeded};

/// The keywords that relate no key of a map to another.
const SEPARABLE: &[&str] = &[
    "type",
    "properties",
    "patternProperties",
    "additionalProperties",
    "propertyNames",
    "required",
    "allOf",
    "$ref",
    "$defs",
    "definitions",
    "$schema",
    "$id",
    "$comment",
    "title",
    "description",
    "default",
    "examples",
    "deprecated",
    "readOnly",
    "writeOnly",
    "secret",
    tiebeam_schema::keywords::CHECK_FORMATS,
];
/// The keywords that judge keys without naming them.
const UNNAMED_KEYS: [&str; 3] = ["patternProperties", "additionalProperties", "propertyNames"];
/// From 2^53 on, a float and an integer can have one hash and different values.
const EXACT_BELOW: f64 = 9_007_199_254_740_992.0;

static CHECKERS: Mutex<BTreeMap<ConfigPath, Arc<Checker>>> = Mutex::new(BTreeMap::new());

/// Checks the value at `covered`, if there is one, however long that takes.
pub(super) fn check(
    tree: &ConfigTree,
    covered: &ConfigPath,
    schema: &Arc<Value>,
) -> Result<(), Violation> {
    let Some(node) = tree.get(covered) else { return Ok(()) };
    checker_for(tree, covered, schema).check(covered, node, Phase::Apply)
}

/// Returns the verdict on the value at `covered`, unless the check exceeds a limit.
pub fn check_bounded(
    tree: &ConfigTree,
    covered: &ConfigPath,
    schema: &Arc<Value>,
) -> Result<Result<(), Violation>, Exceeded> {
    let Some(node) = tree.get(covered) else { return Ok(Ok(())) };
    let checker = checker_for(tree, covered, schema);
    checker
        .budget
        .get_or_init(|| Budget::of(&checker.rules))
        .run(|| checker.check(covered, node, Phase::Plan))
}

fn checker_for(tree: &ConfigTree, covered: &ConfigPath, schema: &Arc<Value>) -> Arc<Checker> {
    let known = CHECKERS.lock().get(covered).cloned();
    known.filter(|it| it.schema == *schema).unwrap_or_else(|| {
        let checker = Arc::new(Checker::new(schema.clone()));
        let schemas = tree.get_by_segments(&["schemas"]).and_then(|it| it.as_map());
        let mut checkers = CHECKERS.lock();
        // Most checkers then belong to removed schemas.
        if checkers.len() > 2 * schemas.map_or(0, |all| all.len()) {
            checkers.clear();
        }
        checkers.insert(covered.clone(), checker.clone());
        checker
    })
}

struct Checker {
    schema: Arc<Value>,
    /// The schema with `true` in place of each secret.
    rules: Value,
    /// `None` if every check must be whole.
    compiled: Option<Compiled>,
    budget: OnceLock<Budget>,
    passed: Mutex<Option<Arc<TreeNode>>>,
}

/// Whether `value` or anything in it passes the test.
fn any_part(value: &Value, test: &impl Fn(&Value) -> bool) -> bool {
    test(value)
        || match value {
            Value::Array(items) => items.iter().any(|item| any_part(item, test)),
            Value::Object(map) => map.values().any(|item| any_part(item, test)),
            _ => false,
        }
}

impl Checker {
    fn new(schema: Arc<Value>) -> Checker {
        let rules = allow_any_value_for_secrets(&schema);
        // An inner `$id` changes what a `$ref` means. Draft 4 tells 1 from 1.0, and hashes do not.
        let is_unusual = |part: &Value| {
            part["$id"].is_string() && !std::ptr::eq(part, &rules)
                || part["$schema"].as_str().is_some_and(|uri| uri.contains("draft-04"))
                || part["$ref"].as_str().is_some_and(|uri| !uri.starts_with('#'))
        };
        let compiled = if any_part(&rules, &is_unusual) { None } else { Compiled::new(&rules) };
        Checker { schema, rules, compiled, budget: OnceLock::new(), passed: Mutex::default() }
    }

    fn check(&self, at: &ConfigPath, node: &Arc<TreeNode>, phase: Phase) -> Result<(), Violation> {
        if let Some(compiled) = &self.compiled {
            let passed = self.passed.lock().clone();
            let part = self.prune(vec![&self.rules], passed.as_ref(), node);
            if compiled.accepts(&part) {
                if !any_part(&part, &|it| it.as_f64().is_some_and(|it| it.abs() >= EXACT_BELOW)) {
                    *self.passed.lock() = Some(node.clone());
                }
                return Ok(());
            }
        }
        check_against_schema(at, &self.schema, &node.to_redacted_value(), phase)
    }

    /// `schemas` has all that apply to `node`, and may have more.
    fn prune(
        &self,
        schemas: Vec<&Value>,
        passed: Option<&Arc<TreeNode>>,
        node: &TreeNode,
    ) -> Value {
        let (new, schemas) = match (node.as_map(), self.expand(schemas)) {
            (_, Some(schemas)) if schemas.is_empty() => return Value::Null,
            (Some(new), Some(schemas)) => (new, schemas),
            _ => return node.to_redacted_value(),
        };
        let old = passed.and_then(|it| it.as_map());
        let changed: Vec<_> = match old {
            Some(old) => old.changed_children(new).into_iter().map(|(name, ..)| name).collect(),
            None if schemas
                .iter()
                .all(|it| UNNAMED_KEYS.iter().all(|rule| it.get(rule).is_none())) =>
            {
                let named = schemas.iter().filter_map(|it| it["properties"].as_object()).flatten();
                named.map(|(name, _)| name.as_str().into()).collect()
            }
            None => new.iter().map(|(name, _)| name.clone()).collect(),
        };
        let required = schemas.iter().filter_map(|it| it["required"].as_array()).flatten();
        let names = changed.iter().map(|name| &**name).chain(required.filter_map(Value::as_str));
        let mut kept = Map::new();
        for name in BTreeSet::from_iter(names) {
            let Some(child) = new.get(name) else { continue };
            let below = schemas.iter().flat_map(|schema| {
                let own = schema["properties"].get(name).or(schema.get("additionalProperties"));
                let patterns = schema["patternProperties"].as_object().into_iter();
                patterns.flat_map(Map::values).chain(own)
            });
            kept.insert(
                name.to_owned(),
                self.prune(below.collect(), old.and_then(|it| it.get(name)), child),
            );
        }
        Value::Object(kept)
    }

    /// Follows `$ref` and `allOf`. Returns `None` if one of the schemas needs the whole map.
    fn expand<'a>(&'a self, mut open: Vec<&'a Value>) -> Option<Vec<&'a Value>> {
        let mut found = Vec::new();
        let mut followed = BTreeSet::new();
        while let Some(schema) = open.pop() {
            if schema.is_boolean() || !followed.insert(std::ptr::from_ref(schema)) {
                continue;
            }
            let is_separable = |key: &String| SEPARABLE.contains(&&**key) || key.starts_with("x-");
            schema.as_object().filter(|keywords| keywords.keys().all(is_separable))?;
            if let Some(uri) = schema.get("$ref") {
                let pointer = uri.as_str()?.strip_prefix('#').filter(|it| !it.contains(['%', '~']));
                open.push(self.rules.pointer(pointer?)?);
            }
            open.extend(schema["allOf"].as_array().into_iter().flatten());
            found.push(schema);
        }
        Some(found)
    }
}

#[cfg(test)]
pub(super) mod tests;
