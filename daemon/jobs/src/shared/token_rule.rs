//! An API token must not make a login that outlasts it. [`check_writes`] holds every job to that,
//! also the runs of a schedule that a token has written. The same holds for a session that has
//! not given a code of its second factor lately.

use super::second_factor;
use super::sign_on::{self, ExternalUser, Source};
use crate::schedules::schedule_config::ScheduleConfig;
use crate::{JobError, Run};
use serde_json::Value;
use tiebeam_core::config::general_settings::string_setting;
use tiebeam_core::config::path::path;
use tiebeam_core::job::declaration::Params;
use tiebeam_core::raft_proposal::PlannedStateWrite;
use tiebeam_core::{ConfigTree, schedules};
use tiebeam_proto::record::Mode;

/// Whether the call alone shows that the job would create a token, set a password, replace a
/// key or set up sign-on. A token's call of this kind is refused before it becomes a job.
pub fn job_creates_credentials(job: &str, params: &Params) -> bool {
    match job {
        "token_create" | "user_passwd" | "user_ldap_set" | "user_oidc_set" => true,
        "cert_rotate" | "cluster_key_rotate" | "user_totp_remove" | "user_issuer_set" => true,
        "user_create" | "user_modify" => params.contains_key("password"),
        "schedule_add" => {
            let scheduled = params.get("job").and_then(Value::as_str).unwrap_or_default();
            let given = params.get("params").and_then(Value::as_object);
            job_creates_credentials(scheduled, given.unwrap_or(&Params::new()))
        }
        _ => false,
    }
}

/// The first schedule for credentials that is new, or has changed by more than a pause.
fn changed_schedule(run: &Run, before: &ConfigTree, after: &ConfigTree) -> Option<String> {
    let at = path(&[schedules::SECTION]);
    let section = after.get(&at).filter(|new| before.revision_at(&at) != Some(new.revision()))?;
    section.children().find_map(|(name, entry)| {
        let new = entry.to_redacted_value();
        let mut old = before.redacted_value(&at.child(name)).unwrap_or_default();
        if new["paused"] == true {
            old["paused"] = true.into();
            if let Some(token) = new.get(schedules::REVOKED_TOKEN) {
                old[schedules::REVOKED_TOKEN] = token.clone();
            }
        }
        let schedule = entry.parse::<ScheduleConfig>().filter(|_| old != new)?;
        let needs_code = || {
            second_factor::schedule_needs_fresh_code(
                before,
                &schedule.job,
                &schedule.params_without_secrets(),
            )
        };
        let is_barred = schedule.creates_credentials() || run.has_stale_code && needs_code();
        is_barred.then(|| name.to_string())
    })
}

/// The CA whose client certificates are logins.
fn login_authority(config: &ConfigTree) -> Option<Value> {
    let authority = config.redacted_value(&path(&["ssl", "authority"]));
    authority.filter(|_| string_setting(config, "ssl", "cert_verify") != "none")
}

/// Whether the job deletes a user who has a second factor, and whom the next login makes anew.
fn drops_external_factor(run: &Run) -> bool {
    let state = run.state();
    run.has_write(|write| {
        let PlannedStateWrite::CredentialRemove { user } = write else { return false };
        state.second_factor(user).is_some() && ExternalUser::named(&state, user).is_some()
    })
}

fn remedy(run: &Run) -> String {
    let job = run.environment().own_job().filter(|job| job.record.mode == Mode::Scheduled);
    let reason = job.as_ref().and_then(|job| job.record.reason.as_deref());
    match reason.and_then(|it| it.strip_prefix(schedules::REASON_PREFIX)) {
        Some(name) => format!(
            "a token has changed the schedule {name} last, so log in with a password, and pause \
             and resume {name}"
        ),
        None if run.has_stale_code => "log in again, or call user_verify".to_owned(),
        None => "log in with a password".to_owned(),
    }
}

pub(crate) fn check_writes(run: &Run) -> Result<(), JobError> {
    use PlannedStateWrite::{ApiToken, Credential, Factor, JoinToken};
    let [before, after] = [run.state().config.clone(), run.config()];
    let has_changed = |names: &[&str]| {
        let [old, new] = [&before, &after].map(|it| Some(it.get_by_segments(names)?.revision()));
        new.is_some() && old != new
    };
    let sets_authority = || {
        has_changed(&["ssl"])
            && login_authority(&after).is_some_and(|it| Some(it) != login_authority(&before))
    };
    let why = match run.has_stale_code {
        true => "this change needs a fresh code of your second factor",
        false => "an API token cannot create tokens, set passwords or set up sign-on",
    };
    let makes_login = run.has_write(|it| {
        matches!(it, ApiToken { .. } | Credential { hash: Some(_), .. } | Factor { .. })
    });
    let sets_sign_on = Source::ALL.iter().any(|it| has_changed(&[sign_on::SECTION, it.name()]));
    let is_new_user = |name: &str| before.get_by_segments(&["users", name]).is_none();
    let grants_other_access = || {
        has_changed(&["ssl"])
            || after.children(&["users"]).any(|(name, _)| is_new_user(name))
            || run.has_write(|it| matches!(it, Credential { .. } | JoinToken { .. }))
    };
    if makes_login || sets_sign_on || run.has_stale_code && grants_other_access() {
        return Err(JobError::Declined(format!("{why}; {}", remedy(run))));
    }
    if let Some(user) = super::trusts::widened_user(run) {
        let why = if run.has_stale_code { why } else { "a token cannot add or widen a trust" };
        return Err(JobError::Declined(format!("users/{user}: {why}; {}", remedy(run))));
    }
    if second_factor::changes_guarded_login(run, &before, &after) {
        let why = match run.has_stale_code {
            true => why,
            false => "an API token cannot change settings that ask for a second factor",
        };
        return Err(JobError::Declined(format!("settings/login: {why}; {}", remedy(run))));
    }
    if drops_external_factor(run) {
        return Err(JobError::Declined(format!(
            "a deleted user of LDAP can log in again, without their second factor; set \
             login_enabled to false instead, or {}",
            remedy(run)
        )));
    }
    if let Some(name) = changed_schedule(run, &before, &after) {
        return Err(JobError::Declined(format!(
            "schedules/{name}: {why}, also not by a schedule; {}",
            remedy(run)
        )));
    }
    // Programs renew certificates by a token, so this is not declined.
    if sets_authority() {
        run.warn("an API token has set the CA whose client certificates log in as any local user");
    }
    Ok(())
}
