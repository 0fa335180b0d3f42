//! Finds the job that has reverted a change. State forgets a change once it no longer waits.

use crate::Run;
use std::sync::Arc;
use tiebeam_core::ConfigPath;
use tiebeam_proto::record::JobRecord;

/// A server's failure reverts a change soon after it. A later revert is found only while it is the
/// last change of the path.
const REVISIONS_MAX: usize = 2000;

/// Looks at the revisions of the newest State, from `from` on.
pub(crate) fn find_revert(run: &Run, change: &JobRecord, from: u64) -> Option<Arc<JobRecord>> {
    let state = run.environment().latest_state();
    change.result.result_plan.as_ref()?.get("confirm_by")?;
    let last = state.config.revision_at(&ConfigPath::from_unchecked(&change.change.first()?.path));
    if state.unconfirmed_change(&change.job).is_some() || last == change.result.result_revision {
        return None;
    }
    let revisions = last.into_iter().chain((from..=state.revision).take(REVISIONS_MAX));
    revisions.filter_map(|it| run.history().record_of_revision(it).ok()?).find(|record| {
        &*record.name == "config_revert"
            && record.parameters.get("job_id").is_some_and(|id| id == &*change.job)
    })
}
