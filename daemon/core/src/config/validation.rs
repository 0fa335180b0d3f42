//! Validates a configuration: the built-in sections, the users' schemas under `app`, and the rules
//! that span sections.
//!
//! Validation runs before a change is proposed, to fail early, and again in apply, which is
//! authoritative. Only the changed sections are validated. Violations are found in path order.

use super::path::{ConfigPath, path};
use super::schema_check::{self, Secrets};
use super::schema_index::{affected_schemas, overlapping_schemas};
use super::sections;
use super::tree::{ConfigTree, TreeNode};
use crate::feature_level::{API_TOKENS, OWN_MARKS, OWN_SCHEMAS, OWNERS, SITE_SAFETY};
use crate::replicated_state::UserPasswordCredential;
use imbl::OrdMap;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tiebeam_proto::record::Change;
pub use tiebeam_schema::keywords;
use tiebeam_schema::{Compiled, limits};

/// Groups that exist from the first revision on, with their ids.
pub const BUILT_IN_GROUPS: [(&str, i64); 8] = [
    ("root", 0),
    ("exausers", 500),
    ("exaadm", 499),
    ("exadbadm", 498),
    ("exastoradm", 497),
    ("exabfsadm", 496),
    ("monitor", 490),
    ("auditor", 489),
];

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{at}: {why}")]
pub struct Violation {
    pub at: String,
    /// A description of the error and of what would be valid instead.
    pub why: String,
}

fn violation(at: &ConfigPath, why: impl Into<String>) -> Violation {
    Violation { at: at.as_str().to_owned(), why: why.into() }
}

/// Whether the text can name a user or a group: `^[a-z_][a-z0-9_-]{0,31}$`.
pub fn is_posix_account_name(text: &str) -> bool {
    let bytes = text.as_bytes();
    let first = bytes.first().is_some_and(|b| b.is_ascii_lowercase() || *b == b'_');
    first
        && bytes.len() <= 32
        && bytes
            .iter()
            .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || *b == b'_' || *b == b'-')
}

/// A directory's names may be mail addresses or staff numbers.
pub const USER_NAME_PATTERN: &str = "^[a-z0-9_][a-z0-9_.@-]{0,63}$";

/// Whether the text matches [`USER_NAME_PATTERN`].
pub fn is_user_name(text: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
    text.len() <= 64
        && text.starts_with(is_plain)
        && text.chars().all(|c| is_plain(c) || ".@-".contains(c))
}

