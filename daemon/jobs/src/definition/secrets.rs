//! The references `{$secret: NAME}`, and the places where they must stand.

use super::document::{Definition, Entry, Section, problem};
use crate::Run;
use crate::shared::app_config_writes::{secret_paths, value_at};
use crate::shared::secret_answers;
use crate::shared::secret_marks::says_plain;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tiebeam_core::config::tree::{encode_sealed_secret, sealed_ciphertext};
use tiebeam_core::{ConfigPath, State};
use tiebeam_proto::RpcError;

const KEY: &str = "$secret";
/// The destinations of a feed that are no secrets.
pub(super) const OPEN_DESTINATIONS: [&str; 2] = ["file", "syslog"];

pub(super) fn reference(name: &str) -> Value {
    json!({KEY: name})
}

/// The names of the references in an entry, by their paths within it.
pub(super) type References<'a> = BTreeMap<ConfigPath, &'a str>;

pub(super) fn references(fields: &Value) -> References<'_> {
    fn collect<'a>(at: ConfigPath, value: &'a Value, found: &mut References<'a>) {
        let Some(members) = value.as_object() else { return };
        match members.get(KEY).and_then(Value::as_str).filter(|_| members.len() == 1) {
            Some(name) => drop(found.insert(at, name)),
            None => members.iter().for_each(|(key, it)| collect(at.child(key), it, found)),
        }
    }
    let mut found = References::new();
    collect(ConfigPath::root(), fields, &mut found);
    found
}

/// A copy of `fields` with each reference replaced. `with` gets its path and its name.
pub(super) fn replace(fields: &Value, mut with: impl FnMut(&ConfigPath, &str) -> Value) -> Value {
    let mut filled = fields.clone();
    for (at, name) in references(fields) {
        *at.segments().fold(&mut filled, |value, key| &mut value[&*key]) = with(&at, name);
    }
    filled
}

/// Whether two entries differ only in the names of their secrets.
pub(super) fn are_alike(one: &Value, other: &Value) -> bool {
    let unnamed = |fields| replace(fields, |_, _| reference(""));
    unnamed(one) == unnamed(other)
}

pub(super) fn is_stored(run: &Run, sealed: &Value, plain: &Value) -> bool {
    sealed_ciphertext(sealed).is_some_and(|it| run.secrets().is_ciphertext_of(it, plain))
}

/// Says why a given secret is the mistake of a pipeline. A member of a map may be empty.
fn unfilled(secret: &Value, is_member: bool) -> Option<&'static str> {
    if let Some(members) = secret.as_object() {
        return members.values().find_map(|it| unfilled(it, true));
    }
    match secret.as_str().map(str::trim) {
        Some(text) if text.starts_with("{<") && text.ends_with('}') => {
            Some("is `{< FILE}`, which reads no file here")
        }
        Some(text) if text.starts_with("ENC[") => Some("is still encrypted by sops"),
        text if !is_member && (secret.is_null() || text == Some("")) => {
            Some("is empty; is a variable not set?")
        }
        _ => None,
    }
}

/// Stands for a secret that nobody gave. Only a diff has it, and shows `{secret: missing}`.
pub(super) fn missing() -> Value {
    encode_sealed_secret("", "missing")
}

/// A value that passes the job's checks in place of a secret that the job does not get.
pub(super) fn stand_in(entry: &Entry<'_>, at: &ConfigPath) -> Value {
    match (entry.section, at.as_str()) {
        (Section::Feeds, "to") if entry.fields["as"] == "mail" => json!("secret@invalid"),
        (Section::Feeds, "to") => json!("https://secret.invalid"),
        (Section::Feeds, "headers") => json!("Authorization: stand-in"),
        (Section::Feeds, _) => json!(format!("whsec_{}", "A".repeat(32))),
        (Section::Schedules, "params/env") => json!({}),
        _ => json!("a stand-in secret"),
    }
}

fn has_stray_key(value: &Value) -> bool {
    match value {
        Value::Object(map) => map.contains_key(KEY) || map.values().any(has_stray_key),
        Value::Array(items) => items.iter().any(has_stray_key),
        _ => false,
    }
}

