//! Remembers what each named definition has applied, so that it prunes exactly what has left it.
//!
//! `definitions/NAME/SECTION/ENTRY` holds a hash of the entry as that definition left it. Operating
//! state is not part of the hash, and neither is a secret that somebody else has put into a map.
//! `definitions/NAME/secrets` has the paths of the secrets that the definition has listed.

use super::apply::{Apply, Role};
use super::document::{Entry, Section};
use super::entries::write_if_changed;
use super::{export, secrets, team, values};
use crate::framework::error::list_some;
use crate::{JobError, Run};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use tiebeam_core::config::path::path;
use tiebeam_core::config::sections::DEFINITIONS;
use tiebeam_core::kept_secrets::sealed_paths;
use tiebeam_core::{ConfigPath, ConfigTree};
use tiebeam_proto::canonical;
use tiebeam_proto::record::is_hidden_secret;

const NAMED_MAX: usize = 10;
const SECRETS: &str = "secrets";

/// The names of the listed entries. Ranges of devices are written out.
pub(super) type Listed = BTreeMap<Section, BTreeSet<String>>;

pub(super) fn short_hash(value: &Value) -> String {
    canonical::hex(&canonical::digest(value)[..6])
}

/// `None` if there is no such entry.
fn entry_hash(config: &ConfigTree, section: Section, name: &str) -> Option<String> {
    let at = section.stored_path(name);
    Some(short_hash(&match section {
        // A permit never changes, and its name is a hash of its content.
        Section::Permits => return Some(String::new()),
        Section::Values => config.redacted_value(&at)?,
        Section::Credentials | Section::Feeds | Section::Schedules => {
            let secrets = ["secret", "secrets", "to", "headers"]
                .map(|it| config.redacted_value(&at.child(it)));
            json!([export::one(config, section, name)?, secrets])
        }
        _ => export::one(config, section, name)?,
    }))
}

/// The owners of one section's entries, as one definition sees them.
pub(super) struct Owners<'a> {
    config: &'a ConfigTree,
    section: Section,
    /// The hash of each entry that the definition has applied, and not yet pruned.
    pub own: BTreeMap<&'a str, &'a str>,
    others: BTreeMap<ConfigPath, &'a str>,
}

impl<'a> Owners<'a> {
    pub fn read(config: &'a ConfigTree, definition: Option<&str>, section: Section) -> Owners<'a> {
        let mut owners = Owners { config, section, own: BTreeMap::new(), others: BTreeMap::new() };
        for (owner, sections) in config.children(&[DEFINITIONS]) {
            let Some(entries) = sections.as_map().and_then(|it| it.get(section.name())) else {
                continue;
            };
            for (name, _) in entries.children() {
                match definition == Some(owner) {
                    true => owners.own.insert(name, entries.string_field(name).unwrap_or_default()),
                    false => owners.others.insert(section.stored_path(name), owner),
                };
            }
        }
        owners
    }

    /// Another definition that has this entry, or a path above or below it.
    pub fn other(&self, name: &str) -> Option<&'a str> {
        self.section.stored_path(name).overlaps_in(&self.others).next().copied()
    }

    pub fn exists(&self, name: &str) -> bool {
        entry_hash(self.config, self.section, name).is_some()
    }

    fn has_changed(&self, name: &str) -> bool {
        let hash = || entry_hash(self.config, self.section, name);
        self.own.get(name).is_some_and(|applied| hash().as_deref() != Some(applied))
    }

    /// Why the definition must not prune this entry.
    pub fn obstacle(&self, name: &str) -> Option<String> {
        let changed = "somebody has changed them since this definition applied them";
        match self.other(name) {
            Some(other) => Some(format!("the definition {other} has them, or a part of them")),
            None => self.has_changed(name).then(|| changed.to_owned()),
        }
    }
}

/// The secrets among the values that a definition has listed before.
pub(super) fn listed_secrets(config: &ConfigTree, name: Option<&str>) -> BTreeSet<ConfigPath> {
    let Some(name) = name else { return BTreeSet::new() };
    if let Some(list) = config.get_by_segments(&[DEFINITIONS, name, SECRETS]) {
        let paths: Vec<String> =
            serde_json::from_value(list.to_redacted_value()).unwrap_or_default();
        return paths.iter().map(|it| ConfigPath::from_unchecked(it)).collect();
    }
    // An entry that 0.2.0 has applied has no list. While it is unchanged, it has no other secrets.
    let owners = Owners::read(config, Some(name), Section::Values);
    let unchanged = owners.own.keys().filter(|it| !owners.has_changed(it));
    unchanged.flat_map(|it| sealed_paths(config, &ConfigPath::from_unchecked(it))).collect()
}

