//! Reverts a change whose time for a confirmation is over, or whose rollout has failed.

use super::root_job_runner::AutomaticRootJobRequest;
use serde_json::json;
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_core::credential_expiry::ClusterAndWallTime;
use tiebeam_jobs::templates::due_rollouts::AutomaticTemplates;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct OverdueChange {
    job: Arc<str>,
    failed_rollout: Option<Arc<str>>,
}

pub(super) fn overdue_changes(
    state: &State,
    now: ClusterAndWallTime,
    templates: &AutomaticTemplates,
) -> impl Iterator<Item = OverdueChange> {
    state.unconfirmed.values().filter_map(move |change| {
        let failed_rollout = templates.failed_rollout_of(state, change);
        let is_due = failed_rollout.is_some() || change.remaining_us(now) == 0;
        is_due.then(|| OverdueChange { job: change.job.clone(), failed_rollout })
    })
}

impl OverdueChange {
    pub fn to_revert_job(&self) -> AutomaticRootJobRequest {
        AutomaticRootJobRequest {
            name: "config_revert",
            params: json!({"job_id": self.job}),
            reason: match &self.failed_rollout {
                Some(rollout) => format!("the rollout {rollout} of job {} has failed", self.job),
                None => format!("job {} was not confirmed in time", self.job),
            },
            problem: Some(("revert", self.job.to_string())),
        }
    }
}
