//! The marks of secrets, which live in the schemas.
//!
//! A new mark is a schema at the secret's own path. Below feature level 25 it goes into every
//! schema above the secret, because one without it would check the secret's hash there.
//! Only `secret: false` at the secret's own path removes a mark.

use super::app_config_writes::child_path;
use crate::{JobError, Run};
use serde_json::{Map, Value, json};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use tiebeam_core::config::path::path;
use tiebeam_core::config::schema_index::overlapping_schemas;
use tiebeam_core::config::validation::{check_schema_limits, has_secret_mark, is_secret};
use tiebeam_core::feature_level::OWN_MARKS;
use tiebeam_core::kept_secrets::sealed_paths;
use tiebeam_core::{ConfigPath, ConfigTree, State};
use tiebeam_proto::record::Change;

/// The schemas to store, by the paths that they cover. `None` removes one.
pub(crate) type Schemas = BTreeMap<ConfigPath, Option<Value>>;

/// The keywords by which a schema may check a key without naming it.
const INDIRECT_RULES: [&str; 11] = [
    "patternProperties",
    "unevaluatedProperties",
    "dependentSchemas",
    "dependencies",
    "$ref",
    "$dynamicRef",
    "$recursiveRef",
    "allOf",
    "anyOf",
    "oneOf",
    "if",
];

/// The schema that is registered for exactly this path.
pub(crate) fn stored_at(config: &ConfigTree, covered: &ConfigPath) -> Option<Value> {
    parse(config.redacted_value(&path(&["schemas", covered.as_str()])).as_ref())
}

/// The configuration has each schema as a text.
pub(crate) fn parse(stored: Option<&Value>) -> Option<Value> {
    serde_json::from_str(stored?.as_str()?).ok()
}

/// Writes the schemas that differ from the present ones.
pub(crate) fn write(run: &Run, schemas: &Schemas) -> Result<(), JobError> {
    for (covered, schema) in schemas {
        run.depend_on_schemas(covered);
        let at = child_path(&path(&["schemas"]), covered.as_str())?;
        match schema {
            _ if stored_at(&run.config(), covered) == *schema => {}
            Some(schema) => {
                check_schema_limits(covered, schema)
                    .map_err(|it| JobError::failed(it.to_string()))?;
                run.set_config(&at, schema.to_string().into())?;
            }
            None => run.remove_config(&at)?,
        }
    }
    Ok(())
}

/// Makes the job run again if a path of these changes gets a mark meanwhile.
pub(crate) fn depend_on_marks(run: &Run, changes: &[Change]) {
    let paths = changes.iter().map(|change| ConfigPath::from_unchecked(&change.path));
    paths.filter(|at| at.section() == "app").for_each(|at| run.depend_on_schemas(&at));
}

/// The schemas that mark `secrets`.
///
/// Below feature level 25, a secret that has no schema above it gets one at `fallback`, or else at
/// its own path. A permit's holder changes no schema outside the `permitted` paths, because their
/// job's diff would show it.
pub(crate) fn schemas_with(
    run: &Run,
    fallback: Option<&ConfigPath>,
    secrets: &[ConfigPath],
    permitted: Option<&BTreeSet<ConfigPath>>,
) -> Result<Schemas, JobError> {
    if run.state().feature_level >= OWN_MARKS {
        let config = run.config();
        secrets.iter().for_each(|secret| run.depend_on_schemas(secret));
        let new = secrets.iter().filter(|secret| !is_marked(&config, secret));
        let is_condition = |secret: &&ConfigPath| {
            let mut above = overlapping_schemas(&config, secret).into_iter();
            above.any(|(at, schema)| at.covers(secret) && has_condition_on(&schema, secret))
        };
        if let Some(secret) = new.clone().filter(|_| permitted.is_some()).find(is_condition) {
            return Err(rule_above_error(secret));
        }
        return Ok(new.filter_map(|at| with_answer(&config, at, true)).collect());
    }
    let is_own = |at: &ConfigPath| permitted.is_none_or(|own| at.is_within(own));
    let mut changed = BTreeMap::new();
    for secret in secrets {
        let mut above = run.schemas(secret);
        above.retain(|(at, _)| at.covers(secret));
        for (at, schema) in above.extract_if(.., |(at, _)| !is_own(at)) {
            if has_other_rule(&schema, secret.segments().skip(at.depth())) {
                return Err(rule_above_error(secret));
            }
        }
        if above.is_empty() {
            let at = fallback.filter(|it| is_own(it)).unwrap_or(secret);
            above.push((at.clone(), json!({}).into()));
        }
        for (at, present) in above {
            let schema = changed.entry(at.clone()).or_insert_with(|| Value::clone(&present));
            mark(schema, secret.segments().skip(at.depth())).ok_or_else(|| {
                JobError::Failed(format!(
                    "the schema of {at} does not allow {secret}: add that key with `schema`"
                ))
            })?;
        }
    }
    Ok(changed.into_iter().map(|(at, schema)| (at, Some(schema))).collect())
}

