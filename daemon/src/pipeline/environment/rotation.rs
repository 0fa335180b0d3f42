//! Lets jobs replace keys.

use super::DaemonJobEnvironment;
use crate::background::certificates::key_report;
use crate::pipeline::propose_job_entries::propose_job_entry;
use async_trait::async_trait;
use tiebeam_core::ConfigPath;
use tiebeam_core::config::tree::sealed_ciphertext;
use tiebeam_core::raft_proposal::Body;
use tiebeam_jobs::JobError;
use tiebeam_jobs::framework::rotation::{KeyReport, Rotation};

#[async_trait]
impl Rotation for DaemonJobEnvironment {
    fn old_secrets(&self) -> (u32, Vec<ConfigPath>) {
        let keys = &self.engine.keys.cluster;
        let number = keys.newest_key_number();
        let paths = self.engine.applied.state().config.leaves_where(&|value| {
            sealed_ciphertext(value).is_some_and(|it| !keys.is_sealed_with_newest_key(it))
        });
        (number, paths)
    }

    async fn propose(&self, step: Body) -> Result<(), JobError> {
        propose_job_entry(&self.engine, self.require_side_effects_allowed()?.sequence, step).await
    }

    async fn report_of(&self, node: u32) -> Option<KeyReport> {
        key_report::request(&self.engine, node).await
    }
}
