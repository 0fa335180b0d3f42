//! Authentication by password, bearer token, client certificate, unix socket, LDAP or OIDC.
//!
//! This module identifies the caller, bounds the cost of doing so, and delays failed attempts.
//! Authorization happens elsewhere. Users are read through [`UserAccountLookup`] and never copied.
//! An unknown user, a disabled user and a user without a password all take the same path as a wrong
//! password, with the same cost and the same response.
//!
//! The code is on the request path, so it returns errors and never panics. A node that is not the
//! master redirects the caller without calling this module.

mod access_audit;
mod api_token_login;
pub mod audit_event_aggregation;
pub mod bearer_token;
mod bucket_login;
pub mod external_login;
mod id_token;
mod issuer_documents;
pub mod ldap;
mod ldap_bind_pause;
mod ldap_tls;
mod ldap_transport;
pub mod login_cache;
pub mod login_throttle;
pub mod oidc;
pub mod password;
pub mod totp;
pub mod workload_issuer;
mod workload_login;

pub use audit_event_aggregation::AccessAuditEventKind;
pub use password::{PasswordError, check_imported_hash};

use crate::local::cert_parsing::is_user_name;
use crate::local::keys::{ClusterKeyRingHandle, KeyManagementError};
use crate::local::observation_spool::AuditEventSpool;
use crate::local::secret_wrapper::Secret;
pub use audit_event_aggregation::AccessDetails;
use audit_event_aggregation::AuditBuffer;
use bearer_token::{BearerTokenClaims, BearerTokenError};
use login_cache::{CredentialCacheOutcome, LoginVerificationResult, VerifiedCredentialCache};
use login_throttle::{LoginThrottle, LoginThrottleSubnet};
use parking_lot::Mutex;
use password::{PasswordService, PasswordVerdict};
use std::{
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};
use tiebeam_core::access::credential_expiry::Now;
use tiebeam_core::node_audit_events;
use tiebeam_proto::time::Time;
use tiebeamd_front::service_trait::{
    AuthMethod, AuthenticatedCaller, ClientCertificate, RequestCredentials,
};
use tokio::sync::Semaphore;

/// Number of times that a login tries again to start while too many logins from the same network
/// are in progress. The retries take 0.6 s in total. The login is therefore answered within 2 s,
/// even if it then also waits in the password hashing queue.
const SLOT_RETRIES: u32 = 30;
const SLOT_RETRY_DELAY: Duration = Duration::from_millis(20);

/// The limit of concurrent lookups of OS user names, and their timeout. Without them, a hung
/// directory server such as LDAP could tie up all blocking threads.
const NAME_LOOKUPS_MAX: usize = 2;
const NAME_LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Timeout for a login's audit record to reach the disk.
const AUDIT_SYNC_TIMEOUT: Duration = Duration::from_millis(200);

/// The audit trail's name for a login by token.
const BEARER: &str = "bearer";
const TOTP: &str = "totp";

/// The name of uid 0.
pub const ROOT: &str = "root";

/// The fields of a user account that authentication needs.
#[derive(Clone)]
pub struct LoginAccount {
    pub name: String,
    /// Whether the user may log in (`login_enabled`).
    pub enabled: bool,
    /// Increases with each change of the user's password, rights or login status.
    pub credential_revision: u64,
    /// The password hash. `None` until a password is set.
    pub hash: Option<String>,
    /// The user's uid on the nodes, if any.
    pub userid: Option<u32>,
    /// Whether a right password is only the first half of a login.
    pub needs_code: bool,
}

