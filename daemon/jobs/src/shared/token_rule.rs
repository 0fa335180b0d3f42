//! An API token must not make a login that outlasts it. [`check_writes`] holds every job to that.

use super::sign_on::{self, Source};
use crate::{JobError, Run};
use serde_json::Value;
use tiebeam_core::config::general_settings::string_setting;
use tiebeam_core::config::path::path;
use tiebeam_core::job::declaration::Params;
use tiebeam_core::raft_proposal::PlannedStateWrite;
use tiebeam_core::saved_plans::is_redacted_secret;
use tiebeam_core::{ConfigTree, schedules};

const RESUMES_MAX: usize = 8;

/// Whether the call alone shows that the job would create a token, set a password or set up
/// sign-on. A token's call of this kind is refused before it becomes a job.
pub fn job_creates_credentials(job: &str, params: &Params) -> bool {
    match job {
        "token_create" | "user_passwd" | "user_ldap_set" | "user_oidc_set" => true,
        "user_create" | "user_modify" => params.contains_key("password"),
        "schedule_add" => schedule_creates_credentials(params),
        _ => false,
    }
}

/// `fields` are those of `schedule_add`. A schedule's runs have no token, so each schedule that
/// they could write counts too.
pub(crate) fn schedule_creates_credentials(fields: &Params) -> bool {
    let params = fields.get("params").unwrap_or(&Value::Null);
    match fields.get("job").and_then(Value::as_str).unwrap_or_default() {
        "cluster_apply" => {
            let definition = &params["definition"];
            let listed = definition[schedules::SECTION].as_object();
            let mut listed = listed.into_iter().flatten().filter_map(|(_, it)| it.as_object());
            is_redacted_secret(definition)
                || definition.get("$secret").is_some()
                || listed.any(schedule_creates_credentials)
        }
        "schedule_resume" | "user_modify" | "user_delete" => params["take_over"] == true,
        job => job_creates_credentials(job, params.as_object().unwrap_or(&Params::new())),
    }
}

/// Whether a stored schedule creates credentials, or resumes one that does. A long chain of resumes
/// counts as if it did.
fn leads_to_credentials(config: &ConfigTree, name: &str) -> Option<bool> {
    let mut name = name.to_owned();
    for _ in 0..RESUMES_MAX {
        let mut fields = config.redacted_value(&path(&[schedules::SECTION, &name]))?;
        fields["params"] = serde_json::from_str(fields["params"].as_str()?).ok()?;
        let creates = schedule_creates_credentials(fields.as_object()?);
        if creates || fields["job"] != "schedule_resume" {
            return Some(creates);
        }
        name = fields["params"]["name"].as_str()?.to_owned();
    }
    Some(true)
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
        (old != new && leads_to_credentials(after, name)?).then(|| name.to_string())
    })
}

/// The CA whose client certificates are logins.
fn login_authority(config: &ConfigTree) -> Option<Value> {
    let authority = config.redacted_value(&path(&["ssl", "authority"]));
    authority.filter(|_| string_setting(config, "ssl", "cert_verify") != "none")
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
        return Err(JobError::Declined(format!("{why}; log in with a password")));
    }
    if let Some(name) = changed_schedule(&before, &after) {
        return Err(JobError::Declined(format!(
            "schedules/{name}: {why}, also not by a schedule; log in with a password"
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
