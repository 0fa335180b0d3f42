//! API tokens: long-lived credentials for programs. The replicated state stores only their hashes.
//!
//! Unlike a session token from `user_login`, an API token does not depend on the cluster key or on
//! the user's password. It therefore stays valid when the removal of a node rotates the cluster
//! key.

use crate::credential_expiry::ClusterAndWallTime;
use crate::replicated_state::State;
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use tiebeam_proto::time::Time;

/// A token is `tba_ID_SECRET`.
pub const PREFIX: &str = "tba_";
pub const ID_DIGITS: usize = 12;
const USE_INTERVAL_US: i64 = 3_600_000_000;
const EXPIRY_WARNING_US: i64 = 14 * 24 * 3_600_000_000;

/// The tokens by id.
pub type ApiTokens = OrdMap<Arc<str>, ApiToken>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiToken {
    pub user: String,
    pub name: String,
    pub issuer: String,
    /// The hex SHA-256 of the secret part.
    pub hash: String,
    pub created: Time,
    /// The token's expiry in microseconds of cluster time, the monotonic clock that the raft log
    /// carries. While the token is only proposed, this field holds its lifetime instead. The state
    /// machine converts the lifetime to an expiry when it stores the token.
    pub expires_us: Option<u64>,
    /// The expiry by the wall clock.
    pub until: Option<Time>,
    /// The time of the token's last use. It is updated at most once an hour.
    pub last_used: Option<Time>,
}

/// The proposal that updates an API token's `last_used` time after a login with that token.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ApiTokenUsedProposal {
    pub id: String,
}

/// Splits a token into its id and its secret.
pub fn split_token(text: &str) -> Option<(&str, &str)> {
    let (id, secret) = text.strip_prefix(PREFIX)?.split_once('_')?;
    (id.len() == ID_DIGITS && id.bytes().all(|byte| byte.is_ascii_hexdigit()))
        .then_some((id, secret))
}

impl ApiToken {
    pub fn is_valid(&self, now: ClusterAndWallTime) -> bool {
        self.expires_us.is_none_or(|end| now.is_before_expiry(end, self.until))
    }

    /// Whether a use of the token at `now` should be written to the raft log. That is so if the
    /// token is unused, or its last recorded use is at least an hour away from `now`.
    pub fn should_record_use(&self, now: Time) -> bool {
        self.last_used.is_none_or(|last| now.0.abs_diff(last.0) >= USE_INTERVAL_US.unsigned_abs())
    }

    /// Whether the token has been used and expires within 14 days. A token whose whole lifetime is
    /// at most 14 days never counts, because it is meant to be short-lived.
    pub fn expires_soon(&self, now: Time) -> bool {
        let Some(until) = self.until.filter(|_| self.last_used.is_some()) else { return false };
        until.0.saturating_sub(self.created.0) > EXPIRY_WARNING_US
            && (0..EXPIRY_WARNING_US).contains(&until.0.saturating_sub(now.0))
    }
}

impl State {
    pub(crate) fn set_api_token_last_used(&mut self, id: &str) {
        let wall = self.wall;
        if let Some(token) = self.api_tokens.get_mut(id) {
            token.last_used = Some(wall);
        }
    }

    /// Removes the tokens of disabled users, and those that have expired by cluster time.
    pub(crate) fn prune_api_tokens(&mut self) {
        let now = ClusterAndWallTime::from_cluster_time(self.clock_us);
        let has_ended =
            |token: &ApiToken| !token.is_valid(now) || !self.is_user_enabled(&token.user);
        let ended = self.api_tokens.iter().filter(|(_, token)| has_ended(token));
        for id in Vec::from_iter(ended.map(|(id, _)| id.clone())) {
            self.api_tokens.remove(&id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_used_token_with_a_long_life_warns_before_its_end() {
        let day = |number: i64| Time(number * 86_400_000_000);
        for (life, is_used, now, warns) in [
            (90, true, 75, false),
            (90, true, 77, true),
            (90, false, 77, false),
            (90, true, 91, false),
            (7, true, 6, false),
        ] {
            let last_used = is_used.then_some(day(1));
            let token = ApiToken { until: Some(day(life)), last_used, ..ApiToken::default() };
            assert_eq!(token.expires_soon(day(now)), warns, "{life} {is_used} {now}");
        }
    }
}