fn rule_above_error(secret: &ConfigPath) -> JobError {
    JobError::Declined(format!(
        "a schema has a rule that needs {secret} in clear: ask an administrator to mark it"
    ))
}

/// Whether the value of this key may decide which rules its neighbours must pass. Once it is a
/// secret, a later change of them would be judged by its hash.
fn has_condition_on(schema: &Value, secret: &ConfigPath) -> bool {
    fn has_entry(part: &Value, fits: &dyn Fn(&str, &Value) -> bool) -> bool {
        let mut entries = part.as_object().into_iter().flatten();
        entries.any(|(key, it)| fits(key, it) || has_entry(it, fits))
            || part.as_array().is_some_and(|items| items.iter().any(|it| has_entry(it, fits)))
    }
    let name = secret.segments().last().unwrap_or_default();
    has_entry(schema, &|key, _| key == name)
        && has_entry(schema, &|keyword, branch| {
            ["if", "not", "anyOf", "oneOf"].contains(&keyword)
                && has_entry(branch, &|key, _| key == name || key == "$ref")
        })
}

/// The schema of exactly this path, with the keyword `secret`. `None` if it forbids the path.
pub(crate) fn with_answer(
    config: &ConfigTree,
    at: &ConfigPath,
    is_secret: bool,
) -> Option<(ConfigPath, Option<Value>)> {
    let mut schema = stored_at(config, at).filter(|schema| *schema != true).unwrap_or(json!({}));
    schema.as_object_mut()?.insert("secret".to_owned(), is_secret.into());
    Some((at.clone(), Some(schema)))
}

/// Gives the `wanted` schemas the marks that they would lose. If one of them removes a mark, the
/// other schemas that have it lose it too.
pub(crate) fn replacing(state: &State, wanted: Schemas) -> Schemas {
    let (config, mut all) = (&state.config, Schemas::new());
    for (covered, schema) in &wanted {
        all.insert(covered.clone(), with_marks(state, covered, schema.clone(), Removal::Allowed));
    }
    for (covered, schema) in &wanted {
        for open in schema.iter().flat_map(|schema| opened_paths(covered, schema)) {
            for (at, other) in overlapping_schemas(config, &open) {
                if at.covers(&open) && !wanted.contains_key(&at) && has_secret_mark(&other) {
                    let other = all.entry(at.clone()).or_insert(Some(Value::clone(&other)));
                    other.iter_mut().for_each(|it| unmark(it, open.segments().skip(at.depth())));
                }
            }
        }
    }
    all
}

/// Whether `secret: false` removes a mark. In a schema that an undo brings back it does not.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Removal {
    Allowed,
    Ignored,
}

/// `schema` with the marks of the one that it replaces. In place of a schema that is removed, only
/// its marks stay.
pub(crate) fn with_marks(
    state: &State,
    covered: &ConfigPath,
    schema: Option<Value>,
    removal: Removal,
) -> Option<Value> {
    let config = &state.config;
    let Some(mut schema) = schema else {
        let mut marks = json!({});
        inherit(&mut marks, &stored_at(config, covered)?, removal);
        return has_secret_mark(&marks).then_some(marks);
    };
    let mut sealed = sealed_paths(config, covered);
    let mut others = overlapping_schemas(config, covered);
    sealed.retain(|at| !is_opened(config, at));
    if state.feature_level >= OWN_MARKS {
        // A secret without a mark counts as marked, until a schema says `secret: false`.
        sealed.retain(|at| removal == Removal::Ignored && !is_marked(config, at));
        others.retain(|(at, _)| at == covered);
    }
    let sealed = sealed.into_iter().map(|secret| (secret, json!({"secret": true}).into()));
    for (at, other) in others.into_iter().chain(sealed) {
        let above = Vec::from_iter(at.segments().skip(covered.depth()));
        let mut below = covered.segments().skip(at.depth());
        if let Some(part) = below.try_fold(&*other, |part, name| subschema(part, &name)) {
            let wrap = |inner: Value, name: Cow<'_, str>| json!({"properties": {name: inner}});
            inherit(&mut schema, &above.into_iter().rev().fold(part.clone(), wrap), removal);
        }
    }
    // A caller's `plain` stays when the value gets a schema.
    if let Some(rules) = schema.as_object_mut()
        && stored_at(config, covered) == Some(json!({"secret": false}))
        && !rules.contains_key("writeOnly")
    {
        rules.entry("secret").or_insert(false.into());
    }
    Some(schema)
}

