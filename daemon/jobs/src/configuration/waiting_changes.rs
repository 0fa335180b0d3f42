//! Who may see, confirm and revert a change that waits for its confirmation.

use super::config_undo::changed_leaves;
use crate::Run;
use crate::shared::config_path_permits::permitted_paths;
use crate::shared::undone_marks::undoable_changes;
use tiebeam_core::config::sections::DEFINITIONS;
use tiebeam_core::unconfirmed_changes::UnconfirmedChange;
use tiebeam_proto::path::covers;
use tiebeam_proto::record::JobRecord;

pub(crate) fn may_confirm(run: &Run, change: &UnconfirmedChange) -> bool {
    let viewer = run.caller_job_visibility();
    run.state().can_cancel_any_job(run.caller())
        || viewer.owns_job(&change.user, &change.job)
        || run.history().job_record(&change.job).is_some_and(|it| viewer.manages(it.team.as_ref()))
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
