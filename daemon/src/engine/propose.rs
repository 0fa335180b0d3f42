//! Proposes this node's own entries through the master, wherever that is.

use super::Engine;
use crate::cluster::rpc;
use tiebeam_core::proposal::{Body, Header, Proposal};

/// Proposes what this node itself has to say, wherever the master is. False if it is not known
/// to be in the log: to be said again.
pub async fn propose_via_master(engine: &Engine, body: Body) -> bool {
    if engine.is_master() {
        return engine.proposer.propose(body).await.is_ok();
    }
    let Some(master) = engine.cluster.master_elsewhere() else { return false };
    let header = Header { wall: engine.proposer.wall(), elapsed_us: 0, proposer: 0 };
    let bytes = Proposal { header, body }.encode();
    let sent = rpc::post("/propose".to_owned(), bytes);
    let mut role = engine.role.clone();
    tokio::select! {
        told = engine.cluster.request_peer(master, sent, rpc::ANSWER_WAIT) => told.is_ok(),
        // One that stands still says nothing, and another one waits for it.
        _ = role.wait_for(|role| role.leader != Some(master)) => false,
    }
}
