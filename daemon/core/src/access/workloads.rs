//! Decides whether a signed token of a pod or pipeline logs in as a user.
//!
//! An *issuer* signs such tokens. A user's *trust* names an issuer, and the claims that a token
//! must have.

use crate::config::tree::TreeNode;
use crate::replicated_state::State;
use serde_json::{Map, Value};
use std::borrow::Cow;
use tiebeam_proto::json::one_or_many;
use tiebeam_proto::jwt::claim;
use tiebeam_proto::time::Time;

/// The path of the issuers.
pub const ISSUERS: [&str; 2] = ["sign_on", "issuers"];
/// The field of a user's entry.
pub const TRUSTS: &str = "trusts";
/// The key of a trust that is no claim.
pub const ISSUER: &str = "issuer";
const AUDIENCE_PREFIX: &str = "tiebeam:";
const LIFETIME_MAX_S: f64 = 86_400.0;
/// The issuer's clock may be ahead by this much.
const CLOCK_SKEW_S: f64 = 60.0;

/// Each claim's name, with one value or a list.
pub type Claims = Map<String, Value>;

/// Providers disagree on whether an id is a number or a string.
pub fn as_text(value: &Value) -> Option<Cow<'_, str>> {
    match value {
        Value::String(text) => Some(text.into()),
        Value::Bool(_) | Value::Number(_) => Some(value.to_string().into()),
        _ => None,
    }
}

fn allows(allowed: &Value, value: &Value) -> bool {
    as_text(value).is_some_and(|text| {
        one_or_many(allowed).iter().any(|it| as_text(it).as_ref() == Some(&text))
    })
}

/// Whether `trust` admits no token that `other` refuses.
pub fn is_within(trust: &Value, other: &Value) -> bool {
    other.as_object().into_iter().flatten().all(|(name, allowed)| {
        trust.get(name).is_some_and(|own| one_or_many(own).iter().all(|it| allows(allowed, it)))
    })
}

fn describe(claims: &Value, name: &str) -> String {
    match claim(claims, name) {
        Some(value) => {
            format!("`{name}` is {}", as_text(value).unwrap_or_else(|| value.to_string().into()))
        }
        None => format!("`{name}` is missing"),
    }
}

fn differing<'a>(wanted: &'a Value, claims: &'a Value) -> impl Iterator<Item = &'a str> {
    let differs = |(name, allowed): &(&String, &Value)| {
        *name != ISSUER && !claim(claims, name).is_some_and(|it| allows(allowed, it))
    };
    wanted.as_object().into_iter().flatten().filter(differs).map(|(name, _)| &**name)
}

pub fn trusts_of(user: &TreeNode) -> &[Value] {
    user.leaf_child_value(TRUSTS).and_then(Value::as_array).map_or(&[], |all| all)
}

/// The cluster and user of each audience of the form `tiebeam:CLUSTER:USER`.
fn audiences(claims: &Value) -> impl Iterator<Item = (&str, &str)> {
    let all = one_or_many(&claims["aud"]).iter().filter_map(Value::as_str);
    all.filter_map(|it| it.strip_prefix(AUDIENCE_PREFIX)?.rsplit_once(':'))
}

/// When the token expires.
///
/// # Errors
/// It is not valid now, or lives too long.
pub fn expiry(claims: &Value, now: Time) -> Result<Time, String> {
    let now_s = now.0 as f64 / 1e6;
    let time = |seconds: f64| Time((seconds * 1e6) as i64);
    let end = claims["exp"].as_f64().ok_or_else(|| describe(claims, "exp"))?;
    let start = claims["iat"].as_f64().unwrap_or(f64::MAX).min(now_s + CLOCK_SKEW_S);
    match claims["nbf"].as_f64() {
        _ if end <= now_s => Err(format!("`exp` is {}, which is over", time(end))),
        _ if end - start > LIFETIME_MAX_S => {
            Err(format!("`exp` is {}: it lives longer than a day", time(end)))
        }
        Some(begin) if begin > now_s + CLOCK_SKEW_S => {
            Err(format!("`nbf` is {}, which is yet to come", time(begin)))
        }
        _ => Ok(time(end)),
    }
}

impl State {
    pub fn issuer(&self, name: &str) -> Option<&TreeNode> {
        self.config.get_by_segments(&[ISSUERS[0], ISSUERS[1], name]).map(|it| &**it)
    }

    /// The claims that each token of a team's service users must have.
    pub fn claims_of_team(&self, issuer: &str, team: &str) -> Option<Value> {
        Some(self.issuer(issuer)?.as_map()?.get("teams")?.as_map()?.get(team)?.to_redacted_value())
    }

    /// The one user of this cluster whom the audience names.
    ///
    /// # Errors
    /// It names none, or several.
    pub fn audience_user<'a>(&self, claims: &'a Value) -> Result<&'a str, String> {
        let mut own = audiences(claims).filter(|(cluster, _)| *cluster == self.cluster.name);
        match (own.next(), own.next()) {
            (Some((_, user)), None) => Ok(user),
            _ => Err(format!(
                "{}, and not one {AUDIENCE_PREFIX}{}:USER",
                describe(claims, "aud"),
                self.cluster.name
            )),
        }
    }

    /// The user for whom a refused token was probably meant.
    pub fn intended_user<'a>(&'a self, issuer: &str, claims: &'a Value) -> Option<&'a str> {
        audiences(claims).map(|(_, user)| user).next().or_else(|| {
            let mut users = self.config.children(&["users"]).map(|(name, _)| &**name);
            users.find(|user| self.check_trust(user, issuer, claims).is_ok())
        })
    }

    /// # Errors
    /// No trust of the user admits these claims. The text names the claim that differs.
    pub fn check_trust(&self, user: &str, issuer: &str, claims: &Value) -> Result<(), String> {
        if self.issuer(issuer).and_then(|it| it.string_field(ISSUER)) != claims["iss"].as_str() {
            return Err(describe(claims, "iss"));
        }
        let entry =
            self.config.get_by_segments(&["users", user]).filter(|_| self.is_user_enabled(user));
        let entry = entry
            .ok_or_else(|| format!("{}, which is no enabled user", describe(claims, "aud")))?;
        let trusts = trusts_of(entry).iter().filter(|trust| trust[ISSUER] == issuer);
        let closest = trusts.min_by_key(|trust| differing(trust, claims).count());
        let closest =
            closest.ok_or_else(|| format!("no trust of {user} names the issuer {issuer}"))?;
        if let Some(name) = differing(closest, claims).next() {
            return Err(describe(claims, name));
        }
        let Some(team) = entry.string_field("team") else { return Ok(()) };
        let wanted = self.claims_of_team(issuer, team);
        let wanted =
            wanted.ok_or_else(|| format!("the issuer {issuer} does not list the team {team}"))?;
        match differing(&wanted, claims).next() {
            Some(name) => Err(format!("{}, which is not the team's", describe(claims, name))),
            None => Ok(()),
        }
    }
}
