//! The nodes, devices and configuration entries that a job of kind `act` would use. A saved dry run
//! of such a job can be applied only while these targets are unchanged.

use crate::config::path::path;
use crate::replicated_state::State;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobTargets {
    pub nodes: Vec<u32>,
    pub devices: Vec<String>,
    /// The revision of each configuration entry that defines what the job does, by path.
    pub uses: BTreeMap<String, u64>,
    /// For each device, a hash of its address, BMC, ssh settings and outlets.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub wiring: BTreeMap<String, String>,
}

impl JobTargets {
    pub fn from_nodes(nodes: impl IntoIterator<Item = u32>) -> JobTargets {
        JobTargets { nodes: nodes.into_iter().collect(), ..JobTargets::default() }
    }

    /// Adds the configuration entry with these path segments to `uses`, if it exists.
    #[must_use]
    pub fn with_config_dependency(mut self, state: &State, segments: &[&str]) -> JobTargets {
        if let Some(entry) = state.config.get_by_segments(segments) {
            self.uses.insert(path(segments).as_str().to_owned(), entry.revision());
        }
        self
    }
}