/// Looks up users in the latest applied State. All methods read from memory and never block.
pub trait UserAccountLookup: Send + Sync {
    /// The user of that name.
    fn account_by_name(&self, name: &str) -> Option<LoginAccount>;
    /// The user with that user id.
    fn account_by_uid(&self, userid: u32) -> Option<LoginAccount>;
    /// The name of the user that a verified client certificate identifies. `None` for a node
    /// certificate.
    fn certificate_user(&self, certificate: &ClientCertificate) -> Option<String>;
    /// Whether `user_logout` has revoked the token with this id.
    fn is_token_revoked(&self, id: &str) -> bool;
    /// The API token with this id, even if it has expired.
    fn api_token(&self, id: &str) -> Option<tiebeam_core::access::api_tokens::ApiToken>;
    /// A token that was revoked or dropped lately.
    fn ended_token(&self, _id: &str) -> Option<tiebeam_core::access::api_tokens::ApiToken> {
        None
    }
    /// The current time, against which token expiry is checked.
    fn now(&self) -> Now;
    /// The cluster's feature level, a version number for the behaviour that all members support.
    fn feature_level(&self) -> u32;
    /// The last applied raft log index, which is stored with an audit event. If it is present, the
    /// first of several identical events is recorded immediately instead of being aggregated.
    /// Returns `None` while some member runs a version that does not support this.
    fn immediate_audit_log_index(&self) -> Option<u64>;
}

/// The result of a successful authentication.
pub struct AuthenticatedLogin {
    pub caller: AuthenticatedCaller,
    /// A new argon2id hash that should replace the user's imported crypt hash.
    pub rehash: Option<Secret<String>>,
    /// As in [`LoginAccount`]. Such a login by password is not in the audit trail yet.
    pub needs_code: bool,
}

impl std::fmt::Debug for AuthenticatedLogin {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "Login({} via {})", self.caller.user, self.caller.via.name())
    }
}

/// A refused login. It never says what was wrong, because that would help an attacker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoginDenied {
    /// HTTP 401.
    #[error("the credentials are missing, wrong or expired")]
    Credentials,
    /// HTTP 401 as well. The secret of an API token was right.
    #[error("the credentials are missing, wrong or expired")]
    ExpiredToken,
    /// HTTP 403: the peer of the unix socket is not a user of the cluster.
    #[error("this operating system user is no user of the cluster")]
    NoUser,
    /// HTTP 503 with `Retry-After: 1`: too many passwords wait to be verified.
    #[error("too many logins wait to be verified")]
    Busy,
}

/// Authenticates callers and records their logins in the audit trail.
pub struct Authenticator {
    users: Arc<dyn UserAccountLookup>,
    keys: Arc<ClusterKeyRingHandle>,
    passwords: PasswordService,
    /// Successful password verifications.
    cache: VerifiedCredentialCache,
    /// The logins that were audited recently, for authentication methods that send credentials with
    /// every request, such as client certificates. This cache keeps each request from being audited
    /// as a new login. It is separate from the password cache `cache`, so that its entries can
    /// never count as verified passwords.
    audited: VerifiedCredentialCache,
    throttle: Mutex<LoginThrottle>,
    /// Limits concurrent logins to file buckets. It is separate from `throttle`, so that bucket
    /// logins cannot crowd out user logins.
    bucket_throttle: Mutex<LoginThrottle>,
    external: external_login::ExternalLogins,
    /// Failed logins and denials.
    failures: Mutex<AuditBuffer>,
    /// Successful logins. They have their own buffer, so that failures cannot displace them.
    logins: Mutex<AuditBuffer>,
    /// The spool that stores finished audit records until they are in the raft log.
    observations: Arc<AuditEventSpool>,
    started: Instant,
    os_name: fn(u32) -> Option<String>,
    name_lookups: Arc<Semaphore>,
}

impl Authenticator {
    /// Creates the process's authenticator.
    ///
    /// # Errors
    /// The system's random source failed.
    pub fn new(
        users: Arc<dyn UserAccountLookup>,
        keys: Arc<ClusterKeyRingHandle>,
        observations: Arc<AuditEventSpool>,
    ) -> Result<Authenticator, KeyManagementError> {
        Ok(Authenticator {
            users,
            keys,
            passwords: PasswordService::new()
                .map_err(|_| KeyManagementError::Crypto("hash a password"))?,
            cache: VerifiedCredentialCache::new(login_cache::ENTRIES_MAX)?,
            audited: VerifiedCredentialCache::new(login_cache::ENTRIES_MAX)?,
            throttle: Mutex::default(),
            bucket_throttle: Mutex::default(),
            external: external_login::ExternalLogins::new()?,
            failures: Mutex::default(),
            logins: Mutex::default(),
            observations,
            started: Instant::now(),
            os_name: os_user_name,
            name_lookups: Arc::new(Semaphore::new(NAME_LOOKUPS_MAX)),
        })
    }

