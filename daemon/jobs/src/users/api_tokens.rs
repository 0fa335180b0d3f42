//! `token_create`, `token_list` and `token_revoke`: manage the API tokens with which programs log
//! in.

use crate::framework::params::params;
use crate::shared::owners;
use crate::shared::sign_on::{ExternalUser, Source};
use crate::{Job, JobError, Run, users};
use serde_json::{Value, json};
use tiebeam_core::access::api_tokens::{ApiToken, ID_DIGITS, PREFIX};
use tiebeam_core::config::general_settings;
use tiebeam_core::config::path::path;
use tiebeam_core::job::declaration::{Caller, Declaration, Param, ParamType, Params};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::raft_proposal::PlannedStateWrite;
use tiebeam_core::{State, feature_level, schedules};
use tiebeam_proto::time::Time;
use tiebeam_proto::{ErrorCode, RpcError};

const TOKENS_PER_USER_MAX: usize = 100;
const DEFAULT_TTL_S: u64 = 90 * 86_400;
const TTL_S_MAX: i64 = 315_360_000;

const USER: Param =
    Param::optional("username", ParamType::UserName, "the token's user (default: the caller)");
const NAME: Param = Param::mandatory("name", ParamType::Name, "the token's name, such as ci");

/// The base declaration of the token jobs. Every user may call them for their own tokens, and
/// administrators for the tokens of any user.
const BASE: Declaration = Declaration {
    group: "users",
    users: &[],
    groups: &[],
    everyone: true,
    since_level: feature_level::API_TOKENS,
    locks: |_, _| vec![PathLock::write("tokens")],
    ..Declaration::MODIFY
};

params! { struct CreateArgs<'a> {
    name: &'a str = NAME;
    username: Option<&'a str> = USER;
    /// seconds for which it is valid, or 0 for ever (default: 90 days)
    ttl_s: Option<u64> = optional(Int).with_range(0, TTL_S_MAX);
}}

pub(crate) static CREATE: Job = Job {
    declaration: Declaration {
        name: "token_create",
        summary: "Create an API token, with which a program logs in as a user",
        description: "Returns `{id, name, user, issuer, expires, last_used, token}`. The token is \
            shown only to you, for 10 minutes, and only its hash is stored. It has the user's \
            rights, but cannot create tokens, set passwords or open the console. Only exaadm \
            may name another user, and an owner the team's service users.",
        params: CreateArgs::PARAMS,
        examples: &[r#"{"username": "alice", "name": "ci", "ttl_s": 86400}"#],
        state_check: |state, caller, params| {
            validate_new_token_and_get_ttl(state, caller, params).map(drop)
        },
        awaits_new_key: true,
        ..BASE
    },
    run: |run| Box::pin(async move { token_create(&run) }),
};

pub(crate) static LIST: Job = Job {
    declaration: Declaration {
        name: "token_list",
        kind: tiebeam_proto::Kind::Read,
        summary: "List the API tokens that are valid",
        description: "Returns `[{id, name, user, issuer, expires, last_used}]`. `last_used` is \
            noted once an hour. Users outside exaadm see their own tokens, and owners those \
            of their service users.",
        locks: Declaration::READ.locks,
        ..BASE
    },
    run: |run| Box::pin(async move { Ok(token_list(&run)) }),
};

params! { struct RevokeArgs<'a> {
    name: &'a str = NAME;
    username: Option<&'a str> = USER;
    /// cancel the token's jobs that have not begun, and pause its schedules (default: false)
    cancel_jobs: bool = optional(Bool);
}}

pub(crate) static REVOKE: Job = Job {
    declaration: Declaration {
        name: "token_revoke",
        summary: "Revoke an API token",
        description: "Each node refuses the token, and ends its connections, once it has this \
            change. A node that is cut off from the master still serves files to it, unless it \
            has the setting `files.private_needs_master`. The warnings name the token's waiting \
            jobs.",
        params: RevokeArgs::PARAMS,
        examples: &[r#"{"username": "alice", "name": "ci"}"#],
        state_check: |state, caller, params| find_token_to_revoke(state, caller, params).map(drop),
        locks: |_, params| {
            let schedules = RevokeArgs::read(params).cancel_jobs.then_some(schedules::SECTION);
            ["tokens"].into_iter().chain(schedules).map(PathLock::write).collect()
        },
        ..BASE
    },
    run: |run| Box::pin(async move { token_revoke(&run) }),
};

fn name_param(params: &Params) -> &str {
    CreateArgs::read(params).name
}

fn manages(state: &State, caller: Caller<'_>, user: &str) -> bool {
    user == caller.user
        || state.may_issue_permits(caller.user)
        || owners::owns_user(state, caller, user)
}

/// Returns the token's owner: the parameter `username`, or else the caller. Administrators may
/// name another user, and owners their service users.
fn resolve_token_owner<'a>(
    state: &State,
    caller: Caller<'a>,
    params: &'a Params,
) -> Result<&'a str, RpcError> {
    let user = CreateArgs::read(params).username.unwrap_or(caller.user);
    if !manages(state, caller, user) {
        let text = "only root and exaadm manage the tokens of other users, and a team's owners \
                    those of its service users";
        return Err(RpcError::new(ErrorCode::Forbidden, text).field(USER.name));
    }
    Ok(user)
}

