//! Decides on the signed token of a pod or pipeline, and records the result.

use super::login_throttle::LoginThrottleSubnet;
use super::{
    AccessAuditEventKind, AccessDetails, AuthenticatedLogin, Authenticator, id_token, new_login,
};
use std::sync::Arc;
use std::time::Instant;
use tiebeam_core::State;
use tiebeam_core::access::workloads::expiry;
use tiebeamd_front::service_trait::{AuthMethod, Workload};

impl Authenticator {
    /// # Errors
    /// The claim that does not fit.
    pub async fn admit_workload(
        &self,
        state: &State,
        workload: &Arc<Workload>,
        source: &str,
    ) -> Result<AuthenticatedLogin, String> {
        let (Workload { issuer, claims, .. }, now) = (&**workload, self.users.now());
        id_token::subject(claims).ok_or("`sub` is missing, or is no line of 255 bytes at most")?;
        let (user, end) = (state.audience_user(claims)?, expiry(claims, now.wall)?);
        state.check_trust(user, issuer, claims)?;
        let account = self.users.account_by_name(user).ok_or("the user is deleted")?;
        let (via, before) =
            (AuthMethod::Workload(workload.clone()), self.observations.next_row_number());
        self.audit_login_deduplicated(&account, &via, source);
        self.wait_for_audit_rows_since(before).await;
        let mut login = new_login(account, via);
        login.caller.expires_us = Some(now.clock_us.saturating_add(end.0.abs_diff(now.wall.0)));
        Ok(login)
    }

    /// Without a good signature, nothing that the token says enters the record.
    pub async fn reject_workload(
        &self,
        state: &State,
        signed: Option<(Arc<Workload>, String)>,
        (source, began): (&str, Instant),
    ) {
        let workload = signed.as_ref().map(|(it, _)| it);
        let user = workload.and_then(|it| state.intended_user(&it.issuer, &it.claims));
        let object =
            workload.map_or("token of no issuer".into(), |it| format!("token of {}", it.issuer));
        let details = AccessDetails {
            token: workload.map(|it| &*it.name),
            reason: Some(signed.as_ref().map_or("no issuer's key has signed it", |(_, why)| why)),
            path: None,
        };
        let (kind, before) =
            (AccessAuditEventKind::LoginFailed, self.observations.next_row_number());
        self.record_access(kind, user.unwrap_or_default(), source, Some(&object), details);
        self.delay_rejection("", &LoginThrottleSubnet::from_source(source), began).await;
        self.wait_for_audit_rows_since(before).await;
    }
}
