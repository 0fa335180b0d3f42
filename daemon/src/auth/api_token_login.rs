//! Authenticates callers by an API token, which the job `token_create` issues.

use super::AccessDetails;
use super::login_throttle::LoginThrottleSubnet;
use super::{AccessAuditEventKind, AuthenticatedLogin, Authenticator, LoginDenied, new_login};
use crate::local::keys::hash_one_time_secret;
use std::time::Instant;
use subtle::ConstantTimeEq;
use tiebeam_core::access::api_tokens::ApiToken;
use tiebeamd_front::service_trait::AuthMethod;

impl Authenticator {
    pub(super) async fn login_by_api_token(
        &self,
        id: &str,
        secret: &str,
        source: &str,
    ) -> Result<AuthenticatedLogin, LoginDenied> {
        let began = Instant::now();
        let hash = hash_one_time_secret(secret);
        let is_right = |token: &ApiToken| token.hash.as_bytes().ct_eq(hash.as_bytes()).into();
        let token = self.users.api_token(id).filter(is_right);
        let account = token.as_ref().and_then(|token| self.users.account_by_name(&token.user));
        match (token, account) {
            (Some(token), Some(account)) if account.enabled && token.is_valid(self.users.now()) => {
                let via = AuthMethod::ApiToken { id: id.to_owned(), name: token.name };
                self.audit_login_deduplicated(&account, &via, source);
                let mut login = new_login(account, via);
                login.caller.expires_us = token.expires_us;
                Ok(login)
            }
            (token, _) => {
                let known = token.clone().or_else(|| self.users.ended_token(id).filter(is_right));
                self.record_access(
                    AccessAuditEventKind::LoginFailed,
                    known.as_ref().map_or("", |token| &token.user),
                    source,
                    Some(&format!("token {id}")),
                    AccessDetails {
                        token: known.as_ref().map(|token| &*token.name),
                        ..AccessDetails::default()
                    },
                );
                let subnet = LoginThrottleSubnet::from_source(source);
                let denied = self.delay_rejection("", &subnet, began).await;
                Err(if token.is_some() { LoginDenied::ExpiredToken } else { denied })
            }
        }
    }
}
