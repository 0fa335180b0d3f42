//! `user_create`: creates a user.

use crate::framework::params::{Strings, params};
use crate::{Job, JobError, Run, users};
use serde_json::{Value, json};
use tiebeam_core::access::user_name_reuse::team_id;
use tiebeam_core::feature_level;
use tiebeam_core::job::declaration::{Declaration, Params, Redaction};
use tiebeam_core::raft_proposal::PlannedStateWrite;
use tiebeam_proto::RpcError;
use tiebeam_proto::time::Time;

/// Lifetime, in microseconds, of the one-time secret with which a new user sets a first password.
/// It is 72 hours, so that a secret issued on Friday still works on Monday.
const ONE_TIME_US: u64 = 72 * 3600 * 1_000_000;
const SERVICE_USERS_MAX: usize = 100;

params! { struct Args<'a> {
    /// the user's name: up to 64 lowercase letters, digits, _, -, . and @
    username: &'a str = mandatory(UserName);
    /// a numeric id that no other user has, such as 1001 (default: an unused one)
    userid: Option<i64> = optional(Int).with_range(0, users::ID_MAX).bare();
    /// the name or id of the primary group, such as exausers
    group: Option<&'a str> = mandatory(IntOrLine).with_alternative_params(&["team"]);
    /// the password, or its hash with encode_passwd: false
    password: Option<&'a str> = optional(Line).with_secrecy(Redaction::Password);
    /// whether the user may log in (default: true)
    login_enabled: bool = optional(Bool), default true;
    /// additional groups, such as [monitor]
    additional_groups: Strings<'a> = optional(Lines);
    /// public keys, one string each
    authorized_keys: Strings<'a> = optional(Lines);
    /// set to false if `password` is already a hash (default: true)
    encode_passwd: Option<bool> = optional(Bool);
    /// make a service user of this team, named TEAM.NAME, which has only permits and API tokens
    team: Option<&'a str> = optional(Name);
    trusts: Option<&'a Value> = crate::shared::trusts::PARAM;
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "user_create",
        group: "users",
        summary: "Create a user",
        description: "Without `password`, the job returns `{one_time_secret, expires}`. The \
            secret is shown only once. Give it to the user, who must set a password with it \
            (in `tiebeam login`, in the console, or by the method \
            `user_init`) within 72 hours. With an empty password or `*`, the user \
            cannot log in by password. With `encode_passwd: false`, the password is an \
            existing hash: either an argon2id PHC string, or a $5$, $6$ or $y$ crypt hash as \
            in /etc/shadow, which is replaced at the first login. A hash that begins with \
            `!` is locked, like `*`. The user's groups determine what the user may do.",
        params: Args::PARAMS,
        examples: &[
            r#"{"username": "alice", "userid": 1001, "group": "exausers"}"#,
            r#"{"username": "user_1", "userid": 1002, "group": 500, "password": "your-password",
                "login_enabled": true, "additional_groups": ["monitor"]}"#,
        ],
        locks: users::user_write_lock,
        precheck: check_params,
        awaits_new_key: true,
        ..Declaration::MODIFY
    },
    run: |run| Box::pin(user_create(run)),
};

fn check_params(params: &Params) -> Result<(), RpcError> {
    let args = Args::read(params);
    if let Some(team) = args.team {
        let allowed = ["username", "team", "login_enabled", "trusts"];
        let is_given = |it: &Value| !it.is_null() && it != "" && *it != json!([]);
        if let Some((name, _)) =
            params.iter().find(|it| is_given(it.1) && !allowed.contains(&&**it.0))
        {
            return Err(RpcError::invalid(name, "a service user does not have it"));
        }
        if args.username.strip_prefix(team).is_none_or(|it| !it.starts_with('.') || it.len() < 2) {
            return Err(RpcError::invalid("username", format!("name a service user {team}.NAME")));
        }
    }
    if args.password == Some("") {
        return Ok(());
    }
    users::check_password_form(params)
}

async fn user_create(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    let name = args.username;
    let at = users::user_path(name);
    if run.has_config_path(&at) {
        let text = format!("the user {name} exists already; user_modify changes it");
        return Err(JobError::Failed(text));
    }
    let id = users::new_id(&run, ("users", name), args.userid)?;
    if let Some(team) = args.team {
        check_team(&run, team)?;
        run.set_config(&at, json!({"id": id, "team": team, "login_enabled": args.login_enabled}))?;
        return super::issuers::set_given_trusts(&run, name, args.trusts).and(Ok(Value::Null));
    }
    let entry = json!({
        "id": id,
        "group": users::resolve_group_name(&run, args.group.unwrap_or_default())?,
        "additional_groups": users::resolve_group_list(&run, args.additional_groups)?,
        "login_enabled": args.login_enabled,
        "authorized_keys": args.authorized_keys.to_vec(),
    });
    run.set_config(&at, entry)?;
    super::issuers::set_given_trusts(&run, name, args.trusts)?;
    match args.password {
        None => Ok(issue_one_time_secret(&run, name)),
        Some(text) if users::is_no_password_marker(&run, text) => Ok(Value::Null),
        Some(_) => {
            let hash = users::hash_password_param(&run).await?;
            users::set_password_hash(&run, name, hash)?;
            Ok(Value::Null)
        }
    }
}

fn check_team(run: &Run, team: &str) -> Result<(), JobError> {
    let state = run.state();
    if state.feature_level < feature_level::OWNERS {
        return Err(RpcError::not_in_this_version("team").into());
    }
    if team_id(&state.config, team).is_none() {
        return Err(RpcError::invalid("team", "name a group that is not built in").into());
    }
    if state.service_users(team).count() >= SERVICE_USERS_MAX {
        let text = format!("{team} has {SERVICE_USERS_MAX} service users; delete some");
        return Err(JobError::Declined(text));
    }
    Ok(())
}

fn issue_one_time_secret(run: &Run, name: &str) -> Value {
    let hash = run.derive_output_secret("one_time_secret", "user_init", name);
    let one_time = Some((hash, ONE_TIME_US));
    run.add_state_write(PlannedStateWrite::Credential {
        user: name.to_owned(),
        hash: None,
        one_time,
    });
    let lasts = i64::try_from(ONE_TIME_US).unwrap_or(i64::MAX);
    let expires = Time(run.clock().now().0.saturating_add(lasts));
    json!({"one_time_secret": {"secret": "withheld"}, "expires": expires})
}
