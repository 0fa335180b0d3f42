//! The sections of the device registry. Their rules span all entries, so the registry is edited and
//! validated once.

use super::apply::Apply;
use super::document::{Definition, Entry, Section, problem};
use super::entries::write_if_changed;
use super::secrets;
use crate::JobError;
use crate::devices::registry_edit::{self, section_entries};
use crate::devices::{credential_set, device_define, device_remove, device_set};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use tiebeam_core::config::path::path;
use tiebeam_core::config::sections::device_sections;
use tiebeam_core::config::tree::{merge_patch, sealed_ciphertext};
use tiebeam_core::job::call_validation::check_params;
use tiebeam_core::job::declaration::Params;
use tiebeam_devices::config::{DeviceEntry, deserialize_fields};
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_proto::RpcError;
use tiebeam_proto::limits::VALUES_BYTES_MAX;

/// The fields that jobs write: a hold, the hardware that was found, pinned keys, a vCenter's host.
pub(super) const OPERATING_FIELDS: [&str; 4] = ["held", "is", "pins", "host"];
const DEFINED: [Section; 3] = [Section::Programs, Section::Profiles, Section::Advice];

fn checked_params(entry: &Entry<'_>, fields: Value) -> Result<Params, RpcError> {
    check_params(&entry.section.job().declaration, &entry.params(fields))
}

/// The stored form of each listed device, without operating state. A key may be a range.
pub(super) fn expand(definition: &Definition<'_>) -> Result<BTreeMap<String, Value>, RpcError> {
    let mut devices = BTreeMap::new();
    let mut bytes = 0;
    for entry in definition.entries(Section::Devices) {
        let mut add = || {
            let mut own = DeviceRegistry::default();
            device_set::set_device_fields(&mut own, &checked_params(entry, entry.fields.clone())?)?;
            let fields = own.devices.values().next();
            let fields =
                fields.ok_or_else(|| problem("give names, or a range such as n[01-20]"))?;
            deserialize_fields::<DeviceEntry>(fields)?;
            bytes += own.devices.len() * (fields.to_string().len() + entry.name.len());
            if bytes > VALUES_BYTES_MAX {
                return Err(problem("one definition has no room for so many devices"));
            }
            for (name, fields) in std::mem::take(&mut *own.devices) {
                if devices.insert(name.clone(), fields).is_some() {
                    return Err(problem(format!("the device {name} is listed twice")));
                }
            }
            Ok(())
        };
        add().map_err(|error| entry.refusal(error))?;
    }
    Ok(devices)
}

/// Returns the names of the listed devices.
pub(super) fn set_all(apply: &Apply<'_>) -> Result<BTreeSet<String>, JobError> {
    if !apply.definition.sections.keys().any(|section| section.is_in_registry()) {
        return Ok(BTreeSet::new());
    }
    let run = apply.run;
    for section in device_sections().chain(["vcenters", "remote_volumes"]) {
        run.depend_on(&path(&[section]));
    }
    let mut registry = DeviceRegistry::from_config(&run.config());
    let listed = |section| apply.definition.entries(section).iter().map(|entry| &entry.name);
    for name in apply.unlisted(Section::Credentials, listed(Section::Credentials)) {
        registry.credentials.remove(&name);
        run.remove_config(&path(&[Section::Credentials.name(), &name]))?;
    }
    for entry in apply.definition.entries(Section::Credentials) {
        set_credential(apply, &mut registry, entry)?;
    }
    let mut touched = Vec::new();
    for section in DEFINED {
        for name in apply.unlisted(section, listed(section)) {
            section_entries(&mut registry, section.name()).remove(&name);
            touched.push((section, name));
        }
        for entry in apply.definition.entries(section) {
            checked_params(entry, entry.fields.clone())
                .and_then(|params| device_define::store_definition(&mut registry, &params))
                .map_err(|error| entry.failure(error))?;
            touched.push((section, entry.name.clone()));
        }
    }
    let devices = edit_devices(apply, &mut registry)?;
    let names = devices.iter().filter(|it| registry.devices.contains_key(*it)).cloned().collect();
    touched.extend(devices.into_iter().map(|name| (Section::Devices, name)));
    registry_edit::validate_edit(&registry, &run.state()).map_err(|it| locate(&registry, it))?;
    for (section, name) in touched {
        let at = path(&[section.name(), &name]);
        match section_entries(&mut registry, section.name()).remove(&name) {
            Some(fields) => write_if_changed(run, &at, fields)?,
            None => run.remove_config(&at)?,
        }
    }
    Ok(names)
}

