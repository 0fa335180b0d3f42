//! What the holders of a permit with `owner` may do for their team: manage its service users with
//! their permits and tokens, its freezes, and its feeds.

use crate::{JobError, Run};
use serde_json::Value;
use tiebeam_core::access::credential_expiry::Now;
use tiebeam_core::access::permits::Permit;
use tiebeam_core::access::teams::OWNER;
use tiebeam_core::access::workloads::ISSUERS;
use tiebeam_core::config::general_settings::Setting;
use tiebeam_core::device_action_state::PermitsCoveringJob;
use tiebeam_core::job::declaration::{Caller, Declaration, Params};
use tiebeam_core::raft_proposal::PlannedStateWrite;
use tiebeam_core::{ConfigPath, State, feed_cursor, freezes};
use tiebeam_proto::json::one_or_many;
use tiebeam_proto::{ErrorCode, RpcError};

const JOBS: [&str; 16] = [
    "cluster_freeze_add",
    "cluster_freeze_override",
    "cluster_freeze_remove",
    "feed_list",
    "feed_remove",
    "feed_set",
    "feed_test",
    "permit_issue",
    "permit_revoke",
    "token_create",
    "token_revoke",
    "user_create",
    "user_delete",
    "user_info",
    "user_list",
    "user_modify",
];

pub fn is_owners_job(job: &Declaration) -> bool {
    job.plugin.is_none() && JOBS.contains(&job.name)
}

/// Whether this is a service user of the team, or a free name for one.
fn is_name_of(state: &State, team: &str, user: &str) -> bool {
    user.strip_prefix(team).is_some_and(|rest| rest.starts_with('.'))
        && (state.service_team(user) == Some(team) || state.user_entry_revision(user).is_none())
}

/// Whether a path of a diff is such a user, or its permits.
pub(crate) fn is_entry_of(state: &State, team: &str, at: &ConfigPath) -> bool {
    ["users", "permits"].contains(&at.section())
        && at.segments().nth(1).is_some_and(|user| is_name_of(state, team, &user))
}

/// The host of a URL, with its port, if a team's feed may post there.
pub fn check_feed_host(state: &State, host: &str) -> Result<(), String> {
    let hosts = Setting::find("feeds", "team_hosts").map(|it| it.value_in(&state.config));
    let mut hosts = hosts.iter().flat_map(Value::as_array).flatten().filter_map(Value::as_str);
    let is_listed = hosts.any(|it| it.eq_ignore_ascii_case(host));
    let why = "a team's feed posts only by HTTPS, to a host in the setting feeds.team_hosts";
    if is_listed { Ok(()) } else { Err(why.to_owned()) }
}

fn texts<'a>(params: &'a Params, name: &str) -> impl Iterator<Item = &'a str> {
    params.get(name).into_iter().flat_map(one_or_many).filter_map(Value::as_str)
}

fn is_within(permit: &Permit, path: &str) -> bool {
    ConfigPath::parse(path).is_ok_and(|at| permit.covers_path(at.as_str()))
}

/// This comes before the job's own checks, whose hints name devices and keys.
fn wider_permit(state: &State, team: &str, params: &Params) -> Option<String> {
    let mut own = state.permits_of_group(team, Now::from_cluster_time(state.clock_us));
    let has_paths = texts(params, "paths").next().is_some();
    let fits = own.any(|(_, it)| texts(params, "paths").all(|path| is_within(it, path)));
    (!has_paths || !fits).then(|| format!("give `paths`, which one permit of {team} must contain"))
}

/// A call without `paths` extends the stored ones.
fn wider_freeze(state: &State, permit: &Permit, params: &Params) -> Option<String> {
    let name = texts(params, "name").next().unwrap_or_default();
    let stored = state.config.parse::<freezes::Freeze>(&[freezes::SECTION, name]);
    let stored = stored.filter(|_| texts(params, "paths").next().is_none());
    let stored = stored.iter().flat_map(|it| &it.paths).map(String::as_str);
    let is_group = |name| state.config.get_by_segments(&["groups", name]).is_some();
    if texts(params, "jobs").next().is_some() {
        Some("only an administrator freezes `jobs`".to_owned())
    } else if !texts(params, "paths").chain(stored).all(|path| is_within(permit, path)) {
        Some(format!("give paths within {}", permit.paths.join(", ")))
    } else {
        (!texts(params, "group").all(is_group)).then(|| "there is no such `group`".to_owned())
    }
}

