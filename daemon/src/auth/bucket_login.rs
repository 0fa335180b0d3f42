//! Logins by the passwords of a file bucket.

use super::login_throttle::LoginThrottleSubnet;
use super::{Authenticator, LoginAccount, LoginDenied, LoginThrottleSlotGuard, new_login};
use std::time::Instant;
use tiebeamd_front::service_trait::{AuthMethod, AuthenticatedCaller};

impl Authenticator {
    /// Throttles and audits a login to a file bucket. The caller has already checked the password,
    /// and passes the result as `is_right`. Run this in its own task, so that a client cannot skip
    /// the failure delay by disconnecting.
    ///
    /// # Errors
    /// The password is wrong, or the source has too many failed logins in progress.
    pub async fn throttle_and_audit_bucket_login(
        &self,
        (user, password_key): (&str, &str),
        credential_revision: u64,
        is_right: bool,
        source: &str,
    ) -> Result<AuthenticatedCaller, LoginDenied> {
        let network = LoginThrottleSubnet::from_source(source);
        // Hold the throttle's slot until the delay for a wrong password has passed. Passwords of
        // file buckets are checked without a slow hash, so the limited number of slots is the only
        // bound on the rate of guesses.
        let login = format!("{user} {password_key}");
        let slot = LoginThrottleSlotGuard::begin(&self.bucket_throttle, &login, &network).await;
        let _slot = slot.ok_or(LoginDenied::Busy)?;
        if !is_right {
            return Err(self
                .audit_and_delay_rejection(user, &network, source, Instant::now())
                .await);
        }
        let name = user.to_owned();
        let account = LoginAccount {
            name,
            enabled: true,
            credential_revision,
            hash: None,
            userid: None,
            needs_code: false,
        };
        self.audit_login_deduplicated(&account, &AuthMethod::Basic, source);
        Ok(new_login(account, AuthMethod::Basic).caller)
    }
}