/// The paths within an entry that are secrets. `preview` has the definition's schemas.
fn secret_places(preview: &State, entry: &Entry<'_>) -> Result<Vec<ConfigPath>, RpcError> {
    let root = ConfigPath::root();
    let fields = entry.fields;
    let places = match entry.section {
        Section::Credentials => vec![root.child("secret")],
        Section::Feeds if OPEN_DESTINATIONS.iter().any(|open| fields["to"] == *open) => {
            vec![root.child("headers"), root.child("secret")]
        }
        Section::Feeds => vec![root.child("headers"), root.child("secret"), root.child("to")],
        Section::Schedules => {
            let name = fields["job"].as_str().unwrap_or_default();
            let job = crate::find_available_job(preview, name).ok_or_else(|| {
                let jobs = crate::available_jobs(preview).into_iter();
                RpcError::no_such("job", "job", name, jobs.map(|job| job.declaration.name))
            })?;
            let given = fields["params"].as_object().cloned().unwrap_or_default();
            // A reference hides the keys of its secret, by which a schema may know it as one.
            let is_opaque = |name: &&str| {
                ["value", "text"].contains(name) && references(&given[*name]).contains_key(&root)
            };
            let mut names = job.declaration.secret_param_names(preview, &given);
            let declared = job.declaration.params.iter().map(|param| param.name);
            names.extend(declared.filter(|name| given.contains_key(*name)).filter(is_opaque));
            names.iter().map(|name| root.child("params").child(name)).collect()
        }
        Section::Values => {
            let at = entry.stored_path();
            let marked = secret_paths(&preview.config, &at, fields);
            if let Some(above) = marked.iter().find(|it| it.depth() < at.depth()) {
                return Err(problem(format!("{above} is one secret: give it as a whole")));
            }
            let within = |it: &ConfigPath| {
                it.segments().skip(at.depth()).fold(root.clone(), |path, key| path.child(&key))
            };
            marked.iter().map(within).collect()
        }
        _ => Vec::new(),
    };
    Ok(places.into_iter().filter(|at| value_at(fields, &root, at).is_some()).collect())
}

/// Refuses a secret in clear, and a reference whose secret would be stored in clear.
pub(super) fn check_places(
    preview: &State,
    definition: &Definition<'_>,
    entry: &Entry<'_>,
) -> Result<(), RpcError> {
    let found = references(entry.fields);
    let places = std::collections::BTreeSet::from_iter(secret_places(preview, entry)?);
    let field = |at: &ConfigPath| if at.is_root() { "it".to_owned() } else { format!("`{at}`") };
    if let Some(at) = places.iter().find(|at| !found.contains_key(at)) {
        return Err(problem(format!("{} is a secret, and must not be given in clear", field(at)))
            .hint("write {$secret: NAME}, and give NAME in `secrets`"));
    }
    // A value stays encrypted when its schema loses the mark, and the export refers to it.
    let stays_sealed = |at: &ConfigPath, name: &str| {
        let stored = preview.config.get(&super::values::below(&entry.stored_path(), at));
        entry.section == Section::Values
            && definition.secrets.is_none_or(|given| !given.contains_key(name))
            && stored.is_some_and(|node| sealed_ciphertext(&node.to_sealed_value()).is_some())
    };
    let is_misplaced =
        |(at, name): &(&ConfigPath, &&str)| !places.contains(*at) && !stays_sealed(at, name);
    if let Some((at, _)) = found.iter().find(is_misplaced) {
        return Err(problem(format!("{} is no secret, so it cannot have `{KEY}`", field(at)))
            .hint("a schema marks a value as a secret with `secret: true`"));
    }
    for name in found.values() {
        if let Some(why) = definition.secrets.and_then(|given| unfilled(given.get(*name)?, false)) {
            let name = tiebeam_proto::error::shown(name);
            return Err(problem(format!("the secret {name:?} {why}"))
                .hint("give the secret itself, or leave its name out to keep the stored one"));
        }
    }
    let in_clear = replace(entry.fields, |_, _| Value::Null);
    if entry.section != Section::Schemas && has_stray_key(&in_clear) {
        return Err(problem(format!("`{KEY}` takes one name, alone in its map and in no list")));
    }
    if entry.section == Section::Values {
        let values = [(entry.stored_path(), &in_clear)];
        let mut suspects = secret_answers::suspects(&preview.config, &values);
        // A definition answers by its own schemas, also for the new items of a list.
        for schema in definition.entries(Section::Schemas) {
            let covered = ConfigPath::from_unchecked(&schema.name);
            suspects.retain(|at| !says_plain((&covered, schema.fields), at));
        }
        secret_answers::refuse("definition", &suspects).map_err(|error| {
            error.hint(
                "under `schemas`, give its path `secret: true`, and write {$secret: NAME} in its \
                 place. If it is no secret, give its path `secret: false`",
            )
        })?;
    }
    Ok(())
}
