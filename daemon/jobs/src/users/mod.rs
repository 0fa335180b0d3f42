//! Jobs about users and groups, and the lookups and password handling that they share.
//!
//! Password hashes are not stored in the configuration. Each new password increments the counter
//! `users/<name>/credential` instead, which creates a config revision and invalidates the user's
//! tokens.

pub mod api_tokens;
pub mod external;
pub mod group_create;
pub mod group_delete;
pub mod group_info;
pub mod group_list;
pub mod issuers;
mod release;
pub mod right_check;
pub mod second_factor_jobs;
pub mod sign_on;
pub mod user_create;
pub mod user_delete;
pub mod user_info;
pub mod user_init;
pub mod user_list;
pub mod user_modify;
pub mod user_passwd;

use crate::framework::error::invalid_param;
use crate::framework::params::{Strings, params};
use crate::{JobError, Run};
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};
use tiebeam_core::access::api_tokens::is_token;
use tiebeam_core::config::path::path;
use tiebeam_core::job::declaration::Params;
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::raft_proposal::PlannedStateWrite;
use tiebeam_core::saved_plans::PICKED_IDS;
use tiebeam_core::{ConfigPath, State};
use tiebeam_proto::RpcError;

/// Maximum password length in bytes, so that a caller cannot make the daemon hash megabytes.
const PASSWORD_BYTES_MAX: usize = 512;

/// The largest user or group id. System calls such as `chown` treat `u32::MAX` as "no change".
pub(crate) const ID_MAX: i64 = u32::MAX as i64 - 1;

params! { struct SharedArgs<'a> {
    username: Option<&'a str> = user_create::Args::username;
    take_over: bool = user_delete::Args::take_over;
    userid: Option<i64> = user_create::Args::userid;
    groupid: Option<i64> = group_create::Args::groupid;
    groupname: Option<&'a str> = group_create::Args::groupname;
    encode_passwd: Option<bool> = user_create::Args::encode_passwd;
    password: Option<&'a str> = user_create::Args::password;
}}

/// The path of a user's entry.
pub(crate) fn user_path(name: &str) -> ConfigPath {
    path(&["users", name])
}

/// The given id of a new user or group, or else an unused one. A namesake gets another.
pub(crate) fn new_id(
    run: &Run,
    (section, name): (&str, &str),
    given: Option<i64>,
) -> Result<i64, JobError> {
    let state = run.state();
    let owner = |id: i64| {
        let mut entries = state.config.children(&[section]);
        entries
            .find(|(_, it)| it.leaf_child_value("id").is_some_and(|own| *own == id))
            .map(|it| it.0)
    };
    if let Some(id) = given {
        let kind = section.trim_end_matches('s');
        let taken = |other| Err(JobError::Failed(format!("the {kind} id {id} belongs to {other}")));
        return owner(id).map_or(Ok(id), taken);
    }
    let random = run.secrets().derive("account id", &format!("{section}/{name}")).hash;
    let offset =
        random.bytes().fold(0, |sum, byte| (sum * 31 + i64::from(byte)) % PICKED_IDS.start);
    let mut ids = (PICKED_IDS.start + offset..PICKED_IDS.end).chain(PICKED_IDS);
    ids.find(|id| owner(*id).is_none()).ok_or_else(|| JobError::failed("no id is left"))
}

/// The write lock of a job that changes one user.
pub(crate) fn user_write_lock(_: &State, params: &Params) -> Vec<PathLock> {
    let args = SharedArgs::read(params);
    let name = args.username.unwrap_or_default();
    let mut locks = vec![PathLock::write(format!("users/{name}"))];
    if args.take_over {
        locks.extend(["permits", tiebeam_core::schedules::SECTION].map(PathLock::write));
    }
    locks
}

/// The entries of a top-level config section, such as `users`, by name.
pub(crate) fn config_section_entries(state: &State, section: &str) -> Map<String, Value> {
    match state.config.redacted_value(&path(&[section])) {
        Some(Value::Object(entries)) => entries,
        _ => Map::new(),
    }
}

