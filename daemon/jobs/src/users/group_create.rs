//! `group_create`: creates a group.

use crate::framework::params::params;
use crate::{Job, JobError, Run, users};
use serde_json::{Value, json};
use tiebeam_core::config::path::path;
use tiebeam_core::job::declaration::Declaration;
use tiebeam_core::job::path_lock::PathLock;

params! { struct Args<'a> {
    /// the group's name: up to 32 lowercase letters, digits, _ and -
    groupname: &'a str = mandatory(Name);
    /// a numeric id that no other group has (default: an unused one)
    groupid: Option<i64> = optional(Int).with_range(0, users::ID_MAX).bare();
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "group_create",
        group: "users",
        summary: "Create a group",
        description: "A new group grants no rights by itself, because jobs refer to the built-in \
                      groups. `group_list` shows those groups.",
        params: Args::PARAMS,
        examples: &[r#"{"groupname": "operators", "groupid": 2001}"#],
        locks: |_, params| {
            let name = Args::read(params).groupname;
            vec![PathLock::write(format!("groups/{name}"))]
        },
        ..Declaration::MODIFY
    },
    run: |run| Box::pin(group_create(run)),
};

async fn group_create(run: Run) -> Result<Value, JobError> {
    let Args { groupname: name, groupid: id } = Args::read(run.params());
    let at = path(&["groups", name]);
    if run.has_config_path(&at) {
        return Err(JobError::Failed(format!("the group {name} exists already")));
    }
    let id = users::new_id(&run, ("groups", name), id)?;
    run.set_config(&at, json!({"id": id}))?;
    Ok(Value::Null)
}
