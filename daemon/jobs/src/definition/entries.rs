//! Groups, users, templates, feeds and schedules: each entry is made anew by its job, and then gets
//! the stored entry's operating state.

use super::apply::Apply;
use super::document::{Entry, Section};
use super::{export, secrets};
use crate::feeds::feed_config::NotificationFeedFilter;
use crate::schedules::schedule_config::{all_schedules, give_to_caller};
use crate::shared::{leavers, secret_answers};
use crate::templates::template_set::parse_template;
use crate::{JobError, Run};
use serde::Deserialize;
use serde_json::Value;
use tiebeam_core::config::tree::sealed_ciphertext;
use tiebeam_core::job::call_validation::check_params;
use tiebeam_core::schedules::REVOKED_TOKEN;
use tiebeam_core::{ConfigPath, State};
use tiebeam_devices::config::{DeviceEntry, deserialize_fields};
use tiebeam_devices::registry::stringify_scalars;
use tiebeam_devices::remediation_advice::DeviceStatusRemediationRule;
use tiebeam_devices::site_program::SiteDefinedDeviceProgram;
use tiebeam_proto::RpcError;

/// The checks of an entry of any section that need no State.
pub(super) fn check_fields(entry: &Entry<'_>) -> Result<(), RpcError> {
    if entry.section == Section::Settings && entry.fields == &serde_json::json!({}) {
        let known = tiebeam_core::config::general_settings::SETTINGS.map(|it| it.section);
        let unknown = || RpcError::no_such("", "group of settings", &entry.name, known);
        return known.contains(&&*entry.name).then_some(()).ok_or_else(unknown);
    }
    let mut fields = secrets::replace(entry.fields, |at, _| secrets::stand_in(entry, at));
    check_params(&entry.section.job().declaration, &entry.params(fields.clone()))?;
    if entry.section.is_in_registry() {
        stringify_scalars(&mut fields);
    }
    match entry.section {
        Section::Profiles => deserialize_fields::<DeviceEntry>(&fields).map(drop),
        Section::Programs => deserialize_fields::<SiteDefinedDeviceProgram>(&fields).map(drop),
        Section::Advice => deserialize_fields::<DeviceStatusRemediationRule>(&fields).map(drop),
        Section::Feeds => Option::<NotificationFeedFilter>::deserialize(&fields["what"])
            .map(drop)
            .map_err(|why| RpcError::invalid("what", why)),
        _ => Ok(()),
    }
}

/// Refuses a parameter that a schedule's job does not have, and a likely secret among its values.
pub(super) fn check_scheduled_params(state: &State, entry: &Entry<'_>) -> Result<(), RpcError> {
    let name = entry.fields["job"].as_str().filter(|_| entry.section == Section::Schedules);
    let Some(job) = name.and_then(|name| crate::find_available_job(state, name)) else {
        return Ok(());
    };
    let mut given = entry.fields["params"].as_object().into_iter().flat_map(|it| it.keys());
    let known = job.declaration.params.iter().map(|param| param.name);
    if let Some(name) = given.find(|name| job.declaration.find_param(name).is_none()) {
        return Err(RpcError::no_such("params", "parameter", name, known));
    }
    let mut in_clear = entry.fields["params"].as_object().cloned().unwrap_or_default();
    in_clear.retain(|_, value| !secrets::references(value).contains_key(&ConfigPath::root()));
    let access = job.declaration.values.map(|values| values(&state.config, &in_clear));
    if let Some(access) = access.filter(|it| !it.given().is_empty()) {
        return secret_answers::check_values(state, &in_clear, &access);
    }
    match job.declaration.name {
        "cluster_apply" | "cluster_diff" if in_clear.contains_key("definition") => {
            super::check_call(state, &in_clear).map(drop)
        }
        _ => Ok(()),
    }
}

pub(super) async fn set_all(apply: &Apply<'_>, section: Section) -> Result<(), JobError> {
    // An entry may want an id or a file that a later entry gives up, so each gets a second try.
    let mut failed = Vec::new();
    for entry in apply.definition.entries(section) {
        if set(apply, entry).await.is_err() {
            failed.push(entry);
        }
    }
    for entry in failed {
        set(apply, entry).await?;
    }
    Ok(())
}

