//! `approval_request`, `approval_list` and `approval_reject`. None needs an approval, because none
//! lets a plan be applied.

use super::approval_grant::{find_plan, find_record};
use crate::framework::params::params;
use crate::shared::approvals::{self, REJECT, REQUEST};
use crate::shared::plan_state;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::config::path::path;
use tiebeam_core::feature_level;
use tiebeam_core::job::declaration::Declaration;
use tiebeam_core::raft_proposal::PlannedStateWrite;
use tiebeam_core::saved_plans::{PlanMark, REQUEST_LIFETIME_US, Rejection, SavedDryRunPlan};
use tiebeam_devices::check::sanitize_line;
use tiebeam_proto::time::Time;

const SECOND_US: u64 = 1_000_000;
const TTL_S_MAX: i64 = (REQUEST_LIFETIME_US / SECOND_US).cast_signed();
/// Each row reads a record.
const ROWS_MAX: usize = 500;

params! { struct RequestArgs<'a> {
    /// the id of your dry run
    plan: &'a str = mandatory(JobId);
    /// let the plan last this many seconds from its dry run (default: 24 hours)
    ttl_s: Option<u64> = optional(Int).with_range(1, TTL_S_MAX);
}}

params! { struct RejectArgs<'a> {
    /// the id of the dry run
    plan: &'a str = mandatory(JobId);
}}

const ON_PLAN: Declaration = Declaration {
    group: "jobs",
    users: &[],
    groups: &[],
    everyone: true,
    examples: &[r#"{"plan": "11.71"}"#],
    state_check: |state, caller, params| {
        find_plan(state, caller.user, RejectArgs::read(params).plan).map(drop)
    },
    since_level: feature_level::APPROVAL_REQUESTS,
    ..Declaration::MODIFY
};

pub(crate) static REQUEST_JOB: Job = Job {
    declaration: Declaration {
        name: REQUEST,
        summary: "Ask for an approval of your plan",
        description: "`tiebeam plan` runs this job. Feeds send the request with a link to the \
            plan, and approval_list shows it. `ttl_s` only lengthens a plan's life, and only \
            before its approval. Returns `{plan, approvers, expires}`.",
        params: RequestArgs::PARAMS,
        ..ON_PLAN
    },
    run: |run| Box::pin(async move { approval_request(&run) }),
};

pub(crate) static REJECT_JOB: Job = Job {
    declaration: Declaration {
        name: REJECT,
        summary: "Reject a plan, or withdraw your own",
        description: "An approver or the plan's user ends it, also after its approval. The plan \
            keeps your name and this call's reason. Returns `{plan, user, rejected_by}`.",
        params: RejectArgs::PARAMS,
        ..ON_PLAN
    },
    run: |run| Box::pin(async move { approval_reject(&run) }),
};

pub(crate) static LIST: Job = Job {
    declaration: Declaration {
        name: "approval_list",
        group: "jobs",
        summary: "List the open requests for an approval",
        description: "Returns `[{plan, user, name, reason, state, approved_by, expires, stale}]`, \
            oldest first. `state` is waiting or approved. `stale` is a path that has changed since \
            the plan was made, or null. You see your own plans, and those that you may decide on.",
        users: &[],
        groups: &[],
        everyone: true,
        since_level: feature_level::APPROVAL_REQUESTS,
        ..Declaration::READ
    },
    run: |run| Box::pin(async move { Ok(approval_list(&run)) }),
};

fn approval_request(run: &Run) -> Result<Value, JobError> {
    let state = run.state();
    let RequestArgs { plan: id, ttl_s } = RequestArgs::read(run.params());
    let plan = find_plan(&state, run.caller(), id)?;
    let record = find_record(run, id)?;
    let decline = |why: &str| Err(JobError::Declined(why.to_owned()));
    let Some(group) = approvals::group(&state.config) else {
        return decline("no job needs an approval: the setting approvals.group is empty");
    };
    if !run.caller_job_visibility().owns_job(&plan.user, id) {
        return decline("only the plan's own user can ask for its approval");
    }
    if state.service_team(&plan.user).is_some() {
        return decline("nobody can approve for a service user");
    }
    if plan.approved_by.is_some() {
        return decline("the plan is approved already; for a longer life, plan again");
    }
    let now = run.clock().now();
    let age_us = (now.0 - record.stages.finished.unwrap_or(now).0).max(0).cast_unsigned();
    let lasts_us = (ttl_s.unwrap_or(0) * SECOND_US).saturating_sub(age_us);
    run.add_state_write(PlannedStateWrite::MarkPlan {
        plan: id.into(),
        mark: PlanMark::Request { lasts_us },
    });
    let expires = plan.until.map(|until| until.max(Time(now.0 + lasts_us.cast_signed())));
    Ok(json!({"plan": id, "approvers": group, "expires": expires}))
}

fn approval_reject(run: &Run) -> Result<Value, JobError> {
    let state = run.state();
    let id = RejectArgs::read(run.params()).plan;
    let by = run.caller();
    run.depend_on(&path(&["users", by]));
    let plan = find_plan(&state, by, id)?;
    find_record(run, id)?;
    let is_approver =
        approvals::group(&state.config).is_some_and(|it| state.is_in_any_group(by, &[it]));
    if !is_approver && !run.caller_job_visibility().owns_job(&plan.user, id) {
        return Err(JobError::Declined(
            "only an approver or the plan's user can end it".to_owned(),
        ));
    }
    let rejection =
        Rejection { by: by.to_owned(), reason: run.reason.as_deref().map(sanitize_line) };
    run.add_state_write(PlannedStateWrite::MarkPlan {
        plan: id.into(),
        mark: PlanMark::Rejection(rejection),
    });
    Ok(json!({"plan": id, "user": plan.user, "rejected_by": by}))
}

fn approval_list(run: &Run) -> Value {
    let state = run.state();
    let row = |plan: &SavedDryRunPlan| {
        let id = plan.id.as_deref().filter(|id| find_plan(&state, run.caller(), id).is_ok())?;
        let record = find_record(run, id).ok()?;
        Some(json!({
            "plan": id, "user": plan.user, "name": record.name, "reason": record.reason,
            "state": plan_state::describe(&state, id).0, "approved_by": plan.approved_by,
            "expires": plan.until, "stale": plan_state::stale_path(&state, &record),
        }))
    };
    let mut rows = state.plans.values().filter_map(row);
    let shown = rows.by_ref().take(ROWS_MAX).collect();
    if rows.next().is_some() {
        run.warn(format!("only the oldest {ROWS_MAX} requests are shown"));
    }
    shown
}
