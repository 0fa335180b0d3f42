//! Lets jobs replace keys.

use super::DaemonJobEnvironment;
use crate::background::certificates::{ca_keys, key_report};
use crate::local::keys::ca_files;
use crate::local::wall_clock::wall_now;
use crate::local::{ca, cert_parsing};
use crate::pipeline::node_command_dispatch::log_internal_error;
use crate::pipeline::propose_job_entries::propose_job_entry;
use async_trait::async_trait;
use tiebeam_core::ConfigPath;
use tiebeam_core::ca_rotation::{self, Proposal, Stage};
use tiebeam_core::config::tree::sealed_ciphertext;
use tiebeam_core::raft_proposal::Body;
use tiebeam_jobs::JobError;
use tiebeam_jobs::framework::rotation::{KeyReport, Rotation};
use tiebeamd_store::crash_point::crash_point;

#[async_trait]
impl Rotation for DaemonJobEnvironment {
    fn old_secrets(&self) -> (u32, Vec<ConfigPath>) {
        let keys = &self.engine.keys.cluster;
        let number = keys.newest_key_number();
        let paths =
            self.engine.applied.state().config.leaves_where(&|value| {
                sealed_ciphertext(value).is_some_and(|it| self.has_old_key(it))
            });
        (number, paths)
    }

    fn has_old_key(&self, ciphertext: &str) -> bool {
        !self.engine.keys.cluster.is_sealed_with_newest_key(ciphertext)
    }

    async fn propose(&self, step: Body) -> Result<(), JobError> {
        propose_job_entry(&self.engine, self.require_side_effects_allowed()?.sequence, step)
            .await?;
        crash_point("ca.proposed");
        Ok(())
    }

    async fn make_ca(&self) -> Result<String, JobError> {
        let engine = &self.engine;
        let failed = |error: ca::CaError| log_internal_error("make a CA", &error);
        let state = engine.applied.state();
        let current = ca_files::signer(&engine.data, &state.ca).map_err(failed)?;
        let (next, key) = ca_files::generate(&state.cluster.id, wall_now()).map_err(failed)?;
        let body = Body::Ca(Box::new(Proposal::Candidate { current, next: next.clone() }));
        // The key is stored only once State names it, so a deposed master overwrites no other key.
        let is_open = |it: &ca_rotation::Rotation| {
            it.stage == Stage::Single && it.next.as_ref() != Some(&next)
        };
        while is_open(&engine.applied.state().ca) {
            self.propose(body.clone()).await?;
        }
        match ca_keys::store(engine, &key).map_err(failed)? {
            true => Ok(next.fingerprint),
            false => {
                Err(JobError::failed("the new CA's key was not stored: see `tiebeam cert info`"))
            }
        }
    }

    fn ca_bundle(&self) -> Option<String> {
        let file = || ca::read_certificate(&self.engine.data, ca::CA_CERTIFICATE).ok();
        self.engine.applied.state().ca.bundle().or_else(file)
    }

    fn has_issued(&self, subject: &str, pem: &str) -> bool {
        cert_parsing::summaries_from_pem(pem).iter().flatten().any(|it| it.issuer == subject)
    }

    async fn report_of(&self, node: u32) -> Option<KeyReport> {
        key_report::request(&self.engine, node).await
    }
}
