//! A definition within a permit: values and schemas below the permit's paths, and an owner's
//! service users with their permits, under a name that no administrator uses.
//!
//! `definitions/NAME/team` marks such a name. It lists the schemas that the team has made, each
//! with a hash of its rules, so that a mark which somebody adds does not take one away.

use super::document::{Definition, Section};
use super::ownership::short_hash;
use crate::shared::config_path_permits::{paths_of_permit, permits_where};
use crate::shared::owners;
use crate::shared::secret_marks::{
    self, Removal, keeps_marks, mark_against_rule, opens_secret, rules, stored_at, with_marks,
};
use crate::{JobError, Run};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use tiebeam_core::access::credential_expiry::Now;
use tiebeam_core::access::permits::Permit;
use tiebeam_core::access::teams::OWNER;
use tiebeam_core::config::sections::DEFINITIONS;
use tiebeam_core::device_action_state::PermitsCoveringJob;
use tiebeam_core::job::declaration::{Caller, Params};
use tiebeam_core::{ConfigPath, ConfigTree, State};

pub(super) const KEY: &str = "team";
const SECTIONS: [Section; 2] = [Section::Values, Section::Schemas];
const OWNERS_SECTIONS: [Section; 2] = [Section::Users, Section::Permits];
/// Each name takes room that no `bytes_max` counts.
const NAMES_MAX: usize = 100;

pub(super) fn is_teams_name(state: &State, name: &str, permit: &Permit) -> bool {
    let (config, paths) = (&state.config, &BTreeSet::from_iter(paths_of_permit(permit)));
    let prefix = state.team_of_permit(permit).map(|team| format!("{team}."));
    let has_only_services = |section: Section| {
        let mut entries = config.children(&[DEFINITIONS, name, section.name()]);
        entries.all(|(user, _)| prefix.as_ref().is_some_and(|it| user.starts_with(it)))
    };
    let owns_only_within = |section: Section| {
        let segments = [DEFINITIONS, name, section.name()];
        let mut entries = config.children(&segments);
        entries.all(|(path, _)| ConfigPath::from_unchecked(path).is_within(paths))
    };
    config.get_by_segments(&[DEFINITIONS, name, KEY]).is_some()
        && SECTIONS.into_iter().all(owns_only_within)
        && OWNERS_SECTIONS.into_iter().all(has_only_services)
}

/// Why the permit does not cover this call of `job`.
pub(crate) fn obstacles(state: &State, permit: &Permit, job: &str, params: &Params) -> Vec<String> {
    let mut found = Vec::new();
    // With `secrets`, a holder could test guesses against the stored secrets.
    if job == "cluster_diff" && params.contains_key("secrets") {
        found.push("a diff takes no `secrets`".to_owned());
    }
    if permit.compares_clusters() {
        return found;
    }
    let definition = match Definition::parse(state, params) {
        Ok(definition) => definition,
        Err(error) => return vec![error.message],
    };
    let paths = BTreeSet::from_iter(paths_of_permit(permit));
    let names = || state.config.children(&[DEFINITIONS]).map(|(name, _)| name);
    let is_own = |name: &str| is_teams_name(state, name, permit);
    match definition.name {
        None => found.push("it needs a `name`".to_owned()),
        // The sections of somebody else's name are not for this caller to learn.
        Some(name) if names().any(|it| **it == *name) && !is_own(name) => {
            return vec![format!("an administrator or another team has the name {name}")];
        }
        Some(name) if !is_own(name) && names().filter(|it| is_own(it)).count() >= NAMES_MAX => {
            found.push(format!("your paths have {NAMES_MAX} names already"));
        }
        Some(_) => {}
    }
    // The check of a merge request compares service users too.
    let team = state.team_of_permit(permit).filter(|team| {
        permit.allows(OWNER)
            || job == "cluster_diff"
                && owners::share_of(state, team, Now::from_cluster_time(state.clock_us)).is_some()
    });
    let is_allowed =
        |it: &Section| SECTIONS.contains(it) || team.is_some() && OWNERS_SECTIONS.contains(it);
    let others = definition.sections.keys().filter(|section| !is_allowed(section));
    found.extend(others.map(|it| format!("only an administrator applies `{}`", it.name())));
    for entry in OWNERS_SECTIONS.into_iter().flat_map(|section| definition.entries(section)) {
        let call = (entry.section.job().declaration.name, &entry.params(entry.fields.clone()));
        let obstacle = team.and_then(|team| owners::obstacle(state, (team, permit), call));
        found.extend(obstacle.map(|why| format!("{}: {why}", entry.label())));
    }
    let entries = SECTIONS.into_iter().flat_map(|section| definition.entries(section));
    let outside = entries.filter(|it| !ConfigPath::from_unchecked(&it.name).is_within(&paths));
    found.extend(
        outside.map(|it| format!("{} is not within {}", it.label(), permit.paths.join(", "))),
    );
    found
}