/// Why the team's permit does not cover this call.
pub(crate) fn obstacle(
    state: &State,
    (team, permit): (&str, &Permit),
    (job, params): (&str, &Params),
) -> Option<String> {
    let text = |name: &str| params.get(name).and_then(Value::as_str);
    let is_given = |name: &&str| params.get(*name).is_some_and(|it| !it.is_null() && it != false);
    let only = |allowed: &[&str]| {
        let other =
            params.keys().map(String::as_str).filter(is_given).find(|it| !allowed.contains(it));
        other.map(|name| format!("only an administrator gives `{name}`"))
    };
    let user = |name: Option<&str>| {
        let is_own = name.is_some_and(|it| is_name_of(state, team, it));
        (!is_own).then(|| format!("an owner manages only service users, such as {team}.NAME"))
    };
    let entry =
        |section| state.config.get_by_segments(&[section, text("name").unwrap_or_default()]);
    let is_foreign =
        |section| entry(section).is_some_and(|it| it.string_field("team") != Some(team));
    let foreign = |section| is_foreign(section).then(|| "somebody else has this name".to_owned());
    let own = |section| {
        let is_own = entry(section).is_some() && !is_foreign(section);
        (!is_own).then(|| format!("the team {team} has none of this name"))
    };
    match job {
        "user_list" | "feed_list" => None,
        "user_create" if text("team") != Some(team) => Some(format!("give --team {team}")),
        "user_create" => user(text("username")),
        "user_info" | "user_delete" => user(text("username")).or_else(|| only(&["username"])),
        "user_modify" => {
            user(text("username")).or_else(|| only(&["username", "login_enabled", "trusts"]))
        }
        "token_create" | "token_revoke" => user(text("username")),
        "permit_issue" => user(text("to")).or_else(|| wider_permit(state, team, params)),
        "permit_revoke" => {
            let id = params.get("permit").and_then(Value::as_u64);
            user(id.and_then(|id| Some(&*state.permits.issued.get(&id)?.to)))
        }
        "cluster_freeze_add" => {
            foreign(freezes::SECTION).or_else(|| wider_freeze(state, permit, params))
        }
        "cluster_freeze_override" | "cluster_freeze_remove" => own(freezes::SECTION),
        "feed_set" if text("team").is_some_and(|it| it != team) => {
            Some("give your own `team`".into())
        }
        "feed_set" => foreign(feed_cursor::SECTION),
        _ => own(feed_cursor::SECTION),
    }
}

/// The caller's permits with `owner`, each with its team.
pub(crate) fn owned<'a>(
    state: &'a State,
    caller: Caller<'a>,
) -> impl Iterator<Item = (u64, &'a str, &'a Permit)> {
    let permits = state.valid_user_permits(caller.user, caller.now);
    permits.filter(|(_, it)| it.allows(OWNER)).filter_map(|(id, it)| Some((*id, it.group()?, it)))
}

/// The scope of each job in [`JOBS`].
pub(crate) fn covering_permits(
    job: &str,
    state: &State,
    caller: Caller<'_>,
    params: &Params,
) -> PermitsCoveringJob {
    // An administrator's new feed is the cluster's, unless the call names a team.
    let name = texts(params, "name").next().unwrap_or_default();
    let is_clusters = job == "feed_set"
        && state.may_issue_permits(caller.user)
        && texts(params, "team").next().is_none()
        && state.config.get_by_segments(&[feed_cursor::SECTION, name]).is_none();
    let covering = owned(state, caller)
        .filter(|_| !is_clusters)
        .filter(|(_, team, permit)| obstacle(state, (team, permit), (job, params)).is_none());
    PermitsCoveringJob { permits: covering.map(|(id, ..)| id).collect(), ..Default::default() }
}

pub(crate) fn denial_hint(
    state: &State,
    caller: Caller<'_>,
    job: &str,
    params: &Params,
) -> Option<String> {
    let obstacles =
        owned(state, caller).filter_map(|(_, team, it)| obstacle(state, (team, it), (job, params)));
    let mut obstacles = Vec::from_iter(obstacles);
    obstacles.dedup();
    (!obstacles.is_empty()).then(|| obstacles.join("; or "))
}

