//! The two-person rule: which calls need an approved plan. Each call does unless it is listed here,
//! so a new job is covered by default.

use super::saved_plan_records::{FIRMWARE_UPDATE, applies_firmware_plan};
use super::{free_permits, freezes, plan_state, wildcards};
use serde_json::Value;
use tiebeam_core::config::general_settings::Setting;
use tiebeam_core::job::call_validation::CallOptions;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_core::job::deferred::START_WINDOW_S;
use tiebeam_core::{ConfigPath, ConfigTree, State};
use tiebeam_proto::time::Time;
use tiebeam_proto::{ErrorCode, Kind, RpcError};

pub const GRANT: &str = "approval_grant";
pub const REQUEST: &str = "approval_request";
pub const REJECT: &str = "approval_reject";
pub(crate) const SECTION: &str = "approvals";
/// The jobs of the other groups can make an approver, or change the rule.
const FREE_GROUPS: [&str; 6] = ["database", "devices", "files", "firmware", "nodes", "storage"];

/// The approvers' group, if the rule is on.
pub fn group(config: &ConfigTree) -> Option<&str> {
    config
        .get_by_segments(&["settings", SECTION])?
        .string_field("group")
        .filter(|it| !it.is_empty())
}

fn setting(config: &ConfigTree, key: &str) -> Value {
    Setting::find(SECTION, key).map(|it| it.value_in(config)).unwrap_or_default()
}

fn strings(list: &Value) -> impl Iterator<Item = &str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str)
}

pub fn is_free_job(config: &ConfigTree, name: &str) -> bool {
    strings(&setting(config, "free_jobs")).any(|free| free == name)
}

pub(crate) fn free_paths(config: &ConfigTree) -> Vec<String> {
    strings(&setting(config, "free_paths")).map(str::to_owned).collect()
}

pub(crate) fn free_jobs(config: &ConfigTree) -> Vec<String> {
    strings(&setting(config, "free_jobs")).map(str::to_owned).collect()
}

pub(crate) fn are_free_paths(config: &ConfigTree, paths: &[ConfigPath]) -> bool {
    let free =
        Vec::from_iter(free_paths(config).iter().filter_map(|it| ConfigPath::parse(it).ok()));
    paths.iter().all(|path| free.iter().any(|it| it.covers(path)))
}

/// Whether the job needs no approval, whatever it touches. See [`super::exemptions`] for the rest.
pub fn is_free(config: &ConfigTree, job: &Declaration, user: &str, params: &Params) -> bool {
    let text = |name: &str| params.get(name).and_then(Value::as_str);
    match job.name {
        _ if job.kind == Kind::Read => true,
        name if super::line_readers::is_reader(config, name, params) => true,
        GRANT | REQUEST | REJECT => true,
        name if job.plugin.is_none() && name.starts_with(freezes::JOB_PREFIX) => true,
        "token_revoke" | "permit_revoke" | "config_confirm" | "config_revert" => true,
        "user_passwd" | "token_create" => text("username").is_none_or(|name| name == user),
        FIRMWARE_UPDATE if !applies_firmware_plan(params) => true,
        name => is_free_job(config, name) && !free_permits::issues_one(name, params),
    }
}

