//! Bearer tokens of `user_login`: `tb1.<key number>.<payload>.<mac>`.
//!
//! This module defines the format and its validation. Any master can verify a token without storing
//! it, because the MAC uses the cluster key `token`. A token becomes invalid when it expires, when
//! it is revoked, or when the user's password, rights or login status change (the credential
//! revision). The caller supplies the time. The code returns errors and never panics.
//!
//! A token signed with an older cluster key is rejected, because a removed node still has that key
//! and could forge tokens for any user.

use crate::local::keys::cluster_key::{ClusterKeyRingHandle, parse_canonical_u32, random_bytes};
use crate::local::keys::{KeyManagementError, hash_one_time_secret};
use crate::local::secret_wrapper::Secret;
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use serde::{Deserialize, Serialize};
use tiebeam_core::access::api_tokens::SESSION_PREFIX as PREFIX;
use tiebeam_core::access::credential_expiry::Now;
use tiebeam_core::{State, feature_level};

/// A token's default lifetime in seconds: a working day.
pub const TTL_DEFAULT_S: u64 = 8 * 3600;
/// A token's longest lifetime in seconds.
pub const TTL_MAX_S: u64 = 24 * 3600;
/// Maximum token length in bytes. Real tokens have about 250.
const TOKEN_BYTES_MAX: usize = 1024;
/// The separator in the token id of a web console session, which has the form `<login token
/// id>/<session id>`.
const ID_SEPARATOR: char = '/';

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BearerTokenClaims {
    pub user: String,
    /// The user's credential revision when the token was issued. That counter increases with each
    /// change of the user's password, rights or login status, which invalidates the token.
    #[serde(rename = "revision")]
    pub credential_revision: u64,
    /// The expiry, in microseconds of cluster time.
    #[serde(rename = "expires")]
    pub expires_us: u64,
    /// The token's id. Revoking the token adds this id to a list in the replicated state.
    pub id: String,
    /// Ties the token to one browser. It is set only for a session of the web console. Older daemon
    /// versions reject a token with this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bound: Option<BearerTokenBrowserBinding>,
    /// Wall-clock time minus cluster time when the token was issued. Cluster time stands still
    /// while the cluster is off, so this offset is needed to count downtime towards the token's
    /// expiry. Daemon versions that do not support feature level 9 reject this field.
    #[serde(default, rename = "wall", skip_serializing_if = "Option::is_none")]
    pub wall_offset_us: Option<i64>,
}

/// Binds a token to one browser.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BearerTokenBrowserBinding {
    key_hash: String,
    /// Cluster time at which the session ends unless it is renewed.
    idle_us: u64,
}

impl BearerTokenBrowserBinding {
    /// Creates a binding to the browser page that holds the session key `key`.
    pub fn new(key: &str, idle_us: u64) -> BearerTokenBrowserBinding {
        BearerTokenBrowserBinding { key_hash: hash_one_time_secret(key), idle_us }
    }
}

impl BearerTokenClaims {
    /// The claims of a new token.
    ///
    /// # Errors
    /// The system's random source failed.
    pub fn new(
        user: &str,
        credential_revision: u64,
        expires_us: u64,
        now: Now,
        feature_level: u32,
    ) -> Result<BearerTokenClaims, KeyManagementError> {
        let wall_offset_us = (feature_level >= feature_level::ACCOUNTS)
            .then(|| now.wall.0.saturating_sub_unsigned(now.clock_us));
        let id = format!("{expires_us:020}.{}", BASE64.encode(random_bytes::<16>()?));
        let user = user.to_owned();
        Ok(BearerTokenClaims {
            user,
            credential_revision,
            expires_us,
            id,
            bound: None,
            wall_offset_us,
        })
    }

    /// The current time for this token's expiry check. It is based on cluster time, the clock that
    /// the raft log carries. That clock stands still while the cluster is off, so the downtime
    /// since the token was issued is measured with the wall clock and added.
    fn now_including_downtime_us(&self, now: Now) -> u64 {
        let by_wall = self.wall_offset_us.map(|offset| now.wall.0.saturating_sub(offset));
        now.clock_us.max(by_wall.and_then(|us| u64::try_from(us).ok()).unwrap_or(0))
    }

