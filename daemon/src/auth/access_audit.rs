//! Audits access events outside [`Authenticator::login`]: denied calls, reads of secrets and of job
//! records, console codes and failed joins.

use super::login_throttle::LoginThrottleSubnet;
use super::{AccessAuditEventKind, Authenticator};

impl Authenticator {
    /// Audits a denied call. `object` is the method, job or path.
    pub fn audit_denial(&self, user: &str, source: &str, object: &str) {
        self.record_audit_event(AccessAuditEventKind::Denied, user, source, Some(object));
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
    pub fn audit_job_record_read(&self, user: &str, source: &str, job: &str) {
        self.record_audit_event(AccessAuditEventKind::AuditorRead, user, source, Some(job));
    }

    /// Audits that secrets at this path are about to be returned in clear.
    pub async fn audit_secret_read(&self, user: &str, source: &str, path: &str) {
        self.record_audit_event(AccessAuditEventKind::SecretRead, user, source, Some(path));
        self.wait_for_audit_sync().await;
    }
}
