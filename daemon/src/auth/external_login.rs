//! Caches, throttles and audits the logins that a directory or a provider verifies.

use super::login_cache::{self, LoginCacheKey, LoginVerificationResult, VerifiedCredentialCache};
use super::login_throttle::{LoginThrottle, LoginThrottleSubnet};
use super::{AccessAuditEventKind, AuthenticatedLogin, Authenticator, LoginAccount};
use super::{LoginThrottleSlotGuard, new_login};
use crate::local::keys::KeyManagementError;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::Instant;
use tiebeamd_front::service_trait::{AuthMethod, LoginError};

/// A script that repeats an old password must not use up the directory's count of failures.
const WRONG_PASSWORD_TTL_MS: u64 = 60_000;

/// Why a login has failed. The node's log gets the text.
#[derive(Debug)]
pub enum Denial {
    /// It has the directory's own words, which may name another cause, such as an expired password.
    WrongPassword(String),
    UnknownName(String),
    Refused(String),
    /// The person is known, so the answer has the reason too.
    Explained {
        user: String,
        why: String,
    },
    Unavailable(String),
    /// The cluster cannot write the user's entry now.
    Busy(String),
}

/// The user whom a source has confirmed.
pub struct Verified {
    pub user: String,
    pub credential_revision: u64,
}

pub struct PasswordAttempt<'a> {
    /// The name as it was typed, and in lower case.
    pub typed: &'a str,
    pub name: &'a str,
    pub password: &'a str,
    pub source: &'a str,
    /// Other settings may give another result.
    pub settings_revision: u64,
    pub cache_s: u64,
}

pub(super) struct ExternalLogins {
    /// These slots are apart from the local ones, which a hanging server would otherwise fill.
    slots: Mutex<LoginThrottle>,
    wrong_passwords: VerifiedCredentialCache,
    /// The users of people who log in by a new name.
    renamed: Mutex<HashMap<String, String>>,
}

impl ExternalLogins {
    pub(super) fn new() -> Result<ExternalLogins, KeyManagementError> {
        let wrong_passwords = VerifiedCredentialCache::new(login_cache::ENTRIES_MAX)?;
        Ok(ExternalLogins { slots: Mutex::default(), wrong_passwords, renamed: Mutex::default() })
    }
}

pub fn unavailable(what: &str) -> LoginError {
    LoginError::Unavailable(format!("{what} fails, and the node's log says why. Local users work"))
}

impl Authenticator {
    /// Runs `verify` unless the result for this password is known.
    pub async fn login_by_directory(
        &self,
        attempt: &PasswordAttempt<'_>,
        verify: impl Future<Output = Result<Verified, Denial>>,
    ) -> Result<AuthenticatedLogin, LoginError> {
        let PasswordAttempt { name, source, .. } = *attempt;
        if let Some(account) = self.cached_account(attempt) {
            if !account.needs_code && self.flush_preceding_login_failures(name, source) {
                self.audit_external_login(name, &account.name, source, "ldap").await;
            }
            return Ok(new_login(account, AuthMethod::Basic));
        }
        let began = Instant::now();
        // A name with capitals that no user has may be a password in the wrong field.
        let is_name = attempt.typed == name || self.users.account_by_name(name).is_some();
        let shown = if is_name { name } else { "" };
        let key = self.cache_key(attempt, "", 0);
        let ask = || self.ask_directory(attempt, key, verify);
        match self.cache.verify_once(key, ask).await {
            LoginVerificationResult::Right => {
                let account = self.cached_account(attempt).ok_or(LoginError::NoMaster)?;
                if !account.needs_code {
                    self.flush_preceding_login_failures(name, source);
                    self.audit_external_login(name, &account.name, source, "ldap").await;
                }
                Ok(new_login(account, AuthMethod::Basic))
            }
            LoginVerificationResult::Wrong => {
                let network = LoginThrottleSubnet::from_source(source);
                self.audit_and_delay_rejection(shown, &network, source, began).await;
                self.wait_for_audit_sync().await;
                Err(LoginError::Wrong)
            }
            LoginVerificationResult::Busy => Err(LoginError::NoMaster),
            LoginVerificationResult::Unavailable => Err(unavailable("the LDAP directory")),
        }
    }

