//! The parameter `release`, which hands external users over to a new directory or provider.

use crate::framework::error::list_some;
use crate::framework::params::{Strings, params};
use crate::shared::sign_on::{ExternalUser, Source};
use crate::shared::template_changes::with_config;
use crate::{JobError, Run};
use serde_json::json;
use std::collections::BTreeSet;
use tiebeam_core::State;
use tiebeam_core::config::path::path;
use tiebeam_core::job::declaration::Params;
use tiebeam_core::raft_proposal::PlannedStateWrite;
use tiebeam_proto::RpcError;

const NAMED_MAX: usize = 100;
const WORDS_MAX: usize = 1000;

params! { struct SharedArgs<'a> {
    /// the external users whom the next login of their name takes over: names, or source:ldap or
    /// source:oidc for all users from there
    release: Strings<'a> = optional(Lines);
}}

pub(super) fn selected_users(state: &State, params: &Params) -> Result<BTreeSet<String>, RpcError> {
    let mut names = BTreeSet::new();
    let words = BTreeSet::from_iter(SharedArgs::read(params).release.iter());
    if words.len() > WORDS_MAX {
        return Err(RpcError::invalid("release", format!("it has more than {WORDS_MAX} names"))
            .hint("use source:ldap or source:oidc, or several jobs"));
    }
    for word in words {
        let is_named = |source: &Source| word.strip_prefix("source:") == Some(source.name());
        let users = match Source::ALL.into_iter().find(is_named) {
            Some(source) => {
                ExternalUser::all(state, |it| it.string_field("source") == Some(source.name()))
            }
            None => vec![ExternalUser::named(state, word).ok_or_else(|| {
                let why =
                    format!("{} is no user from LDAP or OIDC", tiebeam_proto::error::shown(word));
                RpcError::invalid("release", why)
                    .hint("give names from user_list, source:ldap or source:oidc")
            })?],
        };
        names.extend(users.into_iter().map(|user| user.name));
    }
    Ok(names)
}

/// Call this after the job has written the settings of `to`.
pub(super) fn release(run: &Run, to: Source) -> Result<(), JobError> {
    let state = with_config(&run.state(), run.config());
    let names = selected_users(&state, run.params())?;
    if names.is_empty() {
        if SharedArgs::read(run.params()).release.iter().next().is_some() {
            run.warn("`release` selects nobody: no user comes from that source");
        }
        return Ok(());
    }
    run.depend_on(&path(&["users"]));
    for name in &names {
        let at = super::user_path(name);
        run.set_config(&at.child("source"), json!(to))?;
        run.set_config(&at.child("subject"), json!(to.released_subject(&state, name)))?;
    }
    let mut ended = Vec::new();
    for (id, token) in &state.api_tokens {
        if to == Source::Oidc && names.contains(&token.user) {
            run.add_state_write(PlannedStateWrite::ApiTokenRevoke { id: id.to_string() });
            ended.push(format!("{} of {}", token.name, token.user));
        }
    }
    if !ended.is_empty() {
        let ended = list_some(&ended, NAMED_MAX);
        run.warn(format!("users from OIDC have no API tokens, so these end: {ended}"));
    }
    let names = list_some(&Vec::from_iter(names), NAMED_MAX);
    run.warn(format!("the next login of each name takes its user over: {names}"));
    Ok(())
}

/// Names the users of the provider who have another issuer than the job's settings.
pub(super) fn warn_of_other_issuers(run: &Run, issuer: &str) {
    let state = with_config(&run.state(), run.config());
    let mut users = ExternalUser::present(&state, Source::Oidc);
    users.retain(|it| it.subject.split(' ').next() != Some(issuer) && !it.is_released(&state));
    if !users.is_empty() {
        let names = list_some(&Vec::from_iter(users.iter().map(|it| &it.name)), NAMED_MAX);
        run.warn(format!(
            "these users come from another issuer, and can no longer log in: {names}. If the names \
             mean the same people, add `release: [source:oidc]`. Otherwise lock or delete them"
        ));
    }
}
