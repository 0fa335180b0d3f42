//! What the last `restore` or `recover` has left for an operator to finish.

use crate::config::path::path;
use crate::config::tree::ConfigTree;
use crate::raft_proposal::PlannedStateWrite;
use crate::replicated_state::State;
use crate::{schedules, templates};
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tiebeam_proto::path::covers;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Recovery {
    /// The sequence number of the recovery's own job. An older job ends no hold.
    pub job: u64,
    /// This tells two restores of one backup apart. Versions before 0.1.5 did not store it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time: Option<tiebeam_proto::time::Time>,
    /// These templates roll out only by an operator's `template_apply`.
    pub held_templates: OrdSet<String>,
    /// The schedules that a restore has paused, and that nobody has decided on since.
    pub paused_schedules: OrdSet<String>,
    /// The labelled nodes that have not joined again.
    pub former_nodes: OrdMap<u32, FormerNode>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FormerNode {
    pub name: String,
    pub labels: Value,
}

impl State {
    /// A prefix for ids that must not repeat, although job ids and record numbers can.
    pub fn incarnation_id(&self) -> String {
        let time = self.recovery.time.map(|time| format!("-{}", time.0)).unwrap_or_default();
        format!("{}{time}", self.cluster.incarnation)
    }
}

impl Recovery {
    pub(crate) fn is_none(&self) -> bool {
        self.job == 0
    }

    /// The labels for a node that joins under this id and name.
    pub fn labels_of(&self, node: u32, name: &str) -> Value {
        let former = self.former_nodes.get(&node).filter(|former| former.name == name);
        former.map_or_else(|| json!({}), |former| former.labels.clone())
    }

    /// Takes notes from the State that is about to be recovered. Older notes stay.
    pub(crate) fn of(state: &State, pauses_schedules: bool) -> Recovery {
        let mut recovery = state.recovery.clone();
        for node in state.members.keys() {
            let labels = state.config.redacted_value(&State::node_path(*node).child("labels"));
            if let Some(labels) = labels.filter(|labels| *labels != json!({})) {
                let name = state.node_name(*node);
                recovery.former_nodes.insert(*node, FormerNode { name, labels });
            }
        }
        let automatic = templates::all_templates(&state.config).into_iter().filter(|it| it.1.auto);
        recovery.held_templates.extend(automatic.map(|(name, _)| name));
        recovery.held_templates.extend(state.retractions.keys().cloned());
        if pauses_schedules {
            let names = state.schedule_cursors.keys().map(ToString::to_string);
            let active = names.filter(|name| !schedules::is_paused(&state.config, name));
            recovery.paused_schedules.extend(active);
        }
        recovery
    }

    /// Drops the notes that a job has settled. Pausing a paused schedule changes no value, so the
    /// job's writes count and not its diff.
    pub(crate) fn settle(&mut self, config: &ConfigTree, writes: &[PlannedStateWrite]) {
        for write in writes {
            let (PlannedStateWrite::Set { path: written, .. }
            | PlannedStateWrite::Remove { path: written }) = write
            else {
                continue;
            };
            if written.starts_with(schedules::SECTION) {
                let is_open = |name: &String| {
                    !covers(written, path(&[schedules::SECTION, name, "paused"]).as_str())
                };
                let paused = std::mem::take(&mut self.paused_schedules);
                self.paused_schedules = paused.into_iter().filter(is_open).collect();
            } else if written.starts_with("nodes") {
                self.forget_joined_nodes(config);
            }
        }
    }

    pub(crate) fn forget_joined_nodes(&mut self, config: &ConfigTree) {
        let is_away = |(node, former): &(u32, FormerNode)| {
            let entry = config.get(&State::node_path(*node));
            entry.and_then(|entry| entry.string_field("name")) != Some(&former.name)
        };
        self.former_nodes = self.former_nodes.clone().into_iter().filter(is_away).collect();
    }
}