/// Returns the names of the listed and of the removed devices.
fn edit_devices(apply: &Apply<'_>, registry: &mut DeviceRegistry) -> Result<Vec<String>, JobError> {
    let listed = expand(apply.definition)?;
    let mut touched = apply.unlisted(Section::Devices, listed.keys());
    for name in &touched {
        device_remove::check_not_held_by_job(registry, name).map_err(|error| {
            JobError::Declined(format!("{}: {}", Section::Devices.label(name), error.message))
        })?;
        registry.devices.remove(name);
    }
    for (name, fields) in listed {
        let stored = registry.devices.remove(&name).unwrap_or_default();
        let kept = OPERATING_FIELDS.iter().filter_map(|it| Some((*it, stored.get(it)?.clone())));
        registry.devices.insert(name.clone(), merge_patch(Some(Value::from_iter(kept)), &fields));
        touched.push(name);
    }
    Ok(touched)
}

fn set_credential(
    apply: &Apply<'_>,
    registry: &mut DeviceRegistry,
    entry: &Entry<'_>,
) -> Result<(), JobError> {
    let name = secrets::references(entry.fields).into_values().next().unwrap_or_default();
    let given = apply.given_secret(name);
    let secret = |at: &_, _: &_| given.cloned().unwrap_or_else(|| secrets::stand_in(entry, at));
    let params = checked_params(entry, secrets::replace(entry.fields, secret));
    let params = params.map_err(|error| entry.failure(error))?;
    credential_set::set_credential(registry, &params).map_err(|error| entry.failure(error))?;
    let run = apply.run;
    let at = entry.stored_path();
    let stored = run.config().get(&at.child("secret")).map(|node| node.to_sealed_value());
    let stored = stored.filter(|sealed| sealed_ciphertext(sealed).is_some());
    let sealed = match (given, stored) {
        (Some(given), Some(stored)) if secrets::is_stored(run, &stored, given) => stored,
        (Some(given), _) => run.seal(&at.child("secret"), given)?,
        (None, Some(stored)) => stored,
        (None, None) => apply.missing_secret(entry, name)?,
    };
    let ipmi = entry.fields["ipmi"] == true;
    write_if_changed(
        run,
        &at,
        json!({"user": entry.fields["user"], "ipmi": ipmi, "secret": sealed}),
    )
}

/// The registry's errors name an entry without its section.
fn locate(registry: &DeviceRegistry, error: RpcError) -> JobError {
    let sections = [
        (Section::Devices, &*registry.devices),
        (Section::Profiles, &registry.profiles),
        (Section::Programs, &registry.programs),
        (Section::Advice, &registry.advice),
    ];
    let label = |word: &str| {
        let found = sections.iter().find(|(_, entries)| entries.contains_key(word));
        found.map(|(section, _)| section.label(word))
    };
    let text = error.with_hint();
    let prefixed = text.split_once(": ").and_then(|(name, why)| Some((label(name)?, why)));
    let mentioned = || Some((text.split([' ', ';', ',']).find_map(label)?, &*text));
    match prefixed.or_else(mentioned) {
        Some((label, why)) => JobError::Failed(format!("{label}: {why}")),
        None => JobError::Failed(text),
    }
}
