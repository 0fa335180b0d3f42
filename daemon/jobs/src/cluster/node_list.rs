//! `node_list`: lists the nodes with their configuration.

use crate::{Job, JobError, Run};
use serde_json::{Map, Value};
use tiebeam_core::config::path::path;
use tiebeam_core::job::declaration::Declaration;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "node_list",
        group: "cluster",
        summary: "List the nodes of the cluster",
        description: "Returns one entry per node, by node id: `{id, name, address, role, labels, \
            affinity, added}`. Use `node_state` to see whether a node is online.",
        everyone: true,
        ..Declaration::READ
    },
    run: |run| Box::pin(node_list(run)),
};

async fn node_list(run: Run) -> Result<Value, JobError> {
    Ok(run.get_config(&path(&["nodes"])).unwrap_or_else(|| Value::Object(Map::new())))
}
