//! The jobs that store and remove a user's second factor.

use crate::framework::params::params;
use crate::{Job, JobError, Run, users};
use serde_json::Value;
use tiebeam_core::feature_level;
use tiebeam_core::job::declaration::{Declaration, Redaction};
use tiebeam_core::raft_proposal::PlannedStateWrite;

const MODIFY: Declaration = Declaration {
    group: "users",
    locks: users::user_write_lock,
    since_level: feature_level::SECOND_FACTOR,
    ..Declaration::MODIFY
};

params! { struct EnrolArgs<'a> {
    /// the name of the user
    username: &'a str = mandatory(UserName);
    /// the shared secret, in Base32
    secret: &'a str = mandatory(Line).with_secrecy(Redaction::Password);
    /// the revision of the user whose password was verified
    revision: u64 = mandatory(Int).with_minimum(0);
}}

/// Only `user_login` runs it, so that a stolen session cannot enrol.
pub static ENROL: Job = Job {
    declaration: Declaration {
        name: "user_totp_enrol",
        summary: "Store a user's second factor",
        params: EnrolArgs::PARAMS,
        users: &[],
        groups: &[],
        self_param: Some("username"),
        ..MODIFY
    },
    run: |run| Box::pin(enrol(run)),
};

params! { struct RemoveArgs<'a> {
    /// the name of the user
    username: &'a str = mandatory(UserName);
}}

pub(crate) static REMOVE: Job = Job {
    declaration: Declaration {
        name: "user_totp_remove",
        summary: "Remove a user's second factor",
        description: "Ends the user's sessions, and a pause after wrong codes. A member of \
            `login.totp_groups` enrols again at the next login. API tokens may not run this job.",
        params: RemoveArgs::PARAMS,
        examples: &[r#"{"username": "alice"}"#],
        ..MODIFY
    },
    run: |run| Box::pin(remove(run)),
};

async fn enrol(run: Run) -> Result<Value, JobError> {
    let EnrolArgs { username, secret, revision } = EnrolArgs::read(run.params());
    run.depend_on(&users::user_path(username));
    // Another enrolment changes the revision too.
    if run.state().user_entry_revision(username) != Some(revision) {
        return Err(JobError::Declined("the user has changed meanwhile".to_owned()));
    }
    let sealed = run.environment().secrets().seal(&users::user_path(username), &secret.into())?;
    set_factor(&run, username, Some(sealed.text))
}

async fn remove(run: Run) -> Result<Value, JobError> {
    let (name, _) = users::find_user(&run)?;
    users::forbid_others_changing_root(&run, &name)?;
    if run.state().second_factor(&name).is_none() {
        return Err(JobError::Failed(format!("{name} has no second factor")));
    }
    set_factor(&run, &name, None)
}

fn set_factor(run: &Run, user: &str, sealed: Option<String>) -> Result<Value, JobError> {
    users::end_sessions(run, user)?;
    run.add_state_write(PlannedStateWrite::Factor { user: user.to_owned(), sealed });
    Ok(Value::Null)
}
