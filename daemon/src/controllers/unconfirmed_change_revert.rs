//! Reverts a configuration change that was not confirmed before its deadline, or whose template
//! rollout has failed.

use super::controller_job_runner::ControllerJobRequest;
use serde_json::json;
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_core::credential_expiry::ClusterAndWallTime;
use tiebeam_jobs::environment_traits::TaskKind;
use tiebeam_jobs::templates::due_rollouts::AutoRolloutTemplateCache;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct UnconfirmedChangeDueForRevert {
    job: Arc<str>,
    failed_rollout: Option<Arc<str>>,
}

pub(super) fn changes_to_revert(
    state: &State,
    now: ClusterAndWallTime,
    templates: &AutoRolloutTemplateCache,
) -> impl Iterator<Item = UnconfirmedChangeDueForRevert> {
    state.unconfirmed.values().filter_map(move |change| {
        let failed_rollout = templates.failed_rollout_for_change(state, change);
        let is_due = failed_rollout.is_some() || change.remaining_us(now) == 0;
        is_due.then(|| UnconfirmedChangeDueForRevert { job: change.job.clone(), failed_rollout })
    })
}

impl UnconfirmedChangeDueForRevert {
    pub fn to_revert_job(&self) -> ControllerJobRequest {
        ControllerJobRequest {
            name: "config_revert",
            params: json!({"job_id": self.job}),
            reason: match &self.failed_rollout {
                Some(rollout) => format!("the rollout {rollout} of job {} has failed", self.job),
                None => format!("job {} was not confirmed in time", self.job),
            },
            problem: Some((TaskKind::Revert, self.job.to_string())),
        }
    }
}