fn valid_tokens<'a>(
    state: &'a State,
    caller: Caller<'_>,
) -> impl Iterator<Item = (&'a str, &'a ApiToken)> + use<'a> {
    let now = caller.now;
    state.api_tokens.iter().filter(move |(_, it)| it.is_valid(now)).map(|(id, it)| (&**id, it))
}

/// Validates a request for a new token, and returns the token's lifetime in seconds. A lifetime of
/// 0 means that the token never expires.
fn validate_new_token_and_get_ttl(
    state: &State,
    caller: Caller<'_>,
    params: &Params,
) -> Result<u64, RpcError> {
    let user = resolve_token_owner(state, caller, params)?;
    if !state.is_user_enabled(user) {
        return Err(RpcError::invalid(
            USER.name,
            "name a user with `login_enabled`; see user_list",
        ));
    }
    if ExternalUser::named(state, user).is_some_and(|user| user.source == Source::Oidc) {
        let why = "nothing tells the cluster when a user from OIDC leaves; name a local user";
        return Err(RpcError::invalid(USER.name, why));
    }
    let own = Vec::from_iter(valid_tokens(state, caller).filter(|(_, token)| token.user == user));
    if own.iter().any(|(_, token)| token.name == name_param(params)) {
        return Err(RpcError::invalid(
            NAME.name,
            "the user has a token of that name; give another",
        ));
    }
    if own.len() >= TOKENS_PER_USER_MAX {
        return Err(RpcError::invalid(USER.name, "the user has 100 tokens; revoke some"));
    }
    let limit_s = general_settings::integer_setting(&state.config, "login", "token_ttl_s_max");
    match CreateArgs::read(params).ttl_s {
        given if limit_s == 0 => Ok(given.unwrap_or(DEFAULT_TTL_S)),
        None => Ok(DEFAULT_TTL_S.min(limit_s)),
        Some(given) if (1..=limit_s).contains(&given) => Ok(given),
        Some(_) => {
            let text = format!("give 1 to {limit_s}, as the setting login.token_ttl_s_max says");
            Err(RpcError::invalid("ttl_s", text))
        }
    }
}

fn describe_token((id, token): (&str, &ApiToken)) -> Value {
    let ApiToken { name, user, issuer, until, last_used, .. } = token;
    json!({
        "id": id, "name": name, "user": user, "issuer": issuer,
        "expires": until, "last_used": last_used,
    })
}

fn token_create(run: &Run) -> Result<Value, JobError> {
    let state = run.state();
    let ttl_s = validate_new_token_and_get_ttl(&state, run.caller_and_time(), run.params())?;
    let user = resolve_token_owner(&state, run.caller_and_time(), run.params())?;
    users::forbid_others_changing_root(run, user)?;
    // Add the user's entry to the read set, so that the job function runs again if the account is
    // disabled or replaced before the token is committed.
    run.depend_on(&users::user_path(user));
    let derived = run.secrets().derive("api token id", "");
    let id: String = derived.hash.chars().take(ID_DIGITS).collect();
    let created = run.clock().now();
    let lasts_us = (ttl_s > 0).then_some(ttl_s * 1_000_000);
    let token = ApiToken {
        user: user.to_owned(),
        name: name_param(run.params()).to_owned(),
        issuer: run.caller().to_owned(),
        hash: run.derive_formatted_output_secret(
            "token",
            "api token",
            &id,
            &format!("{PREFIX}{id}_{{}}"),
        ),
        created,
        expires_us: lasts_us,
        until: lasts_us.map(|lasts_us| Time(created.0.saturating_add_unsigned(lasts_us))),
        last_used: None,
        key: derived.key_number(),
    };
    let mut output = describe_token((&id, &token));
    output["token"] = json!({"secret": "withheld"});
    run.add_state_write(PlannedStateWrite::ApiToken { id, token: Box::new(token) });
    Ok(output)
}

