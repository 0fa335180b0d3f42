//! The request and the deadline that the checks of one survey share.

use crate::cache::Freshness;
use std::collections::BTreeMap;
use std::time::Duration;
use tiebeam_devices::check_result::{CheckFailure, CheckFailureKind};
use tiebeam_devices::probe_protocol::{DeviceSurvey, ExecGrant};
use tokio::time::timeout_at;

pub struct SurveyContext {
    /// The survey without its targets.
    pub survey: DeviceSurvey,
    /// The node's permission for each program.
    pub grants: BTreeMap<String, Result<ExecGrant, String>>,
    pub fresh: Freshness,
}

/// The cell of a check that the survey did not reach.
pub fn deadline_failure() -> CheckFailure {
    CheckFailureKind::Late.with_reason("no time; ask for fewer devices, or raise timeout_s")
}

impl SurveyContext {
    /// Does work unless the survey's time ends first.
    pub async fn with_deadline<T>(
        &self,
        work: impl Future<Output = Result<T, CheckFailure>>,
    ) -> Result<T, CheckFailure> {
        let deadline = self.fresh.began + Duration::from_secs(self.survey.timeout_s);
        timeout_at(deadline, work).await.unwrap_or_else(|_| Err(deadline_failure()))
    }

    /// The revision that set a credential.
    pub fn credential_revision(&self, credential: &str) -> Option<u64> {
        self.survey.logins.get(credential).map(|login| login.revision)
    }
}
