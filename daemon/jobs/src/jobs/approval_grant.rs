//! `approval_grant`: writes its caller's name on another user's saved plan.

use crate::framework::params::params;
use crate::shared::approvals::{self, GRANT};
use crate::shared::plan_sight::{self, unknown_plan};
use crate::shared::{plan_state, saved_plan_records};
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use std::sync::Arc;
use tiebeam_core::access::api_tokens;
use tiebeam_core::access::user_name_reuse::Visibility;
use tiebeam_core::config::path::path;
use tiebeam_core::job::declaration::Declaration;
use tiebeam_core::raft_proposal::PlannedStateWrite;
use tiebeam_core::saved_plans::SavedDryRunPlan;
use tiebeam_core::{State, feature_level};
use tiebeam_proto::RpcError;
use tiebeam_proto::record::JobRecord;
use tiebeam_proto::request_headers::{ACTOR, TOKEN_ISSUER};

params! { struct Args<'a> {
    /// the id of the dry run
    plan: &'a str = mandatory(JobId);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: GRANT,
        group: "jobs",
        summary: "Approve another user's plan",
        description: "`tiebeam approve ID` shows the plan, and then runs this job. You must be in \
            the group that the setting approvals.group names. Outside exaadm and auditor, one of \
            your permits must allow the whole call. An API token cannot approve. \
            The plan's user can then apply it once. Returns `{plan, user, \
            approved_by, expires}`.",
        params: Args::PARAMS,
        users: &[],
        groups: &[],
        everyone: true,
        examples: &[r#"{"plan": "11.71"}"#],
        state_check: |state, caller, params| {
            find_plan(state, caller.user, Args::read(params).plan).map(drop)
        },
        since_level: feature_level::LIFECYCLE,
        ..Declaration::MODIFY
    },
    run: |run| Box::pin(async move { approval_grant(&run) }),
};

/// Only [`find_record`] can tell whether an approver's permits cover a request.
pub(super) fn find_plan<'a>(
    state: &'a State,
    user: &str,
    id: &str,
) -> Result<&'a SavedDryRunPlan, RpcError> {
    let is_visible = |plan: &&SavedDryRunPlan| {
        Visibility::new(state, user, 0).can_see_job(&plan.user, id, || None)
    };
    let may_be_visible = |plan: &&SavedDryRunPlan| {
        let group = approvals::group(&state.config);
        is_visible(plan) || plan.id.is_some() && state.is_in_any_group(user, group.as_slice())
    };
    let plan = state.saved_plan(id).filter(may_be_visible).ok_or_else(|| unknown_plan(id))?;
    match state.is_plan_open(plan) {
        true => Ok(plan),
        false if *plan.user == *user => {
            Err(unknown_plan(id).hint(format!("see `tiebeam show {id}`")))
        }
        false => Err(unknown_plan(id).hint(format!("it {}", plan_state::describe(state, id).1))),
    }
}

/// State knows a plan only by its number, and not by its whole id or by its user's account.
pub(super) fn find_record(run: &Run, id: &str) -> Result<Arc<JobRecord>, RpcError> {
    let viewer = (&run.caller_job_visibility(), run.caller_and_time());
    plan_sight::find(&run.state(), run.history(), viewer, id).ok_or_else(|| unknown_plan(id))
}

/// Why the caller may not be the second person.
fn objection(run: &Run, plan: &JobRecord) -> Option<String> {
    let state = run.state();
    let caller = run.caller();
    let Some(group) = approvals::group(&state.config) else {
        return Some("no job needs an approval: the setting approvals.group is empty".to_owned());
    };
    let now = run.caller_and_time().now;
    let mut tokens =
        state.api_tokens.values().filter(|it| *it.user == *plan.user && it.is_valid(now));
    Some(if *plan.user == *caller {
        format!("this is your own plan; ask another member of {group}")
    } else if !state.is_in_any_group(caller, &[group]) {
        format!("only members of the group {group} approve")
    } else if state.service_team(&plan.user).is_some() {
        "nobody can approve for a service user, because any owner of its team can act as it".into()
    } else if saved_plan_records::is_firmware_plan(plan) {
        format!("this is a firmware plan; approve the plan of `firmware_update plan: {}`", plan.job)
    } else if run.has_api_token {
        "an API token cannot approve, also not by a schedule".to_owned()
    } else if let Some(token) = tokens.find(|token| token.issuer == caller) {
        format!(
            "you have issued the token {}/{}, so you could act as both; ask another approver",
            token.user, token.name
        )
    } else if plan.request.headers.get(TOKEN_ISSUER).is_some_and(|issuer| issuer == caller) {
        "you have issued the token that made this plan, so you could act as both; ask another \
         approver"
            .to_owned()
    } else if plan.request.headers.get(ACTOR).is_some_and(|it| it.eq_ignore_ascii_case(caller)) {
        "you have started the pipeline that made this plan; ask another approver".to_owned()
    } else if api_tokens::is_behind(&plan.request) && state.may_issue_permits(caller) {
        "an API token has made this plan, and an administrator can reveal stored tokens; ask an \
         approver who is no administrator"
            .to_owned()
    } else {
        return None;
    })
}

fn approval_grant(run: &Run) -> Result<Value, JobError> {
    let state = run.state();
    let id = Args::read(run.params()).plan;
    run.depend_on(&path(&["users", run.caller()]));
    run.depend_on(&path(&["settings", approvals::SECTION]));
    let plan = find_plan(&state, run.caller(), id)?;
    if let Some(why) = objection(run, &*find_record(run, id)?) {
        return Err(JobError::Declined(why));
    }
    run.add_state_write(PlannedStateWrite::Approve { plan: id.into(), by: run.caller().into() });
    let approver = plan.approved_by.as_deref().unwrap_or(run.caller());
    Ok(json!({"plan": id, "user": plan.user, "approved_by": approver, "expires": plan.until}))
}
