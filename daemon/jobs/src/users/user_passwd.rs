//! `user_passwd`: sets a user's password.

use crate::framework::params::params;
use crate::shared::sign_on::ExternalUser;
use crate::{Job, JobError, Run, users};
use serde_json::Value;
use tiebeam_core::job::declaration::{Declaration, Redaction};

params! { struct Args<'a> {
    /// the name of the user
    username: &'a str = mandatory(UserName);
    /// the new password
    password: &'a str = mandatory(Line).with_secrecy(Redaction::Password);
    /// set to false if `password` is already a hash (default: true)
    encode_passwd: Option<bool> = optional(Bool);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "user_passwd",
        group: "users",
        summary: "Set a user's password",
        description: "All users may set their own password, and only root may set root's. The job \
            revokes the user's bearer tokens and one-time secret immediately. The password \
            is hashed with argon2id before it is stored anywhere, and records show it as \
            withheld. With `encode_passwd: false`, the password is an existing hash: either \
            an argon2id PHC string, or a $5$, $6$ or $y$ crypt hash, which is replaced at \
            the first login.",
        params: Args::PARAMS,
        self_param: Some("username"),
        examples: &[r#"{"username": "alice", "password": "your-password"}"#],
        locks: users::user_write_lock,
        precheck: users::check_new_password,
        ..Declaration::MODIFY
    },
    run: |run| Box::pin(user_passwd(run)),
};

async fn user_passwd(run: Run) -> Result<Value, JobError> {
    let (name, _) = users::find_user(&run)?;
    users::forbid_others_changing_root(&run, &name)?;
    if let Some(user) = ExternalUser::named(&run.state(), &name) {
        return Err(users::external::refusal(&user, "has their password there"));
    }
    let hash = users::hash_password_param(&run).await?;
    users::set_password_hash(&run, &name, hash)?;
    Ok(Value::Null)
}
