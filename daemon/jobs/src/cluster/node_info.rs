//! `node_info`: returns the details of a node.

use super::node_state::node_state_name;
use crate::framework::params::params;
use crate::shared::node_selector;
use crate::{Job, JobError, Run};
use serde_json::{Map, Value, json};
use tiebeam_core::job::declaration::Declaration;

params! { struct Args<'a> {
    nid: &'a Value = mandatory(Nodes).with_help(node_selector::REQUIRED_NODES_HELP);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "node_info",
        group: "cluster",
        summary: "Show everything that is known about a node",
        description: "Returns the node's configuration (id, name, address, role, labels, \
            affinity), its state, and its last report: applied index and revision, lag, \
            version, uptime, load, disk and certificate expiry. For an offline node, these \
            are the last known values. For several nodes, it returns one entry per node, by \
            id.",
        params: Args::PARAMS,
        examples: &[r#"{"nid": 11}"#, r#"{"nid": ["n11", "n12"]}"#],
        ..Declaration::READ
    },
    run: |run| Box::pin(node_info(run)),
};

async fn node_info(run: Run) -> Result<Value, JobError> {
    let members = node_selector::node_config_entries(&run);
    let mut infos: Vec<(u32, Value)> = Vec::new();
    for node in node_selector::nodes_from_param(&run, Args::nid)? {
        let mut entry = match json!(run.cluster().node_facts(node)) {
            Value::Object(facts) => facts,
            _ => Map::new(),
        };
        entry.extend(members.get(&node).and_then(Value::as_object).cloned().unwrap_or_default());
        entry.insert("state".to_owned(), json!(node_state_name(&run, node)));
        entry.insert("booted".to_owned(), json!(run.cluster().node_boot_time(node)));
        entry.insert("master".to_owned(), json!(run.master_node_id() == node));
        infos.push((node, Value::Object(entry)));
    }
    match infos.as_mut_slice() {
        [(_, only)] => Ok(only.take()),
        _ => Ok(Value::Object(infos.into_iter().map(|(n, e)| (n.to_string(), e)).collect())),
    }
}
