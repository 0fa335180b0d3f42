//! Remembers what each named definition has applied, so that it prunes exactly what has left it.
//!
//! `definitions/NAME/SECTION/ENTRY` holds a hash of the entry as that definition left it. Operating
//! state is not part of the hash.

use super::apply::{Apply, Role};
use super::document::Section;
use super::entries::write_if_changed;
use super::{export, team};
use crate::framework::error::list_some;
use crate::{JobError, Run};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use tiebeam_core::config::path::path;
use tiebeam_core::config::sections::DEFINITIONS;
use tiebeam_core::{ConfigPath, ConfigTree};
use tiebeam_proto::canonical;

const NAMED_MAX: usize = 10;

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
        for name in listed {
            hashes.extend(entry_hash(&after, section, &name).map(|hash| (name, hash)));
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
            write_if_changed(run, &at, entry)
        }
        Some(at) if run.has_config_path(&at) => run.remove_config(&at),
        _ => Ok(()),
    }
}
