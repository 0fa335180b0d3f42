//! Templates, from which the nodes render files.

use crate::State;
use crate::config::path::ConfigPath;
use crate::config::tree::ConfigTree;
use crate::job::path_lock::PathLock;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use tiebeam_proto::record::Change;

pub const SECTION: &str = "templates";
/// The path prefix of the lock that a job holds while it rolls a template out to the nodes. Unlike
/// other locks, this one is released even if the job's outcome is unknown. A second rollout cannot
/// interfere with the first, because each node runs one rollout step at a time, and a later rollout
/// completes an interrupted one.
pub(crate) const LOCK_PREFIX: &str = "rollouts/";

/// The entry `templates/NAME`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Template {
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
    /// Whether an undefined value in a filter, list or map is an error, and not only a warning.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub strict: bool,
    /// The edition of Jinja, if it is not the first. A stored template keeps its own, so that an
    /// upgrade changes no file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub edition: Option<u8>,
    /// The time for each command. From feature level 22 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout_s: Option<u64>,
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

impl NodeConfigFileTemplate {
    /// Returns `None` for an absent or a malformed mode.
    pub fn mode_bits(&self) -> Option<u32> {
        u32::from_str_radix(self.mode.as_ref()?, 8).ok().filter(|bits| *bits <= 0o777)
    }
}

impl Template {
    pub fn input_config_paths(&self) -> impl Iterator<Item = ConfigPath> {
        self.reads.iter().map(|path| ConfigPath::from_unchecked(path))
    }

    /// Whether a configuration change at this path can change the files that the template renders.
    pub fn depends_on_path(&self, changed: &ConfigPath) -> bool {
        self.input_config_paths().any(|own| own.covers(changed) || changed.covers(&own))
    }
}

/// The last `template_release`, as `{incarnation, count}`.
pub const RELEASE: [&str; 2] = ["cluster", "servers_released"];

/// The revision of the last `template_release`, unless a restore has come since.
pub fn last_release(state: &State) -> Option<u64> {
    let entry = state.config.get_by_segments(&RELEASE)?;
    (entry.to_redacted_value()["incarnation"] == state.cluster.incarnation)
        .then(|| entry.revision())
}

/// The last `template_release` with `retry`, in the same form.
pub const RETRY: [&str; 2] = ["cluster", "servers_retried"];

/// The same for single paths, which are the keys of this map.
pub const RETRY_BY_PATH: [&str; 2] = ["cluster", "servers_retried_at"];

/// The revision of the last `template_release` with `retry` for a server that reads these paths.
pub fn last_retry<'a>(state: &State, paths: impl Iterator<Item = &'a str> + Clone) -> Option<u64> {
    let is_read = |at: &str| paths.clone().any(|own| tiebeam_proto::path::overlap(own, at));
    let of_paths = state.config.children(&RETRY_BY_PATH).filter(|(at, _)| is_read(at));
    let of_all = state.config.get_by_segments(&RETRY).map(|entry| entry.revision());
    of_paths.map(|(_, entry)| entry.revision()).chain(of_all).max()
}

pub fn rollout_lock(template: &str) -> PathLock {
    PathLock::write(format!("{LOCK_PREFIX}{template}"))
}

pub fn find_template(config: &ConfigTree, name: &str) -> Option<Template> {
    config.parse(&[SECTION, name])
}

pub fn all_templates(config: &ConfigTree) -> Vec<(String, Template)> {
    config.parse_children(&[SECTION]).collect()
}

/// The names of the templates whose input paths overlap these configuration changes.
pub fn templates_affected_by(config: &ConfigTree, changes: &[Change]) -> Vec<String> {
    let is_reader = |template: &Template| {
        changes
            .iter()
            .any(|change| template.depends_on_path(&ConfigPath::from_unchecked(&change.path)))
    };
    let readers = all_templates(config).into_iter().filter(|(_, template)| is_reader(template));
    readers.map(|(name, _)| name).collect()
}
