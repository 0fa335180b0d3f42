//! Transfers leadership to another voter, for jobs and for a shutdown.

use crate::cluster::master_succession;
use crate::engine::Engine;
use std::time::Duration;
use tiebeam_jobs::JobError;

/// The time that the master waits for a leadership transfer, in addition to one election timeout.
const HAND_OVER_MARGIN: Duration = Duration::from_millis(200);

/// Transfers leadership to the first of these nodes that accepts it, or to the best successor if
/// `to` is empty. The candidates are tried twice, because a new voter may not be ready to lead yet.
///
/// # Errors
/// No candidate took over.
pub async fn transfer_leadership(engine: &Engine, to: &[u32]) -> Result<(), JobError> {
    let state = engine.applied.state();
    let voter = |node: &u32| state.members.get(node).filter(|m| m.voter).map(|m| m.raft_id);
    let candidates: Vec<u64> = match to {
        [] => master_succession::ranked_successors(&engine.cluster, &state),
        named => named.iter().filter_map(voter).collect(),
    };
    let mut role = engine.role.clone();
    for next in candidates.iter().chain(&candidates) {
        engine.proposer.transfer_leadership(Some(*next));
        let stepped_down = role.wait_for(|role| !role.leads);
        // Wait a little longer than one election timeout, after which raft abandons a pending
        // leadership transfer. Until then, raft would ignore a retry with the same candidate.
        let wait = engine.cluster.election_timeout() + HAND_OVER_MARGIN;
        if tokio::time::timeout(wait, stepped_down).await.is_ok() {
            return Ok(());
        }
    }
    Err(JobError::failed(
        "no voter took the leadership over: see node_state for who is online, and node_list for \
         affinities (0 never leads)",
    ))
}