pub(crate) fn subschema<'a>(schema: &'a Value, name: &str) -> Option<&'a Value> {
    schema["properties"].get(name).or(schema.get("additionalProperties"))
}

pub(crate) fn properties(schema: &Value) -> impl Iterator<Item = (&String, &Value)> {
    schema["properties"].as_object().into_iter().flatten()
}

/// Adds the marks of `old` to `new`, apart from those of keys that `new` forbids.
pub(crate) fn inherit(new: &mut Value, old: &Value, removal: Removal) {
    if !has_secret_mark(old) || is_secret(new) {
        return;
    }
    if *new == true {
        *new = json!({});
    }
    if !new.is_object() || !(new["properties"].is_object() || new["properties"].is_null()) {
        return;
    }
    if is_secret(old) {
        if new["secret"] != false || removal == Removal::Ignored {
            new["secret"] = true.into();
        }
        return;
    }
    let others = new.get("additionalProperties").cloned().unwrap_or(json!({}));
    let old_others = old.get("additionalProperties").filter(|it| has_secret_mark(it));
    // With a mark for all other keys, each named key must keep what it was.
    let names = properties(old).chain(properties(new)).map(|(name, _)| name.clone());
    for name in BTreeSet::from_iter(names) {
        let marks = subschema(old, &name).filter(|it| old_others.is_some() || has_secret_mark(it));
        let Some(marks) = marks else { continue };
        let mut part = match new["properties"].get(&name) {
            Some(part) => part.clone(),
            None if others != false => others.clone(),
            None if new.get("patternProperties").is_some() => json!({}),
            None => continue,
        };
        inherit(&mut part, marks, removal);
        new["properties"][name] = part;
    }
    if let Some(marks) = old_others {
        let mut part = others;
        inherit(&mut part, marks, removal);
        new["additionalProperties"] = part;
    }
}

/// The paths at which a schema says `secret: false`.
fn opened_paths(at: &ConfigPath, schema: &Value) -> Vec<ConfigPath> {
    let below = properties(schema).flat_map(|(name, part)| opened_paths(&at.child(name), part));
    (schema["secret"] == false).then(|| at.clone()).into_iter().chain(below).collect()
}

/// The paths that a schema marks. The name `*` stands for all other keys of a map.
fn marked_paths(at: &ConfigPath, schema: &Value) -> Vec<ConfigPath> {
    if is_secret(schema) {
        return vec![at.clone()];
    }
    let named = properties(schema).map(|(name, part)| (name.as_str(), part));
    let parts = named.chain(schema.get("additionalProperties").map(|part| ("*", part)));
    parts.flat_map(|(name, part)| marked_paths(&at.child(name), part)).collect()
}

/// Whether `new` marks all that `old` does, also a key that it forbids.
pub(crate) fn keeps_marks(new: &Value, old: &Value) -> bool {
    marked_paths(&ConfigPath::root(), old).iter().all(|at| {
        let mut names = at.segments();
        std::iter::successors(Some(new), |it| subschema(it, &names.next()?)).any(is_secret)
    })
}

/// Whether `schema` says `secret: false` at a path that is a secret now.
pub(crate) fn opens_secret(config: &ConfigTree, covered: &ConfigPath, schema: &Value) -> bool {
    let sealed = sealed_paths(config, covered).into_iter().filter(|at| !is_opened(config, at));
    let marked = opened_paths(covered, schema).into_iter().filter(|at| is_marked(config, at));
    sealed.chain(marked).any(|at| says_plain((covered, schema), &at))
}

/// Whether the schema of `covered` says `secret: false` at exactly `at`.
pub(crate) fn says_plain((covered, schema): (&ConfigPath, &Value), at: &ConfigPath) -> bool {
    let mut names = at.segments().skip(covered.depth());
    let part = names.try_fold(schema, |part, name| subschema(part, &name));
    covered.covers(at) && part.is_some_and(|part| part["secret"] == false)
}

