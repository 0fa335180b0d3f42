//! The peer request of `node_restart`. It identifies the running daemon, and may stop it.

use crate::cluster::peer_rpc::{self, RESPONSE_TIMEOUT};
use crate::engine::Engine;
use crate::local::self_restart;
use tiebeam_jobs::world_traits::DaemonInstance;

/// Queries a node's daemon instance, and restarts it if `ending` is its run id. Returns `None` if
/// the node does not respond.
pub async fn query_or_restart_daemon(
    engine: &Engine,
    node: u32,
    ending: String,
) -> Option<DaemonInstance> {
    if node == engine.identity.node_id {
        return Some(handle_restart_request(engine, &ending));
    }
    let member = engine.applied.state().members.get(&node)?.raft_id;
    let answer = engine
        .cluster
        .request_peer(member, peer_rpc::post_request("/life".to_owned(), ending), RESPONSE_TIMEOUT)
        .await;
    serde_json::from_slice(&answer.ok()?).ok()
}

/// Describes this daemon instance, and starts its restart if `ending` is its run id.
pub fn handle_restart_request(engine: &Engine, ending: &str) -> DaemonInstance {
    self_restart::request_restart(ending);
    DaemonInstance {
        run: self_restart::run_id().to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        is_supervised: self_restart::is_run_by_systemd(),
        is_ready: engine.cluster.is_caught_up()
            && engine.cluster.leader().is_some()
            && !self_restart::is_restart_requested(),
    }
}
