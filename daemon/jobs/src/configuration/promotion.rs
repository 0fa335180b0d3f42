//! What a change of one path means at another one, and when it would carry more than itself.

use crate::shared::app_config_writes::secret_paths;
use crate::shared::config_path_permits::{caller_permits_for_job, paths_of_permit};
use crate::{JobError, Run};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tiebeam_core::{ConfigPath, ConfigTree};
use tiebeam_proto::canonical;
use tiebeam_proto::layers::{differences, list_name, members};
use tiebeam_proto::record::{JobRecord, has_hidden_secret};
use tiebeam_proto::whole_floats::are_equivalent;

const STAGES_MAX: u8 = 16;

/// The old and the new value of each path.
type Leaves = BTreeMap<ConfigPath, [Option<Value>; 2]>;

/// What one revision has changed within `from`.
pub(super) struct SourceChange {
    pub job: Arc<str>,
    /// If so, `leaves` has the two paths of the move, and no real values.
    pub is_move: bool,
    revision: u64,
    from: ConfigPath,
    to: ConfigPath,
    leaves: Leaves,
}

/// A leaf of the source's change, and what the target has in its place.
pub(super) struct Edit<'a> {
    source: &'a ConfigPath,
    old: Option<&'a Value>,
    pub new: Option<&'a Value>,
    pub target: ConfigPath,
    present: Option<Value>,
}

impl Edit<'_> {
    pub fn is_done(&self) -> bool {
        self.present.as_ref() == self.new
    }

    fn has_own_value(&self) -> bool {
        !are_equivalent(self.present.as_ref(), self.old)
    }
}

fn changed_leaves(record: &JobRecord) -> Leaves {
    let mut leaves = Leaves::new();
    for change in record.change.iter() {
        let at = ConfigPath::from_unchecked(&change.path);
        if at.section() == "app" {
            let sides = [&change.old, &change.value].map(|it| it.as_ref().map(|it| [it; 2]));
            for (keys, values) in differences(sides) {
                let leaf = keys.iter().fold(at.clone(), |at, key| at.child(key));
                leaves.insert(leaf, values.map(Option::<&Value>::cloned));
            }
        }
    }
    leaves
}

fn rebase(path: &ConfigPath, from: &ConfigPath, to: &ConfigPath) -> ConfigPath {
    path.segments().skip(from.depth()).fold(to.clone(), |at, key| at.child(&key))
}

/// The two paths of a move, also of one that was promoted through `stages` environments.
fn moved_paths(run: &Run, record: &JobRecord, stages: u8) -> Option<[ConfigPath; 2]> {
    let path = |name: &str| ConfigPath::parse(record.parameters.get(name)?.as_str()?).ok();
    let (from, to) = (path("from")?, path("to")?);
    match &*record.name {
        "config_move" => Some([from, to]),
        "config_promote" => {
            let revision = record.parameters.get("revision")?.as_u64()?;
            let source = run.history().record_of_revision(revision).ok()??;
            let ends = moved_paths(run, &source, stages.checked_sub(1)?)?;
            ends.iter().all(|at| from.covers(at)).then(|| ends.map(|at| rebase(&at, &from, &to)))
        }
        _ => None,
    }
}

/// The items of the list to which a key such as `hosts[0]` belongs. `None` for any other key.
fn numbered_list(config: &ConfigTree, item: &ConfigPath) -> Option<Value> {
    let key = item.segments().last()?;
    let name = list_name(&key)?;
    let parent = config.get(&parent_of(item));
    let siblings = parent.into_iter().flat_map(|it| it.children());
    let items = siblings.filter(|(key, _)| list_name(key) == Some(name));
    Some(items.map(|(key, node)| (&**key, node.to_redacted_value())).collect())
}

fn parent_of(path: &ConfigPath) -> ConfigPath {
    ConfigPath::from_unchecked(path.as_str().rsplit_once('/').unwrap_or_default().0)
}

fn decline(why: &str) -> JobError {
    JobError::Declined(format!("{why}. To promote it all the same, give --force"))
}

