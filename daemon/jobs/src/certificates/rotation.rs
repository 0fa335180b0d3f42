//! What the jobs that replace keys share: their declaration, and the wait for the nodes.

use crate::framework::rotation::KeyReport;
use crate::{JobError, Run};
use tiebeam_core::feature_level;
use tiebeam_core::job::declaration::Declaration;
use tiebeam_core::membership::MemberLiveness;
use tiebeam_core::replicated_state::Member;

pub(super) const POLL_MS: u64 = 100;
const WAIT_S: u64 = 60;

pub(super) const ROTATE: Declaration = Declaration {
    group: "certificates",
    since_level: feature_level::ROTATION,
    deadline_s: Some(300),
    has_preview: true,
    ..Declaration::ACT
};

/// A token's own call is refused earlier. This stops the run of a schedule that it has changed.
pub(super) fn refuse_token(run: &Run) -> Result<(), JobError> {
    match run.has_api_token {
        true => Err(JobError::Declined("an API token cannot replace keys".to_owned())),
        false => Ok(()),
    }
}

/// Waits until every online node, and a majority of the voters, is done. Returns the other nodes.
pub(super) async fn wait_for_nodes(
    run: &Run,
    goal: &str,
    is_done: impl Fn(&Member, &KeyReport) -> bool,
) -> Result<Vec<u32>, JobError> {
    let deadline_us = run.clock().cluster_time_us() + WAIT_S * 1_000_000;
    let is_online = |node: &u32| run.cluster().node_state(*node) == MemberLiveness::Online;
    let mut done = Vec::new();
    loop {
        let state = run.environment().latest_state();
        let mut pending = Vec::new();
        for (node, member) in Vec::from_iter(state.members.clone()) {
            if done.contains(&node) {
                continue;
            }
            match run.secrets().rotation()?.report_of(node).await {
                Some(report) if is_done(&member, &report) => done.push(node),
                _ => pending.push(node),
            }
        }
        let votes = state.voters().filter(|(node, _)| done.contains(node)).count();
        if 2 * votes > state.voters().count() && !pending.iter().any(is_online) {
            return Ok(pending);
        }
        run.ensure_not_stopped()?;
        if run.clock().cluster_time_us() >= deadline_us {
            let names =
                Vec::from_iter(pending.iter().map(|node| state.node_name(*node))).join(", ");
            return Err(JobError::Timeout(format!(
                "after {WAIT_S} s, these nodes have not {goal}: {names}. Their logs say why"
            )));
        }
        run.clock().sleep(POLL_MS).await;
    }
}

pub(super) fn advise_backup(run: &Run) {
    run.warn("make a new backup with a new passphrase: an older one brings the old keys back");
}
