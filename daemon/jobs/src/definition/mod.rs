//! `cluster_export`, `cluster_diff` and `cluster_apply`: the cluster as one document.
//!
//! An entry has the parameters of the job that creates it, and that job checks it and computes its
//! stored form. So a definition has no rules of its own, apart from its shape and its secrets.

mod apply;
mod devices;
mod document;
mod entries;
mod export;
mod hand_edits;
mod ownership;
mod permits;
mod prune;
mod secrets;
pub(crate) mod team;
mod team_export;
mod values;

use crate::configuration::config_schema_set::refuse_spelt_out_secret;
use crate::framework::execution::review_changes;
use crate::framework::params::{Strings, params};
use crate::shared::config_path_permits::{any_permits, check_size_of_marks, permitted_paths};
use crate::shared::template_changes::preview::{Sight, failing_templates};
use crate::{Job, JobError, Run};
use apply::{Apply, Role};
use document::{Definition, Section};
use serde_json::{Value, json};
use tiebeam_core::access::permits::Permit;
use tiebeam_core::config::path::path;
use tiebeam_core::config::sections::DEFINITIONS;
use tiebeam_core::feature_level::SITE_SAFETY;
use tiebeam_core::job::declaration::{Declaration, Params, Redaction};
use tiebeam_core::{ConfigPath, State};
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
    /// export only the values at these paths, or none for [] (default: all)
    paths: Option<Strings<'a>> = optional(Lines);
}}

pub(crate) static EXPORT: Job = Job {
    declaration: Declaration {
        name: "cluster_export",
        group: "cluster",
        summary: "Describe the cluster as a definition",
        description: "Returns the settings, groups, users, schemas, values, credentials, programs, \
            profiles, advice, devices, templates, feeds, schedules and permits, without defaults \
            and operating state. Each secret is `{$secret: PATH}`. A permit with \
            cluster_diff exports its own values and schemas, and an owner's service users.",
        params: ExportArgs::PARAMS,
        precheck: |params| match ExportArgs::read(params).name {
            None => Ok(()),
            name => document::check_name(name).map(drop),
        },
        scope: Some(|state, caller, _| {
            let mut scope = any_permits("cluster_export", state, caller);
            scope.permits.extend(any_permits("cluster_diff", state, caller).permits);
            scope
        }),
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
    takes_configuration: true,
    since_level: SITE_SAFETY,
    ..Declaration::READ
};

pub(crate) static DIFF: Job = Job {
    declaration: Declaration {
        name: "cluster_diff",
        summary: "Compare a definition with the cluster",
        description: "Returns `{changes}`: the diff that `cluster_apply` would make. It fails \
            where that job would fail, but shows a missing secret as a change. A value that was \
            set by hand has `set_by: {user, job, reason}`. If a rollout would \
            fail, it warns and adds `failing_templates`. A permit allows it \
            only without `secrets`.",
        scope: Some(|state, caller, params| {
            team::covering_permits("cluster_diff", state, caller, params)
        }),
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
            permits that it has `issued` and `revoked`. A permit covers a definition that has a \
            `name`, and only values and schemas within its paths.",
        scope: Some(|state, caller, params| {
            team::covering_permits("cluster_apply", state, caller, params)
        }),
        locks: |state, params| {
            Definition::parse(state, params).map(|it| it.locks()).unwrap_or_default()
        },
        ..WITH_DEFINITION
    },
    run: |run| Box::pin(cluster_apply(run)),
};

/// Refuses what must not reach a record: any misplaced field may be a secret.
fn check_call<'a>(state: &State, params: &'a Params) -> Result<Definition<'a>, RpcError> {
    let definition = Definition::parse(state, params)?;
    let preview = values::preview(state, &definition);
    for entry in definition.entries(Section::Schemas) {
        refuse_spelt_out_secret(entry.fields).map_err(|it| entry.refusal(it))?;
    }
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
    let ExportArgs { name, paths } = ExportArgs::read(run.params());
    let parse = |text: &str| {
        let path = ConfigPath::parse(text).ok().filter(|it| it.section() == "app");
        path.ok_or_else(|| RpcError::invalid("paths", "give paths such as app/web"))
    };
    let paths = paths.map(|all| all.iter().map(parse).collect()).transpose()?;
    let mut definition = match permitted_paths(&run, "cluster_export") {
        Some(own) if own.is_empty() => team_export::definition(&run, name, paths)?,
        _ => {
            let mut definition = export::cluster(&run.state());
            export::add_values(
                &run,
                &mut definition,
                &paths.unwrap_or([path(&["app"])].into()),
                None,
            )?;
            definition
        }
    };
    if let Some(name) = name {
        definition[document::NAME_KEY] = json!(name);
    }
    Ok(definition)
}

