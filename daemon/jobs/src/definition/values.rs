//! Schemas and values. They may change together, so the values meet the schemas only at the end.

use super::apply::Apply;
use super::document::{Definition, Entry, Section, problem};
use super::ownership::{self, Owners};
use super::secrets;
use crate::JobError;
use crate::configuration::config_schema_set::{self, plaintext_secret_paths};
use crate::shared::app_config_writes::{
    passes_schemas_at, refuse_sealed_secret_key, setting, without_secrets, write_values,
};
use crate::shared::config_path_permits::revealable_paths;
use crate::shared::secret_marks::{self, Schemas};
use crate::shared::template_changes::with_config;
use crate::shared::{replaced_maps, wildcards};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use tiebeam_core::config::tree::sealed_secret_digest;
use tiebeam_core::config::validation::{check_schema_limits, keywords};
use tiebeam_core::job::call_validation::check_params;
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::job::value_access::ValueAccess;
use tiebeam_core::{ConfigPath, ConfigTree, State};
use tiebeam_proto::RpcError;

pub(super) fn below(at: &ConfigPath, within: &ConfigPath) -> ConfigPath {
    within.segments().fold(at.clone(), |path, name| path.child(&name))
}

/// The definition's schemas with the marks that they inherit, and what stays of the `pruned` ones.
fn wanted_schemas(state: &State, definition: &Definition<'_>, pruned: &[String]) -> Schemas {
    let wanted = |entry: &Entry<'_>| match has_new_rules(&state.config, entry) {
        true => config_schema_set::checking_formats(entry.fields.clone()),
        false => entry.fields.clone(),
    };
    let pruned = pruned.iter().map(|name| (name, None));
    let listed = definition.entries(Section::Schemas).iter();
    let all = pruned.chain(listed.map(|entry| (&entry.name, Some(wanted(entry)))));
    let all = all.map(|(name, schema)| (ConfigPath::from_unchecked(name), schema));
    secret_marks::replacing(state, all.collect())
}

/// A stored schema keeps its meaning while its definition stays, also when it gets a mark.
fn has_new_rules(config: &ConfigTree, entry: &Entry<'_>) -> bool {
    let stored = secret_marks::stored_at(config, &ConfigPath::from_unchecked(&entry.name));
    secret_marks::rules(stored.as_ref()) != secret_marks::rules(Some(entry.fields))
}

/// State with the definition's schemas, which decide what is a secret.
pub(super) fn preview(state: &State, definition: &Definition<'_>) -> State {
    let mut pruned = Vec::new();
    if definition.prunes(Section::Schemas) {
        let owners = Owners::read(&state.config, definition.name, Section::Schemas);
        let names = state.config.children(&["schemas"]).map(|(name, _)| name.to_string());
        let is_own = |name: &String| definition.name.is_none() || owners.own.contains_key(&**name);
        pruned.extend(names.filter(|name| is_own(name) && owners.obstacle(name).is_none()));
    }
    let mut config = state.config.clone();
    for (covered, schema) in wanted_schemas(state, definition, &pruned) {
        let at = Section::Schemas.stored_path(covered.as_str());
        let changed = match schema {
            Some(schema) => config.set(&at, &json!(schema.to_string()), 0),
            None => config.without_path(&at, 0),
        };
        config = changed.unwrap_or(config);
    }
    with_config(state, config)
}

/// Whether the record may show the definition. A value that fails a schema with secrets may be a
/// secret under a misspelt key, and another job may be about to mark one.
pub(super) fn has_no_stray_secret(state: &State, definition: &Definition<'_>) -> bool {
    let entries = definition.entries(Section::Values);
    if entries.is_empty() {
        return true;
    }
    let config = preview(state, definition).config;
    let writes = setting(entries.iter().map(|it| (it.stored_path(), it.fields)).collect());
    // A schema of the definition may miss the value that has a misspelt path.
    let covered = definition.entries(Section::Schemas).iter().map(|it| &*it.name);
    let written = writes.iter().map(|(at, _)| at.clone());
    let paths = Vec::from_iter(covered.map(ConfigPath::from_unchecked).chain(written));
    // The job will refuse such a schema, and even to compile it may overflow the stack.
    let is_over_limits = definition.entries(Section::Schemas).iter().any(|entry| {
        let at = entry.stored_path();
        state.config.redacted_value(&at) != config.redacted_value(&at)
            && check_schema_limits(&at, entry.fields).is_err()
    });
    let awaits_schema = state.has_lock_conflict(&[PathLock::read("schemas")])
        && state.has_lock_conflict(&definition.locks());
    !awaits_schema && !is_over_limits && passes_schemas_at(paths.iter(), &config, &writes)
}

pub(super) fn check_no_overlap(definition: &Definition<'_>) -> Result<(), RpcError> {
    let entries = definition.entries(Section::Values);
    let paths = BTreeSet::from_iter(entries.iter().map(Entry::stored_path));
    for entry in entries {
        if let Some(above) = entry.stored_path().ancestors().find(|it| paths.contains(it)) {
            let error = problem(format!("{above} is listed too, and replaces all below it"));
            return Err(entry.refusal(error.hint("keep one of the two paths")));
        }
    }
    Ok(())
}

