//! Audits access events outside [`Authenticator::login`]: denied calls, reads of secrets and of job
//! records, console codes and failed joins.

use super::login_throttle::LoginThrottleSubnet;
use super::{
    AccessAuditEventKind, AccessDetails, Authenticator, audit_event_aggregation, wall_time,
};
use tiebeamd_front::service_trait::{AuthMethod, RpcCallContext};

impl AccessDetails<'_> {
    pub fn of(via: &AuthMethod) -> AccessDetails<'_> {
        AccessDetails { token: via.token_name(), ..AccessDetails::default() }
    }

    pub fn of_call(call: &RpcCallContext) -> AccessDetails<'_> {
        call.caller.as_ref().map(|caller| AccessDetails::of(&caller.via)).unwrap_or_default()
    }
}

impl Authenticator {
    pub(super) fn record_audit_event(
        &self,
        kind: AccessAuditEventKind,
        user: &str,
        source: &str,
        object: Option<&str>,
    ) {
        self.record_access(kind, user, source, object, AccessDetails::default());
    }

    pub(super) fn record_access(
        &self,
        kind: AccessAuditEventKind,
        user: &str,
        source: &str,
        object: Option<&str>,
        details: AccessDetails<'_>,
    ) {
        let is_stored = self.users.feature_level() >= tiebeam_core::feature_level::SITE_SAFETY;
        let details = if is_stored { details } else { AccessDetails::default() };
        // An older node would drop the reason, and so archive another record.
        let has_reasons = self.users.feature_level() >= tiebeam_core::feature_level::WORKLOADS;
        let details = AccessDetails { reason: details.reason.filter(|_| has_reasons), ..details };
        let collection =
            if kind == AccessAuditEventKind::Login { &self.logins } else { &self.failures };
        let after = self.users.immediate_audit_log_index();
        let is_user = self.users.account_by_name(user).is_some();
        let at = (self.now_ms(), wall_time());
        let context =
            audit_event_aggregation::AuditEventAggregationOptions { details, after, is_user };
        let first = collection.lock().add_event(kind, user, source, object, at, context);
        self.spool_audit_records(first.into_iter().collect());
    }

    /// Audits a denied call. `object` is the method, job or path.
    pub fn audit_denial(&self, user: &str, source: &str, object: &str, details: AccessDetails<'_>) {
        self.record_access(AccessAuditEventKind::Denied, user, source, Some(object), details);
    }

    /// Audits a failed login that did not go through [`Authenticator::login`]. The caller presented
    /// a wrong one-time secret, which a new user needs to set a first password.
    pub fn audit_failed_login(&self, user: &str, source: &str) {
        self.record_audit_event(AccessAuditEventKind::LoginFailed, user, source, None);
    }

    /// Audits a login with a one-time code for the web console. `user` is `None` if the code was
    /// wrong.
    pub async fn audit_console_code_login(&self, user: Option<&str>, source: &str) {
        let kind = if user.is_some() {
            AccessAuditEventKind::Login
        } else {
            AccessAuditEventKind::LoginFailed
        };
        self.record_audit_event(kind, user.unwrap_or_default(), source, Some("code"));
        self.wait_for_audit_sync().await;
    }

    /// Audits a join attempt with a wrong token, and delays it like a wrong password.
    pub async fn audit_and_delay_failed_join(&self, source: &str) {
        self.record_audit_event(AccessAuditEventKind::LoginFailed, "", source, Some("join"));
        let delay = self.throttle.lock().record_failure(
            "",
            &LoginThrottleSubnet::from_source(source),
            self.now_ms(),
        );
        tokio::time::sleep(delay).await;
    }

    /// Audits an auditor's read of the record of another user's job.
    pub fn audit_job_record_read(
        &self,
        user: &str,
        source: &str,
        job: &str,
        details: AccessDetails<'_>,
    ) {
        self.record_access(AccessAuditEventKind::AuditorRead, user, source, Some(job), details);
    }

    /// As [`Self::audit_secret_read`], for a read that its caller audits only once a day. It gets a
    /// record of its own, however many sources there are.
    pub async fn audit_daily_secret_read(
        &self,
        user: &str,
        source: &str,
        path: &str,
        details: AccessDetails<'_>,
    ) {
        let after = self.users.immediate_audit_log_index();
        let options =
            audit_event_aggregation::AuditEventAggregationOptions { details, after, is_user: true };
        let (kind, at) = (AccessAuditEventKind::SecretRead, (self.now_ms(), wall_time()));
        let mut own = audit_event_aggregation::AuditBuffer::default();
        match own.add_event(kind, user, source, Some(path), at, options) {
            Some(record) => self.spool_audit_records(vec![record]),
            None => self.record_access(kind, user, source, Some(path), details),
        }
        self.wait_for_audit_sync().await;
    }

    /// Audits that secrets at this path are about to be returned in clear.
    pub async fn audit_secret_read(
        &self,
        user: &str,
        source: &str,
        path: &str,
        details: AccessDetails<'_>,
    ) {
        self.record_access(AccessAuditEventKind::SecretRead, user, source, Some(path), details);
        self.wait_for_audit_sync().await;
    }
}