/// A path that `schema` newly marks, and for which a schema that `is_foreign` has a rule that
/// would see only the hash.
pub(crate) fn mark_against_rule(
    state: &State,
    (covered, schema): (&ConfigPath, &Value),
    is_foreign: impl Fn(&ConfigPath) -> bool,
) -> Option<ConfigPath> {
    let config = &state.config;
    let new = marked_paths(covered, schema).into_iter().filter(|at| !is_marked(config, at));
    let mut checked = new.map(|at| ConfigPath::from_unchecked(at.as_str().trim_end_matches("/*")));
    checked.find(|secret| {
        overlapping_schemas(config, secret).iter().any(|(at, other)| {
            is_foreign(at)
                && !has_only_marks(other)
                && match state.feature_level {
                    OWN_MARKS.. => has_condition_on(other, secret),
                    _ => has_other_rule(other, secret.segments().skip(at.depth())),
                }
        })
    })
}

fn unmark(schema: &mut Value, mut names: impl Iterator<Item = impl AsRef<str>>) {
    match names.next() {
        None if is_secret(schema) => {
            schema["secret"] = false.into();
            schema.as_object_mut().map(|rules| rules.remove("writeOnly"));
        }
        Some(name) if !is_secret(schema) => {
            let part = subschema(schema, name.as_ref()).filter(|it| has_secret_mark(it));
            if let Some(mut part) = part.cloned() {
                unmark(&mut part, names);
                schema["properties"][name.as_ref()] = part;
            }
        }
        _ => {}
    }
}

/// The parts of each schema on the way down to a path. The flag is set at the path itself.
fn any_part(config: &ConfigTree, at: &ConfigPath, fits: impl Fn(&Value, bool) -> bool) -> bool {
    let schemas = overlapping_schemas(config, at);
    schemas.iter().filter(|(covered, _)| covered.covers(at)).any(|(covered, schema)| {
        let mut names = at.segments().skip(covered.depth());
        let parts = std::iter::successors(Some(&**schema), |it| subschema(it, &names.next()?));
        parts.zip(covered.depth()..).any(|(part, depth)| fits(part, depth == at.depth()))
    })
}

/// Whether a schema marks this path, or one above it.
pub(crate) fn is_marked(config: &ConfigTree, at: &ConfigPath) -> bool {
    any_part(config, at, |part, _| is_secret(part))
}

/// Whether a schema marks this path, or one below it.
pub(crate) fn has_marks_within(config: &ConfigTree, at: &ConfigPath) -> bool {
    let mut near = overlapping_schemas(config, at).into_iter();
    any_part(config, at, |part, is_own| is_own && has_secret_mark(part))
        || near.any(|(covered, schema)| at.covers(&covered) && has_secret_mark(&schema))
}

/// Whether a schema says `secret: false` at this path or above it.
pub(crate) fn is_declared_plain(config: &ConfigTree, at: &ConfigPath) -> bool {
    any_part(config, at, |part, _| part["secret"] == false)
}

/// Whether a schema says `secret: false` for a map above this path.
pub(crate) fn is_in_plain_map(config: &ConfigTree, at: &ConfigPath) -> bool {
    any_part(config, at, |part, is_own| !is_own && part["secret"] == false)
}

/// Whether a schema says `secret: false` at exactly this path, and so has removed its mark.
pub(crate) fn is_opened(config: &ConfigTree, at: &ConfigPath) -> bool {
    any_part(config, at, |part, is_own| is_own && part["secret"] == false)
}

/// What a schema checks: all but its marks, and the keys that it names only for a mark.
pub(crate) fn rules(schema: Option<&Value>) -> Value {
    let Some(schema) = schema.filter(|it| **it != true) else { return json!({}) };
    let Some(mut own) = schema.as_object().cloned() else { return schema.clone() };
    own.retain(|keyword, _| !["secret", "writeOnly", "properties"].contains(&keyword.as_str()));
    let others = rules(own.remove("additionalProperties").as_ref());
    let named = properties(schema).map(|(name, part)| (name.clone(), rules(Some(part))));
    let named = Map::from_iter(named.filter(|(_, part)| *part != others));
    for (keyword, part) in [("properties", named.into()), ("additionalProperties", others)] {
        if part != json!({}) {
            own.insert(keyword.to_owned(), part);
        }
    }
    own.into()
}

pub(crate) fn has_only_marks(schema: &Value) -> bool {
    rules(Some(schema)) == json!({})
}