/// The entry's parameters as its job reads them, so that `role=web` equals `[role=web]`.
fn checked_form(state: &State, entry: &Entry<'_>, fields: &Value) -> Option<Value> {
    let filled = secrets::replace(fields, |at, _| secrets::stand_in(entry, at));
    let mut params = check_params(&entry.section.job().declaration, &entry.params(filled)).ok()?;
    params.retain(|_, value| !value.is_null());
    match entry.section {
        Section::Templates => serde_json::to_value(parse_template(&params).ok()?).ok(),
        Section::Schedules => {
            let mut form = Value::Object(params);
            let job = crate::find_available_job(state, form["job"].as_str()?)?;
            let given = form["params"].as_object().cloned().unwrap_or_default();
            let mut checked = check_params(&job.declaration, &given).ok()?;
            checked.retain(|name, _| given.contains_key(name));
            form["params"] = checked.into();
            let stored = state.config.redacted_value(&entry.stored_path().child("paused"));
            form.as_object_mut()?.entry("paused").or_insert(stored?);
            Some(export::without_schedule_defaults(form))
        }
        _ => Some(params.into()),
    }
}

fn is_as_stored(apply: &Apply<'_>, entry: &Entry<'_>) -> bool {
    let Some(stored) = apply.exported(entry) else { return false };
    let form = |fields| checked_form(&apply.run.state(), entry, fields);
    secrets::are_alike(stored, entry.fields)
        || secrets::references(stored).keys().eq(secrets::references(entry.fields).keys())
            && form(stored).is_some_and(|stored| Some(stored) == form(entry.fields))
}

/// Gives the caller each listed schedule that its owner can no longer run in `state`.
pub(super) fn take_over_stopped_schedules(
    apply: &Apply<'_>,
    state: &State,
) -> Result<(), JobError> {
    let run = apply.run;
    let schedules =
        std::cell::LazyCell::new(|| std::collections::BTreeMap::from_iter(all_schedules(state)));
    for entry in apply.definition.entries(Section::Schedules) {
        let Some(schedule) = schedules.get(&entry.name) else { continue };
        if schedule.is_owned_by(state, run.caller()) || leavers::may_run(run, state, schedule) {
            continue;
        }
        let why = format!("{}: {} can no longer run it", entry.label(), schedule.user);
        if run.has_api_token && schedule.creates_credentials() {
            run.warn(format!(
                "{why}, and an API token cannot take it over; log in with a password"
            ));
        } else {
            give_to_caller(run, &entry.stored_path())?;
            run.warn(format!("{why}, so it passes to whoever applies the definition"));
        }
    }
    Ok(())
}

async fn set(apply: &Apply<'_>, entry: &Entry<'_>) -> Result<(), JobError> {
    let references = secrets::references(entry.fields);
    let has_secret = references.values().any(|name| apply.given_secret(name).is_some());
    if !has_secret && is_as_stored(apply, entry) {
        return Ok(());
    }
    let at = entry.stored_path();
    let mut state = apply.staged();
    let stored = state.config.get(&at).map(|node| node.to_sealed_value());
    if stored.is_some() && apply.exported(entry).is_none() {
        let why = "it is built in, is a team's, or comes from a directory; leave it out";
        return Err(entry.failure(JobError::Declined(why.to_owned())));
    }
    if matches!(entry.section, Section::Groups | Section::Users | Section::Feeds) {
        state.config = state.config.without_path(&at, state.revision + 1)?;
    }
    let fields = secrets::replace(entry.fields, |at, name| {
        apply.given_secret(name).cloned().unwrap_or_else(|| secrets::stand_in(entry, at))
    });
    let params = entry.params(fields.clone());
    let label = entry.label();
    let called = apply.call(entry.section.job(), &label, &params, state).await;
    let (config, _) = called.map_err(|error| entry.failure(error))?;
    let mut new = config.get(&at).map(|node| node.to_sealed_value()).unwrap_or_default();
    let old = stored.clone().unwrap_or_default();
    match entry.section {
        Section::Feeds => keep_feed_secrets(apply, entry, &fields, &old, &mut new)?,
        Section::Schedules => keep_schedule_secrets(apply, entry, &old, &mut new)?,
        _ => {}
    }
    if stored.is_some() {
        keep_operating_state(entry, &old, &mut new)?;
    }
    write_if_changed(apply.run, &at, new).map_err(|error| entry.failure(error))
}

/// An idle write would count as a change of a path that waits for a confirmation.
pub(super) fn write_if_changed(run: &Run, at: &ConfigPath, new: Value) -> Result<(), JobError> {
    match run.config().get(at).is_some_and(|stored| stored.to_sealed_value() == new) {
        true => Ok(()),
        false => run.set_config(at, new),
    }
}