pub(super) fn covering_permits(
    job: &str,
    state: &State,
    caller: Caller<'_>,
    params: &Params,
) -> PermitsCoveringJob {
    permits_where(job, state, caller, |permit| obstacles(state, permit, job, params).is_empty())
}

fn schema_entry(config: &ConfigTree, path: &str) -> Value {
    let stored = stored_at(config, &ConfigPath::from_unchecked(path));
    json!(format!("{} {path}", short_hash(&rules(stored.as_ref()))))
}

pub(super) fn has_made(config: &ConfigTree, name: &str, path: &str) -> bool {
    let made = config.get_by_segments(&[DEFINITIONS, name, KEY]).map(|it| it.to_redacted_value());
    made.as_ref()
        .and_then(Value::as_array)
        .is_some_and(|it| it.contains(&schema_entry(config, path)))
}

/// Declines a definition that would weaken what an administrator has set, or unmark a secret.
pub(super) fn check_schemas(state: &State, definition: &Definition<'_>) -> Result<(), JobError> {
    let config = &state.config;
    for entry in definition.entries(Section::Schemas) {
        let covered = ConfigPath::from_unchecked(&entry.name);
        let decline = |why: &str| Err(entry.failure(JobError::Declined(why.to_owned())));
        if stored_at(config, &covered).is_some_and(|it| !secret_marks::has_only_marks(&it))
            && !has_made(config, definition.name.unwrap_or_default(), &entry.name)
        {
            return decline("this definition has not made that schema, so it stays; leave it out");
        }
        let new = with_marks(state, &covered, Some(entry.fields.clone()), Removal::Allowed);
        let old = stored_at(config, &covered).unwrap_or_default();
        if opens_secret(config, &covered, entry.fields)
            || !new.is_some_and(|it| keeps_marks(&it, &old))
        {
            return decline("only an administrator can remove the mark of a secret");
        }
        let own = definition.entries(Section::Schemas);
        let is_foreign = |at: &ConfigPath| own.iter().all(|it| it.name != at.as_str());
        if let Some(secret) = mark_against_rule(state, (&covered, entry.fields), is_foreign) {
            let why =
                format!("another schema has a rule for {secret}: ask an administrator to mark it");
            return decline(&why);
        }
    }
    Ok(())
}

/// The value of [`KEY`] after the job. `owned` has the schemas that the name has then.
pub(super) fn made_schemas<'a>(
    run: &Run,
    definition: &Definition<'_>,
    owned: impl Iterator<Item = &'a String>,
) -> Value {
    let (before, after) = (run.state(), run.config());
    let is_made = |path: &&String| {
        definition.entries(Section::Schemas).iter().any(|entry| entry.name == **path)
            || has_made(&before.config, definition.name.unwrap_or_default(), path)
    };
    owned.filter(is_made).map(|path| schema_entry(&after, path)).collect()
}