pub(crate) fn owns_user(state: &State, caller: Caller<'_>, user: &str) -> bool {
    owned(state, caller).any(|(_, team, _)| state.service_team(user) == Some(team))
}

/// The permits by which the caller may run this job, or `None` for an administrator.
pub(crate) fn acting_permits(run: &Run, job: &str) -> Option<Vec<Permit>> {
    let state = run.state();
    let covering = covering_permits(job, &state, run.caller_and_time(), run.params()).permits;
    let usable = covering.into_iter().filter(|id| run.may_use_permit(*id));
    run.needs_permit(&state).then(|| usable.map(|id| state.permits.issued[&id].clone()).collect())
}

/// A name may have passed to somebody else while the job waited.
pub(crate) fn check_job(job: &Declaration, run: &Run) -> Result<(), JobError> {
    let state = run.state();
    let has_other_right =
        || state.authorize(run.caller(), &crate::declared_rights(job, run.params())).is_ok();
    if is_owners_job(job)
        && acting_permits(run, job.name).is_some_and(|permits| permits.is_empty())
        && (state.may_issue_permits(run.caller()) || !has_other_right())
    {
        return Err(JobError::Declined("no permit of yours covers this call any more".to_owned()));
    }
    Ok(())
}

/// A service user must do nothing that outlasts its token.
///
/// # Errors
/// `forbidden`.
pub fn check_service_call(
    state: &State,
    user: &str,
    job: &str,
    is_deferred: bool,
) -> Result<(), RpcError> {
    match (is_deferred || job == "schedule_add") && state.service_team(user).is_some() {
        true => Err(RpcError::new(
            ErrorCode::Forbidden,
            "a service user has no schedule or deferred job",
        )
        .hint("let a member of its team do this")),
        false => Ok(()),
    }
}

/// No job turns a service user into a person, or a person into a service user.
pub(crate) fn review_users(run: &Run) -> Result<(), JobError> {
    for (name, old, new) in run.state().config.changed_children(&run.config(), &["users"]) {
        let Some(new) = new else { continue };
        let team = new.string_field("team");
        if old.is_some_and(|old| old.string_field("team") != team) {
            return Err(JobError::Declined(format!(
                "the `team` of {name} cannot change: delete the user first"
            )));
        }
        let is_own = |it: &PlannedStateWrite| match it {
            PlannedStateWrite::Credential { user, .. } => **user == *name,
            _ => false,
        };
        if team.is_some() && run.has_write(is_own) {
            return Err(JobError::Declined(format!(
                "{name} is a service user, and has only API tokens"
            )));
        }
    }
    Ok(())
}

/// A new group of the same name must not inherit a team's feeds, freezes and issuers.
pub(crate) fn review_groups(run: &Run) -> Result<(), JobError> {
    let config = run.config();
    for (issuer, _) in config.children(&ISSUERS) {
        let at = [ISSUERS[0], ISSUERS[1], issuer, "teams"];
        let mut teams = config.children(&at).map(|(team, _)| team);
        if let Some(team) = teams.find(|it| config.get_by_segments(&["groups", it]).is_none()) {
            return Err(JobError::Declined(format!(
                "the team {team} is in `teams` of the issuer {issuer}"
            )));
        }
    }
    for section in [feed_cursor::SECTION, freezes::SECTION] {
        for (name, entry) in config.children(&[section]) {
            if let Some(team) = entry.string_field("team")
                && config.get_by_segments(&["groups", team]).is_none()
            {
                return Err(JobError::Declined(format!(
                    "the team {team} has {section}/{name}: remove that first"
                )));
            }
        }
    }
    Ok(())
}

/// The bytes that a team may store, with all paths that it may change. `None` without an owner.
pub(crate) fn share_of(state: &State, team: &str, now: Now) -> Option<(u64, Permit)> {
    let permits = Vec::from_iter(state.permits_of_group(team, now));
    let owners = permits.iter().filter(|(_, it)| it.allows(OWNER));
    let (id, largest) = owners.max_by_key(|(_, it)| it.bytes_max.unwrap_or(u64::MAX))?;
    let writers = permits.iter().filter(|(_, it)| it.changes_values());
    let paths = writers.flat_map(|(_, it)| it.paths.iter().cloned()).collect();
    Some((**id, Permit { paths, ..Permit::clone(largest) }))
}
