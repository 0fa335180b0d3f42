//! Adds `secret: true` to the schemas of some paths, and keeps all their other rules.

use crate::shared::config_path_permits::{MARK_SECRETS, permitted_paths};
use crate::{JobError, Run};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tiebeam_core::ConfigPath;
use tiebeam_core::config::validation::is_secret;

/// The keywords by which a schema may check a key without naming it.
const INDIRECT_RULES: [&str; 6] = ["patternProperties", "$ref", "allOf", "anyOf", "oneOf", "if"];

/// Returns the schemas to store. Every schema above a secret gets its mark, because one without it
/// would check the secret's hash. A secret that has no schema gets one at `fallback`.
///
/// A permit's holder changes no schema outside their paths, because their job's diff would show it.
pub(super) fn schemas_with(
    run: &Run,
    fallback: &ConfigPath,
    secrets: &[ConfigPath],
) -> Result<BTreeMap<ConfigPath, Value>, JobError> {
    let permitted = permitted_paths(run, MARK_SECRETS);
    let is_own = |at: &ConfigPath| permitted.as_ref().is_none_or(|own| at.is_within(own));
    let mut changed = BTreeMap::new();
    for secret in secrets {
        let mut above = run.schemas(secret);
        above.retain(|(at, _)| at.covers(secret));
        for (at, schema) in above.extract_if(.., |(at, _)| !is_own(at)) {
            if has_other_rule(&schema, secret.segments().skip(at.depth())) {
                return Err(JobError::Declined(format!(
                    "a schema above your paths has a rule for {secret}: ask an administrator to \
                     mark it"
                )));
            }
        }
        if above.is_empty() {
            let at = if is_own(fallback) { fallback } else { secret };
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
    Ok(changed)
}

/// Whether a schema checks the value at these names, and does not mark it.
fn has_other_rule(schema: &Value, mut names: impl Iterator<Item = impl AsRef<str>>) -> bool {
    if is_secret(schema) {
        return false;
    }
    let Some(name) = names.next() else { return *schema != true && *schema != json!({}) };
    if INDIRECT_RULES.iter().any(|keyword| schema.get(keyword).is_some()) {
        return true;
    }
    let below = schema["properties"].get(name.as_ref()).or(schema.get("additionalProperties"));
    below.is_some_and(|below| has_other_rule(below, names))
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
}
