//! Proposes this node's own entries through the master, which may be local or remote.

use super::Engine;
use crate::cluster::peer_rpc;
use tiebeam_core::raft_proposal::{Body, Proposal, RaftProposalHeader};

/// Proposes this node's own entry through the master. Returns false if it is not certain that the
/// entry reached the raft log. The caller should then retry.
pub async fn propose_via_master(engine: &Engine, body: Body) -> bool {
    if engine.is_master() {
        return engine.proposer.propose(body).await.is_ok();
    }
    let Some(master) = engine.cluster.remote_master() else { return false };
    let header =
        RaftProposalHeader { wall: engine.proposer.wall_now(), elapsed_us: 0, proposer: 0 };
    let bytes = Proposal { header, body }.encode();
    let request = peer_rpc::build_post_request("/propose".to_owned(), bytes);
    let mut role = engine.role.clone();
    tokio::select! {
        response = engine.cluster.request_peer(master, request, peer_rpc::RESPONSE_TIMEOUT) => {
            response.is_ok()
        }
        // A hung master never responds, so stop waiting when the leader changes.
        _ = role.wait_for(|role| role.leader != Some(master)) => false,
    }
}
