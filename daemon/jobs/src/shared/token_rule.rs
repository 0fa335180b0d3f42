//! An API token must not make a login that outlasts it. [`check_writes`] holds every job to that,
//! also the runs of a schedule that a token has written.

use super::sign_on::{self, Source};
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
        "cert_rotate" | "cluster_key_rotate" => true,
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
fn changed_schedule(before: &ConfigTree, after: &ConfigTree) -> Option<String> {
    let at = path(&[schedules::SECTION]);
    let section = after.get(&at).filter(|new| before.revision_at(&at) != Some(new.revision()))?;
    section.children().find_map(|(name, entry)| {
        let new = entry.to_redacted_value();
        let mut old = before.redacted_value(&at.child(name)).unwrap_or_default();
        if new["paused"] == true {
            old["paused"] = true.into();
        }
        let is_barred = old != new && entry.parse::<ScheduleConfig>()?.creates_credentials();
        is_barred.then(|| name.to_string())
    })
}

/// The CA whose client certificates are logins.
fn login_authority(config: &ConfigTree) -> Option<Value> {
    let authority = config.redacted_value(&path(&["ssl", "authority"]));
    authority.filter(|_| string_setting(config, "ssl", "cert_verify") != "none")
}

fn remedy(run: &Run) -> String {
    let job = run.environment().own_job().filter(|job| job.record.mode == Mode::Scheduled);
    let reason = job.as_ref().and_then(|job| job.record.reason.as_deref());
    match reason.and_then(|it| it.strip_prefix(schedules::REASON_PREFIX)) {
        Some(name) => format!(
            "a token has changed the schedule {name} last, so log in with a password, and pause \
             and resume {name}"
        ),
        None => "log in with a password".to_owned(),
    }
}

pub(crate) fn check_writes(run: &Run) -> Result<(), JobError> {
    use PlannedStateWrite::{ApiToken, Credential};
    let [before, after] = [run.state().config.clone(), run.config()];
    let has_changed = |names: &[&str]| {
        let [old, new] = [&before, &after].map(|it| Some(it.get_by_segments(names)?.revision()));
        new.is_some() && old != new
    };
    let why = "an API token cannot create tokens, set passwords or set up sign-on";
    if run.has_write(|write| matches!(write, ApiToken { .. } | Credential { hash: Some(_), .. }))
        || Source::ALL.iter().any(|source| has_changed(&[sign_on::SECTION, source.name()]))
    {
        return Err(JobError::Declined(format!("{why}; {}", remedy(run))));
    }
    if let Some(name) = changed_schedule(&before, &after) {
        return Err(JobError::Declined(format!(
            "schedules/{name}: {why}, also not by a schedule; {}",
            remedy(run)
        )));
    }
    // Programs renew certificates by a token, so this is not declined.
    if has_changed(&["ssl"])
        && login_authority(&after).is_some_and(|it| Some(it) != login_authority(&before))
    {
        run.warn("an API token has set the CA whose client certificates log in as any local user");
    }
    Ok(())
}
