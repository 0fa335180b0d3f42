//! `cluster_export`, `cluster_diff` and `cluster_apply`: the cluster as one document.
//!
//! An entry has the parameters of the job that creates it, and that job checks it and computes its
//! stored form. So a definition has no rules of its own, apart from its shape and its secrets.

mod apply;
mod devices;
mod document;
mod entries;
mod export;
mod ownership;
mod permits;
mod prune;
mod secrets;
mod values;

use crate::framework::execution::review_changes;
use crate::framework::params::params;
use crate::shared::config_path_permits::any_permits;
use crate::shared::template_changes::preview::{Sight, failing_templates};
use crate::{Job, JobError, Run};
use apply::Apply;
use document::Definition;
use serde_json::{Value, json};
use tiebeam_core::State;
use tiebeam_core::device_action_state::PermitsCoveringJob;
use tiebeam_core::feature_level::SITE_SAFETY;
use tiebeam_core::job::declaration::{Caller, Declaration, Params, Redaction};
use tiebeam_proto::{Kind, RpcError};

params! { struct Args<'a> {
    /// a map of sections, as cluster_export returns it
    definition: Option<&'a Params> = mandatory(Dict);
    /// the secret for each `{$secret: NAME}`, by name; a stored secret stays if its name is absent
    secrets: Option<&'a Params> = optional(Dict).with_secrecy(Redaction::Password);
    /// also remove what has left the definition. Without a `name`, that is each unlisted entry of
    /// the listed sections, except `values` (default: false)
    prune: bool = optional(Bool);
}}

params! { struct ExportArgs<'a> {
    /// the definition's `name`, by which the cluster knows what it has applied
    name: Option<&'a str> = optional(Line);
}}

pub(crate) static EXPORT: Job = Job {
    declaration: Declaration {
        name: "cluster_export",
        group: "cluster",
        summary: "Describe the cluster as a definition",
        description: "Returns the settings, groups, users, schemas, values, credentials, programs, \
            profiles, advice, devices, templates, feeds, schedules and permits, without defaults \
            and operating state. Each secret is `{$secret: PATH}`.",
        params: ExportArgs::PARAMS,
        precheck: |params| match ExportArgs::read(params).name {
            None => Ok(()),
            name => document::check_name(name).map(drop),
        },
        scope: Some(|state, caller, _| any_permits("cluster_export", state, caller)),
        since_level: SITE_SAFETY,
        ..Declaration::READ
    },
    run: |run| Box::pin(cluster_export(run)),
};

const WITH_DEFINITION: Declaration = Declaration {
    group: "cluster",
    params: Args::PARAMS,
    examples: &[r#"{"definition": {"groups": {"web": {"groupid": 2101}},
        "values": {"app/web": {"port": 8080}}}}"#],
    state_check: |state, _, params| check_call(state, params).map(drop),
    suspect_params: |state, params| {
        let definition = Definition::parse(state, params);
        match definition.is_ok_and(|it| values::has_no_stray_secret(state, &it)) {
            true => Vec::new(),
            false => vec![Args::definition.name],
        }
    },
    since_level: SITE_SAFETY,
    ..Declaration::READ
};

pub(crate) static DIFF: Job = Job {
    declaration: Declaration {
        name: "cluster_diff",
        summary: "Compare a definition with the cluster",
        description: "Returns `{changes}`: the diff that `cluster_apply` would make. It fails \
            where that job would fail, but shows a missing secret as a change. If a rollout would \
            fail, it warns and adds `failing_templates`. A permit allows it \
            only without `secrets`.",
        scope: Some(permits_for_diff),
        ..WITH_DEFINITION
    },
    run: |run| Box::pin(cluster_diff(run)),
};

pub(crate) static APPLY: Job = Job {
    declaration: Declaration {
        name: "cluster_apply",
        kind: Kind::Modify,
        summary: "Make the cluster match a definition",
        description: "Changes all entries in one revision, or none. An entry has the parameters of \
            the job that creates it, and replaces the stored one. Passwords, tokens, holds, pins \
            and pauses stay. An equal definition changes nothing. Returns `{changes}`, and the \
            permits that it has `issued` and `revoked`.",
        locks: |state, params| {
            Definition::parse(state, params).map(|it| it.locks()).unwrap_or_default()
        },
        ..WITH_DEFINITION
    },
    run: |run| Box::pin(cluster_apply(run)),
};

/// With `secrets`, a holder could test guesses against the stored secrets.
fn permits_for_diff(state: &State, caller: Caller<'_>, params: &Params) -> PermitsCoveringJob {
    match Args::read(params).secrets {
        Some(_) => PermitsCoveringJob::default(),
        None => any_permits("cluster_diff", state, caller),
    }
}

/// Refuses what must not reach a record: any misplaced field may be a secret.
fn check_call<'a>(state: &State, params: &'a Params) -> Result<Definition<'a>, RpcError> {
    let definition = Definition::parse(state, params)?;
    let preview = values::preview(state, &definition);
    for entry in definition.all_entries() {
        secrets::check_places(&preview, &definition, entry).map_err(|it| entry.refusal(it))?;
        entries::check_fields(entry).map_err(|it| entry.refusal(it))?;
        entries::check_scheduled_params(&preview, entry).map_err(|it| entry.refusal(it))?;
    }
    values::check_no_overlap(&definition)?;
    devices::expand(&definition)?;
    permits::check_no_duplicate(&definition)?;
    Ok(definition)
}

async fn cluster_export(run: Run) -> Result<Value, JobError> {
    let mut definition = export::cluster(&run.state());
    if let Some(name) = ExportArgs::read(run.params()).name {
        definition[document::NAME_KEY] = json!(name);
    }
    Ok(definition)
}

async fn cluster_apply(run: Run) -> Result<Value, JobError> {
    let definition = check_call(&run.state(), run.params())?;
    Apply::new(&run, &definition, false).run().await
}

async fn cluster_diff(run: Run) -> Result<Value, JobError> {
    let state = run.state();
    let definition = check_call(&state, run.params())?;
    let is_administrator = state.may_issue_permits(run.caller());
    // Schedules and permits are checked against their owner's rights, which a holder lacks.
    let permits = any_permits("cluster_diff", &state, run.caller_and_time()).permits;
    let issuer = permits.first().and_then(|id| state.permits.issued.get(id)).map(|it| &*it.by);
    let owner = issuer.filter(|_| !is_administrator).unwrap_or(run.caller());
    let draft = run.fork(owner, Params::new(), State::clone(&state));
    let output = Apply::new(&draft, &definition, true).run().await?;
    draft.validate_writes()?;
    if is_administrator {
        review_changes(&DIFF, &draft)?;
    } else {
        crate::shared::sign_on::check_mapped_groups_stay(&draft)?;
    }
    let sight = if is_administrator { Sight::All } else { Sight::NoSecrets };
    let failing = Box::pin(failing_templates(&draft, sight)).await;
    draft.take_writes_and_warnings().1.into_iter().for_each(|warning| run.warn(warning));
    let mut output = json!({"changes": output["changes"]});
    if !failing.is_empty() {
        output["failing_templates"] = json!(failing);
    }
    Ok(output)
}
