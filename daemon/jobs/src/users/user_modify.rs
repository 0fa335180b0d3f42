//! `user_modify`: changes a user's groups, keys or login.

use crate::framework::error::invalid_param;
use crate::framework::params::{Strings, params};
use crate::shared::sign_on::ExternalUser;
use crate::shared::{leavers, trusts};
use crate::{Job, JobError, Run, users};
use serde::Deserialize;
use serde_json::{Value, json};
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_proto::RpcError;

params! { struct Args<'a> {
    /// the name of the user
    username: &'a str = mandatory(UserName);
    /// the name or id of the new primary group
    group: Option<&'a str> = optional(IntOrLine);
    /// whether the user may log in; false locks the user out
    login_enabled: Option<bool> = optional(Bool);
    /// the complete list of additional groups, or [] for none
    additional_groups: Option<Strings<'a>> = optional(Lines);
    /// the complete list of public keys, or [] for none
    authorized_keys: Option<Strings<'a>> = optional(Lines);
    take_over: Option<bool> = leavers::TAKE_OVER;
    /// groups to add to the additional ones
    add_groups: Option<Strings<'a>> = optional(Lines);
    /// additional groups to remove
    remove_groups: Option<Strings<'a>> = optional(Lines);
    trusts: Option<&'a Value> = trusts::PARAM;
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "user_modify",
        group: "users",
        summary: "Change a user's groups, keys or login",
        description: "Fields that you do not give are unchanged, and a list replaces the entire \
            stored list. Any change revokes the user's bearer tokens immediately. Running \
            jobs continue, and waiting jobs are declined if the user no longer has the right \
            to run them. The last administrator cannot be disabled or removed from exaadm, \
            and only root can change root. The warnings name the permits, schedules and API \
            tokens concerned. A user from LDAP or OIDC can only be locked and unlocked. Returns \
            the diff.",
        params: Args::PARAMS,
        examples: &[
            r#"{"username": "alice", "login_enabled": false}"#,
            r#"{"username": "alice", "group": "exaadm", "additional_groups": ["monitor"]}"#,
        ],
        locks: users::user_write_lock,
        precheck: check_has_changes,
        ..Declaration::MODIFY
    },
    run: |run| Box::pin(user_modify(run)),
};

fn check_has_changes(params: &Params) -> Result<(), RpcError> {
    let args = Args::read(params);
    if args.additional_groups.and(args.add_groups.or(args.remove_groups)).is_some() {
        return Err(invalid_param(
            "additional_groups",
            "give the whole list, or only what changes",
        ));
    }
    if params.len() > 1 {
        return Ok(());
    }
    let error = invalid_param("params", "there is nothing to change");
    Err(error.hint("give group, login_enabled, additional_groups or authorized_keys"))
}

async fn user_modify(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    let (name, entry) = users::find_user(&run)?;
    users::forbid_others_changing_root(&run, &name)?;
    leavers::take_over(&run, &name)?;
    if let Some(user) = ExternalUser::named(&run.state(), &name) {
        if args.group.is_some()
            || args.additional_groups.or(args.add_groups).or(args.remove_groups).is_some()
            || args.authorized_keys.is_some()
            || args.trusts.is_some()
        {
            return Err(users::external::refusal(&user, "only `login_enabled` can change here"));
        }
        users::external::set_lock(&run, &user, args.login_enabled.map_or(user.locked, |it| !it))?;
        return Ok(json!(run.config_changes()));
    }
    let at = users::user_path(&name);
    if let Some(group) = args.group {
        run.set_config(&at.child("group"), json!(users::resolve_group_name(&run, group)?))?;
    }
    if let Some(enabled) = args.login_enabled {
        run.set_config(&at.child("login_enabled"), json!(enabled))?;
    }
    if let Some(given) = args.additional_groups {
        let groups = users::resolve_group_list(&run, given)?;
        run.set_config(&at.child("additional_groups"), json!(groups))?;
    }
    if args.add_groups.or(args.remove_groups).is_some() {
        let [added, removed] = [args.add_groups, args.remove_groups]
            .map(|given| users::resolve_group_list(&run, given.unwrap_or_default()));
        let (added, removed) = (added?, removed?);
        if let Some(primary) = removed.iter().find(|it| entry["group"] == **it) {
            return Err(JobError::Failed(format!(
                "{primary} is the primary group: give another as `group`"
            )));
        }
        let mut groups =
            Vec::<String>::deserialize(&entry["additional_groups"]).unwrap_or_default();
        groups.retain(|it| !removed.contains(it));
        let new = Vec::from_iter(added.into_iter().filter(|it| !groups.contains(it)));
        run.set_config(&at.child("additional_groups"), json!([groups, new].concat()))?;
    }
    if let Some(keys) = args.authorized_keys {
        run.set_config(&at.child("authorized_keys"), json!(keys))?;
    }
    super::issuers::set_given_trusts(&run, &name, args.trusts)?;
    Ok(json!(run.config_changes()))
}
