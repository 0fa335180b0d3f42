//! Templates, from which the nodes render files, and the last rollout of each.

use crate::config_path::ConfigPath;
use crate::config_tree::ConfigTree;
use crate::live_job::Job;
use crate::path_lock::JobPathLock;
use crate::replicated_state::State;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use tiebeam_proto::Outcome;
use tiebeam_proto::record::Change;
use tiebeam_proto::time::Time;

pub const SECTION: &str = "templates";
/// The key under which a rollout job memoizes its [`TemplateRolloutScope`] in the replicated state.
pub const SCOPE_KEY: &str = "rollout";
/// The path prefix of the lock that a job holds while it rolls a template out to the nodes. Unlike
/// other locks, this one is released even if the job's outcome is unknown. A second rollout cannot
/// interfere with the first, because each node runs one rollout step at a time, and a later rollout
/// completes an interrupted one.
pub(crate) const LOCK_PREFIX: &str = "rollouts/";

/// The entry `templates/NAME`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ConfigFileTemplateSet {
    /// Selectors of nodes.
    pub nodes: Vec<String>,
    /// The configuration paths whose values the template's files may use.
    pub reads: Vec<String>,
    pub files: BTreeMap<String, NodeConfigFileTemplate>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub check: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reload: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub verify: Vec<String>,
    /// The system user that runs the commands `check`, `reload` and `verify`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    pub batch: usize,
    pub auto: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeConfigFileTemplate {
    pub text: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The file's permission bits, as octal digits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<String>,
}

/// The inputs and nodes of one rollout, as chosen at its start.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TemplateRolloutScope {
    pub template: String,
    /// The hash of the rollout's inputs: the template's definition, the configuration values that
    /// it reads, and its nodes.
    pub digest: String,
    pub nodes: Vec<u32>,
    /// The template's nodes that this rollout skips, because they are offline, suspended or not
    /// requested.
    pub left_out: Vec<u32>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LastTemplateRollout {
    pub job: Arc<str>,
    pub digest: String,
    pub outcome: Outcome,
    pub finished: Time,
    /// The nodes that this rollout skipped, or whose result is unknown. Another rollout is due once
    /// one of them is online and not suspended.
    pub awaited: Vec<u32>,
    /// The sequence number of the last rollout that ended ok, or 0.
    pub last_ok: u64,
}

impl LastTemplateRollout {
    pub fn has_failed(&self) -> bool {
        self.outcome != Outcome::Ok
    }
}

impl NodeConfigFileTemplate {
    /// Returns `None` for an absent or a malformed mode.
    pub fn mode_bits(&self) -> Option<u32> {
        u32::from_str_radix(self.mode.as_ref()?, 8).ok().filter(|bits| *bits <= 0o777)
    }
}

impl ConfigFileTemplateSet {
    pub fn input_config_paths(&self) -> impl Iterator<Item = ConfigPath> {
        self.reads.iter().map(|path| ConfigPath::from_unchecked(path))
    }

    /// Whether a configuration change at this path can change the files that the template renders.
    pub fn depends_on_path(&self, changed: &ConfigPath) -> bool {
        self.input_config_paths().any(|own| own.covers(changed) || changed.covers(&own))
    }
}

pub fn rollout_lock(template: &str) -> JobPathLock {
    JobPathLock::write(format!("{LOCK_PREFIX}{template}"))
}

pub fn find_template(config: &ConfigTree, name: &str) -> Option<ConfigFileTemplateSet> {
    ConfigFileTemplateSet::deserialize(
        config.get_by_segments(&[SECTION, name])?.to_redacted_value(),
    )
    .ok()
}

pub fn all_templates(config: &ConfigTree) -> Vec<(String, ConfigFileTemplateSet)> {
    let section = config.get_by_segments(&[SECTION]).and_then(|section| section.as_map());
    let names = section.into_iter().flat_map(|section| section.iter()).map(|(name, _)| name);
    names.filter_map(|name| Some((name.to_string(), find_template(config, name)?))).collect()
}

/// The names of the templates whose input paths overlap these configuration changes.
pub fn templates_affected_by(config: &ConfigTree, changes: &[Change]) -> Vec<String> {
    let is_reader = |template: &ConfigFileTemplateSet| {
        changes
            .iter()
            .any(|change| template.depends_on_path(&ConfigPath::from_unchecked(&change.path)))
    };
    let readers = all_templates(config).into_iter().filter(|(_, template)| is_reader(template));
    readers.map(|(name, _)| name).collect()
}

impl State {
    /// Notes the end of a job, if it was a rollout.
    pub(crate) fn record_template_rollout(&mut self, job: &Job, outcome: Outcome, finished: Time) {
        let recorded =
            job.recorded.get(SCOPE_KEY).filter(|_| &*job.record.name == "template_apply");
        let Some(scope) = recorded.and_then(|value| TemplateRolloutScope::deserialize(value).ok())
        else {
            return;
        };
        if self.config.get_by_segments(&[SECTION, &scope.template]).is_none() {
            return;
        }
        // Retry an indeterminate rollout only once for the same inputs. If it ends as indeterminate
        // twice, the inputs themselves may be the cause.
        let last = self.rollouts.get(&scope.template);
        let is_repeated =
            last.is_some_and(|last| last.digest == scope.digest && last.outcome == outcome);
        let unknown = job.record.commands.iter().filter(|command| !command.is_definite());
        let awaited = match outcome {
            Outcome::Ok => scope.left_out,
            Outcome::Indeterminate if !is_repeated => unknown.map(|command| command.node).collect(),
            _ => Vec::new(),
        };
        let last_ok = match outcome {
            Outcome::Ok => job.sequence,
            _ => last.map_or(0, |last| last.last_ok),
        };
        let job = job.record.job.clone();
        let last =
            LastTemplateRollout { job, digest: scope.digest, outcome, finished, awaited, last_ok };
        self.rollouts.insert(scope.template, last);
    }

    pub(crate) fn prune_deleted_template_rollouts(&mut self) {
        let exists = |name: &str| self.config.get_by_segments(&[SECTION, name]).is_some();
        self.rollouts =
            self.rollouts.clone().into_iter().filter(|(name, _)| exists(name)).collect();
    }
}