impl SourceChange {
    /// A permit's holder promotes only what the change did in the paths whose log they may read.
    pub fn read(
        run: &Run,
        revision: u64,
        from: ConfigPath,
        to: ConfigPath,
    ) -> Result<SourceChange, JobError> {
        let state = run.state();
        let hint = format!("`tiebeam config log {from}` lists its changes");
        let nothing = || format!("revision {revision} has changed nothing within {from}; {hint}");
        let is_known = (1..=state.revision).contains(&revision);
        let record = if is_known { run.history().record_of_revision(revision)? } else { None };
        let record = record.ok_or_else(|| JobError::Declined(nothing()))?;
        let mut leaves = changed_leaves(&record);
        let is_holder = !state.may_issue_permits(run.caller());
        if is_holder {
            let permits = caller_permits_for_job("config_log", &state, run.caller_and_time());
            let own = BTreeSet::from_iter(permits.flat_map(|(_, it)| paths_of_permit(it)));
            leaves.retain(|at, _| at.is_within(&own));
        }
        if let Some(outside) = leaves.keys().find(|at| !from.covers(at)) {
            // The target's team reads this record too.
            let outside = if is_holder { "a path" } else { outside.as_str() };
            return Err(JobError::Declined(format!(
                "revision {revision} has changed {outside}, which lies outside {from}; {hint}"
            )));
        }
        if leaves.is_empty() {
            return Err(JobError::Declined(nothing()));
        }
        let moved = moved_paths(run, &record, STAGES_MAX);
        let moved = moved.filter(|ends| ends.iter().all(|at| from.covers(at))).map(|[old, new]| {
            Leaves::from([(old, [Some(Value::Null), None]), (new, [None, Some(Value::Null)])])
        });
        let (job, is_move) = (record.job.clone(), moved.is_some());
        Ok(SourceChange { job, is_move, revision, from, to, leaves: moved.unwrap_or(leaves) })
    }

    fn target_of(&self, source: &ConfigPath) -> ConfigPath {
        rebase(source, &self.from, &self.to)
    }

    /// The paths that may get a value, and those that may be deleted.
    pub fn target_paths(&self) -> (Vec<ConfigPath>, Vec<ConfigPath>) {
        let paths = |is_set: bool| {
            let wanted = self.leaves.iter().filter(|(_, [_, new])| new.is_some() == is_set);
            wanted.map(|(at, _)| self.target_of(at)).collect()
        };
        (paths(true), paths(false))
    }

    /// The edits of values in clear, and the target's paths at which either side has a secret.
    pub fn edits(&self, config: &ConfigTree) -> (Vec<Edit<'_>>, Vec<ConfigPath>) {
        let (mut edits, mut secrets) = (Vec::new(), Vec::new());
        for (source, [old, new]) in &self.leaves {
            let (old, new, target) = (old.as_ref(), new.as_ref(), self.target_of(source));
            let present = config.redacted_value(&target);
            // An empty map that came or went says nothing of what the target has in it.
            if old.xor(new).and_then(members).and(present.as_ref().and_then(members)).is_some() {
                continue;
            }
            if [old, new, present.as_ref()].into_iter().flatten().any(has_hidden_secret)
                || new.is_some_and(|it| !secret_paths(config, source, it).is_empty())
            {
                secrets.push(target);
            } else {
                edits.push(Edit { source, old, new, target, present });
            }
        }
        (edits, secrets)
    }

    fn changed_again(&self, run: &Run, at: &ConfigPath) -> JobError {
        let later = run.state().config.revision_at(at).map(|it| format!(", last in revision {it}"));
        decline(&format!(
            "{at} was changed again after revision {}{}, so the source no longer has this change",
            self.revision,
            later.unwrap_or_default()
        ))
    }

    pub fn check_move_holds(&self, run: &Run) -> Result<(), JobError> {
        let mut ends = self.leaves.iter();
        match ends.find(|(at, [_, new])| run.has_config_path(at) != new.is_some()) {
            Some((at, _)) => Err(self.changed_again(run, at)),
            None => Ok(()),
        }
    }

