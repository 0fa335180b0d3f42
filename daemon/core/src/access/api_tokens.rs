//! API tokens: long-lived credentials for programs. The replicated state stores only their hashes.
//!
//! Unlike a session token from `user_login`, an API token does not depend on the cluster key or on
//! the user's password. It therefore stays valid when the removal of a node rotates the cluster
//! key.

use super::credential_expiry::Now;
use crate::feature_level::SITE_SAFETY;
use crate::job::live::Job;
use crate::replicated_state::State;
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tiebeam_proto::record::RequestFacts;
use tiebeam_proto::request_headers::{self, SCHEDULED_BY_TOKEN};
use tiebeam_proto::time::Time;

/// A token is `tba_ID_SECRET`.
pub const PREFIX: &str = "tba_";
pub const ID_DIGITS: usize = 12;
/// A session's token is `tb1.KEY.PAYLOAD.MAC`.
pub const SESSION_PREFIX: &str = "tb1.";
/// The payload is a JSON object in Base64.
const SESSION_PAYLOAD_START: &str = "eyJ";
const USE_INTERVAL_US: i64 = 3_600_000_000;
const EXPIRY_WARNING_US: i64 = 14 * 24 * 3_600_000_000;
/// The warning must last from one run of a daily program to the next.
const OVERDUE_WARNING_US: i64 = 26 * 3_600_000_000;
/// The limit of one user's valid and expired tokens together.
const KEPT_PER_USER_MAX: usize = 200;
const ENDED_MAX: usize = 1000;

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
    /// The number of the cluster key from which it was derived. From feature level 22 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<u32>,
}

/// The proposal that updates an API token's `last_used` time after a login with that token.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TokenUsed {
    pub id: String,
}

/// Splits a token into its id and its secret.
pub fn split_token(text: &str) -> Option<(&str, &str)> {
    let (id, secret) = text.strip_prefix(PREFIX)?.split_once('_')?;
    (id.len() == ID_DIGITS && id.bytes().all(|byte| byte.is_ascii_hexdigit()))
        .then_some((id, secret))
}

/// Whether a password of HTTP Basic is an API token, a JWT or a session's token. Its end does not
/// count, because a token that was copied badly must not go to LDAP either.
pub fn is_token(text: &str) -> bool {
    let session = text.strip_prefix(SESSION_PREFIX).and_then(|rest| rest.split_once('.'));
    split_token(text).is_some()
        || tiebeam_proto::jwt::is_jwt(text)
        || session.is_some_and(|(_key, rest)| rest.starts_with(SESSION_PAYLOAD_START))
}

impl ApiToken {
    pub fn is_valid(&self, now: Now) -> bool {
        self.expires_us.is_none_or(|end| now.is_before_expiry(end, self.until))
    }

    /// Whether a use of the token at `now` should be written to the raft log. That is so for the
    /// first use, for the first one after the expiry, and else once an hour.
    pub fn should_record_use(&self, now: Time) -> bool {
        self.last_used.is_none_or(|last| {
            now.0.abs_diff(last.0) >= USE_INTERVAL_US.unsigned_abs()
                || self.until.is_some_and(|until| last < until && until <= now)
        })
    }

    /// Whether the token has been used and expires within 14 days.
    pub fn expires_soon(&self, now: Time) -> bool {
        let until = self.until.filter(|_| self.last_used.is_some());
        until.is_some_and(|until| expires_soon(self.created, until, now))
    }

    /// Whether a program still presents the token after its expiry.
    pub fn is_overdue(&self, now: Time) -> bool {
        self.until.zip(self.last_used).is_some_and(|(until, last)| {
            until <= last.min(now) && now.0.saturating_sub(last.0) < OVERDUE_WARNING_US
        })
    }
}

/// A credential whose whole lifetime is at most 14 days never counts, because it is meant to be
/// short-lived.
pub(crate) fn expires_soon(created: Time, until: Time, now: Time) -> bool {
    until.0.saturating_sub(created.0) > EXPIRY_WARNING_US
        && (0..EXPIRY_WARNING_US).contains(&until.0.saturating_sub(now.0))
}

/// Whether a token has made this request, or has written the schedule that made it.
pub fn is_behind(request: &RequestFacts) -> bool {
    request.headers.contains_key(SCHEDULED_BY_TOKEN)
        || request_headers::token_name(&request.headers).is_some()
}

impl State {
    /// The jobs that were submitted with this token, and have not begun.
    pub fn waiting_jobs_of_token(&self, user: &str, name: &str) -> impl Iterator<Item = &Arc<Job>> {
        let login = format!(" {}", request_headers::token_login(user, name));
        let jobs = self.waiting.iter().chain(&self.deferred).map(|job| &self.jobs[job]);
        jobs.filter(move |job| {
            job.record.request.headers.get("authorization").is_some_and(|it| it.ends_with(&login))
        })
    }

    pub(crate) fn set_api_token_last_used(&mut self, id: &str) {
        let wall = self.wall;
        if let Some(token) = self.api_tokens.get_mut(id) {
            token.last_used = Some(wall);
        }
    }

    /// Removes the tokens of disabled users, and those that have expired by cluster time. One that
    /// a program may still present stays, unless a new one has taken its name.
    pub(crate) fn prune_api_tokens(&mut self) {
        let now = Now::from_cluster_time(self.clock_us);
        let mut names = BTreeMap::<String, BTreeSet<String>>::new();
        for token in self.api_tokens.values().filter(|token| token.is_valid(now)) {
            names.entry(token.user.clone()).or_default().insert(token.name.clone());
        }
        let is_recent = |last: Time| self.wall.0.saturating_sub(last.0) < EXPIRY_WARNING_US;
        let mut keep_expired = |token: &ApiToken| {
            let names = names.entry(token.user.clone()).or_default();
            self.feature_level >= SITE_SAFETY
                && token.last_used.is_some_and(is_recent)
                && names.len() < KEPT_PER_USER_MAX
                && names.insert(token.name.clone())
        };
        let mut has_ended = |token: &ApiToken| {
            !self.keeps_tokens_of(&token.user) || !(token.is_valid(now) || keep_expired(token))
        };
        let mut kept = self.api_tokens.clone();
        for (id, _) in self.api_tokens.iter().filter(|(_, token)| has_ended(token)) {
            kept.remove(id);
        }
        self.set_api_tokens(kept);
    }

    pub(crate) fn set_api_tokens(&mut self, tokens: ApiTokens) {
        let before = std::mem::replace(&mut self.api_tokens, tokens);
        if self.feature_level < SITE_SAFETY || before.ptr_eq(&self.api_tokens) {
            return;
        }
        let ended = before.into_iter().filter(|(id, _)| !self.api_tokens.contains_key(id));
        self.ended_tokens.extend(ended);
        while self.ended_tokens.len() > ENDED_MAX {
            self.ended_tokens.pop_front();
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
