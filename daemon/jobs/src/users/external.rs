//! `user_sync`, and the other writes of a user who comes from LDAP or OpenID Connect.
//!
//! Such a user's `login_enabled` follows from two marks: `left` is the source's, and `locked` is an
//! administrator's. So neither can lift the other's.

use crate::framework::params::{Strings, params};
use crate::shared::leavers;
use crate::shared::sign_on::{ExternalUser, Identity, SECTION, Source, Stopped};
use crate::{Job, JobError, Run, users};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use tiebeam_core::config::path::path;
use tiebeam_core::job::declaration::Declaration;
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::{ConfigPath, State, feature_level};

/// The ids of operating systems' users are far below this one.
const FIRST_ID: i64 = 2_000_000_000;
/// These limits keep `stopped` within the size of a value, or a leaver could not be disabled.
const NAMED_MAX: usize = 100;
const PERMIT_BYTES_MAX: usize = 200;

params! { struct Args<'a> {
    /// ldap or oidc
    source: &'a str = mandatory(Line);
    /// what identifies the person at the source
    subject: &'a str = mandatory(Line);
    /// the user's name
    username: &'a str = mandatory(UserName);
    /// the user's groups. None disables the user
    groups: Strings<'a> = mandatory(Lines);
    /// the revision of the source's settings
    revision: u64 = mandatory(Int).with_minimum(0);
    /// the groups whose external group is missing
    missing: Strings<'a> = optional(Lines);
    /// the claim that had the groups
    groups_claim: Option<&'a str> = optional(Line);
}}

pub(crate) static SYNC: Job = Job {
    declaration: Declaration {
        name: "user_sync",
        group: "users",
        summary: "Write what a directory or provider says about a user",
        description: "The master runs it after a login, and for people who have left.",
        params: Args::PARAMS,
        groups: &[],
        examples: &[],
        locks: |_, _| vec![PathLock::write("users")],
        since_level: feature_level::SITE_SAFETY,
        ..Declaration::MODIFY
    },
    run: |run| Box::pin(async move { user_sync(&run).and(Ok(Value::Null)) }),
};

fn user_sync(run: &Run) -> Result<(), JobError> {
    let identity = Identity::deserialize(Value::Object(run.params().clone()))
        .map_err(|error| JobError::Failed(error.to_string()))?;
    let settings = path(&[SECTION, identity.source.name()]);
    if run.last_change_revision(&settings) != Some(identity.revision) {
        return Err(JobError::Conflict(format!("{settings} has changed since the lookup")));
    }
    run.depend_on(&path(&["users"]));
    let state = run.state();
    if !identity.differs(&state) {
        return Ok(());
    }
    match identity.user(&state) {
        Some(user) => {
            if !identity.groups.is_empty() {
                let at = users::user_path(&user.name);
                run.set_config(&at.child("subject"), json!(identity.subject))?;
                set_or_remove(
                    run,
                    &at.child("groups_claim"),
                    identity.groups_claim.clone().map(Value::from),
                )?;
            }
            set_groups(run, &user, &identity.groups, &identity.suspended_groups(&user, &state))
        }
        None => {
            let mut entry = json!({
                "id": free_id(&state),
                "group": identity.groups.first(),
                "additional_groups": identity.groups.get(1..),
                "login_enabled": true,
                "authorized_keys": [],
                "source": identity.source,
                "subject": identity.subject,
            });
            if let Some(claim) = &identity.groups_claim {
                entry["groups_claim"] = json!(claim);
            }
            run.set_config(&users::user_path(&identity.username), entry)
        }
    }
}

fn free_id(state: &State) -> Option<i64> {
    let users = users::config_section_entries(state, "users");
    let taken = BTreeSet::from_iter(users.values().filter_map(|user| user["id"].as_i64()));
    (FIRST_ID..=users::ID_MAX).find(|id| !taken.contains(id))
}

fn set_or_remove(run: &Run, at: &ConfigPath, value: Option<Value>) -> Result<(), JobError> {
    match value {
        Some(value) => run.set_config(at, value),
        None if run.has_config_path(at) => run.remove_config(at),
        None => Ok(()),
    }
}

/// Without groups, the user has left. The entry then keeps its last ones.
fn set_groups(
    run: &Run,
    user: &ExternalUser,
    groups: &[String],
    suspended: &[String],
) -> Result<(), JobError> {
    let at = users::user_path(&user.name);
    if let Some((first, others)) = groups.split_first() {
        run.set_config(&at.child("group"), json!(first))?;
        run.set_config(&at.child("additional_groups"), json!(others))?;
    }
    set_or_remove(run, &at.child("left"), groups.is_empty().then_some(json!(true)))?;
    run.set_config(&at.child("login_enabled"), json!(!groups.is_empty() && !user.locked))?;
    set_or_remove(run, &at.child("suspended"), (!suspended.is_empty()).then(|| json!(suspended)))?;
    let mut stopped = leavers::what_stops(run, &user.name);
    let jobs = BTreeSet::from_iter(stopped.jobs.iter().chain(&user.stopped.jobs).cloned());
    stopped.jobs = jobs.into_iter().take(NAMED_MAX).collect();
    stopped.permits.extend(user.stopped.permits.iter().cloned());
    stopped.permits.truncate(NAMED_MAX);
    stopped.permit_ids.extend(user.stopped.ids_of_permits());
    stopped.permit_ids.truncate(NAMED_MAX);
    stopped.schedules.truncate(NAMED_MAX);
    for text in &mut stopped.permits {
        text.truncate(text.floor_char_boundary(PERMIT_BYTES_MAX));
    }
    set_or_remove(
        run,
        &at.child("stopped"),
        (stopped != Stopped::default()).then(|| json!(stopped)),
    )
}

/// Disables all users of a source whose settings are removed.
pub(super) fn disable_all(run: &Run, source: Source) -> Result<(), JobError> {
    run.depend_on(&path(&["users"]));
    ExternalUser::present(&run.state(), source)
        .iter()
        .try_for_each(|it| set_groups(run, it, &[], &[]))
}

pub(super) fn set_lock(run: &Run, user: &ExternalUser, is_locked: bool) -> Result<(), JobError> {
    let at = users::user_path(&user.name);
    if user.left && !is_locked {
        run.warn(format!("{} stays disabled until their next good login", user.name));
    }
    set_or_remove(run, &at.child("locked"), is_locked.then_some(json!(true)))?;
    set_or_remove(run, &at.child("stopped"), None)?;
    run.set_config(&at.child("login_enabled"), json!(!is_locked && !user.left))
}

/// The refusal of a change that only the user's source can make.
pub(super) fn refusal(user: &ExternalUser, what: &str) -> JobError {
    let source = user.source.name().to_uppercase();
    JobError::Declined(format!("{} comes from {source}, and {what}", user.name))
}
