//! `user_modify`: changes a user's groups, keys or login.

use crate::error::invalid_param;
use crate::{Job, JobError, Run};
use crate::{leavers, users};
use serde_json::{Value, json};
use tiebeam_core::job_declaration::{JobDeclaration, Param, ParamType, Params};
use tiebeam_proto::RpcError;

pub(crate) static JOB: Job = Job {
    declaration: JobDeclaration {
        name: "user_modify",
        group: "users",
        summary: "Change a user's groups, keys or login",
        description: "Fields that you do not give are unchanged, and a list replaces the entire \
            stored list. Any change revokes the user's bearer tokens immediately. Running \
            jobs continue, and waiting jobs are declined if the user no longer has the right \
            to run them. The last administrator cannot be disabled or removed from exaadm, \
            and only root can change root. The warnings name the permits, schedules and API \
            tokens concerned. Returns the diff.",
        params: &[
            Param::mandatory("username", ParamType::UserName, "the name of the user"),
            Param::optional(
                "group",
                ParamType::IntOrLine,
                "the name or id of the new primary group",
            ),
            Param::optional(
                "login_enabled",
                ParamType::Bool,
                "whether the user may log in; false locks the user out",
            ),
            Param::optional(
                "additional_groups",
                ParamType::Lines,
                "the complete list of additional groups, or [] for none",
            ),
            Param::optional(
                "authorized_keys",
                ParamType::Lines,
                "the complete list of public keys, or [] for none",
            ),
            leavers::TAKE_OVER,
        ],
        examples: &[
            r#"{"username": "alice", "login_enabled": false}"#,
            r#"{"username": "alice", "group": "exaadm", "additional_groups": ["monitor"]}"#,
        ],
        locks: users::user_write_lock,
        precheck: check_has_changes,
        ..JobDeclaration::MODIFY
    },
    run: |run| Box::pin(user_modify(run)),
};

fn check_has_changes(params: &Params) -> Result<(), RpcError> {
    if params.len() > 1 {
        return Ok(());
    }
    let error = invalid_param("params", "there is nothing to change");
    Err(error.hint("give group, login_enabled, additional_groups or authorized_keys"))
}

async fn user_modify(run: Run) -> Result<Value, JobError> {
    let (name, _) = users::find_user(&run)?;
    users::forbid_others_changing_root(&run, &name)?;
    leavers::take_over(&run, &name)?;
    let at = users::user_path(&name);
    if let Some(group) = run.str_param("group") {
        run.set_config(&at.child("group"), json!(users::resolve_group_name(&run, group)?))?;
    }
    if let Some(enabled) = run.param("login_enabled") {
        run.set_config(&at.child("login_enabled"), enabled.clone())?;
    }
    if run.param("additional_groups").is_some() {
        let groups = users::resolve_group_list(&run, "additional_groups")?;
        run.set_config(&at.child("additional_groups"), json!(groups))?;
    }
    if run.param("authorized_keys").is_some() {
        run.set_config(&at.child("authorized_keys"), json!(run.list_param("authorized_keys")))?;
    }
    Ok(json!(run.config_changes()))
}
