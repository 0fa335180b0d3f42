//! `user_list`: lists the users.

use crate::shared::owners;
use crate::{Job, JobError, Run, users};
use serde_json::Value;
use tiebeam_core::job::declaration::Declaration;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "user_list",
        group: "users",
        summary: "List the users",
        description: "Returns one entry per user, by name: `{name, id, group, additional_groups, \
                      login_enabled, authorized_keys, has_password}`. An owner gets the team's \
                      service users, which have `team`.",
        groups: &["root", "exaadm", "auditor"],
        ..Declaration::READ
    },
    run: |run| Box::pin(user_list(run)),
};

async fn user_list(run: Run) -> Result<Value, JobError> {
    let state = run.state();
    let all = users::config_section_entries(&state, "users").into_iter();
    let all = all.filter(|(name, _)| {
        state.can_see_all_jobs(run.caller())
            || state.may_issue_permits(run.caller())
            || owners::owns_user(&state, run.caller_and_time(), name)
    });
    Ok(Value::Object(
        all.map(|(name, user)| (name.clone(), users::user_entry_for_output(&state, &name, user)))
            .collect(),
    ))
}
