//! `node_state`: reports which nodes are online.

use crate::shared::node_selector;
use crate::{Job, JobError, Run};
use serde_json::{Map, Value, json};
use tiebeam_core::job::declaration::Declaration;
use tiebeam_core::membership::MemberLiveness;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "node_state",
        group: "cluster",
        summary: "Show which nodes are online",
        description: "Returns `{\"11\": \"online\", …, \"booted\": {\"11\": time}}` as the master \
            sees it. A node is online, offline, joining (it has no Raft snapshot yet) or \
            suspended (it is online, but runs no commands). `node_info` reports more about a \
            node.",
        everyone: true,
        ..Declaration::READ
    },
    run: |run| Box::pin(node_state(run)),
};

async fn node_state(run: Run) -> Result<Value, JobError> {
    let mut states = Map::new();
    let mut booted = Map::new();
    for node in node_selector::node_config_entries(&run).into_keys() {
        states.insert(node.to_string(), json!(node_state_name(&run, node)));
        if let Some(time) = run.cluster().node_boot_time(node) {
            booted.insert(node.to_string(), json!(time));
        }
    }
    states.insert("booted".to_owned(), Value::Object(booted));
    Ok(Value::Object(states))
}

/// A node's state in one word.
pub(crate) fn node_state_name(run: &Run, node: u32) -> &'static str {
    match run.cluster().node_state(node) {
        MemberLiveness::Online if node_selector::is_suspended(run, node) => "suspended",
        other => other.as_str(),
    }
}
