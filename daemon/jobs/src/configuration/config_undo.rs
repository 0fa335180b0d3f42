//! `config_undo`: reverts one revision, and keeps the later ones.

use super::config_get::path_at_revision;
use super::restored_secrets;
use super::rollback_writes::{self, missing_rights_reason};
use crate::configuration::rollback_rules;
use crate::framework::error::list_some;
use crate::framework::params::params;
use crate::shared::changed_paths::{members, value_leaves};
use crate::shared::config_path_permits::{covering_permits, permitted_paths};
use crate::shared::template_changes::{
    changed_templates, check_files_are_free, retract_files, with_config,
};
use crate::shared::undone_marks::{take_back_plain, undoable_changes};
use crate::shared::{permit_changes, secret_marks};
use crate::{Job, JobError, Run};
use serde_json::Value;
use std::collections::BTreeSet;
use tiebeam_core::config::path::{path, without_descendants};
use tiebeam_core::job::declaration::Declaration;
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::kept_secrets::SealedByPath;
use tiebeam_core::{ConfigPath, ConfigTree, config, feature_level, templates};
use tiebeam_proto::limits::VALUES_BYTES_MAX;
use tiebeam_proto::record::{Change, JobRecord, is_hidden_secret};
use tiebeam_proto::whole_floats::are_equivalent;

/// How many revisions a failed undo reads to name another one.
const SEARCHED_MAX: usize = 100;

