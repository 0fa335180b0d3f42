//! Checks logins against the newest State, to find those that were revoked or have expired.

use super::Engine;
use super::per_user_hourly_quota::PerUserHourlyQuota;
use super::propose_to_master::propose_via_master;
use crate::auth;
use std::sync::{Arc, LazyLock};
use tiebeam_core::State;
use tiebeam_core::access::api_tokens::TokenUsed;
use tiebeam_core::config::general_settings;
use tiebeam_core::raft_proposal::{Body, PasswordRehashProposal};
use tiebeamd_front::service_trait::{AuthMethod, AuthenticatedCaller, WebSocketLoginValidity};

/// Limits how often this node proposes an API token's time of last use: once per token and hour.
/// The quota is keyed by token id instead of user name.
static REPORTED_USES: LazyLock<PerUserHourlyQuota> = LazyLock::new(PerUserHourlyQuota::default);

/// Builds the authenticated identity of `user` for a request that presented a one-time secret, such
/// as a join token or a first password. Returns `None` if there is no such user.
pub fn caller_for_one_time_secret(state: &State, user: &str) -> Option<Arc<AuthenticatedCaller>> {
    let credential_revision = state.user_entry_revision(user)?;
    let user = user.to_owned();
    Some(Arc::new(AuthenticatedCaller {
        user,
        via: AuthMethod::Basic,
        expires_us: None,
        credential_revision,
    }))
}

/// Replaces a password hash that was imported from another system with a hash in this daemon's own
/// format. This is possible only after a login has supplied and verified the password.
pub async fn store_rehashed_password(engine: &Engine, login: &auth::AuthenticatedLogin) {
    let Some(new) = &login.rehash else { return };
    let Some(old) = verified_password_hash(&engine.applied.state(), login) else { return };
    let rehash =
        PasswordRehashProposal { user: login.caller.user.clone(), old, new: new.expose().clone() };
    // If the proposal fails, the next login tries again.
    let _ = propose_via_master(engine, Body::Rehash(rehash)).await;
}

/// Records the last use of an API token in the replicated state, at most once an hour. The proposal
/// runs in the background, so the client's call is not delayed.
pub fn record_api_token_use(engine: &Arc<Engine>, id: String, is_valid: bool) {
    let state = engine.applied.state();
    let token = state.api_tokens.get(id.as_str());
    let is_new = token.is_some_and(|token| token.should_record_use(engine.proposer.wall_now()));
    if is_new && REPORTED_USES.try_consume(&format!("{id} {is_valid}"), 1, 1) {
        let engine = engine.clone();
        let used = Body::TokenUsed(TokenUsed { id });
        tokio::spawn(async move { propose_via_master(&engine, used).await });
    }
}

/// Returns the stored password hash that this login was verified against, so that the caller can
/// replace it with a hash in a newer format. Returns `None` if the user's credential has changed
/// since the login, because the replacement would then bring back the old password.
fn verified_password_hash(state: &State, login: &auth::AuthenticatedLogin) -> Option<String> {
    let caller = &login.caller;
    let is_same = state.user_entry_revision(&caller.user) == Some(caller.credential_revision);
    state.credentials.get(caller.user.as_str()).filter(|_| is_same)?.hash.clone()
}

/// Whether a verified client certificate may log in. Callers check this on each use, because
/// `ssl.cert_verify` or the CAs may have changed since the connection was opened.
pub fn accepts_client_cert(state: &State, issuers: &[String]) -> bool {
    general_settings::string_setting(&state.config, "ssl", "cert_verify") != "none"
        && !issuers.iter().any(|issuer| state.ca.retired.contains(issuer))
}

/// Whether a login is valid, revoked or expired, according to this node's State.
pub fn login_status(engine: &Engine, caller: &AuthenticatedCaller) -> WebSocketLoginValidity {
    let state = engine.applied.state();
    // State activates a key a moment before this node does.
    let active = if state.shared_key.used { state.shared_key.number } else { 0 };
    if let AuthMethod::Bearer { key: Some(key), .. } = caller.via
        && key < active.max(engine.keys.cluster.newest_key_number())
    {
        return WebSocketLoginValidity::Revoked;
    }
    login_status_at(&state, engine.applied.cluster_time_us(), caller)
}

/// Checks whether a login is valid, revoked or expired. The expiry was set in cluster time, the
/// clock that the raft log carries, and is checked against that clock too. A node's own wall clock
/// is not enough, because the wall clocks of two nodes may be years apart.
fn login_status_at(
    state: &State,
    clock_us: u64,
    caller: &AuthenticatedCaller,
) -> WebSocketLoginValidity {
    let revoked = match &caller.via {
        AuthMethod::Bearer { token_id, .. } => auth::bearer_token::is_revoked(state, token_id),
        AuthMethod::ApiToken { id, .. } => !state.api_tokens.contains_key(id.as_str()),
        AuthMethod::Workload(it) => {
            state.check_trust(&caller.user, &it.issuer, &it.claims).is_err()
        }
        AuthMethod::Certificate { issuers, .. } => !accepts_client_cert(state, issuers),
        // A connection that a password has opened has no expiry.
        AuthMethod::Basic => state.needs_code(&caller.user),
        AuthMethod::Unix { .. } => false,
    };
    let same = state.user_entry_revision(&caller.user) == Some(caller.credential_revision);
    if revoked || !(same || caller.has_api_token()) || !state.is_user_enabled(&caller.user) {
        return WebSocketLoginValidity::Revoked;
    }
    if caller.expires_us.is_some_and(|end_us| end_us <= clock_us) {
        return WebSocketLoginValidity::Expired;
    }
    WebSocketLoginValidity::Valid
}

/// Resolves only when the login is revoked.
pub async fn wait_until_login_revoked(engine: &Engine, caller: &AuthenticatedCaller) {
    let mut changes = engine.applied.watch_cluster_changes();
    while login_status(engine, caller) != WebSocketLoginValidity::Revoked {
        if changes.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use tiebeam_core::config::path::path;
    use tiebeam_core::fixture;

    #[test]
    fn rehash_does_not_restore_a_replaced_password() {
        let mut state = fixture::single_node_state();
        let revision = state.user_entry_revision("admin").expect("there is an admin");
        let caller = AuthenticatedCaller {
            user: "admin".to_owned(),
            via: AuthMethod::Basic,
            expires_us: None,
            credential_revision: revision,
        };
        let login = auth::AuthenticatedLogin { caller, rehash: None, needs_code: false };
        assert_eq!(verified_password_hash(&state, &login).as_deref(), Some("$6$x"));
        // The password is changed while the login is being verified.
        let count = path(&["users", "admin", "credential"]);
        state.config = state.config.set(&count, &json!(99), revision + 1).expect("a count");
        assert_eq!(verified_password_hash(&state, &login), None);
    }

    #[test]
    fn token_expires_by_cluster_time() {
        let state = fixture::single_node_state();
        let caller = AuthenticatedCaller {
            user: "admin".to_owned(),
            via: AuthMethod::Bearer { token_id: "t".to_owned(), key: None },
            expires_us: Some(5_000),
            credential_revision: state.user_entry_revision("admin").expect("there is an admin"),
        };
        assert_eq!(login_status_at(&state, 4_999, &caller), WebSocketLoginValidity::Valid);
        assert_eq!(login_status_at(&state, 5_000, &caller), WebSocketLoginValidity::Expired);
        let mut ended = state;
        ended.revoked.insert(Arc::from("t"), 5_000);
        assert_eq!(login_status_at(&ended, 4_999, &caller), WebSocketLoginValidity::Revoked);
    }
}
