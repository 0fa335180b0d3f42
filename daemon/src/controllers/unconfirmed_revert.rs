//! Reverts a change whose time for a confirmation is over.

use super::root_job_runner::AutomaticRootJobRequest;
use serde_json::json;
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_core::credential_expiry::ClusterAndWallTime;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct OverdueChange {
    job: Arc<str>,
}

pub(super) fn overdue_changes(
    state: &State,
    now: ClusterAndWallTime,
) -> impl Iterator<Item = OverdueChange> {
    let overdue = state.unconfirmed.values().filter(move |change| change.remaining_us(now) == 0);
    overdue.map(|change| OverdueChange { job: change.job.clone() })
}

impl OverdueChange {
    pub fn to_revert_job(&self) -> AutomaticRootJobRequest {
        AutomaticRootJobRequest {
            name: "config_revert",
            params: json!({"job_id": self.job}),
            reason: format!("job {} was not confirmed in time", self.job),
            problem: Some(("revert", self.job.to_string())),
        }
    }
}