params! { struct Args {
    /// the revision to undo, as listed by config_log
    revision: u64 = mandatory(Int).with_minimum(1);
    /// fail and change nothing if an item cannot be restored (default: false)
    strict: bool = optional(Bool);
    /// whether the old secrets below `app` return too; they are kept for 30 days (default: true)
    secrets: bool = optional(Bool), default true;
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "config_undo",
        group: "configuration",
        summary: "Undo one revision and keep later changes",
        description: "Restores each path that the revision changed to its previous value. If one \
            of those paths has changed again since, the job ends in `conflict` and changes \
            nothing. It restores templates, what `config_rollback` restores, and the permits that \
            a definition has issued or revoked. Permits take an administrator. The warnings list \
            all other items, and it fails if it can restore nothing. Nodes and the cluster's \
            identity are not changed. Use `dry_run` to see the diff first. Returns the diff.",
        params: Args::PARAMS,
        examples: &[r#"{"revision": 17}"#],
        locks: |_, _| {
            config::sections::sections_allowing_rollback()
                .map(|(section, _)| PathLock::write(section))
                .collect()
        },
        since_level: feature_level::PER_NODE,
        scope: Some(|state, caller, params| covering_permits("config_undo", state, caller, params)),
        ..Declaration::MODIFY
    },
    run: |run| Box::pin(config_undo(run)),
};

pub(super) fn narrow_locks(run: &Run, is_deferred: bool) -> Option<Vec<PathLock>> {
    let revision = Args::read(run.params()).revision;
    if revision > run.state().revision && !is_deferred {
        return Some(Vec::new());
    }
    let record = run.history().record_of_revision(revision).ok()??;
    let mut paths = own_leaves(run, &record);
    if !permit_changes::of_record(&record).is_empty() && !run.needs_permit(&run.state()) {
        paths.push(path(&[permit_changes::SECTION]));
    }
    Some(PathLock::covering(paths.iter().map(ConfigPath::as_str)))
}

/// What an undo of this job would change. It is empty if the caller's permits do not cover that.
fn own_leaves(run: &Run, record: &JobRecord) -> Vec<ConfigPath> {
    let mut paths = changed_leaves(&undoable_changes(record));
    paths.retain(|at| jobs_needed_to_undo(at.section()).is_some());
    let own = permitted_paths(run, "config_undo");
    if own.is_some_and(|own| !paths.iter().all(|at| at.is_within(&own))) {
        Vec::new()
    } else {
        paths
    }
}

fn nothing_to_undo(run: &Run, revision: u64, left_out: &[String]) -> JobError {
    let why = match left_out {
        [] => "marks of secrets stay, and with --secrets=false secrets stay too".to_owned(),
        lines => list_some(lines, 20),
    };
    let mut earlier = (1..revision).rev().take(SEARCHED_MAX);
    let last = earlier.find(|earlier| {
        let record = run.history().record_of_revision(*earlier).ok().flatten();
        record.is_some_and(|it| !own_leaves(run, &it).is_empty())
    });
    let next = last.map(|it| format!(". The last change before it that can be undone is {it}"));
    JobError::Failed(format!(
        "an undo of revision {revision} restores nothing: {why}{}",
        next.unwrap_or_default()
    ))
}

fn outside_permit_message(revision: u64, record: &JobRecord) -> String {
    let text = format!("revision {revision} changed paths that your permit does not cover");
    let has_schema =
        record.team.is_some() && record.change.iter().any(|it| it.path.starts_with("schemas"));
    text + if has_schema { "; a schema goes back when you apply the old definition" } else { "" }
}

async fn config_undo(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    let revision = args.revision;
    let record = run.history().record_of_revision(revision)?;
    let changed = record.as_ref().map_or("", |it| config::diff::common_ancestor(&it.change));
    // Other sections are restored by whole entries, which reach beyond the changed paths.
    let changed = if changed.starts_with("app/") { changed } else { "" };
    let after = path_at_revision(&run, &ConfigPath::from_unchecked(changed), Some(revision))?;
    let Some(record) = record else {
        let text = format!("no job made revision {revision}, so nothing can be taken back");
        return Err(JobError::Failed(text));
    };
    let before = config::diff::config_before_changes(&after, &record.change, 0)?;
    let changes = undoable_changes(&record);
    let mut paths = paths_to_revert(&changes);
    // A definition's next apply brings its list of entries up to date.
    paths.retain(|at| at.section() != config::sections::DEFINITIONS);
    let permitted = permitted_paths(&run, "config_undo");
    let is_outside = |own| !changed_leaves(&changes).iter().all(|at| at.is_within(own));
    if permitted.as_ref().is_some_and(is_outside) {
        return Err(JobError::Declined(outside_permit_message(revision, &record)));
    }
    let permits = permit_changes::of_record(&record);
    if !permits.is_empty() && permitted.is_some() {
        return Err(JobError::Declined(format!(
            "revision {revision} also changed permits, which only an administrator takes back"
        )));
    }
    let sealed = restored_secrets::for_undo(&run, (revision, &record), &paths);
    let mut undo = Undo { run: &run, sealed, has_secrets: args.secrets, left_out: Vec::new() };
    let mut olds = Vec::new();
    for at in paths {
        let Some(jobs) = jobs_needed_to_undo(at.section()) else {
            let section = config::sections::SECTIONS.iter().find(|it| it.name == at.section());
            let remedy = section.and_then(|it| it.changed_by).map(|jobs| format!("; use {jobs}"));
            undo.left_out.push(format!("{at}: is not taken back{}", remedy.unwrap_or_default()));
            continue;
        };
        if let Some(why) = missing_rights_reason(&run, jobs).filter(|_| permitted.is_none()) {
            return Err(JobError::Declined(why));
        }
        olds.push((at.clone(), before.redacted_value(&at)));
    }
    if args.secrets {
        restored_secrets::add_kept(&run, revision, &olds, &mut undo.sealed)?;
    }
    for (at, old) in olds {
        undo.revert(&at, [old.as_ref(), after.redacted_value(&at).as_ref()])?;
    }
    let left_out = undo.left_out;
    if args.strict && !left_out.is_empty() {
        return Err(JobError::Failed(format!("nothing was changed: {}", left_out.join("; "))));
    }
    if !permit_changes::take_back(&run, &permits).await? && run.config_changes().is_empty() {
        return Err(nothing_to_undo(&run, revision, &left_out));
    }
    if !permits.is_empty() {
        restore_owned_permits(&run, [&before, &after])?;
    }
    take_back_plain(&run, &record)?;
    if record.change.iter().any(|change| change.path.starts_with(templates::SECTION)) {
        let restored = with_config(&run.state(), run.config());
        for (name, template) in changed_templates(&run.state(), &restored) {
            check_files_are_free(&restored, &name, &template).map_err(JobError::Conflict)?;
        }
    }
    retract_files(&run, revision);
    rollback_writes::finish_rollback(&run, left_out)
}

/// A definition's next prune must know the permits that have returned.
fn restore_owned_permits(run: &Run, trees: [&ConfigTree; 2]) -> Result<(), JobError> {
    let [before, after] = trees.map(|tree| {
        let names = tree.children(&[config::sections::DEFINITIONS]).map(|(name, _)| name);
        let lists = names.map(|it| path(&[config::sections::DEFINITIONS, it, "permits"]));
        let owned = lists.flat_map(|list| {
            let permits = tree.get(&list).into_iter().flat_map(|it| it.children());
            Vec::from_iter(permits.map(|(name, _)| list.child(name)))
        });
        BTreeSet::from_iter(owned)
    });
    for at in after.difference(&before).filter(|at| run.has_config_path(at)) {
        run.remove_config(at)?;
    }
    before.difference(&after).try_for_each(|at| run.set_config(at, "".into()))
}

struct Undo<'a> {
    run: &'a Run,
    /// The secrets that can be put back.
    sealed: SealedByPath,
    /// Whether the replaced secrets return too.
    has_secrets: bool,
    left_out: Vec<String>,
}

