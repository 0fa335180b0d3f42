//! Issues and revokes the permits of a definition.

use super::apply::{Apply, Role};
use super::document::{Definition, Section, problem};
use super::{ownership, prune};
use crate::JobError;
use crate::devices::permit_list::permit_to_json;
use crate::shared::permit_changes::{self, entries, entry, lasting};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use tiebeam_core::State;
use tiebeam_core::access::permits::Permit;
use tiebeam_core::config::path::path;
use tiebeam_core::job::call_validation::check_params;
use tiebeam_core::raft_proposal::PlannedStateWrite;
use tiebeam_proto::RpcError;

/// Those of a team's service users, or all others.
pub(super) fn export(state: &State, team: Option<&str>) -> Vec<Value> {
    let is_wanted = |it: &Value| it["to"].as_str().and_then(|to| state.service_team(to)) == team;
    entries(state).into_values().filter(is_wanted).collect()
}

pub(super) fn holders(state: &State) -> BTreeSet<String> {
    let holders = lasting(state).map(|(_, permit)| permit.to.clone());
    holders.filter(|to| state.service_team(to).is_none()).collect()
}

/// The name under which a definition owns the permit with this text.
fn owned_name(text: &str) -> String {
    format!(
        "{} {}",
        text.split(' ').next().unwrap_or_default(),
        ownership::short_hash(&text.into())
    )
}

pub(super) fn check_no_duplicate(definition: &Definition<'_>) -> Result<(), RpcError> {
    let mut seen = BTreeMap::new();
    for entry in definition.entries(Section::Permits) {
        let given = entry.params(entry.fields.clone());
        let params = check_params(&entry.section.job().declaration, &given)?;
        if let Some(first) = seen.insert(json!(params).to_string(), &entry.name) {
            return Err(entry.refusal(problem(format!("it is listed twice, first as {first}"))));
        }
    }
    Ok(())
}

pub(super) struct Applied {
    /// The permits that were `issued` and `revoked`, if there are any.
    pub output: Value,
    pub names: BTreeSet<String>,
    /// State with all changes of the definition.
    pub state: State,
}

/// The ids of the permits to revoke. `listed` has the names of those that stay.
fn pruned(apply: &Apply<'_>, state: &State, listed: &BTreeSet<String>) -> Vec<u64> {
    let mut ids = BTreeMap::<String, Vec<u64>>::new();
    let is_named = apply.definition.name.is_some();
    let is_prunable = |permit: &Permit| match state.service_team(&permit.to) {
        Some(_) => is_named,
        None => matches!(apply.role, Role::Administrator),
    };
    for (id, permit) in lasting(state).filter(|it| is_prunable(it.1)) {
        ids.entry(owned_name(&entry(permit).0)).or_default().push(*id);
    }
    let unlisted = ids.keys().filter(|name| !listed.contains(*name)).map(String::as_str);
    // A named definition owns one permit of each kind. An equal one was issued by hand.
    let count = if is_named { 1 } else { usize::MAX };
    let names = prune::select(apply, Section::Permits, unlisted);
    let sorted = BTreeSet::from_iter(names.iter().flat_map(|name| ids[name].iter().take(count)));
    sorted.into_iter().copied().collect()
}

pub(super) async fn set_all(apply: &Apply<'_>) -> Result<Applied, JobError> {
    let run = apply.run;
    let mut output = json!({});
    let mut note = |key: &str, id: &u64, permit: &Permit| match &mut output[key] {
        Value::Array(list) => list.push(permit_to_json((id, permit))),
        absent => *absent = json!([permit_to_json((id, permit))]),
    };
    let mut state = apply.staged();
    let is_value = |it: &Section| matches!(it, Section::Values | Section::Schemas);
    if apply.definition.sections.keys().all(is_value) && !apply.definition.prunes(Section::Permits)
    {
        return Ok(Applied { output: json!({}), names: BTreeSet::new(), state });
    }
    let mut kept = state.permits.issued.clone();
    kept.retain(|permit| state.keeps_permit(permit));
    state.permits.issued = kept;
    let mut present = entries(&state);
    let mut listed = BTreeSet::new();
    if apply.definition.sections.contains_key(&Section::Permits) {
        run.depend_on(&path(&[Section::Users.name()]));
    }
    for wanted in apply.definition.entries(Section::Permits) {
        let as_given = format!("{} {}", wanted.fields["to"].as_str().unwrap_or(""), wanted.fields);
        if present.contains_key(&as_given) {
            listed.insert(as_given);
            continue;
        }
        let params = wanted.params(wanted.fields.clone());
        let label = wanted.label();
        let called = apply.call(wanted.section.job(), &label, &params, state.clone()).await;
        for write in called.map_err(|error| wanted.failure(error))?.1 {
            let PlannedStateWrite::Permit { id, permit } = &write else { continue };
            let (text, fields) = entry(permit);
            if present.insert(text.clone(), fields).is_none() {
                note("issued", id, permit);
                state.permits.issued.insert(*id, Permit::clone(permit));
                state.permits.last = *id;
                run.add_state_write(write);
            }
            listed.insert(text);
        }
    }
    let names = listed.iter().map(|text| owned_name(text)).collect();
    for id in pruned(apply, &state, &names) {
        note("revoked", &id, &state.permits.issued.remove(&id).unwrap_or_default());
        run.add_state_write(PlannedStateWrite::PermitRevoke { id });
    }
    permit_changes::show(run, &state);
    Ok(Applied { output, names, state })
}
