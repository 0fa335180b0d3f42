//! Turns stored entries back into the parameters of their jobs.

use super::document::{CLUSTER_KEY, Section};
use super::{devices, permits, secrets};
use crate::feeds::feed_config::NotificationFormat;
use crate::schedules::cron_pattern::UTC;
use crate::shared::old_secrets::Redactor;
use crate::{JobError, Run};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;
use tiebeam_core::config::general_settings::SETTINGS;
use tiebeam_core::config::keys::has_leaf;
use tiebeam_core::config::path::{path, without_descendants};
use tiebeam_core::config::tree::{MapKey, TreeNode, sealed_ciphertext};
use tiebeam_core::config::validation::BUILT_IN_GROUPS;
use tiebeam_core::job::declaration::Params;
use tiebeam_core::job::deferred::START_WINDOW_S;
use tiebeam_core::saved_plans::is_redacted_secret;
use tiebeam_core::{ConfigPath, ConfigTree, State};
use tiebeam_proto::FailureCause;
use tiebeam_proto::keys::path_of_key;
use tiebeam_proto::limits::VALUES_BYTES_MAX;
use tiebeam_proto::locks;

/// Adds the section `values`, which must fit the call that applies it.
pub(super) fn add_values(
    run: &Run,
    definition: &mut Value,
    paths: &BTreeSet<ConfigPath>,
    redactor: Option<&Redactor>,
) -> Result<(), JobError> {
    let config = run.config();
    let mut nodes = Vec::new();
    for at in without_descendants(paths) {
        match config.get(&at) {
            Some(app) if at.depth() == 1 => {
                nodes.extend(app.children().map(|(name, node)| (at.child(name), node)));
            }
            node => nodes.extend(node.map(|node| (at, node))),
        }
    }
    if nodes.iter().map(|(_, node)| node.size_bytes()).sum::<usize>() > VALUES_BYTES_MAX {
        let text = format!(
            "the values have more than {} MiB: give smaller `paths`, or [] for none. `tiebeam \
             config export` takes any size",
            VALUES_BYTES_MAX >> 20
        );
        return Err(JobError::caused(FailureCause::TooLarge, text));
    }
    for (at, node) in nodes {
        let mut value = with_references(&at, node.to_sealed_value());
        redactor.inspect(|it| it.redact(&at, &mut value));
        definition[Section::Values.name()][at.as_str()] = value;
    }
    Ok(())
}

/// All sections but `values`. What the teams manage is theirs to export.
pub(super) fn cluster(state: &State) -> Value {
    let mut definition = json!({CLUSTER_KEY: state.cluster.name});
    for section in Section::all().filter(|it| ![Section::Permits, Section::Values].contains(it)) {
        let mut entries = entries(&state.config, section);
        entries.retain(|name, _| section != Section::Users || state.service_team(name).is_none());
        if !entries.is_empty() {
            definition[section.name()] = Value::Object(entries);
        }
    }
    let permits = permits::export(state, None);
    if !permits.is_empty() {
        definition[Section::Permits.name()] = Value::Array(permits);
    }
    definition
}

/// The entries of a section that a definition can have. These are the ones that it can prune.
pub(super) fn entries(config: &ConfigTree, section: Section) -> Params {
    if section == Section::Settings {
        return settings(config);
    }
    let top = path(&[section.name()]);
    let export = |(name, node): (&MapKey, &Arc<TreeNode>)| {
        Some((name.to_string(), entry(section, name, &top.child(name), node.to_sealed_value())?))
    };
    config.children(&[top.as_str()]).filter_map(export).collect()
}

/// One of [`entries`]. Values are left out, because a definition may list them at any depth.
pub(super) fn one(config: &ConfigTree, section: Section, name: &str) -> Option<Value> {
    let at = section.stored_path(name);
    match section {
        Section::Settings => settings(config).remove(name),
        _ => entry(section, name, &at, config.get(&at)?.to_sealed_value()),
    }
}

fn settings(config: &ConfigTree) -> Params {
    let mut groups = Params::new();
    for setting in SETTINGS.iter().filter(|it| it.value_in(config) != it.default_value()) {
        groups.entry(setting.section).or_insert_with(|| json!({}))[setting.key] =
            setting.value_in(config);
    }
    // Only an upgraded cluster has values there. A new one takes them once it has no prefix.
    let values = config.get(&ConfigPath::from_unchecked(&path_of_key(locks::PREFIX)));
    if values.is_some_and(|node| node.as_map().is_some() && has_leaf(node)) {
        groups.entry("locks").or_insert_with(|| json!({"prefixes": []}));
    }
    groups
}