fn token_list(run: &Run) -> Value {
    let state = run.state();
    let is_seen = |token: &ApiToken| manages(&state, run.caller_and_time(), &token.user);
    let overdue = state.api_tokens.values().filter(|token| token.is_overdue(run.clock().now()));
    for ApiToken { name, user, .. } in overdue.filter(|it| is_seen(it)) {
        run.warn(format!(
            "the token {name} of {user} has expired, and a program still presents it. Run \
             token_create with that name, or token_revoke"
        ));
    }
    let mut tokens = Vec::from_iter(valid_tokens(&state, run.caller_and_time()));
    tokens.retain(|(_, token)| is_seen(token));
    tokens.sort_by_key(|(_, token)| (&token.user, &token.name));
    let now = run.caller_and_time().now;
    for (_, token) in tokens.iter().filter(|(_, it)| state.is_token_of_leaver(it, now)) {
        let ApiToken { name, user, issuer, .. } = token;
        run.warn(format!(
            "{issuer} knows {user}/{name}, and may no longer make it. Replace it, and revoke it"
        ));
    }
    tokens.into_iter().map(describe_token).collect()
}

fn find_token_to_revoke<'a>(
    state: &'a State,
    caller: Caller<'_>,
    params: &Params,
) -> Result<(&'a str, &'a ApiToken), RpcError> {
    let user = resolve_token_owner(state, caller, params)?;
    let name = name_param(params);
    // Include expired tokens among those that can be revoked. A token may only look expired because
    // the clock is wrong, and would work again once the clock is corrected.
    let own = || state.api_tokens.iter().filter(|(_, token)| token.user == user);
    let names = own().map(|(_, token)| token.name.as_str());
    let named = own().filter(|(_, token)| token.name == name);
    let found =
        named.max_by_key(|(_, token)| token.is_valid(caller.now)).map(|(id, it)| (&**id, it));
    found.ok_or_else(|| {
        let error = RpcError::no_such(NAME.name, "token", name, names);
        let namesakes = state.api_tokens.values().filter(|token| token.name == name);
        let users = Vec::from_iter(namesakes.take(5).map(|it| format!("`username: {}`", it.user)));
        if users.is_empty() || !state.may_issue_permits(caller.user) {
            return error;
        }
        error.hint(format!("that is another user's token; add {}", users.join(" or ")))
    })
}

/// Of a schedule from before level 25 it is known only that some token has saved it.
fn pause_schedules(run: &Run, token: &ApiToken) -> Result<(), JobError> {
    let (state, name) = (run.state(), format!("{}/{}", token.user, token.name));
    run.depend_on(&path(&[schedules::SECTION]));
    let mut paused = Vec::new();
    for (schedule, entry) in state.config.children(&[schedules::SECTION]) {
        let cursor = state.schedule_cursors.get(schedule).filter(|it| it.is_by_token);
        let is_users = entry.string_field("user") == Some(&token.user);
        if cursor.is_some_and(|it| it.token.as_ref().map_or(is_users, |own| *own == name)) {
            let at = path(&[schedules::SECTION, schedule]);
            run.set_config(&at.child("paused"), true.into())?;
            run.set_config(&at.child(schedules::REVOKED_TOKEN), json!(name))?;
            paused.push(&**schedule);
        }
    }
    if !paused.is_empty() {
        run.warn(format!(
            "the token has saved these schedules, which are paused: {}",
            paused.join(", ")
        ));
    }
    Ok(())
}

fn token_revoke(run: &Run) -> Result<Value, JobError> {
    let state = run.state();
    let (id, token) = find_token_to_revoke(&state, run.caller_and_time(), run.params())?;
    let cancels = RevokeArgs::read(run.params()).cancel_jobs;
    if cancels && state.feature_level >= feature_level::OWNERS {
        pause_schedules(run, token)?;
    }
    let config = run.config();
    let mut own = config
        .children(&[schedules::SECTION])
        .filter(|(_, it)| it.string_field("user") == Some(&token.user));
    if own.any(|(_, it)| it.string_field(schedules::REVOKED_TOKEN).is_none()) {
        run.warn(format!("the schedules of {} go on; see schedule_list", token.user));
    }
    if cancels && state.feature_level < feature_level::SITE_SAFETY {
        return Err(RpcError::not_in_this_version("cancel_jobs").into());
    }
    let jobs = state.waiting_jobs_of_token(&token.user, &token.name).map(|job| &*job.record.job);
    match Vec::from_iter(jobs).join(", ") {
        jobs if jobs.is_empty() => {}
        jobs if cancels => {
            run.warn(format!("these waiting jobs of the token are cancelled: {jobs}"))
        }
        jobs => run.warn(format!(
            "these waiting jobs of the token will still run: {jobs}. End each with \
             `tiebeam cancel`. `cancel_jobs: true` does that with the revocation"
        )),
    }
    if cancels {
        let ApiToken { user, name, .. } = token.clone();
        run.add_state_write(PlannedStateWrite::CancelTokenJobs { user, name });
    }
    run.add_state_write(PlannedStateWrite::ApiTokenRevoke { id: id.to_owned() });
    Ok(describe_token((id, token)))
}