    async fn ask_directory(
        &self,
        attempt: &PasswordAttempt<'_>,
        key: LoginCacheKey,
        verify: impl Future<Output = Result<Verified, Denial>>,
    ) -> LoginVerificationResult {
        let ExternalLogins { slots, wrong_passwords, renamed } = &self.external;
        // The log goes into bundles, so it gets no name that may be a password in the wrong field.
        let known = self.users.account_by_name(attempt.name).map_or("", |_| attempt.name);
        let log_denial = |denial: &Denial| match denial {
            Denial::UnknownName(_) | Denial::Unavailable(_) => log(known, denial),
            _ => log(attempt.name, denial),
        };
        if attempt.password.is_empty() || wrong_passwords.contains(&key, self.now_ms()) {
            tracing::info!(user = known, "login refused: the password is empty, or was just wrong");
            return LoginVerificationResult::Wrong;
        }
        let network = LoginThrottleSubnet::from_source(attempt.source);
        let Some(_slot) = LoginThrottleSlotGuard::begin(slots, attempt.name, &network).await else {
            return LoginVerificationResult::Busy;
        };
        match verify.await.inspect_err(log_denial) {
            Ok(Verified { user, credential_revision }) => {
                let right = self.cache_key(attempt, &user, credential_revision);
                let ttl_ms = login_cache::TTL_MS.min(attempt.cache_s * 1000);
                self.cache.insert_for(right, self.now_ms(), ttl_ms);
                match user == attempt.name {
                    true => renamed.lock().remove(attempt.name),
                    false => renamed.lock().insert(attempt.name.to_owned(), user),
                };
                LoginVerificationResult::Right
            }
            Err(Denial::WrongPassword(_)) => {
                wrong_passwords.insert_for(key, self.now_ms(), WRONG_PASSWORD_TTL_MS);
                LoginVerificationResult::Wrong
            }
            Err(Denial::UnknownName(_) | Denial::Refused(_) | Denial::Explained { .. }) => {
                LoginVerificationResult::Wrong
            }
            Err(Denial::Unavailable(_)) => LoginVerificationResult::Unavailable,
            Err(Denial::Busy(_)) => LoginVerificationResult::Busy,
        }
    }

    /// The spaces keep these keys apart from those of local users.
    fn cache_key(&self, attempt: &PasswordAttempt<'_>, user: &str, revision: u64) -> LoginCacheKey {
        let names = format!("{} {user} {}", attempt.name, attempt.settings_revision);
        self.cache.derive_cache_key(&names, attempt.password, revision)
    }

    fn cached_account(&self, attempt: &PasswordAttempt<'_>) -> Option<LoginAccount> {
        let renamed = self.external.renamed.lock().get(attempt.name).cloned();
        let account = self.users.account_by_name(renamed.as_deref().unwrap_or(attempt.name))?;
        let key = self.cache_key(attempt, &account.name, account.credential_revision);
        (account.enabled && self.cache.contains(&key, self.now_ms())).then_some(account)
    }

    /// `challenge` stands for the name, which is not known yet.
    pub async fn login_by_provider(
        &self,
        challenge: &str,
        source: &str,
        verify: impl Future<Output = Result<Verified, Denial>>,
    ) -> Result<AuthenticatedLogin, LoginError> {
        let began = Instant::now();
        let network = LoginThrottleSubnet::from_source(source);
        let slot = LoginThrottleSlotGuard::begin(&self.external.slots, challenge, &network).await;
        let _slot = slot.ok_or(LoginError::NoMaster)?;
        let (user, error) = match verify.await.inspect_err(|denial| log("", denial)) {
            Ok(Verified { user, credential_revision }) => {
                let account = self.users.account_by_name(&user);
                let account = account.filter(|it| it.credential_revision == credential_revision);
                let account = account.ok_or(LoginError::NoMaster)?;
                self.audit_external_login("", &user, source, "oidc").await;
                return Ok(new_login(account, AuthMethod::Basic));
            }
            Err(Denial::Unavailable(_)) => return Err(unavailable("the provider")),
            Err(Denial::Busy(_)) => return Err(LoginError::NoMaster),
            Err(Denial::Explained { user, why }) => (user, LoginError::Refused(why)),
            Err(Denial::WrongPassword(_) | Denial::UnknownName(_) | Denial::Refused(_)) => {
                (String::new(), LoginError::Wrong)
            }
        };
        self.record_audit_event(AccessAuditEventKind::LoginFailed, &user, source, Some("oidc"));
        // The provider's name may be that of a local user, whose logins must not be slowed down.
        self.delay_rejection("", &network, began).await;
        self.wait_for_audit_sync().await;
        Err(error)
    }

    async fn audit_external_login(&self, name: &str, user: &str, source: &str, via: &str) {
        self.audit_login(name, user, source, via);
        self.wait_for_audit_sync().await;
    }
}

fn log(user: &str, denial: &Denial) {
    match denial {
        Denial::Explained { user, why } => {
            tracing::info!(user = &*tiebeam_proto::error::shown(user), why, "login refused")
        }
        Denial::WrongPassword(why) | Denial::UnknownName(why) | Denial::Refused(why) => {
            tracing::info!(user, why, "login refused")
        }
        Denial::Unavailable(why) | Denial::Busy(why) => tracing::warn!(user, why, "login failed"),
    }
}