/// The part of a stored value for which `fields` has keys.
fn listed_part(mut stored: Value, fields: &Value) -> Value {
    if let Some(listed) = fields.as_object().filter(|_| !is_hidden_secret(&stored))
        && let Some(members) = stored.as_object_mut()
    {
        members.retain(|name, _| listed.contains_key(name));
        members.iter_mut().for_each(|(name, it)| *it = listed_part(it.take(), &listed[name]));
    }
    stored
}

/// The paths for [`SECRETS`]. Those of an entry that stays without being listed stay too.
fn secrets_after(apply: &Apply<'_>, name: &str) -> Vec<String> {
    let (entries, after) = (apply.definition.entries(Section::Values), apply.run.config());
    let listed = BTreeSet::from_iter(entries.iter().map(Entry::stored_path));
    let mut all = listed_secrets(&apply.run.state().config, Some(name));
    all.retain(|at| !at.is_within(&listed) && after.get(at).is_some());
    for entry in entries {
        let within = secrets::references(entry.fields).into_keys();
        all.extend(within.map(|it| values::below(&entry.stored_path(), &it)));
    }
    all.iter().map(ConfigPath::to_string).collect()
}

/// Adds one warning for each text, with the entries that it is about.
pub(super) fn warn_by_text(run: &Run, section: Section, texts: Vec<(String, &str)>) {
    let mut by_text = BTreeMap::<String, Vec<String>>::new();
    for (text, name) in texts {
        by_text.entry(text).or_default().push(section.label(name));
    }
    for (text, labels) in by_text {
        run.warn(format!("{text}: {}", list_some(&labels, NAMED_MAX)));
    }
}

/// Writes down what the definition owns after the job's changes.
pub(super) fn record(apply: &Apply<'_>, mut listed: Listed) -> Result<(), JobError> {
    let Apply { run, definition, .. } = *apply;
    let [before, after] = [run.state().config.clone(), run.config()];
    let mut sections = BTreeMap::new();
    for section in Section::all() {
        let owners = Owners::read(&before, definition.name, section);
        let listed = listed.remove(&section).unwrap_or_default();
        let shared = listed.iter().filter_map(|name| {
            let other = owners.other(name)?;
            Some((
                format!("the definition {other} also has these, and the last apply wins"),
                &**name,
            ))
        });
        warn_by_text(run, section, shared.collect());
        if definition.name.is_none() {
            continue;
        }
        let mut hashes = BTreeMap::new();
        for (name, applied) in &owners.own {
            if !definition.prune && !listed.contains(*name) && owners.exists(name) {
                // This job may have written below a path that is no longer listed.
                let renewed =
                    entry_hash(&after, section, name).filter(|_| !owners.has_changed(name));
                hashes.insert((*name).to_owned(), renewed.unwrap_or((*applied).to_owned()));
            }
        }
        if section == Section::Values {
            for entry in definition.entries(section) {
                let stored = after.redacted_value(&entry.stored_path());
                let hash = stored.map(|it| short_hash(&listed_part(it, entry.fields)));
                hashes.extend(hash.map(|hash| (entry.name.clone(), hash)));
            }
        } else {
            for name in listed {
                hashes.extend(entry_hash(&after, section, &name).map(|hash| (name, hash)));
            }
        }
        sections.extend((!hashes.is_empty()).then_some((section.name(), hashes)));
    }
    match definition.name.map(|name| path(&[DEFINITIONS, name])) {
        Some(at) if !sections.is_empty() => {
            let mut entry = json!(sections);
            if apply.role == Role::Team {
                let owned =
                    sections.get(Section::Schemas.name()).into_iter().flat_map(|it| it.keys());
                entry[team::KEY] = team::made_schemas(run, definition, owned);
            }
            let secrets = secrets_after(apply, definition.name.unwrap_or_default());
            // The list alone is no reason for a revision.
            if !secrets.is_empty() && before.redacted_value(&at).as_ref() != Some(&entry) {
                entry[SECRETS] = secrets.into();
            }
            write_if_changed(run, &at, entry)
        }
        Some(at) if run.has_config_path(&at) => run.remove_config(&at),
        _ => Ok(()),
    }
}