    /// Declines edits that would give the target something else than the source's present change.
    /// `before` returns the source as it was before that change.
    pub fn check_edits_hold(
        &self,
        run: &Run,
        edits: &[Edit<'_>],
        before: impl Fn() -> Result<ConfigTree, JobError>,
    ) -> Result<(), JobError> {
        let (config, before) = (run.config(), std::cell::LazyCell::new(before));
        let mut lists = BTreeSet::new();
        for edit in edits.iter().filter(|edit| !edit.is_done()) {
            let now = run.get_config(edit.source);
            let is_filled_map = edit.new.and_then(members).is_some_and(|it| it.is_empty())
                && now.as_ref().and_then(members).is_some();
            if !is_filled_map && !are_equivalent(now.as_ref(), edit.new) {
                return Err(self.changed_again(run, edit.source));
            }
            if edit.present.as_ref().and_then(members).is_some_and(|it| !it.is_empty())
                && edit.has_own_value()
            {
                return Err(decline(&format!(
                    "{} is a map with keys of its own, which it would lose. Change it with \
                     `tiebeam config set`",
                    edit.target
                )));
            }
            let is_list =
                [edit.old, edit.present.as_ref()].iter().flatten().any(|it| it.is_array());
            let mut has_own_list = is_list && edit.new.is_some() && edit.has_own_value();
            let key = edit.target.segments().last().unwrap_or_default();
            if let Some(name) = list_name(&key)
                && lists.insert(parent_of(&edit.target).child(name))
            {
                run.depend_on(&parent_of(&edit.target));
                let before = before.as_ref().map_err(JobError::clone)?;
                has_own_list |=
                    numbered_list(&config, &edit.target) != numbered_list(before, edit.source);
            }
            if has_own_list {
                return Err(decline(&format!(
                    "the list at {} is not the one that the source had, and would get the source's \
                     items. Change it with `tiebeam config set`",
                    edit.target
                )));
            }
        }
        Ok(())
    }
}

/// A value that has left one key and come to another may have been renamed in a file or an editor.
/// The target must not get that value unless it had it too. If it has only the new key already,
/// that keeps its value.
pub(super) fn settle_renames(run: &Run, edits: &mut Vec<Edit<'_>>) -> Result<(), JobError> {
    let removed = edits.iter().filter(|edit| edit.new.is_none());
    let mut by_value = BTreeMap::<_, Vec<&Edit<'_>>>::new();
    for (old, edit) in removed.filter_map(|it| Some((it.old?, it))) {
        by_value.entry(canonical::to_vec(old)).or_default().push(edit);
    }
    let mut kept = BTreeSet::new();
    for added in edits.iter().filter(|edit| edit.old.is_none() && !edit.is_done()) {
        let sources = added.new.and_then(|it| by_value.get(&canonical::to_vec(it)));
        let Some(removed) = sources.into_iter().flatten().find(|it| it.has_own_value()) else {
            continue;
        };
        let (old, new) = (&removed.target, &added.target);
        let way_out = match (&removed.present, &added.present) {
            // Two switches are equal too often to prove a rename.
            (None, Some(_)) if added.new.is_some_and(Value::is_boolean) => {
                return Err(decline(&format!(
                    "the change may be a rename, and {new} would lose its own value"
                )));
            }
            (None, Some(_)) => {
                run.warn(format!("{new} keeps its value, because the change has renamed that key"));
                kept.insert(new.clone());
                continue;
            }
            (Some(_), None) => format!("Run `tiebeam config move {old} {new}`"),
            (Some(_), Some(_)) => format!("Delete {old}"),
            (None, None) => format!("Set {new} to the value that it should have"),
        };
        return Err(decline(&format!(
            "the change looks like a rename, and {new} would get the source's own value. \
             {way_out}, and promote again"
        )));
    }
    edits.retain(|edit| !kept.contains(&edit.target));
    Ok(())
}
