//! `config_rollback`: creates a new revision with the content of an old one.
//!
//! Users, rights and secrets are not restored exactly as they were. See `rollback_rules`.

use super::rollback_writes::{self, missing_rights_reason};
use super::{config_undo, restored_secrets};
use crate::configuration::rollback_rules;
use crate::framework::error::invalid_param;
use crate::framework::params::params;
use crate::shared::permit_changes;
use crate::{Job, JobError, Run};
use serde_json::Value;
use tiebeam_core::config::diff::{self, Difference};
use tiebeam_core::config::path::path;
use tiebeam_core::config::sections::{DEFINITIONS, RollbackRule, SECTIONS};
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::{ConfigPath, ConfigTree, State, config};
use tiebeam_proto::record::Change;
use tiebeam_proto::whole_floats::are_equivalent;
use tiebeam_proto::{ErrorCode, RpcError};

params! { struct Args {
    /// the revision to restore, as listed by config_log
    revision: Option<u64> = mandatory(Int).with_minimum(1);
    /// restore only this path, such as app/web, users/alice or settings
    path: ConfigPath = optional(Path);
    /// whether the old secrets below `app` return too; they are kept for 30 days (default: true)
    secrets: bool = optional(Bool), default true;
    /// decline the job and change nothing if an item would be left out (default: false)
    strict: bool = optional(Bool);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "config_rollback",
        group: "configuration",
        summary: "Create a new revision with the content of an old one",
        description: "Restores the configuration, or only `path`, to its state at `revision`. The \
            revisions in between stay in the history. Below `app` it restores every value and \
            secret, or changes nothing. Marks of secrets stay. Passwords, keys, tokens and \
            login rights of users that were removed are never restored, so a restored user cannot \
            log in until you run `user_modify` and `user_passwd`. Nodes, devices, permits and the \
            cluster's identity are not changed. A section is restored only if the caller may \
            use that section's jobs. The warnings list what was left out. Use `dry_run` to \
            see the diff first. Returns the diff.",
        params: Args::PARAMS,
        examples: &[r#"{"revision": 17, "path": "app/web"}"#, r#"{"revision": 17}"#],
        locks,
        precheck: check_params,
        ..Declaration::MODIFY
    },
    run: |run| Box::pin(config_rollback(run)),
};

/// Locks only the config sections that are rolled back. A lock on the whole configuration would
/// have to wait for every running job that holds a lock, such as a slow service restart. All other
/// changes would be blocked during that wait.
fn locks(_: &State, params: &Params) -> Vec<PathLock> {
    let args = Args::read(params);
    match args.path.as_str() {
        "" => config::sections::sections_allowing_rollback()
            .map(|(section, _)| PathLock::write(section))
            .collect(),
        path => vec![PathLock::write(path)],
    }
}

/// A rollback that would have to wait locks only what it changes, and what earlier jobs may still
/// change. Other changes go on.
pub(super) fn narrow_locks(run: &Run, is_deferred: bool) -> Option<Vec<PathLock>> {
    let state = run.state();
    let declared = locks(&state, run.params());
    if is_deferred
        || Args::read(run.params()).path.depth() > 1
        || !state.has_lock_conflict(&declared)
    {
        return None;
    }
    let revision = Args::read(run.params()).revision;
    let Ok(old) = super::config_get::config_at_revision(run, revision) else {
        return (revision > Some(state.revision)).then(Vec::new);
    };
    let earlier = state.running.iter().chain(&state.waiting).flat_map(|it| &*state.jobs[it].locks);
    let earlier = earlier.filter(|it| declared.iter().any(|own| own.conflicts_with(it)));
    let differing = config_undo::paths_to_revert(&differences(run, &old).ok()?);
    Some(PathLock::covering(
        differing.iter().map(ConfigPath::as_str).chain(earlier.map(|it| &*it.path)),
    ))
}

fn differences(run: &Run, old: &ConfigTree) -> Result<Vec<Change>, JobError> {
    let state = run.state();
    let of_lock = |lock: &PathLock| {
        diff::differences(old, &state.config, &ConfigPath::from_unchecked(&lock.path))
    };
    let all = Vec::from_iter(locks(&state, run.params()).iter().flat_map(of_lock));
    run.check_differences(&all)?;
    Ok(all.iter().map(Difference::to_change).collect())
}

/// The paths to write, each with its old value. Below `app` these are only the ones that differ.
fn old_values(
    run: &Run,
    old: &ConfigTree,
    at: ConfigPath,
) -> Result<Vec<(ConfigPath, Option<Value>)>, JobError> {
    let mut paths = vec![at];
    if paths[0].section() == "app" {
        // A value that differs only by the time of apply must go back too.
        run.depend_on(&paths[0]);
        let all = diff::differences(old, &run.state().config, &paths[0]);
        run.check_differences(&all)?;
        paths = all.into_iter().map(|it| it.at).collect();
    }
    Ok(paths.into_iter().map(|at| (at.clone(), old.redacted_value(&at))).collect())
}

/// A change that has overtaken this job came after it for its caller, and so must stay.
fn keep_unlocked_changes(
    run: &Run,
    mut old: ConfigTree,
    skipped: &mut Vec<String>,
) -> Result<ConfigTree, JobError> {
    let job = run.environment().own_job();
    let Some(job) = job.filter(|it| !it.locks.is_empty()) else { return Ok(old) };
    let is_locked = |at: &ConfigPath| {
        job.locks.iter().any(|lock| lock.conflicts_with(&PathLock::write(at.as_str())))
    };
    // An earlier job and a later one can both have written into a map that is new.
    let (shared, apart): (Vec<_>, Vec<_>) = differences(run, &old)?
        .into_iter()
        .partition(|change| is_locked(&ConfigPath::from_unchecked(&change.path)));
    for at in [config_undo::paths_to_revert(&apart), config_undo::changed_leaves(&shared)].concat()
    {
        if !is_locked(&at) {
            old = match run.state().config.redacted_value(&at) {
                Some(value) => old.without_path(&at, 0)?.set(&at, &value, 0)?,
                None => old.without_path(&at, 0)?,
            };
            skipped.push(format!("{at}: was changed while the rollback waited"));
        }
    }
    Ok(old)
}

fn check_params(params: &Params) -> Result<(), RpcError> {
    let args = Args::read(params);
    let text = args.path.as_str();
    let path = ConfigPath::parse(text).unwrap_or_default();
    let names: Vec<_> = path.segments().collect();
    let rollback = config::sections::find_section(path.section()).map(|section| section.rollback);
    match (path.section(), names.get(1)) {
        ("", _) => Ok(()),
        _ if rollback == Some(RollbackRule::Membership) => {
            let text = "nodes and the cluster's identity are not rolled back";
            let error = RpcError::new(ErrorCode::Forbidden, text).field("path");
            Err(error.hint("use the jobs of the group cluster"))
        }
        _ if rollback == Some(RollbackRule::Devices) => {
            let error = invalid_param("path", "devices and what they use are not rolled back");
            Err(error.hint("device_import takes the `devices` of an older revision as yaml"))
        }
        (section, _) if rollback == Some(RollbackRule::External) => {
            Err(invalid_param("path", format!("{section} is not rolled back; use its own jobs")))
        }
        ("ssl", Some(name)) if rollback_rules::CERTIFICATE_KEYS.contains(&&**name) => {
            let error = invalid_param("path", "a certificate is rolled back with all of `ssl`");
            Err(error.hint("use cert_update to put another certificate in place"))
        }
        ("users", Some(_)) if names.len() > 2 => {
            let error = invalid_param("path", "a user is rolled back as a whole");
            Err(error.hint("give users/<name>, or use user_modify"))
        }
        _ if rollback.is_some() => Ok(()),
        _ => Err(invalid_param("path", "there is no such section").hint("config_get shows them")),
    }
}

async fn config_rollback(run: Run) -> Result<Value, JobError> {
    let Args { path: wanted, revision, secrets, strict } = Args::read(run.params());
    // The rules of other sections look beyond the path.
    let needed = if wanted.section() == "app" { wanted.clone() } else { ConfigPath::root() };
    let old = super::config_get::path_at_revision(&run, &needed, revision)?;
    let revision = revision.unwrap_or_default();
    let mut skipped = Vec::new();
    let old = keep_unlocked_changes(&run, old, &mut skipped)?;
    for (section, jobs) in config::sections::sections_allowing_rollback() {
        let section = path(&[section]);
        let at = if section.covers(&wanted) { wanted.clone() } else { section.clone() };
        if !wanted.covers(&at) {
            continue;
        }
        if let Some(why) = missing_rights_reason(&run, jobs) {
            if !wanted.is_root() {
                return Err(JobError::Declined(why));
            }
            skipped.push(format!("{section}: {why}"));
            continue;
        }
        let olds = old_values(&run, &old, at)?;
        let mut sealed = restored_secrets::for_rollback(&run, revision, &olds)?;
        if secrets {
            restored_secrets::add_kept(&run, revision + 1, &olds, &mut sealed)?;
        }
        for (at, value) in &olds {
            let filled = value.as_ref().map(|old| restored_secrets::fill_in(at, old, &sealed));
            rollback_writes::restore_config_path(
                &run,
                (at, filled.as_ref()),
                secrets,
                &mut skipped,
            )?;
            if run.state().has_number_types_at(revision)
                && let Some(value) = value
            {
                run.set_number_types(at, value)?;
            }
        }
    }
    if wanted.is_root() {
        let fixed =
            SECTIONS.iter().filter(|section| !matches!(section.rollback, RollbackRule::With(_)));
        // A definition's next apply brings its list of entries up to date.
        let fixed = fixed.filter(|section| section.name != DEFINITIONS);
        for section in fixed.map(|section| path(&[section.name])) {
            let [now, then] = [&run.state().config, &old].map(|it| it.redacted_value(&section));
            if !are_equivalent(now.as_ref(), then.as_ref()) {
                skipped.push(format!("{section}: is not rolled back"));
            }
        }
        skipped.extend(permit_changes::describe_changed_since(&run, revision).await?);
    }
    if strict && !skipped.is_empty() {
        return Err(JobError::Declined(format!("nothing was changed: {}", skipped.join("; "))));
    }
    rollback_writes::finish_rollback(&run, skipped)
}