    /// The hasher, for jobs that set a password.
    pub fn password_service(&self) -> &PasswordService {
        &self.passwords
    }

    /// Authenticates a caller. `source` is the peer's address with its port, or `unix:…`.
    ///
    /// # Errors
    /// The caller is rejected. The response to a wrong password is delayed, by less than 2 s.
    pub async fn login(
        &self,
        credentials: RequestCredentials,
        source: &str,
    ) -> Result<AuthenticatedLogin, LoginDenied> {
        let before = self.observations.next_row_number();
        let login = self.authenticate(credentials, source).await;
        self.wait_for_audit_rows_since(before).await;
        login
    }

    /// A login that only raises the count of an earlier record adds no row, and does not wait.
    async fn wait_for_audit_rows_since(&self, row_number: u64) {
        if self.observations.next_row_number() != row_number {
            self.wait_for_audit_sync().await;
        }
    }

    /// Waits until the login's audit record is on disk, so that a crash cannot lose it. The wait
    /// has a timeout, because a hung disk must not lock out the person who repairs it.
    async fn wait_for_audit_sync(&self) {
        let _ = tokio::time::timeout(AUDIT_SYNC_TIMEOUT, self.observations.flush()).await;
    }

    async fn authenticate(
        &self,
        credentials: RequestCredentials,
        source: &str,
    ) -> Result<AuthenticatedLogin, LoginDenied> {
        match credentials {
            RequestCredentials::Basic { user, password } => {
                self.login_by_password(&user, Secret::new(password.as_str().to_owned()), source)
                    .await
            }
            RequestCredentials::Bearer(token) => {
                match tiebeam_core::access::api_tokens::split_token(&token) {
                    Some((id, secret)) => self.login_by_api_token(id, secret, source).await,
                    None => self.login_by_token(&token, None, source).await,
                }
            }
            RequestCredentials::Session { token, key } => {
                self.login_by_token(&token, Some(&key), source).await
            }
            RequestCredentials::Certificate(certificate) => {
                self.login_by_certificate(&certificate, source)
            }
            RequestCredentials::Unix { uid, pid } => self.login_by_socket(uid, pid, source).await,
        }
    }

    async fn login_by_password(
        &self,
        user_input: &str,
        password: Secret<String>,
        source: &str,
    ) -> Result<AuthenticatedLogin, LoginDenied> {
        let began = Instant::now();
        let network = LoginThrottleSubnet::from_source(source);
        // Replace a malformed user name with an empty one, so that it never reaches the audit
        // trail. The caller may have typed a password into the name field.
        let user = if is_user_name(user_input) { user_input } else { "" };
        let account = self.users.account_by_name(user);
        let revision = account.as_ref().map_or(0, |account| account.credential_revision);
        let hash = account.as_ref().and_then(|account| account.hash.clone());
        let key = self.cache.derive_cache_key(user, password.expose(), revision);
        let password = Arc::new(password);
        let mut rehash_wanted = false;
        let verify = || async {
            // Return `Busy` rather than `Wrong` if too many login attempts are in progress. The
            // password has not been checked yet, so the attempt must not count as a failed login.
            let Some(_attempt) =
                LoginThrottleSlotGuard::begin(&self.throttle, user, &network).await
            else {
                return LoginVerificationResult::Busy;
            };
            match self.passwords.verify(Arc::clone(&password), hash).await {
                Ok(PasswordVerdict::Right { rehash_wanted: wanted }) => {
                    rehash_wanted = wanted;
                    LoginVerificationResult::Right
                }
                Ok(PasswordVerdict::Wrong) => LoginVerificationResult::Wrong,
                Err(_) => LoginVerificationResult::Busy,
            }
        };
        let verification = self.cache.get_or_verify(key, self.now_ms(), verify).await;
        // Check `enabled` only after the verification, so that a disabled user takes as long as any
        // other.
        let account = match verification {
            CredentialCacheOutcome::Verified(
                LoginVerificationResult::Busy | LoginVerificationResult::Unavailable,
            ) => {
                return Err(LoginDenied::Busy);
            }
            CredentialCacheOutcome::Verified(LoginVerificationResult::Wrong) => None,
            CredentialCacheOutcome::Verified(LoginVerificationResult::Right)
            | CredentialCacheOutcome::Cached => account.filter(|a| a.enabled),
        };
        let Some(account) = account else {
            return Err(self.audit_and_delay_rejection(user, &network, source, began).await);
        };
        if !account.needs_code
            && (self.flush_preceding_login_failures(user, source)
                || verification != CredentialCacheOutcome::Cached)
        {
            self.audit_login(user, user, source, AuthMethod::Basic.name());
        }
        let rehash = if rehash_wanted { self.passwords.hash(password).await.ok() } else { None };
        Ok(AuthenticatedLogin {
            rehash: rehash.map(Secret::new),
            ..new_login(account, AuthMethod::Basic)
        })
    }

