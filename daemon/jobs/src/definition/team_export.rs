//! The definition that one permit with `cluster_diff` covers.

use super::document::{CLUSTER_KEY, Section};
use super::{export, permits, team};
use crate::shared::config_path_permits::{caller_permits_for_job, paths_of_permit};
use crate::shared::old_secrets::Redactor;
use crate::{JobError, Run};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use tiebeam_core::access::permits::Permit;
use tiebeam_core::access::teams::OWNER;
use tiebeam_core::config::sections::DEFINITIONS;
use tiebeam_core::{ConfigPath, State};

/// One permit must cover a whole definition. So this takes the one that fits the call best.
fn choose(
    run: &Run,
    name: Option<&str>,
    paths: Option<&BTreeSet<ConfigPath>>,
) -> Result<Permit, JobError> {
    let state = run.state();
    let all = caller_permits_for_job("cluster_diff", &state, run.caller_and_time()).map(|it| it.1);
    let covers = |it: &&Permit| paths.into_iter().flatten().all(|at| it.covers_path(at.as_str()));
    let all = Vec::from_iter(all.filter(covers));
    let rank = |it: &&&Permit| {
        let has_name = name.is_some_and(|name| team::is_teams_name(&state, name, it));
        (!has_name, it.group() != name, !it.allows(OWNER))
    };
    let none = || JobError::Declined("no permit of yours with cluster_diff covers `paths`".into());
    let best = *all.iter().min_by_key(rank).ok_or_else(none)?;
    let others = all.iter().flat_map(|it| &it.paths).filter(|at| !best.covers_path(at));
    let others = Vec::from_iter(others.map(String::as_str).filter(|_| paths.is_none()));
    if !others.is_empty() {
        run.warn(format!("other permits have {}: export those with `paths`", others.join(", ")));
    }
    Ok(best.clone())
}

pub(super) fn definition(
    run: &Run,
    name: Option<&str>,
    paths: Option<BTreeSet<ConfigPath>>,
) -> Result<Value, JobError> {
    let (state, permit) = (run.state(), choose(run, name, paths.as_ref())?);
    let (config, is_whole) = (&state.config, paths.is_none());
    let paths = paths.unwrap_or_else(|| paths_of_permit(&permit).collect());
    let mut definition = json!({CLUSTER_KEY: state.cluster.name});
    export::add_values(run, &mut definition, &paths, Some(&Redactor::new(run)))?;
    let names = config.children(&[DEFINITIONS]).map(|(it, _)| &**it);
    for owner in names.filter(|it| name.is_none_or(|name| name == *it)) {
        for (at, _) in config.children(&[DEFINITIONS, owner, Section::Schemas.name()]) {
            if ConfigPath::from_unchecked(at).is_within(&paths)
                && team::has_made(config, owner, at)
                && let Some(schema) = export::one(config, Section::Schemas, at)
            {
                definition[Section::Schemas.name()][&**at] = schema;
            }
        }
    }
    let Some(team) = permit.group().filter(|_| permit.allows(OWNER) && is_whole) else {
        return Ok(definition);
    };
    for user in state.service_users(team) {
        definition[Section::Users.name()][user] = export::one(config, Section::Users, user).into();
    }
    // An owner could not apply a permit that the team has lost.
    let mut counting = State::clone(&state);
    counting.permits.issued.retain(|it| state.team_contains(team, it, run.caller_and_time().now));
    let permits = permits::export(&counting, Some(team));
    if !permits.is_empty() {
        definition[Section::Permits.name()] = permits.into();
    }
    Ok(definition)
}
