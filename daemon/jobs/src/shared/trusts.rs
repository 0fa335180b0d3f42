//! Checks the trusts that a call gives a user, and the claims that an issuer asks of a team.

use crate::Run;
use serde_json::Value;
use tiebeam_core::access::workloads::{
    Claims, ISSUER, ISSUERS, TRUSTS, as_text, is_within, trusts_of,
};
use tiebeam_core::job::declaration::{Param, ParamType};
use tiebeam_core::{State, feature_level};
use tiebeam_proto::RpcError;
use tiebeam_proto::json::one_or_many;

/// The most trusts of a user, claims of a trust, and values of a claim, each.
const ITEMS_MAX: usize = 32;
/// On a public issuer, anybody's project has a branch `main`.
const IDENTIFYING: [&str; 3] = ["sub", "project_id", "repository_id"];

pub(crate) const PARAM: Param = Param::optional(
    TRUSTS,
    ParamType::List,
    "the signed tokens that log in as this user, such as [{issuer: gitlab, project_id: 20}], or []",
);

/// Why these claims could never match, or would match every token.
pub(crate) fn fault_of_claims(claims: &Claims) -> Option<String> {
    if !(1..=ITEMS_MAX).contains(&claims.len()) {
        return Some(format!("give 1 to {ITEMS_MAX} claims"));
    }
    claims.iter().find_map(|(name, allowed)| {
        let texts = Option::<Vec<_>>::from_iter(one_or_many(allowed).iter().map(as_text));
        match texts.filter(|all| (1..=ITEMS_MAX).contains(&all.len())) {
            None if allowed.is_object() => {
                Some(format!("name a claim inside `{name}` as /{name}/KEY"))
            }
            None => Some(format!("give `{name}` one value, or a list of 1 to {ITEMS_MAX}")),
            Some(all) => all
                .iter()
                .any(|it| it.is_empty() || it.contains('*'))
                .then(|| format!("give each value of `{name}` in full: there are no wildcards")),
        }
    })
}

/// `team` is that of a service user.
pub(crate) fn check(state: &State, team: Option<&str>, trusts: &[Value]) -> Result<(), RpcError> {
    let invalid = |why: &str| Err(RpcError::invalid(TRUSTS, why));
    if state.feature_level < feature_level::WORKLOADS {
        return Err(RpcError::not_in_this_version(TRUSTS));
    }
    if trusts.len() > ITEMS_MAX {
        return invalid(&format!("give {ITEMS_MAX} at most"));
    }
    let issuers = state.config.children(&ISSUERS).map(|(name, _)| &**name);
    let is_usable =
        |name: &&str| team.is_none_or(|team| state.claims_of_team(name, team).is_some());
    let usable = Vec::from_iter(issuers.filter(is_usable));
    for trust in trusts {
        let Some((claims, issuer)) = trust.as_object().zip(trust[ISSUER].as_str()) else {
            return invalid("each is a map, such as {issuer: NAME, sub: SUBJECT}");
        };
        if !usable.contains(&issuer) {
            let kind =
                team.map_or("issuer".to_owned(), |team| format!("issuer for the team {team}"));
            return Err(RpcError::no_such(TRUSTS, &kind, issuer, usable));
        }
        if !IDENTIFYING.iter().any(|name| claims.contains_key(*name)) {
            return invalid(
                "give `sub`, `project_id` or `repository_id`, or strangers' tokens would match",
            );
        }
        if let Some(why) = fault_of_claims(claims) {
            return invalid(&why);
        }
    }
    Ok(())
}

/// A user who would admit more tokens after this job.
pub(crate) fn widened_user(run: &Run) -> Option<String> {
    let users = run.state().config.changed_children(&run.config(), &["users"]);
    users.into_iter().find_map(|(name, old, new)| {
        let had = old.as_deref().map_or(&[][..], trusts_of);
        let is_new = |trust: &Value| !had.iter().any(|it| is_within(trust, it));
        trusts_of(&*new?).iter().any(is_new).then(|| name.to_string())
    })
}