    /// Returns whether this successful login directly follows failed logins by the same user from
    /// the same source. If so, writes the audit records of those failures immediately, and ensures
    /// that this login gets a separate audit record, because the password may have been guessed.
    fn flush_preceding_login_failures(&self, user: &str, source: &str) -> bool {
        let Some(failures) = self.failures.lock().take_login_failures(user, source) else {
            return false;
        };
        self.spool_audit_records(failures);
        let earlier_logins =
            self.logins.lock().close_window(AccessAuditEventKind::Login, user, source);
        self.spool_audit_records(earlier_logins);
        true
    }

    /// Records how the second half of a login has ended.
    pub async fn audit_code(&self, user: &str, source: &str, is_accepted: bool) {
        if is_accepted {
            self.flush_preceding_login_failures(user, source);
            self.audit_login(user, user, source, TOTP);
        } else {
            self.record_audit_event(AccessAuditEventKind::LoginFailed, user, source, Some(TOTP));
        }
        self.wait_for_audit_sync().await;
    }

    /// `typed` is the name under which this source's failures were counted.
    fn audit_login(&self, typed: &str, user: &str, source: &str, via: &str) {
        self.throttle.lock().clear_failures(typed, &LoginThrottleSubnet::from_source(source));
        self.record_audit_event(AccessAuditEventKind::Login, user, source, Some(via));
    }

    /// Audits a failed login and waits for the throttle's delay.
    async fn audit_and_delay_rejection(
        &self,
        user: &str,
        network: &LoginThrottleSubnet,
        source: &str,
        began: Instant,
    ) -> LoginDenied {
        self.record_audit_event(AccessAuditEventKind::LoginFailed, user, source, None);
        self.delay_rejection(user, network, began).await
    }

    async fn delay_rejection(
        &self,
        user: &str,
        network: &LoginThrottleSubnet,
        began: Instant,
    ) -> LoginDenied {
        let delay = self.throttle.lock().record_failure(user, network, self.now_ms());
        tokio::time::sleep(delay.saturating_sub(began.elapsed())).await;
        LoginDenied::Credentials
    }

    async fn login_by_token(
        &self,
        token: &str,
        key: Option<&str>,
        source: &str,
    ) -> Result<AuthenticatedLogin, LoginDenied> {
        let began = Instant::now();
        let now = self.users.now();
        let mut account = None;
        let verified = bearer_token::verify(
            &self.keys,
            token,
            now,
            |user| {
                account = self.users.account_by_name(user).filter(|account| account.enabled);
                account.as_ref().map(|account| account.credential_revision)
            },
            |id| self.users.is_token_revoked(id),
        );
        match (verified, account) {
            (Ok(claims), Some(account)) if claims.accepts_session_key(key, now) => {
                let ends_us = claims.expiry_us(now);
                let via = AuthMethod::Bearer {
                    token_id: claims.id,
                    key: bearer_token::key_number(token),
                };
                let mut login = new_login(account, via);
                login.caller.expires_us = Some(ends_us);
                Ok(login)
            }
            // Throttle only tokens without a valid MAC, since they may be guesses. An expired or
            // revoked token is not a guess.
            (Err(BearerTokenError::Foreign), _) => Err(self
                .audit_and_delay_rejection(
                    "",
                    &LoginThrottleSubnet::from_source(source),
                    source,
                    began,
                )
                .await),
            (_, account) => {
                let user = account.map(|account| account.name).unwrap_or_default();
                self.record_audit_event(
                    AccessAuditEventKind::LoginFailed,
                    &user,
                    source,
                    Some(BEARER),
                );
                Err(LoginDenied::Credentials)
            }
        }
    }

