//! Who may see, confirm and revert a change that waits for its confirmation.

use super::config_undo::changed_leaves;
use crate::Run;
use crate::shared::changed_paths::value_leaves;
use crate::shared::config_path_permits::permitted_paths;
use crate::shared::undone_marks::undoable_changes;
use tiebeam_core::ConfigPath;
use tiebeam_core::config::sections::DEFINITIONS;
use tiebeam_core::unconfirmed_changes::UnconfirmedChange;
use tiebeam_proto::path::covers;
use tiebeam_proto::record::JobRecord;

/// An author who has left the team must not change its values. A change of users stays with its
/// author, because it may have taken that right away.
fn keeps_rights(run: &Run, record: &JobRecord) -> bool {
    let (state, caller) = (run.state(), run.caller_and_time());
    let may_write = |at: &ConfigPath| {
        let mut permits = state.valid_user_permits(caller.user, caller.now).map(|it| it.1);
        permits.any(|it| it.covers_path(at.as_str()) && it.changes_values())
    };
    let has_plugin_job = || {
        let job = crate::find_available_job(&state, &record.name).map(|it| &it.declaration);
        job.filter(|it| it.plugin.is_some()).is_some_and(|job| {
            let needs = crate::rights_with_permit_scope(&state, caller, job, &record.parameters);
            state.authorize(caller.user, &needs).is_ok()
        })
    };
    let leaves = value_leaves(&record.change);
    let is_on_users =
        record.change.iter().any(|it| covers("users", &it.path) || covers("groups", &it.path));
    match &record.team {
        None if is_on_users => true,
        Some(team) if leaves.is_empty() => run.caller_job_visibility().is_member_of(Some(team)),
        _ => leaves.iter().all(may_write) || has_plugin_job(),
    }
}

pub(crate) fn may_confirm(run: &Run, change: &UnconfirmedChange) -> bool {
    let viewer = run.caller_job_visibility();
    run.state().can_cancel_any_job(run.caller())
        || match run.history().job_record(&change.job) {
            Some(record) if viewer.manages(record.team.as_ref()) => true,
            record => {
                viewer.owns_job(&change.user, &change.job)
                    && record.is_none_or(|it| keeps_rights(run, &it))
            }
        }
}

fn has_permit_for_all(run: &Run, job: &str, record: &JobRecord) -> bool {
    let leaves = changed_leaves(&undoable_changes(record));
    let own = permitted_paths(run, job).unwrap_or_default();
    !leaves.is_empty() && leaves.iter().all(|at| at.is_within(&own))
}

pub(crate) fn may_revert(run: &Run, change: &UnconfirmedChange) -> bool {
    may_confirm(run, change)
        || run.history().job_record(&change.job).is_some_and(|record| {
            // A definition's list of entries may name those of other teams.
            let has_list = record.change.iter().any(|it| covers(DEFINITIONS, &it.path));
            has_permit_for_all(run, "config_undo", &record)
                && (!has_list || run.caller_job_visibility().can_see(&record))
                && (!change.old_values_contain_secrets()
                    || has_permit_for_all(run, "config_set", &record))
        })
}

/// Whether the caller may know of a change, because they see its job or could undo it.
pub(crate) fn may_see(run: &Run, record: &JobRecord) -> bool {
    run.caller_job_visibility().can_see(record) || has_permit_for_all(run, "config_undo", record)
}
