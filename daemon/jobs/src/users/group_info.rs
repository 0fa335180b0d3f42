//! `group_info`: shows a group.

use crate::framework::params::params;
use crate::{Job, JobError, Run, users};
use serde_json::{Value, json};
use tiebeam_core::job::declaration::Declaration;

params! { struct Args<'a> {
    /// the name of the group
    groupname: Option<&'a str> = mandatory(Name).with_alternative_params(&["groupid"]);
    /// the numeric id of the group
    groupid: Option<i64> = optional(Int);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "group_info",
        group: "users",
        summary: "Show a group and who is in it",
        description: "Returns `{name, id, users}`. `users` lists the users who have it as their \
            primary group or as an additional group.",
        params: Args::PARAMS,
        examples: &[r#"{"groupname": "exaadm"}"#, r#"{"groupid": 499}"#],
        ..Declaration::READ
    },
    run: |run| Box::pin(group_info(run)),
};

async fn group_info(run: Run) -> Result<Value, JobError> {
    let (name, group) = users::find_group(&run)?;
    let users = users::users_in_group(&run.state(), &name);
    Ok(json!({"name": name, "id": group["id"], "users": users}))
}