fn with_references(at: &ConfigPath, value: Value) -> Value {
    if sealed_ciphertext(&value).is_some() {
        return secrets::reference(at.as_str());
    }
    let Value::Object(members) = value else { return value };
    let member = |(name, value): (String, Value)| {
        let value = with_references(&at.child(&name), value);
        (name, value)
    };
    Value::Object(members.into_iter().map(member).collect())
}

/// Drops each field that is null, or has the value that it has in `defaults`.
fn without_defaults(mut fields: Value, defaults: &Value) -> Value {
    if let Some(fields) = fields.as_object_mut() {
        fields.retain(|name, value| !value.is_null() && *value != defaults[name]);
    }
    fields
}

fn entry(section: Section, name: &str, at: &ConfigPath, stored: Value) -> Option<Value> {
    let mut stored = with_references(at, stored);
    Some(match section {
        Section::Groups if BUILT_IN_GROUPS.iter().any(|(it, _)| *it == name) => return None,
        Section::Groups => json!({"groupid": stored["id"]}),
        Section::Users if name == "root" || stored.get("source").is_some() => return None,
        Section::Users if stored.get("team").is_some() => {
            let fields = json!({"team": stored["team"], "trusts": stored["trusts"]});
            without_defaults(fields, &Value::Null)
        }
        Section::Users => {
            let fields = json!({
                "userid": stored["id"],
                "group": stored["group"],
                "additional_groups": stored["additional_groups"],
                "authorized_keys": stored["authorized_keys"],
                "trusts": stored["trusts"],
            });
            without_defaults(fields, &json!({"additional_groups": [], "authorized_keys": []}))
        }
        Section::Schemas => serde_json::from_str(stored.as_str()?).ok()?,
        Section::Credentials => {
            stored["secret"] = secrets::reference(at.child("secret").as_str());
            without_defaults(stored, &json!({"ipmi": false}))
        }
        Section::Devices => {
            stored.as_object_mut()?.retain(|it, _| !devices::OPERATING_FIELDS.contains(&&**it));
            stored
        }
        Section::Templates => {
            stored.as_object_mut()?.remove("edition");
            stored["strict"] = json!(stored["strict"] == true);
            let defaults =
                json!({"nodes": ["all"], "reads": [], "batch": 1, "auto": true, "strict": true});
            without_defaults(stored, &defaults)
        }
        Section::Feeds if stored.get("team").is_some() => return None,
        Section::Feeds => feed(at, &stored),
        // Only the schedule of a database's backup has a colon in its name.
        Section::Schedules if name.contains(':') => return None,
        Section::Schedules => schedule(at, &stored)?,
        _ => stored,
    })
}

fn feed(at: &ConfigPath, stored: &Value) -> Value {
    let form = NotificationFormat::deserialize(&stored["as"]).unwrap_or_default();
    let mut what = Value::Object(stored["what"].as_object().cloned().unwrap_or_default());
    if form.is_human_readable() {
        what["parts"] = json!(what["parts"] != false);
        what = without_defaults(what, &json!({"parts": false}));
    }
    let to = match form {
        NotificationFormat::Lines => stored["receiver"].clone(),
        _ => secrets::reference(at.child("to").as_str()),
    };
    let fields = json!({
        "as": form,
        "to": to,
        "what": what,
        "secret": stored["secret"],
        "headers": stored["headers"],
        "authority": stored["authority"],
        "from": stored["from"],
    });
    without_defaults(fields, &json!({"as": "webhook", "what": {}}))
}

fn schedule(at: &ConfigPath, stored: &Value) -> Option<Value> {
    let mut params: Params = serde_json::from_str(stored["params"].as_str()?).ok()?;
    for (name, value) in params.iter_mut().filter(|(_, value)| is_redacted_secret(value)) {
        *value = secrets::reference(at.child("params").child(name).as_str());
    }
    let fields = json!({
        "cron": stored["cron"],
        "zone": stored["zone"],
        "job": stored["job"],
        "params": params,
        "start_within_s": stored["start_within_s"],
        "deadline_s": stored["deadline_s"],
    });
    Some(without_schedule_defaults(fields))
}

pub(super) fn without_schedule_defaults(fields: Value) -> Value {
    without_defaults(fields, &json!({"zone": UTC, "params": {}, "start_within_s": START_WINDOW_S}))
}