    /// The token's expiry in cluster time, the clock that the raft log carries. The result assumes
    /// no further downtime, because that clock stands still while the cluster is off.
    pub fn expiry_us(&self, now: Now) -> u64 {
        now.clock_us + self.expires_us.saturating_sub(self.now_including_downtime_us(now))
    }

    /// Links the token to the token `parent`, so that revoking the parent also revokes this one.
    pub fn link_to_parent(&mut self, parent: &str) {
        self.id = format!("{}{ID_SEPARATOR}{}", root_token_id(parent), self.id);
    }

    /// Whether the token is valid with the session key `key`. A browser session's token needs the
    /// matching key and must not have reached its idle timeout. Any other token must come without a
    /// key.
    pub fn accepts_session_key(&self, key: Option<&str>, now: Now) -> bool {
        self.bound.as_ref().map(|bound| &bound.key_hash) == key.map(hash_one_time_secret).as_ref()
            && self
                .bound
                .as_ref()
                .is_none_or(|bound| self.now_including_downtime_us(now) < bound.idle_us)
    }
}

/// For the token of a web console session, returns the id of the login token from which it was
/// derived. For any other token, returns `id` itself.
pub fn root_token_id(id: &str) -> &str {
    id.split_once(ID_SEPARATOR).map_or(id, |(root, _)| root)
}

/// Whether a token, or the login from which it was derived, has been revoked.
pub fn is_revoked(state: &State, id: &str) -> bool {
    state.revoked.contains_key(id) || state.revoked.contains_key(root_token_id(id))
}

