//! `node_promote`: makes a learner a voter.

use crate::cluster::membership_checks;
use crate::framework::params::params;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::State;
use tiebeam_core::job::declaration::Declaration;
use tiebeam_core::membership::{MemberChange, MemberLiveness};

/// The interval for polling the node's progress, in milliseconds.
const POLL_EVERY_MS: u64 = 200;
/// Number of polls before the job gives up, which amounts to one minute.
const POLLS_MAX: u32 = 300;

params! { struct Args<'a> {
    /// the id or name of the learner
    nid: &'a Value = membership_checks::NODE_PARAM;
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "node_promote",
        group: "cluster",
        summary: "Promote a learner to a voter",
        description: "Gives the node the role voter. The node must be online and have caught up \
            with the master, and the job waits up to a minute for that. A cluster has at \
            most 7 voters. An odd number is best, because an even number tolerates no more \
            failures than one voter fewer. Returns `{nid, voters}`.",
        params: Args::PARAMS,
        examples: &[r#"{"nid": 13}"#],
        deadline_s: Some(120),
        locks: membership_checks::membership_lock,
        targets: |state, _, params| {
            crate::shared::node_selector::job_targets_from_nodes(state, params, Args::nid)
        },
        ..Declaration::ACT
    },
    run: |run| Box::pin(node_promote(run)),
};

async fn node_promote(run: Run) -> Result<Value, JobError> {
    let node = membership_checks::resolve_single_node(&run)?;
    let role = membership_checks::find_member(&run, node)?;
    let voters = run.state().voters().count();
    if role.voter {
        let text = format!("node {node} is a voter already");
        return Err(JobError::Failed(text));
    }
    if voters >= membership_checks::VOTERS_MAX {
        let text = format!("there are {voters} voters, as many as can be; node_demote one first");
        return Err(JobError::Failed(text));
    }
    wait_until_caught_up(&run, node).await?;
    membership_checks::warn_if_even_voters(&run, voters + 1);
    run.set_config(&State::node_path(node).child("role"), json!("voter"))?;
    run.plan_membership_change(MemberChange::Promote { node, raft_id: role.raft_id });
    Ok(json!({"nid": node, "voters": voters + 1}))
}

/// Waits until the node has caught up. A lagging voter would delay commits, because it counts for
/// the majority but cannot acknowledge new entries yet.
async fn wait_until_caught_up(run: &Run, node: u32) -> Result<(), JobError> {
    membership_checks::wait_until_any_online(run, &[node]).await;
    for _ in 0..POLLS_MAX {
        match run.cluster().node_state(node) {
            MemberLiveness::Online if run.cluster().is_caught_up(node) => return Ok(()),
            MemberLiveness::Online | MemberLiveness::Joining => {
                run.clock().sleep(POLL_EVERY_MS).await
            }
            _ => return Err(JobError::Failed(format!("node {node} is offline"))),
        }
    }
    Err(JobError::Failed(format!("node {node} has not caught up; node_info shows how far it is")))
}