/// Finds the user that `username` or `userid` names, and adds the entry to the read set.
pub(crate) fn find_user(run: &Run) -> Result<(String, Value), JobError> {
    let args = SharedArgs::read(run.params());
    let name = match (args.username, args.userid) {
        (Some(name), _) => name.to_owned(),
        (None, Some(id)) => {
            let users = config_section_entries(&run.state(), "users");
            let found = users.into_iter().find(|(_, user)| user["id"] == id);
            let missing = || JobError::Failed(format!("there is no user with the id {id}"));
            found.ok_or_else(missing)?.0
        }
        (None, None) => return Err(JobError::failed("give username or userid")),
    };
    match run.get_config(&user_path(&name)) {
        Some(user) => Ok((name, user)),
        None => {
            Err(JobError::Failed(format!("there is no user {name}; user_list shows all users")))
        }
    }
}

/// Resolves a group's name or id to its name.
pub(crate) fn resolve_group_name(run: &Run, text: &str) -> Result<String, JobError> {
    if run.state().config.get_by_segments(&["groups", text]).is_some() {
        return Ok(text.to_owned());
    }
    let groups = config_section_entries(&run.state(), "groups");
    let id = text.parse::<i64>().ok();
    let found = groups.into_iter().find(|(_, group)| id.is_some_and(|id| group["id"] == id));
    let shown: String = text.chars().take(64).collect();
    let missing =
        || JobError::Failed(format!("there is no group {shown:?}; group_list shows all groups"));
    found.map(|(name, _)| name).ok_or_else(missing)
}

/// Resolves the groups in a list parameter. One string may name several groups, separated by
/// commas.
pub(crate) fn resolve_group_list(run: &Run, given: Strings<'_>) -> Result<Vec<String>, JobError> {
    let mut names: Vec<String> = Vec::new();
    let mut seen = BTreeSet::new();
    let groups = config_section_entries(&run.state(), "groups").into_iter();
    let by_id = BTreeMap::from_iter(groups.map(|(name, group)| (group["id"].to_string(), name)));

    for text in given.iter().flat_map(|text| text.split(',')).map(str::trim) {
        let name = resolve_group_name(run, by_id.get(text).map_or(text, String::as_str))?;
        if seen.insert(name.clone()) {
            names.push(name);
        }
    }
    Ok(names)
}

/// Finds the group that `groupname` or `groupid` names, and adds the entry to the read set.
pub(crate) fn find_group(run: &Run) -> Result<(String, Value), JobError> {
    let args = SharedArgs::read(run.params());
    let id = args.groupid.map(|id| id.to_string());
    let name = match args.groupname {
        Some(name) => name.to_owned(),
        None => resolve_group_name(run, &id.unwrap_or_default())?,
    };
    match run.get_config(&path(&["groups", &name])) {
        Some(group) => Ok((name, group)),
        None => Err(JobError::Failed(format!("there is no group {name}; group_list shows them"))),
    }
}

/// The members of a group, and its service users.
pub(crate) fn users_in_group(state: &State, group: &str) -> Vec<String> {
    let users = config_section_entries(state, "users");
    let is_in = |user: &String| {
        state.is_in_any_group(user, &[group]) || state.service_team(user) == Some(group)
    };
    users.into_iter().map(|(name, _)| name).filter(is_in).collect()
}

/// Converts a user's config entry for output: adds `name` and `has_password`, and removes the
/// credential counter.
pub(crate) fn user_entry_for_output(state: &State, name: &str, mut entry: Value) -> Value {
    if let Some(object) = entry.as_object_mut() {
        let credential = state.credentials.get(name);
        object.remove("credential");
        object.insert("name".to_owned(), json!(name));
        // A service user has none of these.
        for (field, none) in [
            ("group", Value::Null),
            ("additional_groups", json!([])),
            ("authorized_keys", json!([])),
        ] {
            object.entry(field).or_insert(none);
        }
        let has_password = credential.is_some_and(|credential| credential.hash.is_some());
        object.insert("has_password".to_owned(), json!(has_password));
        if let Some(factor) = state.second_factor(name) {
            object.insert("has_totp".to_owned(), json!(true));
            object.extend(factor.is_guessed().then(|| ("totp_guessed".to_owned(), json!(true))));
        }
    }
    entry
}

/// The error for a caller other than root who tries to change root.
const ROOT_GUARD_ERROR: &str = "only root itself may change the user root";
/// The jobs that call [`forbid_others_changing_root`]. `right_check` uses this list to predict
/// their refusal.
const GUARDED_JOBS: [&str; 3] = ["user_modify", "user_passwd", "user_totp_remove"];

/// Declines the job if another user tries to change root. Otherwise any administrator (group
/// `exaadm`) could become root.
pub(crate) fn forbid_others_changing_root(run: &Run, user: &str) -> Result<(), JobError> {
    if user == "root" && run.caller() != "root" {
        return Err(JobError::Declined(ROOT_GUARD_ERROR.to_owned()));
    }
    Ok(())
}