/// Checks a call whose `options.plan`, if any, is a saved plan of `user` for this job. That the
/// call equals the plan is checked when its entry is applied.
///
/// # Errors
/// `forbidden`, with the next step.
pub fn check_call(
    state: &State,
    (job, params): (&Declaration, &Params),
    options: &CallOptions,
    user: &str,
    now: Time,
) -> Result<(), RpcError> {
    let Some(group) = group(&state.config) else { return Ok(()) };
    if options.dry_run || is_free(&state.config, job, user, params) {
        return Ok(());
    }
    if state.service_team(user).is_some() {
        let text = "this needs an approval, and nobody can approve for a service user";
        let hint = "it changes only exempt paths; a pipeline for the others is an ordinary user";
        return Err(RpcError::new(ErrorCode::Forbidden, text).field("plan").hint(hint));
    }
    let hint = match options.plan.as_deref().map(|id| (id, state.open_plan(id))) {
        Some((id, None)) => {
            format!("the plan {id} {}; plan again", plan_state::describe(state, id).1)
        }
        Some((id, Some(plan))) if plan.approved_by.is_none() => {
            format!("ask an approver to run `tiebeam approve {id}`, and then apply that plan")
        }
        Some((_, Some(plan))) => {
            let left_us = plan.expires_us.saturating_sub(state.clock_us);
            let end = plan.until.unwrap_or(Time(now.0.saturating_add_unsigned(left_us)));
            let window_us =
                options.start_within_s.unwrap_or(START_WINDOW_S).saturating_mul(1_000_000);
            let opens = options.not_before.or(options.start_within_s.map(|_| now));
            if opens.is_none_or(|it| it.0.saturating_add_unsigned(window_us) <= end.0) {
                return Ok(());
            }
            format!(
                "the approval expires at {end}; let `not_before` and `start_within_s` end before \
                 that"
            )
        }
        None if ["template_set", "plugin_add"].contains(&job.name) => {
            "run it with --dry-run, which says how to ask for one".to_owned()
        }
        None if job.name == "file_put" => {
            "an upload cannot name a plan: add file_put to the setting `approvals.free_jobs`"
                .to_owned()
        }
        None if job.name == FIRMWARE_UPDATE => {
            let id = params.get("plan").and_then(Value::as_str).unwrap_or("ID");
            format!(
                "run `tiebeam plan {FIRMWARE_UPDATE} plan: {id}`, and give its id to an approver"
            )
        }
        None => {
            "`tiebeam plan` asks for one: put `plan` after `tiebeam` in the command that makes \
             this change"
                .to_owned()
        }
    };
    let text = format!("this needs an approval by the group {group}");
    Err(RpcError::new(ErrorCode::Forbidden, text).field("plan").hint(hint))
}

/// Why a job cannot stand in `free_jobs` or in a freeze. `state_word` is `free` or `frozen`.
pub(crate) fn job_list_fault(state: &State, name: &str, state_word: &str) -> Option<String> {
    match crate::find_available_job(state, name).map(|it| &it.declaration) {
        None => Some(format!("there is no job {name:?}")),
        Some(job) if job.plugin.is_some() || FREE_GROUPS.contains(&job.group) => None,
        Some(_) if name == "schedule_pause" => None,
        Some(_) => Some(format!(
            "{name} cannot be {state_word}; only schedule_pause, and the jobs of plug-ins and of \
             the groups {} can",
            FREE_GROUPS.join(", ")
        )),
    }
}

/// Checks the new value of one of the rule's settings against the cluster.
pub(crate) fn check_setting(state: &State, key: &str, value: &Value) -> Result<(), String> {
    let has_group =
        |name: &&str| name.is_empty() || state.config.get_by_segments(&["groups", name]).is_some();
    let is_in_app = |path: &&str| ConfigPath::parse(path).is_ok_and(|it| it.section() == "app");
    let fault = match key {
        "group" => value
            .as_str()
            .filter(|it| !has_group(it))
            .map(|it| format!("there is no group {it:?}; see group_list")),
        "free_paths" => strings(value)
            .find(|it| !is_in_app(it))
            .map(|it| format!("{it:?} is not a path below app"))
            .or_else(|| {
                let refusal = |path| wildcards::refuse(&state.config, key, path).err();
                strings(value).find_map(refusal).map(|error| error.with_hint())
            }),
        _ => strings(value).find_map(|name| job_list_fault(state, name, "free")),
    };
    fault.map_or(Ok(()), Err)
}

/// Definitions, undo and rollback write the settings too.
pub(crate) fn review_writes(run: &crate::Run) -> Result<(), crate::JobError> {
    let before = run.state();
    let after = super::template_changes::with_config(&before, run.config());
    for key in ["group", "free_paths", "free_jobs"] {
        let value = setting(&after.config, key);
        if value != setting(&before.config, key) {
            check_setting(&after, key, &value)
                .map_err(|why| crate::JobError::Declined(format!("{SECTION}.{key}: {why}")))?;
        }
    }
    let lacks_approver = |state: &State| {
        let group = group(&state.config)?;
        let can_approve = |user: &str| {
            state.is_user_enabled(user)
                && state.is_in_any_group(user, &[group])
                && state.is_in_any_group(user, &["exaadm", "auditor"])
        };
        let mut users = state.config.children(&["users"]);
        (!users.any(|(user, _)| can_approve(user))).then(|| group.to_owned())
    };
    if let Some(group) = lacks_approver(&after).filter(|_| lacks_approver(&before).is_none()) {
        run.warn(format!(
            "nobody can approve beyond their own permits, because no enabled user is both in \
             {group} and in exaadm or auditor. Root on a node can repair that"
        ));
    }
    Ok(())
}
