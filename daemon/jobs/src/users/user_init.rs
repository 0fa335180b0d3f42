//! `user_init`: sets the first password of a user who was created without one.
//!
//! This job is not in the catalogue. The RPC method `user_init` runs it as the affected user, who
//! cannot log in yet.

use crate::framework::params::params;
use crate::{Job, JobError, Run, users};
use serde_json::Value;
use sha2::{Digest, Sha256};
use tiebeam_core::State;
use tiebeam_core::job::declaration::{Declaration, Params, Redaction};
use tiebeam_core::job::path_lock::PathLock;

params! { struct Args<'a> {
    /// the name of the user
    name: &'a str = mandatory(UserName);
    /// the secret that user_create returned
    one_time_secret: &'a str = mandatory(Line).with_secrecy(Redaction::Password);
    /// the new password
    password: &'a str = mandatory(Line).with_secrecy(Redaction::Password);
}}

/// The job behind the method `user_init`.
pub static USER_INIT: Job = Job {
    declaration: Declaration {
        name: "user_init",
        group: "users",
        summary: "Set the first password of a user",
        description: "Requires the one-time secret that `user_create` returned. The secret works \
            only once, and only within 72 hours.",
        params: Args::PARAMS,
        users: &[],
        groups: &[],
        self_param: Some("name"),
        examples: &[
            r#"{"name": "alice", "one_time_secret": "Zm9y-once", "password": "your-password"}"#,
        ],
        locks: user_write_lock,
        precheck: users::check_new_password,
        ..Declaration::MODIFY
    },
    run: |run| Box::pin(user_init(run)),
};

fn user_write_lock(_: &State, params: &Params) -> Vec<PathLock> {
    let name = Args::read(params).name;
    vec![PathLock::write(format!("users/{name}"))]
}

async fn user_init(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    let name = args.name;
    let given = args.one_time_secret;
    let state = run.state();
    let credential = state.credentials.get(name);
    let hash = credential.and_then(|credential| {
        credential.unexpired_one_time_secret_hash(run.caller_and_time().now)
    });
    if hash != Some(&hex_sha256(given)) {
        // Return the same error for a wrong, used or expired secret. The caller is not
        // authenticated, and must not learn which case applies.
        return Err(JobError::Declined(
            "the one-time secret is wrong, used or too old; ask an administrator for user_passwd"
                .to_owned(),
        ));
    }
    let password = args.password.to_owned();
    let hash = super::hash_new_password(&run, password).await?;
    users::set_password_hash(&run, name, hash)?;
    Ok(Value::Null)
}

/// The hex SHA-256 of a secret, in the same form as the stored hash of a one-time secret.
fn hex_sha256(secret: &str) -> String {
    Sha256::digest(secret).iter().map(|byte| format!("{byte:02x}")).collect()
}