/// Returns the error that [`forbid_others_changing_root`] would give for a job with these
/// parameters, if any.
pub(crate) fn root_change_refusal_reason(
    state: &State,
    caller: &str,
    job: &str,
    params: &Params,
) -> Option<&'static str> {
    let root_id = state.config.redacted_value(&user_path("root").child("id"));
    let by_id = params.get("userid").is_some_and(|id| Some(id) == root_id.as_ref());
    let by_name = params.get("username").is_some_and(|name| name == "root");
    let guarded = GUARDED_JOBS.contains(&job) && caller != "root" && (by_name || by_id);
    guarded.then_some(ROOT_GUARD_ERROR)
}

/// Refuses a password that is empty or too long, or that a login would take for a token.
pub(crate) fn check_password_form(params: &Params) -> Result<(), RpcError> {
    let name = SharedArgs::password.name;
    let Some(password) = SharedArgs::read(params).password else { return Ok(()) };
    if is_token(password) {
        let error = invalid_param(name, format!("`{name}` has the form of a token"));
        return Err(error.hint("choose another password. HTTP Basic accepts a token as it is"));
    }
    if password.is_empty() || password.len() > PASSWORD_BYTES_MAX {
        let text = format!("`{name}` must have 1 to {PASSWORD_BYTES_MAX} bytes");
        return Err(invalid_param(name, text));
    }
    Ok(())
}

/// Whether the string disables password login: it is empty, `*`, or a precomputed hash that is
/// locked as in /etc/shadow.
pub(crate) fn is_no_password_marker(run: &Run, text: &str) -> bool {
    matches!(text, "" | "*")
        || is_locked_password_hash(
            text,
            SharedArgs::read(run.params()).encode_passwd.unwrap_or(true),
        )
}

fn is_locked_password_hash(text: &str, encode: bool) -> bool {
    !encode && text.starts_with(['!', '*'])
}

/// Checks a new password's form, and rejects `*` and hashes that begin with `!`. In
/// `user_create`, as in /etc/shadow, those values disable password login. An administrator who
/// passed `*` here to lock a user out would otherwise set the password to that one character.
pub(crate) fn check_new_password(params: &Params) -> Result<(), RpcError> {
    let args = SharedArgs::read(params);
    check_password_form(params)?;
    let encode = args.encode_passwd.unwrap_or(true);
    let password = args.password;
    if password.is_some_and(|text| text == "*" || is_locked_password_hash(text, encode)) {
        let error =
            invalid_param("password", "`*`, or a hash that begins with `!`, is no password");
        return Err(error.hint("user_modify with login_enabled: false locks a user out"));
    }
    Ok(())
}

/// Checks the length of a new password and hashes it.
async fn hash_new_password(run: &Run, password: String) -> Result<String, JobError> {
    let least = tiebeam_core::config::general_settings::integer_setting(
        &run.state().config,
        "login",
        "password_chars_min",
    );
    if (password.chars().count() as u64) < least {
        let why = format!("`password` needs {least} characters (login.password_chars_min)");
        return Err(JobError::Failed(why));
    }
    run.secrets().hash_password(password).await
}

/// Hashes the parameter `password`. With `encode_passwd: false`, it is already a hash and is only
/// validated.
pub(crate) async fn hash_password_param(run: &Run) -> Result<String, JobError> {
    let args = SharedArgs::read(run.params());
    let password = args.password.unwrap_or_default().to_owned();
    if args.encode_passwd.unwrap_or(true) {
        return hash_new_password(run, password).await;
    }
    run.secrets().check_precomputed_hash(&password)?;
    Ok(password)
}

/// Increments the credential counter, which gives the user's entry a new revision.
fn end_sessions(run: &Run, user: &str) -> Result<(), JobError> {
    let at = user_path(user).child("credential");
    let count = run.get_config(&at).and_then(|count| count.as_i64()).unwrap_or(0);
    run.set_config(&at, json!(count.saturating_add(1)))
}

/// Replaces the user's password hash, and ends their sessions.
pub(crate) fn set_password_hash(run: &Run, user: &str, hash: String) -> Result<(), JobError> {
    end_sessions(run, user)?;
    run.add_state_write(PlannedStateWrite::Credential {
        user: user.to_owned(),
        hash: Some(hash),
        one_time: None,
    });
    Ok(())
}