/// An invalid token. A client sees all of these as 401.
#[derive(Debug, thiserror::Error)]
pub enum BearerTokenError {
    /// The string is not a token, or its MAC is wrong.
    #[error("it is not a token of this cluster")]
    Foreign,
    /// The token has expired.
    #[error("it has expired")]
    Expired,
    /// The user was deleted, or the user's password, rights or login status changed.
    #[error("the user has changed since it was issued")]
    UserChanged,
    /// The token was revoked by `user_logout`.
    #[error("it was ended")]
    Revoked,
    /// The token was signed with an older cluster key, which a removed node could use to forge
    /// tokens.
    #[error("the cluster's key was changed since it was issued")]
    KeyRotated,
    /// The token could not be issued.
    #[error("a token cannot be issued")]
    Issue(#[source] KeyManagementError),
    /// The requested lifetime is out of range.
    #[error("a token lives 1 to {TTL_MAX_S} seconds")]
    Ttl,
}

/// Issues a token for a user who has just logged in with a password or certificate.
///
/// # Errors
/// The time to live is 0 or over [`TTL_MAX_S`], or the system's random source failed.
pub fn issue(
    keys: &ClusterKeyRingHandle,
    user: &str,
    credential_revision: u64,
    now: Now,
    feature_level: u32,
    ttl_s: Option<u64>,
) -> Result<(Secret<String>, BearerTokenClaims), BearerTokenError> {
    let ttl_s = ttl_s.unwrap_or(TTL_DEFAULT_S);
    if !(1..=TTL_MAX_S).contains(&ttl_s) {
        return Err(BearerTokenError::Ttl);
    }
    let expires_us = now.clock_us.saturating_add(ttl_s * 1_000_000);
    let claims = BearerTokenClaims::new(user, credential_revision, expires_us, now, feature_level)
        .map_err(BearerTokenError::Issue)?;
    Ok((encode_token(keys, &claims).map_err(BearerTokenError::Issue)?, claims))
}

/// Encodes and signs the claims as a token.
///
/// # Errors
/// The claims cannot be serialized or signed.
pub fn encode_token(
    keys: &ClusterKeyRingHandle,
    claims: &BearerTokenClaims,
) -> Result<Secret<String>, KeyManagementError> {
    let payload =
        serde_json::to_vec(claims).map_err(|_| KeyManagementError::Crypto("write a token"))?;
    let signed = format!("{PREFIX}{}.{}", keys.newest_key_number(), BASE64.encode(payload));
    let mac = keys.token_mac(keys.newest_key_number(), &signed)?;
    Ok(Secret::new(format!("{signed}.{}", BASE64.encode(mac))))
}

/// Decodes a token and checks only its MAC. [`verify`] also checks whether it is still valid.
///
/// # Errors
/// [`BearerTokenError::Foreign`].
pub fn decode_token(
    keys: &ClusterKeyRingHandle,
    token: &str,
) -> Result<BearerTokenClaims, BearerTokenError> {
    verify_mac_and_decode(keys, token).ok_or(BearerTokenError::Foreign)
}

fn verify_mac_and_decode(keys: &ClusterKeyRingHandle, token: &str) -> Option<BearerTokenClaims> {
    if token.len() > TOKEN_BYTES_MAX {
        return None;
    }
    let (signed, mac) = token.rsplit_once('.')?;
    let (number, payload) = signed.strip_prefix(PREFIX)?.split_once('.')?;
    let mac = BASE64.decode(mac).ok()?;
    // Verify the MAC before parsing the payload.
    if !keys.verify_token_mac(parse_canonical_u32(number)?, signed, &mac) {
        return None;
    }
    serde_json::from_slice(&BASE64.decode(payload).ok()?).ok()
}

pub fn key_number(token: &str) -> Option<u32> {
    parse_canonical_u32(token.strip_prefix(PREFIX)?.split_once('.')?.0)
}

/// Verifies a token's MAC, expiry, credential revision and revocation status.
///
/// `credential_revision` returns a user's current revision, or `None` if the user does not exist or
/// may not log in. `is_revoked` returns whether a token id has been revoked.
///
/// # Errors
/// The reason why the token is invalid. The client gets 401 in every case.
pub fn verify(
    keys: &ClusterKeyRingHandle,
    token: &str,
    now: Now,
    credential_revision: impl FnOnce(&str) -> Option<u64>,
    is_revoked: impl FnOnce(&str) -> bool,
) -> Result<BearerTokenClaims, BearerTokenError> {
    let claims = decode_token(keys, token)?;
    if key_number(token).is_none_or(|n| n < keys.newest_key_number()) {
        return Err(BearerTokenError::KeyRotated);
    }
    if claims.now_including_downtime_us(now) >= claims.expires_us {
        Err(BearerTokenError::Expired)
    } else if credential_revision(&claims.user) != Some(claims.credential_revision) {
        Err(BearerTokenError::UserChanged)
    } else if is_revoked(&claims.id) {
        Err(BearerTokenError::Revoked)
    } else {
        Ok(claims)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const NOW: u64 = 5_000_000;

    fn keys() -> ClusterKeyRingHandle {
        ClusterKeyRingHandle::generate().unwrap_or_else(|e| panic!("{e}"))
    }

    fn check(
        keys: &ClusterKeyRingHandle,
        token: &str,
        now: u64,
    ) -> Result<BearerTokenClaims, BearerTokenError> {
        verify(keys, token, at(now, 0), |user| (user == "alice").then_some(3), |_| false)
    }

    fn at(clock_us: u64, wall_us: i64) -> Now {
        Now { clock_us, wall: tiebeam_proto::time::Time(wall_us) }
    }

    fn issue(
        keys: &ClusterKeyRingHandle,
        user: &str,
        revision: u64,
        now_us: u64,
        ttl_s: Option<u64>,
    ) -> Result<(Secret<String>, BearerTokenClaims), BearerTokenError> {
        super::issue(keys, user, revision, at(now_us, 0), feature_level::ACCOUNTS, ttl_s)
    }

    #[test]
    fn a_token_and_a_session_end_while_the_cluster_is_off() {
        let keys = keys();
        let (token, mut claims) = issue(&keys, "alice", 3, NOW, Some(10)).expect("issued");
        let after = |off_us| verify(&keys, token.expose(), at(NOW, off_us), |_| Some(3), |_| false);
        assert!(after(9_999_999).is_ok());
        assert!(matches!(after(10_000_000), Err(BearerTokenError::Expired)));
        assert_eq!(claims.expiry_us(at(NOW, 4_000_000)), NOW + 6_000_000);
        claims.bound = Some(BearerTokenBrowserBinding::new("key", NOW + 1_000_000));
        assert!(claims.accepts_session_key(Some("key"), at(NOW, 999_999)));
        assert!(!claims.accepts_session_key(Some("key"), at(NOW, 1_000_000)));
    }

    #[test]
    fn a_token_of_a_cluster_with_older_members_has_no_field_that_they_refuse() {
        let claims = BearerTokenClaims::new("alice", 3, NOW, at(0, 0), feature_level::MAKERS)
            .expect("claims");
        assert!(!serde_json::to_string(&claims).expect("JSON").contains("wall"));
    }

    #[test]
    fn a_token_of_an_older_key_or_another_cluster_is_rejected() {
        let old = keys();
        let (token, claims) = issue(&old, "alice", 3, NOW, None).expect("issued");
        let new = old.with_rotated_key().unwrap_or_else(|e| panic!("{e}"));
        assert!(check(&old, token.expose(), NOW).is_ok());
        assert!(matches!(check(&new, token.expose(), NOW), Err(BearerTokenError::KeyRotated)));
        assert_eq!(decode_token(&new, token.expose()).ok(), Some(claims), "it can be ended");
        assert!(matches!(check(&keys(), token.expose(), NOW), Err(BearerTokenError::Foreign)));
        let (newer, _) = issue(&new, "alice", 3, NOW, None).expect("issued");
        assert!(check(&new, newer.expose(), NOW).is_ok());
        assert!(check(&old, newer.expose(), NOW).is_err());
    }

    #[test]
    fn a_token_expires_after_its_lifetime() {
        let keys = keys();
        let (token, claims) = issue(&keys, "alice", 3, NOW, Some(10)).expect("issued");
        let token = token.expose();
        assert!(token.starts_with("tb1.1.") && token.split('.').count() == 4, "{token}");
        assert_eq!(check(&keys, token, NOW).expect("good"), claims);
        assert!(check(&keys, token, NOW + 9_999_999).is_ok());
        assert!(matches!(check(&keys, token, NOW + 10_000_000), Err(BearerTokenError::Expired)));
        for ttl in [0, TTL_MAX_S + 1, u64::MAX] {
            assert!(matches!(issue(&keys, "alice", 3, NOW, Some(ttl)), Err(BearerTokenError::Ttl)));
        }
        let (_, claims) = issue(&keys, "alice", 3, NOW, None).expect("issued");
        assert_eq!(claims.expires_us, NOW + 8 * 3600 * 1_000_000);
        // Ids must sort by expiry, because State prunes revoked tokens in id order.
        let (_, sooner) = issue(&keys, "alice", 3, NOW + 1, Some(10)).expect("issued");
        assert!(sooner.id < claims.id);
    }

    #[test]
    fn a_user_change_or_a_revocation_invalidates_a_token() {
        let keys = keys();
        let (token, claims) = issue(&keys, "alice", 3, NOW, None).expect("issued");
        let verify_with = |revision: Option<u64>, ended: bool| {
            verify(&keys, token.expose(), at(NOW, 0), |_| revision, |id| ended && id == claims.id)
        };
        assert!(verify_with(Some(3), false).is_ok());
        assert!(matches!(verify_with(Some(4), false), Err(BearerTokenError::UserChanged)));
        assert!(matches!(verify_with(None, false), Err(BearerTokenError::UserChanged)));
        assert!(matches!(verify_with(Some(3), true), Err(BearerTokenError::Revoked)));
    }

    #[test]
    fn a_token_changed_in_any_byte_is_foreign() {
        let keys = keys();
        let (token, _) = issue(&keys, "alice", 3, NOW, None).expect("issued");
        let token = token.expose();
        for position in 0..token.len() {
            for byte in [b'A', b'f', b'1', b'.', b'_'] {
                let mut bytes = token.clone().into_bytes();
                if bytes[position] == byte {
                    continue;
                }
                bytes[position] = byte;
                let text = String::from_utf8(bytes).expect("ascii");
                let result = check(&keys, &text, NOW);
                assert!(matches!(result, Err(BearerTokenError::Foreign)), "byte {position}");
            }
        }
        for cut in 0..token.len() {
            assert!(check(&keys, &token[..cut], NOW).is_err());
        }
    }

    #[test]
    fn a_one_time_secret_never_passes_for_a_mac() {
        let keys = keys();
        let signed = "tb1.1.e30";
        let secret = keys.derive_one_time_secret("x", "y", "1.z").unwrap_or_else(|e| panic!("{e}"));
        assert!(decode_token(&keys, &format!("{signed}.{}", secret.expose())).is_err());
    }

    proptest! {
        #![proptest_config(tiebeam_testkit::proptest_config(1))]
        #[test]
        fn no_text_makes_read_panic(text in "(tb1\\.)?[0-9.A-Za-z_-]{0,120}", any in ".{0,50}") {
            let keys = keys();
            prop_assert!(decode_token(&keys, &text).is_err());
            prop_assert!(decode_token(&keys, &any).is_err());
        }
    }
}
