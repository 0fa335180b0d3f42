//! Sends a login to the authenticator, the LDAP directory, the OIDC provider or an issuer's keys.

use crate::auth::external_login::{Denial, PasswordAttempt, Verified, unavailable};
use crate::auth::ldap::{Directory, Refusal};
use crate::auth::oidc::{self, Provider};
use crate::auth::{AuthenticatedLogin, LoginDenied};
use crate::controllers::user_sync;
use crate::engine::sign_on::{Fault, ldap_identity};
use crate::engine::{Engine, login_validity};
use std::sync::Arc;
use std::time::Instant;
use tiebeam_core::State;
use tiebeam_core::access::api_tokens::{is_token, split_token};
use tiebeam_core::access::workloads::{ISSUER, ISSUERS};
use tiebeam_core::config::validation::is_user_name;
use tiebeam_core::feature_level::LIFECYCLE;
use tiebeam_jobs::shared::sign_on::{Identity, Source, redirect_uris};
use tiebeam_proto::error::shown;
use tiebeam_proto::jwt;
use tiebeamd_front::service_trait::{LoginError, RequestCredentials};

const LOGGED_GROUPS_MAX: usize = 10;
const REPLAY_WAIT: std::time::Duration = std::time::Duration::from_secs(3);

/// Returns whether this node has all the users and tokens that it had before its start.
async fn wait_for_replay(engine: &Engine) -> bool {
    let index = engine.metrics.commit_at_start.load(std::sync::atomic::Ordering::Relaxed);
    let wait = || Box::pin(tokio::time::timeout(REPLAY_WAIT, engine.applied.wait_for_index(index)));
    engine.applied.state().applied >= index || wait().await.is_ok()
}

/// Decides on the credentials of a request. They cannot carry a code, because they are repeated.
pub(super) async fn authenticate(
    engine: &Arc<Engine>,
    credentials: RequestCredentials,
    source: &str,
) -> Result<AuthenticatedLogin, LoginError> {
    match credentials {
        RequestCredentials::Basic { user, password } if is_token(&password) => {
            let login = first_factor(engine, RequestCredentials::Bearer(password), source).await?;
            (login.caller.user == user).then_some(login).ok_or(LoginError::Wrong)
        }
        credentials => {
            let is_password = matches!(credentials, RequestCredentials::Basic { .. });
            let login = first_factor(engine, credentials, source).await?;
            if is_password && login.needs_code { Err(LoginError::CodeRequired) } else { Ok(login) }
        }
    }
}

/// Checks the credentials alone. The caller must heed `needs_code` after a password.
pub(super) async fn first_factor(
    engine: &Arc<Engine>,
    credentials: RequestCredentials,
    source: &str,
) -> Result<AuthenticatedLogin, LoginError> {
    let is_stored =
        matches!(credentials, RequestCredentials::Basic { .. } | RequestCredentials::Bearer(_));
    let mut may_lack_login = is_stored && !wait_for_replay(engine).await;
    let mut token_id = None;
    match &credentials {
        RequestCredentials::Basic { user, password } if !is_token(password) => {
            if let Some(name) = directory_name(&engine.applied.state(), user) {
                return Box::pin(by_directory(engine, (user, &name), password, source)).await;
            }
        }
        RequestCredentials::Bearer(text) if jwt::is_jwt(text) => {
            return Box::pin(by_signed_token(engine, text, source, may_lack_login)).await;
        }
        RequestCredentials::Bearer(text) => {
            token_id = split_token(text).map(|(id, _)| id.to_owned())
        }
        _ => {}
    }
    // A follower that lags may not know a new token yet.
    let is_unknown = |id: &str| !engine.applied.state().api_tokens.contains_key(id);
    if token_id.as_deref().is_some_and(is_unknown) && !engine.is_master() {
        may_lack_login = !Box::pin(engine.catch_up_to(tokio::time::Instant::now())).await;
    }
    let login = engine.auth.login(credentials, source).await;
    if let (Some(id), Ok(_) | Err(LoginDenied::ExpiredToken)) = (token_id, &login) {
        login_validity::record_api_token_use(engine, id, login.is_ok());
    }
    match login {
        Ok(login) => {
            login_validity::store_rehashed_password(engine, &login).await;
            Ok(login)
        }
        Err(LoginDenied::Busy) => Err(LoginError::NoMaster),
        // A client gives up after 401, and tries another node after 503.
        Err(_) if may_lack_login => Err(LoginError::NoMaster),
        Err(_) => Err(LoginError::Wrong),
    }
}