    fn login_by_certificate(
        &self,
        certificate: &ClientCertificate,
        source: &str,
    ) -> Result<AuthenticatedLogin, LoginDenied> {
        let Some(user) = self.users.certificate_user(certificate) else {
            return Err(LoginDenied::Credentials);
        };
        let via = AuthMethod::Certificate {
            subject: certificate.subject.clone(),
            issuers: certificate.issuers.clone(),
        };
        let account = self.users.account_by_name(&user).filter(|account| account.enabled);
        let Some(account) = account else {
            self.record_audit_event(
                AccessAuditEventKind::LoginFailed,
                &user,
                source,
                Some(via.name()),
            );
            return Err(LoginDenied::Credentials);
        };
        self.audit_login_deduplicated(&account, &via, source);
        Ok(new_login(account, via))
    }

    async fn login_by_socket(
        &self,
        uid: u32,
        pid: i32,
        source: &str,
    ) -> Result<AuthenticatedLogin, LoginDenied> {
        let via = AuthMethod::Unix { uid, pid };
        let account = if uid == 0 {
            // Uid 0 on this machine always logs in as the cluster's user `root`, even if that
            // account's `login_enabled` is false.
            self.users.account_by_name(ROOT)
        } else {
            match self.users.account_by_uid(uid).filter(|account| account.enabled) {
                Some(account) => {
                    let name = self.lookup_os_user_name(uid).await?;
                    Some(account).filter(|account| name.as_ref() == Some(&account.name))
                }
                None => None,
            }
        };
        let Some(account) = account else {
            self.record_audit_event(AccessAuditEventKind::Denied, "", source, Some(via.name()));
            return Err(LoginDenied::NoUser);
        };
        self.audit_login_deduplicated(&account, &via, source);
        Ok(new_login(account, via))
    }

    /// Looks up the operating system's user name for a uid.
    async fn lookup_os_user_name(&self, uid: u32) -> Result<Option<String>, LoginDenied> {
        let os_name = self.os_name;
        let names = Arc::clone(&self.name_lookups);
        let lookup = async move {
            let permit = names.acquire_owned().await.ok()?;
            // The permit moves into the task, which continues even if the caller stops waiting.
            let work = move || {
                let name = os_name(uid);
                drop(permit);
                name
            };
            tokio::task::spawn_blocking(work).await.ok()?
        };
        tokio::time::timeout(NAME_LOOKUP_TIMEOUT, lookup).await.map_err(|_late| LoginDenied::Busy)
    }

    /// Issues a token for a caller who has just logged in with a password.
    ///
    /// # Errors
    /// The time to live is out of bounds, or the system's random source failed.
    pub fn issue_token(
        &self,
        login: &AuthenticatedLogin,
        ttl_s: Option<u64>,
    ) -> Result<(Secret<String>, BearerTokenClaims), BearerTokenError> {
        let AuthenticatedCaller { user, credential_revision, .. } = &login.caller;
        let level = self.users.feature_level();
        bearer_token::issue(&self.keys, user, *credential_revision, self.users.now(), level, ttl_s)
    }

    /// Decodes a token that is about to be revoked. The replicated state stores the token's id
    /// until the token expires.
    ///
    /// # Errors
    /// The token was not issued by this cluster.
    pub fn decode_token_claims(
        &self,
        token: &Secret<String>,
    ) -> Result<BearerTokenClaims, BearerTokenError> {
        bearer_token::decode_token(&self.keys, token.expose())
    }