/// What the schemas demand of the secret at this path. A reference needs its whole schema, and a
/// rule that does not name its key needs the path too.
pub(crate) fn rules_for_secret(config: &ConfigTree, at: &ConfigPath) -> BTreeSet<String> {
    let schemas = overlapping_schemas(config, at);
    let own = schemas.iter().filter(|(covered, _)| covered.covers(at));
    let parts = own.filter_map(|(covered, schema)| {
        let names = Vec::from_iter(at.segments().skip(covered.depth()));
        let mut part = &**schema;
        for name in &names {
            if has_indirect_rule(part) {
                return Some(format!("{names:?}{}", rules(Some(schema))));
            }
            part = subschema(part, name)?;
        }
        let text = (!has_only_marks(part)).then(|| rules(Some(part)).to_string())?;
        let has_reference = text.contains("$ref") || text.contains("$dynamicRef");
        Some(if has_reference { text + &rules(Some(schema)).to_string() } else { text })
    });
    parts.collect()
}

fn has_indirect_rule(schema: &Value) -> bool {
    INDIRECT_RULES.iter().any(|keyword| schema.get(keyword).is_some())
}

/// Whether a schema checks the value at these names, and does not mark it.
fn has_other_rule(schema: &Value, mut names: impl Iterator<Item = impl AsRef<str>>) -> bool {
    if is_secret(schema) {
        return false;
    }
    let Some(name) = names.next() else { return *schema != true && *schema != json!({}) };
    if has_indirect_rule(schema) {
        return true;
    }
    subschema(schema, name.as_ref()).is_some_and(|below| has_other_rule(below, names))
}

fn mark(schema: &mut Value, mut names: impl Iterator<Item = impl AsRef<str>>) -> Option<()> {
    if is_secret(schema) {
        return Some(());
    }
    if *schema == true {
        *schema = json!({});
    }
    let rules = schema.as_object_mut()?;
    let Some(name) = names.next() else {
        rules.insert("secret".to_owned(), json!(true));
        return Some(());
    };
    // `additionalProperties` skips a key of `properties`, so the key takes those rules along.
    let inherited = rules.get("additionalProperties").cloned().unwrap_or(json!({}));
    let properties = rules.entry("properties").or_insert(json!({})).as_object_mut()?;
    mark(properties.entry(name.as_ref()).or_insert(inherited), names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_keeps_the_other_rules() {
        let text = json!({"type": "string"});
        let marked = json!({"key": {"type": "string", "secret": true}});
        for (mut schema, expected) in [
            (json!(true), Some(json!({"properties": {"key": {"secret": true}}}))),
            (json!({"properties": {"key": text}}), Some(json!({"properties": marked}))),
            (
                json!({"additionalProperties": text}),
                Some(json!({"additionalProperties": text, "properties": marked})),
            ),
            (json!({"secret": true}), Some(json!({"secret": true}))),
            (json!({"additionalProperties": false}), None),
        ] {
            assert_eq!(mark(&mut schema, ["key"].iter()).map(|()| schema), expected);
        }
    }

    #[test]
    fn a_new_schema_inherits_each_mark_unless_it_says_false() {
        let (secret, open) = (json!({"secret": true}), json!({"secret": false}));
        let named = |part: &Value| json!({"properties": {"key": part}});
        let all = json!({"additionalProperties": secret});
        for (old, mut new, expected) in [
            (named(&secret), json!(true), named(&secret)),
            (named(&secret), named(&open), named(&open)),
            (named(&secret), open.clone(), json!({"secret": false, "properties": {"key": secret}})),
            (
                named(&secret),
                named(&json!({"minLength": 8})),
                named(&json!({"minLength": 8, "secret": true})),
            ),
            (
                named(&secret),
                json!({"additionalProperties": false}),
                json!({"additionalProperties": false}),
            ),
            (
                all.clone(),
                named(&json!({})),
                json!({"additionalProperties": secret, "properties": {"key": secret}}),
            ),
            (
                json!({"additionalProperties": secret, "properties": {"key": {"minimum": 1}}}),
                json!({}),
                json!({"additionalProperties": secret, "properties": {"key": {}}}),
            ),
        ] {
            let checked = rules(Some(&new));
            inherit(&mut new, &old, Removal::Allowed);
            assert_eq!(new, expected, "{old}");
            assert_eq!(rules(Some(&new)), checked, "{old}");
        }
    }
}
