//! Decides from the replicated state which templates need a rollout to their nodes, and which
//! unconfirmed config changes must be reverted because their rollout failed.

use crate::node_selector::{is_suspended_in_state, nodes_matching_any};
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use tiebeam_core::config_path::path;
use tiebeam_core::file_digest::FileDigest;
use tiebeam_core::live_job::parse_job_id;
use tiebeam_core::templates::{ConfigFileTemplateSet, SECTION, all_templates, rollout_lock};
use tiebeam_core::unconfirmed_changes::UnconfirmedChange;
use tiebeam_core::{ConfigPath, State};
use tiebeam_proto::Outcome;

/// The hash of everything that the template's files depend on.
pub(super) fn template_input_digest(
    state: &State,
    name: &str,
    template: &ConfigFileTemplateSet,
) -> String {
    let paths = template.input_config_paths().chain([path(&[SECTION, name])]);
    let hashes = Vec::from_iter(paths.map(|at| state.config.get(&at).map(|node| node.hash())));
    let nodes = nodes_matching_any(state, &template.nodes).into_iter().map(|(id, entry)| {
        let raft_id = state.members.get(&id).map(|member| member.raft_id);
        json!([raft_id, entry["name"], entry["address"], entry["labels"]])
    });
    FileDigest::of(json!([hashes, Vec::from_iter(nodes)]).to_string().as_bytes()).to_string()
}

/// A rollout that the master should start.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DueTemplateRollout {
    pub template: String,
    /// The job id of the template's previous rollout, if any. It distinguishes this request from
    /// earlier requests for the same template.
    pub after: Option<Arc<str>>,
}

/// A cache of the templates that roll out automatically (`auto: true`), each with the hash of its
/// inputs. The cache is valid for one config revision.
#[derive(Default)]
pub struct AutoRolloutTemplateCache {
    revision: u64,
    by_name: BTreeMap<String, (ConfigFileTemplateSet, String)>,
}

impl AutoRolloutTemplateCache {
    pub fn refresh(&mut self, state: &State) {
        if std::mem::replace(&mut self.revision, state.revision) == state.revision {
            return;
        }
        let automatic = all_templates(&state.config).into_iter().filter(|(_, it)| it.auto);
        let with_digest = |(name, template): (String, ConfigFileTemplateSet)| {
            let digest = template_input_digest(state, &name, &template);
            (name, (template, digest))
        };
        self.by_name = automatic.map(with_digest).collect();
    }

    /// Returns the templates that need a rollout and are not locked by a job. A template needs one
    /// if its inputs have changed since its last rollout, or if a node that the last rollout
    /// skipped is available again.
    pub fn due_rollouts(
        &self,
        state: &State,
        is_online: impl Fn(u32) -> bool,
    ) -> Vec<DueTemplateRollout> {
        let is_back = |node: &u32| is_online(*node) && !is_suspended_in_state(state, *node);
        let due = |(name, (_, digest)): (&String, &(ConfigFileTemplateSet, String))| {
            let last = state.rollouts.get(name);
            let is_due =
                last.is_none_or(|last| last.digest != *digest || last.awaited.iter().any(is_back));
            let is_free = !state.has_lock_conflict(&[rollout_lock(name)]);
            let after = last.map(|last| last.job.clone());
            (is_due && is_free).then(|| DueTemplateRollout { template: name.clone(), after })
        };
        self.by_name.iter().filter_map(due).collect()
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
