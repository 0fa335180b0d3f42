//! `right_check`: reports whether a user may run a job, and by which rule.

use crate::framework::error::invalid_param;
use crate::framework::params::params;
use crate::shared::{approvals, exemptions, key_writes};
use crate::{Job, JobError, Run, users};
use serde_json::{Map, Value, json};
use tiebeam_core::State;
use tiebeam_core::job::call_validation::check_params;
use tiebeam_core::job::declaration::{Caller, Declaration, Params, Redaction};
use tiebeam_proto::RpcError;

params! { struct Args<'a> {
    /// the job's name
    job: &'a str = mandatory(Name);
    /// the user to check (default: the caller)
    username: Option<&'a str> = optional(UserName);
    // The parameters may contain a password.
    /// the job's parameters
    params: Option<&'a Params> = optional(Dict).with_secrecy(Redaction::Secret);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "right_check",
        group: "users",
        summary: "Check whether a user may run a job, and why",
        description: "Runs the same check as a real call, and returns `{allowed: true, rule}` or \
            `{allowed: false, why}`. `params` matters when users may run a job only for \
            themselves or under a permit. An allowed call that needs an approval also gets \
            `approvers`. An allowed `config_set` of a secret gets `secret_type`, such as `string`. \
            Only root and members of exaadm may ask about another user.",
        params: Args::PARAMS,
        everyone: true,
        examples: &[
            r#"{"job": "config_set"}"#,
            r#"{"job": "user_passwd", "username": "alice", "params": {"username": "alice"}}"#,
        ],
        state_check: |state, _, params| find_job_from_params(state, params).map(drop),
        ..Declaration::READ
    },
    run: |run| Box::pin(right_check(run)),
};

fn find_job_from_params(state: &State, params: &Params) -> Result<&'static Job, RpcError> {
    let name = Args::read(params).job;
    let job = crate::find_job(name).or_else(|| crate::find_available_job(state, name));
    job.ok_or_else(|| {
        invalid_param("job", "there is no job of that name").hint("job_list lists them")
    })
}

async fn right_check(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    let state = run.state();
    let caller = run.caller();
    let user = args.username.unwrap_or(caller);
    if user != caller && caller != "root" && !state.is_in_any_group(caller, &["root", "exaadm"]) {
        let text = "about others only root and members of exaadm may ask";
        return Err(JobError::Declined(text.to_owned()));
    }
    let name = args.job;
    let job = find_job_from_params(&state, run.params())?;
    let none = Map::new();
    let params = args.params.unwrap_or(&none);
    let guarded = users::root_change_refusal_reason(&state, user, name, params);
    // Normalise the parameters in the same way as for a real call, because permits (delegated
    // rights) are matched against the normalised form.
    let admitted = check_params(&job.declaration, params).unwrap_or_else(|_| params.clone());
    let principal = Caller { user, ..run.caller_and_time() };
    let needs = crate::rights_with_permit_scope(&state, principal, &job.declaration, &admitted);
    Ok(match (state.authorize(user, &needs), guarded) {
        (Ok(_), Some(why)) => json!({"allowed": false, "why": why}),
        (Ok(rule), None) => {
            let mut answer = json!({"allowed": true, "rule": rule.to_string()});
            let call = (&job.declaration, &admitted);
            if let Some(group) = approvals::group(&state.config)
                && !approvals::is_free(&state.config, call.0, user, call.1)
                && exemptions::of_call(&state, run.history(), principal, call, None).is_none()
            {
                answer["approvers"] = group.into();
            }
            if let Some(values) = job.declaration.values
                && let [(path, _)] = values(&state.config, &admitted).set.as_slice()
                && path.section() == "app"
                && let Some(kind) = key_writes::type_of_secret(&run, path)
            {
                answer["secret_type"] = kind.into();
            }
            answer
        }
        (Err(denied), _) => json!({"allowed": false, "why": denied.to_string()}),
    })
}