fn is_user_name_at_level(text: &str, level: u32) -> bool {
    match level {
        SITE_SAFETY.. => is_user_name(text),
        API_TOKENS.. => is_user_name(text) && is_posix_account_name(&text.replace(['.', '@'], "_")),
        _ => is_posix_account_name(text),
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// A check against a schema has limits, and what exceeds them never reaches the log.
    Plan,
    /// There are no limits, because every version must reach the same verdict.
    Apply,
}

/// Validates the sections of `new` that `changes` touched, by the rules of feature level `level`.
pub fn validate_config(
    new: &ConfigTree,
    changes: &[Change],
    credentials: &OrdMap<Arc<str>, UserPasswordCredential>,
    level: u32,
    phase: Phase,
) -> Result<(), Violation> {
    let touched: BTreeSet<String> =
        changes.iter().flat_map(|change| changed_sections(&change.path, new)).collect();
    for name in &touched {
        if sections::find_section(name).is_none_or(|section| level < section.since_level) {
            return Err(violation(&ConfigPath::root(), format!("there is no section {name:?}")));
        }
    }
    if touched.contains("users") || touched.contains("groups") {
        check_users(new, level)?;
        check_administrators(new, credentials)?;
    }
    if touched.contains("app") || touched.contains("schemas") {
        check_app_section(new, changes, level, phase)?;
        crate::feature_level::check_test_only_next_level_rule(new, level)?;
    }
    Ok(())
}

fn changed_sections(changed: &str, new: &ConfigTree) -> Vec<String> {
    if changed.is_empty() {
        let root = new.root().as_map().map(|map| map.iter().map(|(n, _)| n.to_string()).collect());
        return root.unwrap_or_default();
    }
    changed.split('/').next().map(str::to_owned).into_iter().collect()
}

fn section_entries(tree: &ConfigTree, section: &str) -> BTreeMap<String, Arc<TreeNode>> {
    tree.get_by_segments(&[section])
        .and_then(|node| {
            node.as_map().map(|map| {
                map.iter().map(|(name, node)| (name.to_string(), node.clone())).collect()
            })
        })
        .unwrap_or_default()
}

fn check_users(tree: &ConfigTree, level: u32) -> Result<(), Violation> {
    let mut ids = BTreeMap::new();
    let groups = section_entries(tree, "groups");
    for (name, node) in &groups {
        let at = path(&["groups", name]);
        let id = validated_account_id(&at, is_posix_account_name(name), node)?;
        if let Some(other) = ids.insert(id, name.clone()) {
            return Err(violation(&at, format!("the group id {id} belongs to {other}")));
        }
    }
    for (name, _) in BUILT_IN_GROUPS {
        if !groups.contains_key(name) {
            return Err(violation(&path(&["groups", name]), "a built-in group cannot be removed"));
        }
    }
    let mut ids = BTreeMap::new();
    for (name, node) in section_entries(tree, "users") {
        let at = path(&["users", &name]);
        let id = validated_account_id(&at, is_user_name_at_level(&name, level), &node)?;
        if let Some(other) = ids.insert(id, name.clone()) {
            return Err(violation(&at, format!("the user id {id} belongs to {other}")));
        }
        match node.string_field("team").filter(|_| level >= OWNERS) {
            Some(team) => check_service_user(&at, &node, groups.contains_key(team))?,
            None => check_user(&at, &node, &groups)?,
        }
    }
    Ok(())
}

fn validated_account_id(
    at: &ConfigPath,
    has_valid_name: bool,
    entry: &TreeNode,
) -> Result<i64, Violation> {
    if !has_valid_name {
        return Err(violation(at, "a name is ^[a-z_][a-z0-9_-]{0,31}$"));
    }
    match entry.leaf_child_value("id").and_then(Value::as_i64) {
        Some(id) if (0..=i64::from(u32::MAX - 1)).contains(&id) => Ok(id),
        _ => Err(violation(at, "`id` must be an integer from 0 to 4294967294")),
    }
}

fn check_service_user(at: &ConfigPath, user: &TreeNode, has_team: bool) -> Result<(), Violation> {
    if !has_team {
        return Err(violation(&at.child("team"), "there is no such group"));
    }
    let is_allowed = |name: &str| ["id", "team", "login_enabled", "trusts"].contains(&name);
    match user.children().find(|(name, _)| !is_allowed(name)) {
        Some((name, _)) => Err(violation(
            &at.child(name),
            "a service user has only API tokens: no group, key or password",
        )),
        None => Ok(()),
    }
}

fn check_user(
    at: &ConfigPath,
    user: &TreeNode,
    groups: &BTreeMap<String, Arc<TreeNode>>,
) -> Result<(), Violation> {
    let known = |group: &Value| group.as_str().is_some_and(|name| groups.contains_key(name));
    if !user.leaf_child_value("group").is_some_and(known) {
        return Err(violation(&at.child("group"), "there is no such group"));
    }
    let more = user.leaf_child_value("additional_groups").and_then(Value::as_array);
    if !more.is_some_and(|more| more.iter().all(known)) {
        let why = "must be a list of groups that exist";
        return Err(violation(&at.child("additional_groups"), why));
    }
    if !user.leaf_child_value("login_enabled").is_some_and(Value::is_boolean) {
        return Err(violation(&at.child("login_enabled"), "must be true or false"));
    }
    let keys = user.leaf_child_value("authorized_keys").and_then(Value::as_array);
    if !keys.is_some_and(|keys| keys.iter().all(Value::is_string)) {
        return Err(violation(&at.child("authorized_keys"), "must be a list of texts"));
    }
    Ok(())
}

/// The users who can log in as administrators: they are enabled, are in the group `exaadm`, and
/// have a password.
///
/// `root` counts only if it meets the same conditions. Without a password, it can be used only by
/// uid 0 on a node, so it gives no remote access.
pub fn admins_able_to_log_in(
    tree: &ConfigTree,
    credentials: &OrdMap<Arc<str>, UserPasswordCredential>,
) -> Vec<String> {
    let in_exaadm = |user: &TreeNode| {
        let more = user.leaf_child_value("additional_groups").and_then(Value::as_array);
        user.string_field("group") == Some("exaadm")
            || more.is_some_and(|more| more.iter().any(|g| g == "exaadm"))
    };
    let has_password =
        |name: &str| credentials.get(name).is_some_and(|credential| credential.hash.is_some());
    section_entries(tree, "users")
        .into_iter()
        .filter(|(name, node)| {
            let is_enabled = node.leaf_child_value("login_enabled") == Some(&Value::Bool(true));
            is_enabled && in_exaadm(node) && has_password(name)
        })
        .map(|(name, _)| name)
        .collect()
}

fn check_administrators(
    tree: &ConfigTree,
    credentials: &OrdMap<Arc<str>, UserPasswordCredential>,
) -> Result<(), Violation> {
    let root = path(&["users", "root"]);
    let root_enabled = tree.redacted_value(&root.child("login_enabled")) == Some(Value::Bool(true));
    if !root_enabled {
        return Err(violation(&root, "root is built in: it cannot be deleted or disabled"));
    }
    if admins_able_to_log_in(tree, credentials).is_empty() {
        let why = "the last user who can administer cannot be deleted, disabled or stripped";
        return Err(violation(&path(&["users"]), why));
    }
    Ok(())
}

fn has_schemas(tree: &ConfigTree) -> bool {
    tree.get_by_segments(&["schemas"])
        .and_then(|node| node.as_map())
        .is_some_and(|map| !map.is_empty())
}

fn check_app_section(
    tree: &ConfigTree,
    changes: &[Change],
    level: u32,
    phase: Phase,
) -> Result<(), Violation> {
    if tree.get_by_segments(&["app"]).is_some_and(|node| node.as_map().is_none()) {
        return Err(violation(&path(&["app"]), "the section must be a map"));
    }
    if !has_schemas(tree) {
        return Ok(());
    }
    let mut schemas = affected_schemas(tree, changes);
    let changes_schemas = |change: &Change| {
        let at = ConfigPath::parse(&change.path).unwrap_or_default();
        at.section() == "schemas" || at.is_root()
    };
    if phase == Phase::Apply && level < OWN_SCHEMAS && changes.iter().any(changes_schemas) {
        schemas.extend(overlapping_schemas(tree, &ConfigPath::root()));
    }
    let secrets = if level < OWN_MARKS { Secrets::AsHashes } else { Secrets::PassedOver };
    for (covered, schema) in schemas {
        match phase {
            Phase::Apply => schema_check::check(tree, &covered, &schema, secrets)?,
            Phase::Plan => schema_check::check_bounded(tree, &covered, &schema, secrets)
                .map_err(|limit| limit_error(&covered, limit))??,
        }
    }
    Ok(())
}

/// Checks that a new schema is within the limits on references. Apply never calls this, so a stored
/// schema stays in force.
pub fn check_schema_limits(at: &ConfigPath, schema: &Value) -> Result<(), Violation> {
    limits::check(schema).map_err(|limit| limit_error(at, limit))
}

pub(super) fn limit_error(at: &ConfigPath, limit: limits::Exceeded) -> Violation {
    let why = match limit {
        limits::Exceeded::Steps => format!(
            "the check against its schema takes more than {} steps: give a smaller or flatter \
             value, or simplify the schema with config_schema_set",
            limits::STEPS_MAX
        ),
        limits::Exceeded::Stack => format!(
            "the check against its schema needs more than {} KiB of stack: give a flatter value, \
             or shorten the schema's chain of references with config_schema_set",
            limits::STACK_BYTES_MAX >> 10
        ),
        limits::Exceeded::Nesting => format!(
            "its schema nests more than {} subschemas for one value, by `$ref`, `allOf` and the \
             like: shorten the chain of references",
            limits::NESTING_MAX
        ),
        limits::Exceeded::Expansion => format!(
            "its schema has more than {} subschemas once each `$ref` is written out: refer to each \
             definition less often",
            limits::EXPANSION_MAX
        ),
    };
    violation(at, why)
}

/// Checks that a schema is valid JSON Schema. It also checks the variant that stored values are
/// validated against. In that variant, each subschema that is marked as secret is replaced by
/// `true`, which accepts any value, because secrets are stored encrypted.
pub fn check_schema(at: &ConfigPath, schema: &Value) -> Result<(), Violation> {
    let checked = tiebeam_schema::check_schema(schema);
    checked
        .and_then(|()| tiebeam_schema::check_schema(&allow_any_value_for_secrets(schema)))
        .map_err(|_| invalid_schema_error(at))
}

pub(super) fn invalid_schema_error(at: &ConfigPath) -> Violation {
    violation(at, "its schema is not a valid JSON Schema")
}

/// Validates the places of a value that `counts` against a schema. Subschemas that are marked as
/// secret accept any value here, because the value holds only the placeholder `{"secret": …}` in
/// place of each encrypted secret.
pub(super) fn check_against_schema(
    at: &ConfigPath,
    schema: &Value,
    value: &Value,
    counts: &dyn Fn(&str) -> bool,
    phase: Phase,
) -> Result<(), Violation> {
    let compiled = Compiled::new(&allow_any_value_for_secrets(schema));
    let found = compiled.ok_or_else(|| invalid_schema_error(at))?.first_violation(value, counts);
    let Some(found) = found else { return Ok(()) };
    let why = format!("does not pass its schema at {}", found.rule);
    let is_secret =
        value.pointer(&found.value_path).is_some_and(tiebeam_proto::record::is_hidden_secret);
    let why = match phase {
        // Apply stores its text, and all versions must store the same.
        Phase::Apply => why,
        Phase::Plan if is_secret => format!("{why}: {}", found.expected_of_secret),
        Phase::Plan => format!("{why}: {}", found.expected),
    };
    Err(Violation { at: format!("{at}{}", found.value_path), why })
}

/// Whether a schema marks its value as a secret: `"secret": true` or `"writeOnly": true`.
pub fn is_secret(schema: &Value) -> bool {
    schema["secret"] == true || schema["writeOnly"] == true
}

/// Whether any part of a schema marks a secret.
pub fn has_secret_mark(schema: &Value) -> bool {
    match schema {
        Value::Object(object) => is_secret(schema) || object.values().any(has_secret_mark),
        Value::Array(list) => list.iter().any(has_secret_mark),
        _ => false,
    }
}

/// Appends to `out` the paths at or below `at` that exist in `value` and that `schema` marks as
/// secret.
pub fn collect_secret_paths(
    schema: &Value,
    value: &Value,
    at: &ConfigPath,
    out: &mut Vec<ConfigPath>,
) {
    if is_secret(schema) {
        out.push(at.clone());
        return;
    }
    let Some(object) = value.as_object() else { return };
    for (name, value) in object {
        let below = schema["properties"].get(name).or_else(|| schema.get("additionalProperties"));
        if let Some(below) = below {
            collect_secret_paths(below, value, &at.child(name), out);
        }
    }
}

pub(super) fn allow_any_value_for_secrets(schema: &Value) -> Value {
    match schema {
        Value::Object(_) if is_secret(schema) => Value::Bool(true),
        Value::Object(object) => Value::Object(
            object
                .iter()
                .map(|(name, value)| (name.clone(), allow_any_value_for_secrets(value)))
                .collect(),
        ),
        Value::Array(list) => Value::Array(list.iter().map(allow_any_value_for_secrets).collect()),
        other => other.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn names_match_the_api_pattern() {
        for good in ["a", "_x", "alice-2", &"a".repeat(32)] {
            assert!(is_posix_account_name(good), "{good}");
        }
        for bad in ["", "-x", "2a", "Alice", "a b", "a/b", "a\n", &"a".repeat(33)] {
            assert!(!is_posix_account_name(bad), "{bad}");
        }
    }

    #[test]
    fn each_level_keeps_its_rule_for_user_names() {
        let long = "a".repeat(33);
        for (name, since) in [("a", 1), ("a.b@c", API_TOKENS), ("4711", 20), (&long, 20)] {
            for level in 1..=SITE_SAFETY {
                assert_eq!(is_user_name_at_level(name, level), level >= since, "{name} {level}");
            }
        }
        for bad in ["", ".a", "@a", "-a", "Jane", "a b", "a/b", "bucket:a", &"a".repeat(65)] {
            assert!(!is_user_name_at_level(bad, SITE_SAFETY), "{bad}");
        }
    }

    #[test]
    fn a_violation_never_shows_the_value() {
        let at = path(&["app", "x"]);
        let schema = json!({"type": "object", "properties": {"n": {"type": "integer"}}});
        let error =
            check_against_schema(&at, &schema, &json!({"n": "canary"}), &|_| true, Phase::Plan)
                .unwrap_err();
        assert_eq!(error.at, "app/x/n");
        assert!(!error.to_string().contains("canary"), "{error}");
    }

    #[test]
    fn secret_paths_follow_the_schema() {
        let schema = json!({"properties": {"db": {"properties": {"pw": {"secret": true}}}}});
        let mut out = Vec::new();
        let value = json!({"db": {"pw": "x", "host": "h"}});
        collect_secret_paths(&schema, &value, &path(&["app"]), &mut out);
        assert_eq!(out, [path(&["app", "db", "pw"])]);
    }

    #[test]
    fn a_secret_is_checked_in_clear_by_each_rule_for_its_path() {
        let schema = json!({
            "$defs": {"long": {"minLength": 8}},
            "properties": {"my key~/é": {"secret": true, "type": "string", "$ref": "#/$defs/long"}},
            "patternProperties": {"^key": {"$ref": "#/$defs/long"}},
            "additionalProperties": {"properties": {"pin": {"writeOnly": true, "type": "integer"}}},
            "required": ["another"],
        });
        check_schema(&path(&["app"]), &schema).unwrap();
        let stored = Value::String(schema.to_string());
        let tree = ConfigTree::new().set(&path(&["schemas", "app"]), &stored, 1).unwrap();
        let at = |names: &[&str]| path(names);
        for (place, secret, wrong) in [
            (at(&["app", "my key~/é"]), json!("canary-canary"), None),
            (at(&["app", "my key~/é"]), json!("canary"), Some("minLength")),
            (at(&["app", "my key~/é"]), json!(4_711), Some("/type")),
            (at(&["app", "key1"]), json!("canary-canary"), None),
            (at(&["app", "key1"]), json!("canary"), Some("minLength")),
            (at(&["app", "db", "pin"]), json!(4_711), None),
            (at(&["app", "db", "pin"]), json!("canary"), Some("/properties/pin/type")),
        ] {
            let sealed = crate::config::tree::encode_sealed_secret("", "sha256:00");
            let after = tree.set(&place, &sealed, 2).unwrap();
            let found =
                schema_check::check_secrets(&tree, &after, &[(place.clone(), secret)].into())
                    .map_err(|wrong| wrong.to_string());
            let text = found.err().unwrap_or_default();
            assert_eq!(text.is_empty(), wrong.is_none(), "{place}: {text}");
            assert!(text.contains(wrong.unwrap_or_default()), "{text}");
            assert!(text.is_empty() || text.starts_with(place.as_str()), "{text}");
            assert!(!text.contains("canary") && !text.contains("4711"), "{text}");
        }
        let wrong = json!({"properties": {"pin": {"secret": true, "type": "nonsense"}}});
        assert!(check_schema(&path(&["app"]), &wrong).is_err(), "what is said of secrets counts");
    }
}