/// The paths that an apply may change, or `None` if it may change more than values and schemas.
pub(crate) fn paths_of_definition(state: &State, params: &Params) -> Option<Vec<ConfigPath>> {
    let definition = Definition::parse(state, params).ok()?;
    let is_by_path = |it: &Section| matches!(it, Section::Values | Section::Schemas);
    if !definition.sections.keys().all(is_by_path) || definition.prune && definition.name.is_none()
    {
        return None;
    }
    let name = definition.name.filter(|_| definition.prune).unwrap_or_default();
    let schemas = state.config.children(&[DEFINITIONS, name, Section::Schemas.name()]);
    let listed = definition.all_entries().map(|it| &it.name).chain(&definition.applied_paths);
    let names = listed.map(String::as_str).chain(schemas.map(|(name, _)| &**name));
    Some(names.map(ConfigPath::from_unchecked).collect())
}

/// The permit by which a holder runs the job. Another job may have taken the name since the call.
fn permit_of(run: &Run, job: &str) -> Result<Option<Permit>, JobError> {
    let state = run.state();
    if !run.needs_permit(&state) {
        return Ok(None);
    }
    let covering = team::covering_permits(job, &state, run.caller_and_time(), run.params()).permits;
    let usable = covering.iter().filter(|id| run.may_use_permit(**id));
    let widest = usable.map(|id| &state.permits.issued[id]).max_by_key(|it| it.compares_clusters());
    let why = || JobError::Declined("no permit of yours covers this definition any more".into());
    widest.cloned().map(Some).ok_or_else(why)
}

async fn cluster_apply(run: Run) -> Result<Value, JobError> {
    let definition = check_call(&run.state(), run.params())?;
    let role = permit_of(&run, "cluster_apply")?.map_or(Role::Administrator, |_| Role::Team);
    let output = Apply::new(&run, &definition, role, false).run().await?;
    let schemas = definition.entries(Section::Schemas).iter();
    let covered = Vec::from_iter(schemas.map(|entry| ConfigPath::from_unchecked(&entry.name)));
    check_size_of_marks(&run, &["cluster_apply"], &covered)?;
    Ok(output)
}

async fn cluster_diff(run: Run) -> Result<Value, JobError> {
    let state = run.state();
    let definition = check_call(&state, run.params())?;
    let permit = permit_of(&run, "cluster_diff")?;
    let (role, owner) = match &permit {
        None => (Role::Administrator, run.caller()),
        Some(permit) if !permit.compares_clusters() => (Role::Team, run.caller()),
        // Schedules and permits are checked against their owner's rights, which a holder lacks.
        Some(Permit { by, .. }) if state.may_issue_permits(by) => (Role::Administrator, &**by),
        Some(_) => (Role::Administrator, "root"),
    };
    let draft = run.fork(owner, Params::new(), State::clone(&state));
    let output = Apply::new(&draft, &definition, role, true).run().await?;
    run.check_size_of(&draft)?;
    draft.validate_writes()?;
    if role == Role::Team {
        crate::shared::config_path_permits::check_size_limits(&draft, &APPLY.declaration)?;
    }
    if permit.is_none() {
        review_changes(&DIFF, &draft)?;
    } else {
        crate::shared::sign_on::check_mapped_groups_stay(&draft)?;
    }
    let mut output = json!({"changes": output["changes"]});
    hand_edits::add_authors(&run, definition.name, &mut output["changes"])?;
    // A template may read other paths too, so a team learns nothing of it.
    if role == Role::Administrator {
        let sight = if permit.is_none() { Sight::All } else { Sight::NoSecrets };
        let failing = Box::pin(failing_templates(&draft, sight)).await;
        if !failing.is_empty() {
            output["failing_templates"] = json!(failing);
        }
    }
    draft.take_writes_and_warnings().1.into_iter().for_each(|warning| run.warn(warning));
    Ok(output)
}
