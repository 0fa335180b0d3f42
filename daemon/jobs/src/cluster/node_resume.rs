//! `node_resume`: lets nodes run commands again.

use crate::cluster::membership_checks;
use crate::cluster::node_suspend::set_suspended;
use crate::framework::params::params;
use crate::{Job, JobError, Run};
use serde_json::Value;
use tiebeam_core::job::declaration::Declaration;

params! { struct Args<'a> {
    /// the nodes to resume: ids, names, `label=value`, `group:g` or `all`
    nid: &'a Value = membership_checks::NODE_PARAM;
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "node_resume",
        group: "cluster",
        summary: "Let nodes run commands again",
        description: "Reverses `node_suspend`. Returns `{suspended: [node]}`, the nodes that are \
            still suspended.",
        params: Args::PARAMS,
        examples: &[r#"{"nid": 12}"#, r#"{"nid": "all"}"#],
        locks: membership_checks::membership_lock,
        ..Declaration::MODIFY
    },
    run: |run| Box::pin(node_resume(run)),
};

async fn node_resume(run: Run) -> Result<Value, JobError> {
    set_suspended(&run, false)
}
