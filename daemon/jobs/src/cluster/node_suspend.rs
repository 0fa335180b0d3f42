//! `node_suspend`: stops commands from running on nodes.

use crate::cluster::membership_checks;
use crate::framework::params::params;
use crate::shared::node_selector;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::State;
use tiebeam_core::config::path::path;
use tiebeam_core::job::declaration::Declaration;

params! { struct Args<'a> {
    /// the nodes to suspend: ids, names, `label=value`, `group:g` or `all`
    nid: &'a Value = membership_checks::NODE_PARAM;
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "node_suspend",
        group: "cluster",
        summary: "Stop nodes from running new commands",
        description: "A suspended node runs no commands for jobs until you call `node_resume`. \
            Jobs skip it with a warning, also those that have begun on other nodes. It \
            stays in the cluster, and votes and serves \
            requests as before. Commands that are already running continue. Returns \
            `{suspended: [node]}`, the list of all suspended nodes.",
        params: Args::PARAMS,
        examples: &[r#"{"nid": 12}"#, r#"{"nid": ["n12", "rack=b"]}"#],
        locks: membership_checks::membership_lock,
        ..Declaration::MODIFY
    },
    run: |run| Box::pin(node_suspend(run)),
};

async fn node_suspend(run: Run) -> Result<Value, JobError> {
    set_suspended(&run, true)
}

/// Sets or clears the `suspended` flag of the nodes in `nid`. Shared by `node_suspend` and
/// `node_resume`.
pub(crate) fn set_suspended(run: &Run, suspended: bool) -> Result<Value, JobError> {
    run.get_config(&path(&["nodes"]));
    for node in node_selector::nodes_from_param(run, Args::nid)? {
        let at = State::node_path(node).child("suspended");
        match node_selector::is_suspended(run, node) {
            false if suspended => run.set_config(&at, json!(true))?,
            true if !suspended => run.remove_config(&at)?,
            _ => {}
        }
    }
    let entries = run.get_config(&path(&["nodes"]));
    let entries = entries.as_ref().and_then(Value::as_object).into_iter().flatten();
    let marked = entries.filter(|(_, entry)| entry["suspended"] == true);
    let mut marked: Vec<u32> = marked.filter_map(|(id, _)| id.parse().ok()).collect();
    marked.sort_unstable();
    Ok(json!({"suspended": marked}))
}
