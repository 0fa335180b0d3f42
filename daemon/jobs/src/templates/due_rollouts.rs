//! Decides from the replicated state which templates need a rollout to their nodes, and which
//! unconfirmed config changes must be reverted because their rollout failed.

use crate::shared::node_selector::nodes_matching_any;
use crate::shared::template_changes::input_digests;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use tiebeam_core::config::path::path;
use tiebeam_core::job::live::parse_job_id;
use tiebeam_core::templates::{SECTION, Template, all_templates, rollout_lock};
use tiebeam_core::unconfirmed_changes::UnconfirmedChange;
use tiebeam_core::{ConfigPath, State};
use tiebeam_proto::Outcome;

const CHANGED: &str = "the template, its values or its nodes have changed";

/// A rollout that the master should start.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DueTemplateRollout {
    pub template: String,
    /// The job id of the template's previous rollout, if any. It distinguishes this request from
    /// earlier requests for the same template.
    pub after: Option<Arc<str>>,
    pub reason: &'static str,
}

/// The templates that select no node. Health checks call this, so it parses no texts.
pub fn templates_without_nodes(state: &State) -> Vec<String> {
    let lonely = state.config.children(&[SECTION]).filter(|(_, entry)| {
        let selectors = entry.leaf_child_value("nodes").and_then(|it| Vec::deserialize(it).ok());
        selectors.is_some_and(|selectors| nodes_matching_any(state, &selectors).is_empty())
    });
    lonely.map(|(name, _)| name.to_string()).collect()
}

/// A cache of the templates that roll out automatically (`auto: true`), each with the hash of its
/// inputs. The cache is valid for one config revision.
#[derive(Default)]
pub struct AutoRolloutTemplateCache {
    revision: u64,
    by_name: BTreeMap<String, (Template, String)>,
}

impl AutoRolloutTemplateCache {
    pub fn refresh(&mut self, state: &State) {
        if std::mem::replace(&mut self.revision, state.revision) == state.revision {
            return;
        }
        let automatic = all_templates(&state.config).into_iter().filter(|(_, it)| it.auto);
        let with_digest = |(name, template): (String, Template)| {
            let digest = input_digests(state, &name, &template).whole;
            (name, (template, digest))
        };
        self.by_name = automatic.map(with_digest).collect();
    }

    /// Returns the templates that need a rollout, unless held or locked. `lacks_files` tells
    /// for a template and its last rollout whether a node has started without the files since.
    pub fn due_rollouts(
        &self,
        state: &State,
        is_online: impl Fn(u32) -> bool,
        lacks_files: impl Fn(&str, &str) -> bool,
    ) -> Vec<DueTemplateRollout> {
        let is_back = |node: &u32| is_online(*node) && !state.is_node_suspended(*node);
        let reason = |name: &str| {
            let last = state.rollouts.get(name);
            let revision = last.map_or(0, |last| last.revision());
            if state.retractions_of(name).any(|retraction| retraction.revision > revision) {
                return Some("a change that brought files was reverted");
            }
            let Some(last) = last else { return Some(CHANGED) };
            let is_changed = self.by_name.get(name).is_some_and(|(_, it)| *it != last.digest);
            if is_changed || last.awaited.iter().any(is_back) {
                return Some(CHANGED);
            }
            // Inputs that have failed must not reach a service again because a node reboots.
            (!last.has_failed() && lacks_files(name, &last.job))
                .then_some("a node has started without a file")
        };
        let due = |name: &String| {
            let reason =
                reason(name).filter(|_| !state.has_lock_conflict(&[rollout_lock(name)]))?;
            let after = state.rollouts.get(name).map(|last| last.job.clone());
            Some(DueTemplateRollout { template: name.clone(), after, reason })
        };
        let is_removed = |name: &&String| state.config.get_by_segments(&[SECTION, name]).is_none();
        let reverted = state.retractions.keys().filter(is_removed);
        let is_free = |name: &&String| !state.recovery.held_templates.contains(*name);
        self.by_name.keys().chain(reverted).filter(is_free).filter_map(due).collect()
    }

    /// Returns the job id of a failed template rollout that depends on `change`, a config change
    /// that is reverted unless it is confirmed. Returns `None` if a rollout of that template has
    /// succeeded since the change was made.
    pub fn failed_rollout_for_change(
        &self,
        state: &State,
        change: &UnconfirmedChange,
    ) -> Option<Arc<str>> {
        self.by_name.iter().find_map(|(name, (template, digest))| {
            let last = state.rollouts.get(name)?;
            let (_, sequence) = parse_job_id(&change.job)?;
            let entry = path(&[SECTION, name]);
            let mut changed = change.paths.iter().map(|it| ConfigPath::from_unchecked(&it.path));
            let is_input = changed
                .any(|at| template.depends_on_path(&at) || entry.covers(&at) || at.covers(&entry));
            (last.outcome == Outcome::Failed
                && last.digest == *digest
                && is_input
                && sequence > last.last_ok)
                .then(|| last.job.clone())
        })
    }
}
