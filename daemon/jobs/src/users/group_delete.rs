//! `group_delete`: deletes a group.

use crate::framework::error::list_some;
use crate::framework::params::params;
use crate::{Job, JobError, Run, users};
use serde_json::Value;
use tiebeam_core::config::path::path;
use tiebeam_core::config::validation::BUILT_IN_GROUPS;
use tiebeam_core::job::declaration::Declaration;
use tiebeam_core::job::path_lock::PathLock;

/// Maximum number of users that the error message lists.
const NAMED_MAX: usize = 5;

params! { struct Args<'a> {
    /// the name of the group
    groupname: Option<&'a str> = mandatory(Name).with_alternative_params(&["groupid"]);
    /// the numeric id of the group
    groupid: Option<i64> = optional(Int);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "group_delete",
        group: "users",
        summary: "Delete a group",
        description: "The job is refused for built-in groups, and while any user is in the group. \
            Use `user_modify` to remove users from it.",
        params: Args::PARAMS,
        examples: &[r#"{"groupname": "operators"}"#, r#"{"groupid": 2001}"#],
        locks: |_, params| match Args::read(params).groupname {
            Some(name) => vec![PathLock::write(format!("groups/{name}"))],
            None => vec![PathLock::write("groups")],
        },
        ..Declaration::MODIFY
    },
    run: |run| Box::pin(group_delete(run)),
};

async fn group_delete(run: Run) -> Result<Value, JobError> {
    let (name, _) = users::find_group(&run)?;
    if BUILT_IN_GROUPS.iter().any(|(built_in, _)| *built_in == name) {
        let text = format!("the group {name} is built in and cannot be deleted");
        return Err(JobError::Failed(text));
    }
    let members = users::users_in_group(&run.state(), &name);
    if !members.is_empty() {
        let text = format!("the group {name} is in use by {}", list_some(&members, NAMED_MAX));
        return Err(JobError::Failed(text));
    }
    run.remove_config(&path(&["groups", &name]))?;
    Ok(Value::Null)
}