pub(super) fn set_all(apply: &Apply<'_>) -> Result<(), JobError> {
    let (stored, entries) = (&apply.run.state().config, apply.definition.entries(Section::Schemas));
    let pruned = apply.unlisted(Section::Schemas, entries.iter().map(|entry| &entry.name));
    let schemas = wanted_schemas(&apply.run.state(), apply.definition, &pruned);
    let mut changed = Vec::new();
    for entry in entries {
        let covered = ConfigPath::from_unchecked(&entry.name);
        let schema = schemas[&covered].as_ref().unwrap_or(entry.fields);
        if apply.exported(entry) != Some(schema) {
            check_schema(stored, entry, &covered).map_err(|error| entry.failure(error))?;
            changed.push((entry, covered, schema));
        }
    }
    secret_marks::write(apply.run, &schemas)?;
    for entry in apply.definition.entries(Section::Values) {
        set_value(apply, entry)?;
    }
    for (entry, covered, schema) in changed {
        apply.run.depend_on(&covered);
        if secret_marks::stored_at(stored, &covered).is_none() {
            wildcards::refuse(&apply.run.config(), "path", &entry.name)
                .map_err(|error| entry.failure(error))?;
        }
        if let Some(at) = plaintext_secret_paths(&apply.run.config(), &covered, schema).pop() {
            return Err(entry.failure(clear_value_error(&at)));
        }
    }
    Ok(())
}

fn clear_value_error(at: &ConfigPath) -> JobError {
    JobError::Failed(format!(
        "{at} holds a value in clear, and the history keeps it: list it with `$secret`, and give a \
         new secret"
    ))
}

fn check_schema(
    stored: &ConfigTree,
    entry: &Entry<'_>,
    covered: &ConfigPath,
) -> Result<(), JobError> {
    check_params(&config_schema_set::JOB.declaration, &entry.params(entry.fields.clone()))?;
    config_schema_set::check_schema(covered, entry.fields)?;
    // The rules leave out the marks, and so also a new `secret: "true"`.
    let unknown = |schema: &Value| keywords::without_effect(schema).len();
    let known = secret_marks::stored_at(stored, covered).as_ref().map_or(0, unknown);
    match has_new_rules(stored, entry) || unknown(entry.fields) > known {
        true => config_schema_set::check_keywords(entry.fields),
        false => Ok(()),
    }
}

/// Adds to `value` the stored secrets that this definition has never listed. An export leaves
/// secrets out, so its author may not know of them.
fn keep_unlisted_secrets(
    apply: &Apply<'_>,
    at: &ConfigPath,
    value: &mut Value,
) -> Result<(), RpcError> {
    let config = apply.run.config();
    let lacking = |value: &Value| {
        replaced_maps::unnamed_secrets(&config, &ValueAccess::setting(at.clone(), Some(value)))
    };
    let mut foreign = lacking(value);
    if foreign.is_empty() {
        return Ok(());
    }
    let own = ownership::listed_secrets(&apply.run.state().config, apply.definition.name);
    foreign.retain(|secret| !own.contains(secret));
    let placeless = foreign.into_iter().filter(|secret| {
        let names = Vec::from_iter(secret.segments().skip(at.depth()));
        let place = names.iter().try_fold(&mut *value, |map, name| {
            Some(map.as_object_mut()?.entry(&**name).or_insert(json!({})))
        });
        place.map(|it| *it = config.redacted_value(secret).unwrap_or_default()).is_none()
    });
    replaced_maps::refuse("definition", &Vec::from_iter(placeless))
}

fn set_value(apply: &Apply<'_>, entry: &Entry<'_>) -> Result<(), JobError> {
    let run = apply.run;
    let at = entry.stored_path();
    let config = run.config();
    let stored_at = |place: &ConfigPath| config.get(place).map(|node| node.to_sealed_value());
    let revealable = revealable_paths(run);
    let mut missing = Vec::new();
    let mut exposed = None;
    // `config_set` keeps a secret if it gets the hash that `config_get` shows.
    let mut value = secrets::replace(entry.fields, |within, name| {
        let place = below(&at, within);
        let stored = stored_at(&place).unwrap_or_default();
        let kept = sealed_secret_digest(&stored).map(|digest| json!({"secret": digest}));
        match (apply.given_secret(name), kept) {
            // A dry run would tell whoever may not reveal the secret whether a guess is right.
            (Some(given), Some(kept))
                if place.is_within(&revealable) && secrets::is_stored(run, &stored, given) =>
            {
                kept
            }
            (Some(given), _) => {
                exposed = exposed.take().or((*given == stored).then_some(place));
                given.clone()
            }
            (None, Some(kept)) => kept,
            (None, None) => {
                missing.push((place, name.to_owned()));
                Value::Null
            }
        }
    });
    if let Some(place) = exposed {
        return Err(entry.failure(clear_value_error(&place)));
    }
    keep_unlisted_secrets(apply, &at, &mut value).map_err(|error| entry.failure(error))?;
    if run.get_config(&at).as_ref() == Some(&value) && missing.is_empty() {
        return Ok(());
    }
    let stand_ins = missing.iter().map(|(_, name)| apply.missing_secret(entry, name));
    let stand_ins = stand_ins.collect::<Result<Vec<_>, _>>()?;
    let places = Vec::from_iter(missing.into_iter().map(|(place, _)| place));
    let write = || {
        refuse_sealed_secret_key(&value)?;
        if !places.contains(&at) {
            let known = without_secrets(&value, &at, &places);
            write_values(run, &setting(vec![(at.clone(), &known)]), &revealable)?;
        }
        places.iter().zip(stand_ins).try_for_each(|(place, it)| run.set_config(place, it))
    };
    write().map_err(|error| entry.failure(error))
}
