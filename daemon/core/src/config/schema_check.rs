//! Checks a large subtree against its schema in the time of a small change.
//!
//! A checker remembers the last subtree that passed. It validates a copy of the next one without
//! the keys that are unchanged, wherever the schema judges each key by itself, and with null for
//! the values that have no rule. If that copy fails in apply, the whole subtree is checked. The
//! result and its text therefore never depend on what a node remembers, and apply stays pure.

use super::path::ConfigPath;
use super::schema_index::overlapping_schemas;
use super::tree::{ConfigTree, TreeNode};
use super::validation::{
    Phase, Violation, allow_any_value_for_secrets, check_against_schema, invalid_schema_error,
    limit_error,
};
use parking_lot::Mutex;
use serde_json::{Map, Value, json};
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use tiebeam_proto::limits::SMALL_CONFIG_BYTES;
use tiebeam_proto::path::unescape;
use tiebeam_proto::record::is_hidden_secret;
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

/// What the check of stored values makes of a secret that the schema itself does not mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Secrets {
    AsHashes,
    /// [`check_secrets`] has seen it in clear.
    PassedOver,
}

impl Secrets {
    /// Whether a violation at this JSON pointer into `node` counts.
    fn counts(self, node: &TreeNode, pointer: &str) -> bool {
        let mut names = pointer.split('/').skip(1).map(unescape);
        let mut nodes = std::iter::successors(Some(node), |it| {
            it.as_map()?.get(&names.next()?).map(|child| &**child)
        });
        self == Secrets::AsHashes || !nodes.any(TreeNode::is_sealed)
    }
}

/// Checks the value at `covered`, if there is one, however long that takes.
pub(super) fn check(
    tree: &ConfigTree,
    covered: &ConfigPath,
    schema: &Arc<Value>,
    secrets: Secrets,
) -> Result<(), Violation> {
    let Some(node) = tree.get(covered) else { return Ok(()) };
    checker_for(tree, covered, schema).check(covered, node, secrets, Phase::Apply)
}

/// Returns the verdict on the value at `covered`, unless the check exceeds a limit.
pub fn check_bounded(
    tree: &ConfigTree,
    covered: &ConfigPath,
    schema: &Arc<Value>,
    secrets: Secrets,
) -> Result<Result<(), Violation>, Exceeded> {
    let Some(node) = tree.get(covered) else { return Ok(Ok(())) };
    let checker = checker_for(tree, covered, schema);
    checker
        .budget
        .get_or_init(|| Budget::of(&checker.rules))
        .run(|| checker.check(covered, node, secrets, Phase::Plan))
}

/// Checks secrets in clear against the rules that any schema has for their paths, because nothing
/// can once they are encrypted. Writing them has turned `before` into `after`.
pub fn check_secrets(
    before: &ConfigTree,
    after: &ConfigTree,
    secrets: &BTreeMap<ConfigPath, Value>,
) -> Result<(), Violation> {
    let mark = json!({"secret": true});
    let mut by_schema = BTreeMap::new();
    for (place, secret) in secrets {
        for (covered, schema) in overlapping_schemas(after, place) {
            if covered.covers(place) && *schema != mark {
                by_schema.entry(covered).or_insert((schema, Vec::new())).1.push((place, secret));
            }
        }
    }
    let places = BTreeSet::from_iter(secrets.keys().cloned());
    for (covered, (schema, own)) in by_schema {
        let Some(node) = after.get(&covered) else { continue };
        let checker = checker_for(after, &covered, &schema);
        let hashed = match checker.compiled {
            Some(_) => checker.prune(vec![&checker.rules], before.get(&covered), node),
            None => node.to_redacted_value(),
        };
        let mut value = hashed.clone();
        for (place, secret) in own {
            let names = place.segments().skip(covered.depth());
            *names.fold(&mut value, |map, name| &mut map[&*name]) = secret.clone();
        }
        let whole =
            checker.whole.get_or_init(|| Some((Compiled::new(&schema)?, Budget::of(&schema))));
        let (compiled, budget) = whole.as_ref().ok_or_else(|| invalid_schema_error(&covered))?;
        let path_of = |pointer: &str| ConfigPath::from_unchecked(&format!("{covered}{pointer}"));
        // A rule such as `anyOf` fails at a map above the secret. What fails with the hashes too
        // is left to the check of the stored values, because the job may still mend it.
        let with_hashes = LazyCell::new(|| compiled.places_of_violations(&hashed));
        let counts = |it: &str| path_of(it).is_within(&places) || !with_hashes.contains(it);
        let found = budget
            .run(|| compiled.first_violation(&value, &counts))
            .map_err(|limit| limit_error(&covered, limit))?;
        if let Some(found) = found {
            let (rule, expected) = (found.rule, found.expected_of_secret);
            let why = format!("the secret does not pass its schema at {rule}: {expected}");
            return Err(Violation { at: path_of(&found.value_path).to_string(), why });
        }
    }
    Ok(())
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
    /// For each kind of [`Secrets`].
    passed: [Mutex<Option<Arc<TreeNode>>>; 2],
    /// The schema with the rules of its secrets.
    whole: OnceLock<Option<(Compiled, Budget)>>,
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
        let (budget, passed, whole) = Default::default();
        Checker { schema, rules, compiled, budget, passed, whole }
    }

    fn check(
        &self,
        at: &ConfigPath,
        node: &Arc<TreeNode>,
        secrets: Secrets,
        phase: Phase,
    ) -> Result<(), Violation> {
        let counts = |pointer: &str| secrets.counts(node, pointer);
        if let Some(compiled) = &self.compiled {
            let passed = &self.passed[secrets as usize];
            let last = passed.lock().clone();
            let part = self.prune(vec![&self.rules], last.as_ref(), node);
            let has_passed =
                match secrets == Secrets::PassedOver && any_part(&part, &is_hidden_secret) {
                    true => compiled.first_violation(&part, &counts).is_none(),
                    false => compiled.accepts(&part),
                };
            if has_passed {
                if !any_part(&part, &|it| it.as_f64().is_some_and(|it| it.abs() >= EXACT_BELOW)) {
                    *passed.lock() = Some(node.clone());
                }
                return Ok(());
            }
            // One typo must not cost a check of all values. No record depends on this text.
            if phase == Phase::Plan && node.size_bytes() > SMALL_CONFIG_BYTES {
                check_against_schema(at, &self.schema, &part, &counts, phase)?;
            }
        }
        check_against_schema(at, &self.schema, &node.to_redacted_value(), &counts, phase)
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