    /// Moves the audit records whose aggregation period has ended to the observation spool, the
    /// local queue of records to be proposed. If `all` is set, as at shutdown, also moves the
    /// records that are still aggregating events.
    pub fn spool_aggregated_audit_records(&self, all: bool) {
        let now_ms = self.now_ms();
        for collection in [&self.logins, &self.failures] {
            let mut collection = collection.lock();
            let records =
                if all { collection.drain_all() } else { collection.drain_due_records(now_ms) };
            drop(collection);
            self.spool_audit_records(records);
        }
    }

    fn spool_audit_records(&self, records: Vec<tiebeam_proto::record::AuditRecord>) {
        for mut record in records {
            // Remove the applied log index (`after`) from the audit record, and queue it beside the
            // record instead. The record must not contain this field while older members may not
            // support it, which is the case below feature level 3.
            let after = record.after.take().unwrap_or_default();
            drop(self.observations.append_observations(
                after,
                vec![node_audit_events::NodeAuditEvent::Access(record)],
            ));
        }
    }

    /// Audits a login by certificate or unix socket at most once per cache lifetime, because those
    /// credentials accompany every request.
    fn audit_login_deduplicated(&self, account: &LoginAccount, via: &AuthMethod, source: &str) {
        // Treat all callers on the unix socket as one source. Their source strings include the pid,
        // so each process would otherwise be audited separately.
        let is_local = matches!(via, AuthMethod::Unix { .. });
        let network = if is_local {
            LoginThrottleSubnet::from_source("unix")
        } else {
            LoginThrottleSubnet::from_source(source)
        };
        let details = AccessDetails::of(via);
        let origin = format!("{}\0{network:?}\0{:?}", via.name(), details.token);
        let key =
            self.audited.derive_cache_key(&account.name, &origin, account.credential_revision);
        let now_ms = self.now_ms();
        if !self.audited.contains(&key, now_ms) {
            self.audited.insert(key, now_ms);
            self.record_access(
                AccessAuditEventKind::Login,
                &account.name,
                source,
                Some(via.name()),
                details,
            );
        }
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

fn new_login(account: LoginAccount, via: AuthMethod) -> AuthenticatedLogin {
    let credential_revision = account.credential_revision;
    let caller =
        AuthenticatedCaller { user: account.name, via, expires_us: None, credential_revision };
    AuthenticatedLogin { caller, rehash: None, needs_code: account.needs_code }
}

/// A login attempt in progress. Dropping it releases its slot in the throttle, even if the caller
/// disconnects.
struct LoginThrottleSlotGuard<'a> {
    throttle: &'a Mutex<LoginThrottle>,
    user: &'a str,
    network: &'a LoginThrottleSubnet,
}

impl<'a> LoginThrottleSlotGuard<'a> {
    /// Starts a login attempt, and first waits if too many are in progress for this user and
    /// source. Returns `None` on timeout.
    async fn begin(
        throttle: &'a Mutex<LoginThrottle>,
        user: &'a str,
        network: &'a LoginThrottleSubnet,
    ) -> Option<LoginThrottleSlotGuard<'a>> {
        for _ in 0..SLOT_RETRIES {
            if throttle.lock().begin_attempt(user, network) {
                return Some(LoginThrottleSlotGuard { throttle, user, network });
            }
            tokio::time::sleep(SLOT_RETRY_DELAY).await;
        }
        None
    }
}

impl Drop for LoginThrottleSlotGuard<'_> {
    fn drop(&mut self) {
        self.throttle.lock().end_attempt(self.user, self.network);
    }
}

/// The wall clock, for display only.
fn wall_time() -> Time {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or(Duration::ZERO);
    Time(i64::try_from(since.as_micros()).unwrap_or(i64::MAX))
}

fn os_user_name(uid: u32) -> Option<String> {
    nix::unistd::User::from_uid(uid.into()).ok().flatten().map(|user| user.name)
}

#[cfg(test)]
mod tests;
