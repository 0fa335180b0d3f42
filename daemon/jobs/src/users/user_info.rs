//! `user_info`: shows a user.

use crate::framework::params::params;
use crate::{Job, JobError, Run, users};
use serde_json::Value;
use tiebeam_core::job::declaration::Declaration;

params! { struct Args<'a> {
    /// the name of the user
    username: Option<&'a str> = mandatory(UserName).with_alternative_params(&["userid"]);
    /// the numeric id of the user
    userid: Option<i64> = optional(Int);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "user_info",
        group: "users",
        summary: "Show a user",
        description: "Returns `{name, id, group, additional_groups, login_enabled, \
            authorized_keys, has_password}`. All users may see their own entry by \
            `username`. Passwords are never shown.",
        params: Args::PARAMS,
        self_param: Some("username"),
        examples: &[r#"{"username": "alice"}"#, r#"{"userid": 1001}"#],
        ..Declaration::READ
    },
    run: |run| Box::pin(user_info(run)),
};

async fn user_info(run: Run) -> Result<Value, JobError> {
    let (name, user) = users::find_user(&run)?;
    Ok(users::user_entry_for_output(&run.state(), &name, user))
}