async fn by_signed_token(
    engine: &Arc<Engine>,
    token: &str,
    source: &str,
    may_lack_login: bool,
) -> Result<AuthenticatedLogin, LoginError> {
    let began = Instant::now();
    let claims = jwt::unverified_claims(token).unwrap_or_default();
    let mut is_current = engine.is_master() && !may_lack_login;
    loop {
        let (state, mut refused, mut lacks_keys) = (engine.applied.state(), None, false);
        let mut may_be_valid = false;
        let issuers = state.config.children(&ISSUERS);
        // Two Kubernetes clusters may share one `iss`.
        let mut issuers = Vec::from_iter(
            issuers.filter(|it| it.1.string_field(ISSUER) == claims["iss"].as_str()),
        );
        // One that lacks the token's key would read its keys again at each login.
        issuers.sort_by_cached_key(|(name, entry)| {
            !engine.workload_issuer(name, entry).is_ok_and(|it| it.has_key_for(token))
        });
        for (name, entry) in issuers {
            match async { engine.workload_issuer(name, entry)?.verify(token).await }.await {
                Ok(Some(workload)) => {
                    match engine.auth.admit_workload(&state, &workload, source).await {
                        Ok(login) => return Ok(login),
                        Err(why) => refused = Some((workload, why)),
                    }
                }
                Ok(None) => {}
                Err(_) => {
                    lacks_keys = true;
                    let user = state.audience_user(&claims).unwrap_or_default();
                    may_be_valid |= state.check_trust(user, name, &claims).is_ok();
                }
            }
        }
        // A client deletes its cache after 401, and tries another node after 503.
        if may_be_valid || lacks_keys && refused.is_none() {
            return Err(unavailable("the token's issuer"));
        }
        if is_current {
            engine.auth.reject_workload(&state, refused, (source, began)).await;
            return Err(LoginError::Wrong);
        }
        // A follower that lags may not know a new trust yet.
        is_current = engine.catch_up_to(began.into()).await;
        if !is_current {
            return Err(LoginError::NoMaster);
        }
    }
}

/// The name to ask the directory for. A local user's password must never go there, even if the name
/// was typed with capitals.
fn directory_name(state: &State, typed: &str) -> Option<String> {
    Source::Ldap.revision(state)?;
    let name = Some(typed.to_ascii_lowercase()).filter(|name| is_user_name(name))?;
    let entry = state.config.get_by_segments(&["users", &name]);
    let is_ours = entry.is_none_or(|it| it.string_field("source") == Some(Source::Ldap.name()));
    is_ours.then_some(name)
}

async fn by_directory(
    engine: &Arc<Engine>,
    (typed, name): (&str, &str),
    password: &str,
    source: &str,
) -> Result<AuthenticatedLogin, LoginError> {
    let directory = engine.directory().map_err(|why| {
        tracing::warn!(why, "login failed");
        unavailable("the LDAP directory")
    })?;
    let settings_revision = directory.revision;
    let cache_s = directory.settings.recheck_s;
    let attempt = PasswordAttempt { typed, name, password, source, settings_revision, cache_s };
    engine
        .auth
        .login_by_directory(&attempt, ask_directory(engine, &directory, name, password))
        .await
}