fn keep(old: &Value, new: &mut Value, fields: &[&str]) {
    for (field, value) in fields.iter().filter_map(|field| Some((field, old.get(field)?))) {
        new[*field] = value.clone();
    }
}

fn keep_operating_state(entry: &Entry<'_>, old: &Value, new: &mut Value) -> Result<(), JobError> {
    let keep_unless_given = |new: &mut Value, field| {
        if entry.fields[field].is_null() {
            keep(old, new, &[field]);
        }
    };
    // A new id would be a new account.
    let id = match entry.section {
        Section::Users => Some("userid"),
        Section::Groups => Some("groupid"),
        _ => None,
    };
    if id.is_some_and(|field| entry.fields[field].is_null()) {
        keep(old, new, &["id"]);
    }
    match entry.section {
        Section::Users if old["id"] != new["id"] => {
            let why =
                format!("`userid` is {}, and cannot change; delete the user first", old["id"]);
            return Err(entry.failure(JobError::Declined(why)));
        }
        Section::Users => {
            keep(old, new, &["credential"]);
            keep_unless_given(new, "login_enabled");
            keep_unless_given(new, "trusts");
        }
        Section::Feeds => keep(old, new, &["after", "paused"]),
        Section::Schedules => {
            keep_unless_given(new, "paused");
            let mut unchanged = new.clone();
            keep(old, new, &[REVOKED_TOKEN]);
            keep(old, &mut unchanged, &["user", "account", "team", "paused", REVOKED_TOKEN]);
            if unchanged == *old {
                keep(old, new, &["user", "account", "team"]);
            }
        }
        _ => {}
    }
    Ok(())
}

/// `fields` has the given secrets.
fn keep_feed_secrets(
    apply: &Apply<'_>,
    entry: &Entry<'_>,
    fields: &Value,
    old: &Value,
    new: &mut Value,
) -> Result<(), JobError> {
    let references = secrets::references(entry.fields);
    for (key, derived) in [("to", &["receiver"][..]), ("secret", &[]), ("headers", &[])] {
        // Stored headers must not reach another host, or travel in clear by mistake.
        let is_clear = fields["to"].as_str().is_some_and(|to| to.starts_with("http://"));
        let is_moved = old["receiver"] != new["receiver"] || is_clear && old["to"] != new["to"];
        let fits = old["as"] == new["as"] && (key != "headers" || !is_moved);
        let name = references.get(&ConfigPath::root().child(key));
        match name.filter(|name| apply.given_secret(name).is_none()) {
            None if secrets::is_stored(apply.run, &old[key], &fields[key]) => {
                keep(old, new, &[key])
            }
            None => {}
            Some(_) if sealed_ciphertext(&old[key]).is_some() && fits => {
                keep(old, new, &[key]);
                keep(old, new, derived);
            }
            Some(name) => new[key] = apply.missing_secret(entry, name)?,
        }
    }
    Ok(())
}

/// A schedule's secrets are stored as one, so they stay or change together.
fn keep_schedule_secrets(
    apply: &Apply<'_>,
    entry: &Entry<'_>,
    old: &Value,
    new: &mut Value,
) -> Result<(), JobError> {
    let references = secrets::references(entry.fields);
    let stored: Value =
        serde_json::from_str(new["params"].as_str().unwrap_or("")).unwrap_or_default();
    let is_withheld = |at: &ConfigPath| {
        let name = at.segments().last().unwrap_or_default();
        tiebeam_core::saved_plans::is_redacted_secret(&stored[&*name])
    };
    let absent = Vec::from_iter(references.values().filter(|it| apply.given_secret(it).is_none()));
    let Some(name) = absent.first() else {
        let Some(at) = references.keys().find(|at| !is_withheld(at)) else { return Ok(()) };
        let why = format!("`{at}` is no secret, so it cannot have `$secret`");
        return Err(entry.failure(JobError::Declined(why)));
    };
    if absent.len() < references.len() {
        let why = "give all secrets of a schedule in `secrets`, or none";
        return Err(entry.failure(JobError::failed(why)));
    }
    let fits = |exported: &Value| {
        exported["job"] == entry.fields["job"]
            && secrets::references(exported).keys().eq(references.keys())
            && references.keys().all(is_withheld)
    };
    new["secrets"] = match old.get("secrets").filter(|_| apply.exported(entry).is_some_and(fits)) {
        Some(sealed) => sealed.clone(),
        None => apply.missing_secret(entry, name)?,
    };
    Ok(())
}
