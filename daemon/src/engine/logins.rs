//! Logins against the newest State: who proved to be whom, and whether that still stands.

use super::Engine;
use super::propose::tell_master;
use crate::auth;
use std::sync::Arc;
use tiebeam_core::proposal::{Body, Rehash};
use tiebeam_core::{State, settings};
use tiebeamd_front::seam::{Caller, Standing, Via};

/// A caller who proved to be `user` by a one-time secret; `None` if there is no such user.
pub fn caller_by_secret(state: &State, user: &str) -> Option<Arc<Caller>> {
    let credential_revision = state.credential_revision(user)?;
    let user = user.to_owned();
    Some(Arc::new(Caller { user, via: Via::Basic, expires_us: None, credential_revision }))
}

/// Puts our own hash in the place of a migrated one, after a login that verified it.
pub async fn keep_rehash(engine: &Engine, login: &auth::Login) {
    let Some(new) = &login.rehash else { return };
    let Some(old) = verified_hash(&engine.board.state(), login) else { return };
    let rehash = Rehash { user: login.caller.user.clone(), old, new: new.expose().clone() };
    // If it cannot be kept now, the next login tries again.
    let _ = tell_master(engine, Body::Rehash(rehash)).await;
}

/// The hash that a login was verified against; `None` if the user was changed since: it may be
/// that of another password now, which must not give way to the old one.
fn verified_hash(state: &State, login: &auth::Login) -> Option<String> {
    let caller = &login.caller;
    let is_same = state.credential_revision(&caller.user) == Some(caller.credential_revision);
    state.credentials.get(caller.user.as_str()).filter(|_| is_same)?.hash.clone()
}

/// Whether a client's certificate is a login. A connection may be older than the setting.
pub fn takes_certificates(state: &State) -> bool {
    settings::word(&state.config, "ssl", "cert_verify") != "none"
}

/// Whether a login is still good, by the State of this node.
pub fn standing(engine: &Engine, caller: &Caller) -> Standing {
    standing_at(&engine.board.state(), engine.board.clock_us(), caller)
}

/// By cluster time, as at the login: the wall clocks of two nodes may be years apart.
fn standing_at(state: &State, clock_us: u64, caller: &Caller) -> Standing {
    let revoked = match &caller.via {
        Via::Bearer { token_id } => auth::token::is_ended(state, token_id),
        Via::Certificate { .. } => !takes_certificates(state),
        Via::Basic | Via::Unix { .. } => false,
    };
    let same = state.credential_revision(&caller.user) == Some(caller.credential_revision);
    if revoked || !same || !state.is_enabled(&caller.user) {
        return Standing::Revoked;
    }
    if caller.expires_us.is_some_and(|end_us| end_us <= clock_us) {
        return Standing::Expired;
    }
    Standing::Good
}

/// Resolves when a login is revoked; never, if it is not.
pub async fn until_revoked(engine: &Engine, caller: &Caller) {
    let mut changes = engine.board.follow_cluster();
    while standing(engine, caller) != Standing::Revoked {
        if changes.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use tiebeam_core::fixture;
    use tiebeam_core::path::path;

    #[test]
    fn a_login_with_the_old_password_does_not_bring_it_back() {
        let mut state = fixture::state();
        let revision = state.credential_revision("admin").expect("there is an admin");
        let caller = Caller {
            user: "admin".to_owned(),
            via: Via::Basic,
            expires_us: None,
            credential_revision: revision,
        };
        let login = auth::Login { caller, rehash: None };
        assert_eq!(verified_hash(&state, &login).as_deref(), Some("$6$x"));
        // While it was verified, somebody set another one.
        let count = path(&["users", "admin", "credential"]);
        state.config = state.config.set(&count, &json!(99), revision + 1).expect("a count");
        assert_eq!(verified_hash(&state, &login), None);
    }

    #[test]
    fn a_token_ends_by_cluster_time_on_every_node() {
        let state = fixture::state();
        let caller = Caller {
            user: "admin".to_owned(),
            via: Via::Bearer { token_id: "t".to_owned() },
            expires_us: Some(5_000),
            credential_revision: state.credential_revision("admin").expect("there is an admin"),
        };
        assert_eq!(standing_at(&state, 4_999, &caller), Standing::Good);
        assert_eq!(standing_at(&state, 5_000, &caller), Standing::Expired);
        let mut ended = state;
        ended.revoked.insert(Arc::from("t"), 5_000);
        assert_eq!(standing_at(&ended, 4_999, &caller), Standing::Revoked);
    }
}
