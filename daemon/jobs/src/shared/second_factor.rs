//! Which calls need a fresh code of the second factor, and the checks of its settings.

use super::token_rule::job_creates_credentials;
use crate::framework::error::list_some;
use crate::{JobError, Run};
use serde_json::Value;
use tiebeam_core::config::general_settings::names_setting;
use tiebeam_core::config::path::path;
use tiebeam_core::job::declaration::Params;
use tiebeam_core::{ConfigTree, feature_level};

const NAMED_MAX: usize = 50;
/// These can change `login` without naming it, and the run of a schedule is never asked.
const WIDE_JOBS: [&str; 3] = ["cluster_apply", "config_rollback", "config_undo"];

fn groups(config: &ConfigTree) -> Vec<String> {
    names_setting(config, "login", "totp_groups")
}

fn jobs(config: &ConfigTree) -> Vec<String> {
    names_setting(config, "login", "totp_jobs")
}

/// Whether the call alone shows that it needs a fresh code. `token_rule` looks at what it writes.
pub fn needs_fresh_code(config: &ConfigTree, job: &str, params: &Params) -> bool {
    let given = |name: &str| params.get(name).unwrap_or(&Value::Null);
    let is_guarded = match job {
        // An API token may run these, because it is not shown their secrets. A session is.
        "user_create" | "node_token" => true,
        "cert_update" => true,
        "general_settings" => ["login", "ssl"].iter().any(|it| given("changes").get(it).is_some()),
        "schedule_add" => schedule_needs_fresh_code(
            config,
            given("job").as_str().unwrap_or_default(),
            given("params").as_object().unwrap_or(&Params::new()),
        ),
        _ => false,
    };
    is_guarded || job_creates_credentials(job, params) || jobs(config).iter().any(|it| it == job)
}

pub(super) fn schedule_needs_fresh_code(config: &ConfigTree, job: &str, params: &Params) -> bool {
    WIDE_JOBS.contains(&job)
        || params.contains_key("trusts")
        || needs_fresh_code(config, job, params)
}

/// In a cluster that asks for no second factor, a pipeline may still set the other keys of `login`.
pub(super) fn changes_guarded_login(run: &Run, before: &ConfigTree, after: &ConfigTree) -> bool {
    let [old, new] = [before, after].map(|it| it.redacted_value(&path(&["settings", "login"])));
    let asks = |config: &ConfigTree| !groups(config).is_empty() || !jobs(config).is_empty();
    old != new && (run.has_stale_code || asks(before) || asks(after))
}

/// A mistyped name would protect nothing, so it is declined.
pub(crate) fn review_settings(run: &Run) -> Result<(), JobError> {
    let (state, after) = (run.state(), run.config());
    let decline = |why: String| Err(JobError::Declined(format!("login.{why}")));
    let is_set = |key: &&str| after.get_by_segments(&["settings", "login", key]).is_some();
    if state.feature_level < feature_level::SECOND_FACTOR
        && let Some(key) = ["totp_groups", "totp_jobs"].into_iter().find(is_set)
    {
        return decline(format!("{key}: older nodes ask for no code; finish the upgrade first"));
    }
    let added = |list: fn(&ConfigTree) -> Vec<String>| {
        let old = list(&state.config);
        Vec::from_iter(list(&after).into_iter().filter(|name| !old.contains(name)))
    };
    if let Some(job) =
        added(jobs).iter().find(|job| crate::find_available_job(&state, job).is_none())
    {
        return decline(format!("totp_jobs: there is no job {job:?}; job_list shows them"));
    }
    let added = added(groups);
    if let Some(group) = added.iter().find(|it| after.get_by_segments(&["groups", it]).is_none()) {
        return decline(format!("totp_groups: there is no group {group:?}; group_list shows them"));
    }
    let added = Vec::from_iter(added.iter().map(String::as_str));
    let has_password = |user: &str| {
        let source =
            state.config.get_by_segments(&["users", user]).and_then(|it| it.string_field("source"));
        source == Some("ldap") || state.credentials.get(user).is_some_and(|it| it.hash.is_some())
    };
    let users = state.config.children(&["users"]).map(|(name, _)| name.to_string());
    let losers = Vec::from_iter(users.filter(|user| {
        state.is_in_any_group(user, &added) && has_password(user) && !state.needs_code(user)
    }));
    if !losers.is_empty() {
        run.warn(format!(
            "the password alone no longer logs in {}: give their scripts API tokens",
            list_some(&losers, NAMED_MAX)
        ));
    }
    Ok(())
}