async fn ask_directory(
    engine: &Arc<Engine>,
    directory: &Directory,
    name: &str,
    password: &str,
) -> Result<Verified, Denial> {
    let found = directory.log_in(name, password).await;
    engine.set_sign_on_fault(Fault::Directory, directory.revision, found.is_err());
    let person = found.map_err(Denial::Unavailable)?.map_err(|refusal| match refusal {
        Refusal::WrongPassword(_) => Denial::WrongPassword(refusal.to_string()),
        Refusal::Unknown => Denial::UnknownName(refusal.to_string()),
        other => Denial::Refused(other.to_string()),
    })?;
    let identity = ldap_identity(&engine.applied.state(), directory, name, &person);
    admit(engine, &identity, "a login by LDAP").await
}

pub(super) async fn by_provider(
    engine: &Arc<Engine>,
    [code, verifier, redirect_uri]: [&str; 3],
    source: &str,
) -> Result<AuthenticatedLogin, LoginError> {
    let verify = async {
        if !redirect_uris(&engine.applied.state()).iter().any(|(_, uri)| uri == redirect_uri) {
            return Err(Denial::Refused("`redirect_uri` is not this cluster's".to_owned()));
        }
        let provider = engine.provider().map_err(Denial::Unavailable)?;
        let person = provider.log_in(code, verifier, redirect_uri).await;
        let has_failed = matches!(person, Err(Denial::Unavailable(_)));
        engine.set_sign_on_fault(Fault::Provider, provider.revision, has_failed);
        admit_from_provider(engine, &provider, person?).await
    };
    let challenge = tiebeam_proto::sign_on::challenge(verifier);
    engine.auth.login_by_provider(&challenge, source, verify).await
}

async fn admit_from_provider(
    engine: &Arc<Engine>,
    provider: &Provider,
    person: oidc::Person,
) -> Result<Verified, Denial> {
    let state = engine.applied.state();
    let claim = &provider.settings.groups_claim;
    let sent = person.groups.as_deref().unwrap_or_default();
    let identity = Identity {
        source: Source::Oidc,
        subject: person.subject,
        username: person.name,
        groups: provider.settings.groups.groups_for(&state, sent),
        revision: provider.revision,
        missing: Vec::new(),
        groups_claim: (state.feature_level >= LIFECYCLE).then(|| claim.clone()),
    };
    let reason = "a login by OIDC";
    if person.groups.is_none() {
        // A claim that this person has never had may be mistyped, and so disables nobody.
        if identity.user(&state).is_some_and(|user| user.has_had_claim(&state, claim)) {
            user_sync::sync(engine, &identity, reason).await.map_err(Denial::Busy)?;
        }
        return Err(Denial::Explained { user: identity.username, why: oidc::missing_claim(claim) });
    }
    if identity.groups.is_empty() {
        let groups = Vec::from_iter(sent.iter().take(LOGGED_GROUPS_MAX).map(|it| shown(it)));
        let user = shown(&identity.username);
        tracing::info!(
            user = &*user,
            ?groups,
            count = sent.len(),
            "the provider sends no mapped group"
        );
    }
    admit(engine, &identity, reason).await
}

/// Brings the person's user up to date, and decides whether they may log in.
async fn admit(engine: &Arc<Engine>, identity: &Identity, why: &str) -> Result<Verified, Denial> {
    user_sync::sync(engine, identity, why).await.map_err(Denial::Busy)?;
    let state = engine.applied.state();
    if let Some(why) = identity.refusal(&state) {
        return Err(Denial::Explained { user: identity.username.clone(), why });
    }
    let is_current = identity.source.revision(&state) == Some(identity.revision);
    let user = identity.user(&state).filter(|_| is_current && !identity.differs(&state));
    let verified = user.and_then(|user| {
        let credential_revision = state.user_entry_revision(&user.name)?;
        Some(Verified { user: user.name, credential_revision })
    });
    verified.ok_or_else(|| Denial::Busy("the user or the settings changed meanwhile".to_owned()))
}