impl Undo<'_> {
    /// Puts `old` in place of `new`. A map that was added or removed may have other keys by `now`,
    /// so it is then reverted key by key.
    fn revert(&mut self, at: &ConfigPath, sides: [Option<&Value>; 2]) -> Result<(), JobError> {
        let ([old, new], run) = (sides, self.run);
        // No change has written so much, so it is enough to know that this is another map.
        let now = run.state().config.get(at).map(|node| match node.size_bytes() {
            ..=VALUES_BYTES_MAX => node.to_redacted_value(),
            _ => serde_json::json!({"": null}),
        });
        let now = now.as_ref();
        let filled = old.map(|old| restored_secrets::fill_in(at, old, &self.sealed));
        // If a deleted secret does not come back, a new one in its place is no obstacle.
        let is_set_anew = new.is_none()
            && [filled.as_ref(), now].iter().all(|it| it.is_some_and(is_hidden_secret));
        // A later mark changes a schema's text, and stays.
        let rules = |schema| secret_marks::rules(secret_marks::parse(schema).as_ref());
        let has_same_rules =
            at.section() == "schemas" && at.depth() == 2 && rules(now) == rules(new);
        if is_set_anew || has_same_rules || are_equivalent(now, new) {
            let restored = (at, filled.as_ref());
            rollback_writes::restore_config_path(
                run,
                restored,
                self.has_secrets,
                &mut self.left_out,
            )?;
            if let Some(old) = old
                && at.section() == "app"
            {
                run.set_number_types(at, old)?;
            }
            return Ok(());
        }
        match members(at, old.xor(new)) {
            Some(changed) if members(at, now).is_some() || now.is_none() && !changed.is_empty() => {
                let mut names = changed.keys();
                names.try_for_each(|name| {
                    self.revert(&at.child(name), sides.map(|it| it?.get(name)))
                })
            }
            _ => {
                let later =
                    run.last_change_revision(at).map(|later| format!(", last in revision {later}"));
                let text = format!("{at} was changed again since{}", later.unwrap_or_default());
                Err(JobError::Conflict(text))
            }
        }
    }
}

/// What an undo locks, and what a permit must cover.
pub(super) fn changed_leaves(changes: &[Change]) -> Vec<ConfigPath> {
    let mut leaves = paths_to_revert(changes);
    leaves.retain(|at| !["app", config::sections::DEFINITIONS].contains(&at.section()));
    leaves.extend(value_leaves(changes));
    leaves
}

/// The jobs that the caller must be allowed to run. `None` if undo leaves the section alone.
fn jobs_needed_to_undo(section: &str) -> Option<&'static [&'static str]> {
    if section == templates::SECTION {
        return Some(&["template_set", "template_remove"]);
    }
    let mut sections = config::sections::sections_allowing_rollback();
    sections.find(|(name, _)| *name == section).map(|(_, jobs)| jobs)
}

/// The config paths to revert, sorted in the order in which config sections are rolled back. A
/// change within a user or template reverts all of it, and a change to the certificate or its
/// key reverts the whole `ssl` section.
pub(super) fn paths_to_revert(changes: &[Change]) -> Vec<ConfigPath> {
    // The first template or schema appears in the diff as the addition of its whole section.
    let changed = changes.iter().flat_map(|change| {
        let content = change.value.as_ref().or(change.old.as_ref());
        let section = if change.path == "schemas" { "schemas" } else { templates::SECTION };
        config::diff::paths_by_entry(change, section, content)
    });
    let revert_unit = |at: ConfigPath| -> ConfigPath {
        let names: Vec<_> = at.segments().collect();
        match (at.section(), names.get(1)) {
            (section @ ("users" | templates::SECTION), Some(name)) => path(&[section, name]),
            ("ssl", Some(name)) if rollback_rules::CERTIFICATE_KEYS.contains(&&**name) => {
                path(&["ssl"])
            }
            _ => at.clone(),
        }
    };
    let wanted: BTreeSet<ConfigPath> = changed.map(revert_unit).collect();
    let order = |at: &ConfigPath| {
        config::sections::sections_allowing_rollback()
            .position(|(section, _)| section == at.section())
    };
    let mut paths = Vec::from_iter(without_descendants(&wanted));
    paths.sort_by_key(order);
    paths
}
