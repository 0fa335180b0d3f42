//! Who sees another user's request for an approval, and so can decide on it.

use super::saved_plan_records::FIRMWARE_UPDATE;
use super::{approvals, changed_paths, owners};
use crate::framework::environment::History;
use serde::Deserialize;
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_core::access::teams::OWNER;
use tiebeam_core::access::user_name_reuse::Visibility;
use tiebeam_core::job::declaration::Caller;
use tiebeam_proto::record::{Change, JobRecord};
use tiebeam_proto::{ErrorCode, RpcError};

/// Whether the caller is an approver with one permit that would allow this whole call. The diff
/// alone is not enough, because the parameters may show other teams' values. Nor are the
/// parameters, because a record hides those that have a secret.
pub fn is_within_permit(
    state: &State,
    history: &dyn History,
    caller: Caller<'_>,
    record: &JobRecord,
) -> bool {
    let is_approver =
        approvals::group(&state.config).is_some_and(|it| state.is_in_any_group(caller.user, &[it]));
    let is_requested =
        state.saved_plan(&record.job).is_some_and(|it| it.id.as_deref() == Some(&record.job));
    let plan = record.result.result_plan.as_ref().filter(|_| is_approver && is_requested);
    let Some((plan, job)) = plan.zip(crate::find_available_job(state, &record.name)) else {
        return false;
    };
    let (job, params) = (&job.declaration, &*record.parameters);
    let covering = match job.name {
        FIRMWARE_UPDATE => crate::permits_for_whole_update(state, history, caller, params),
        _ => crate::rights_with_permit_scope(state, caller, job, params).scope.map(|it| it.permits),
    };
    let changes = Vec::<Change>::deserialize(&plan["diff"]).unwrap_or_default();
    let paths = changed_paths::judged(&changes);
    state.valid_user_permits(caller.user, caller.now).any(|(id, permit)| {
        // An undo may bring back a person whose name looks like that of a service user.
        let team = permit.group().filter(|_| permit.allows(OWNER) && job.name != "config_undo");
        let is_own = |at| team.is_some_and(|team| owners::is_entry_of(state, team, at));
        covering.as_ref().is_some_and(|all| all.contains(id))
            && (permit.paths.is_empty()
                || paths.iter().all(|at| permit.covers_path(at.as_str()) || is_own(at)))
    })
}

/// The plan with this id, if it is the viewer's own or the viewer may decide on it.
pub fn find(
    state: &State,
    history: &dyn History,
    (viewer, caller): (&Visibility, Caller<'_>),
    id: &str,
) -> Option<Arc<JobRecord>> {
    let record = history.job_record(id).filter(|record| *record.job == *id)?;
    let is_seen = viewer.can_see_job(&record.user, id, || None)
        || is_within_permit(state, history, caller, &record);
    is_seen.then_some(record)
}

/// It is the same for a plan that does not exist and for one that is hidden.
pub fn unknown_plan(id: &str) -> RpcError {
    let text = format!("there is no open plan {id} that you may decide on");
    RpcError::new(ErrorCode::UnknownJobId, text).field("plan").hint(
        "a plan ends when it expires or is applied; an approver needs a permit for its whole call, \
         or is in exaadm or auditor",
    )
}
