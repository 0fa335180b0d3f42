//! The parameters and the deadline that all checks of one probe request share.

use crate::result_cache::ProbeCacheAgeLimit;
use std::collections::BTreeMap;
use std::time::Duration;
use tiebeam_devices::check::{Failure, FailureKind};
use tiebeam_devices::probe_protocol::{DevicePollRequest, SiteProgramExecPermission};
use tokio::time::timeout_at;

pub struct DevicePollContext {
    /// The probe request, without its target devices.
    pub survey: DevicePollRequest,
    /// For each site program, this node's permission to execute it, or the reason for the denial.
    pub grants: BTreeMap<String, Result<SiteProgramExecPermission, String>>,
    pub fresh: ProbeCacheAgeLimit,
}

/// The failure reported for a check that did not finish before the probe request's deadline.
pub fn deadline_failure() -> Failure {
    FailureKind::Late.into_failure("no time; ask for fewer devices, or raise timeout_s")
}

impl DevicePollContext {
    /// Runs `work`, and fails if the probe request's deadline passes first.
    pub async fn with_deadline<T>(
        &self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let deadline = self.fresh.began + Duration::from_secs(self.survey.timeout_s);
        timeout_at(deadline, work).await.unwrap_or_else(|_| Err(deadline_failure()))
    }

    /// The configuration revision in which the credential was set.
    pub fn credential_revision(&self, credential: &str) -> Option<u64> {
        self.survey.logins.get(credential).map(|login| login.revision)
    }
}
