//! The peer request that the `node_restart` job sends. The request identifies a node's running
//! daemon, and can make that daemon restart.

use crate::cluster::peer_rpc::{self, RESPONSE_TIMEOUT};
use crate::engine::Engine;
use crate::local::self_restart;
use tiebeam_jobs::environment_traits::DaemonProcessInfo;

/// Returns a description of the daemon that runs on `node`, or `None` if the node does not respond.
/// Also asks that daemon to restart if `ending` equals its run id, which is different after each
/// start.
pub async fn query_or_restart_daemon(
    engine: &Engine,
    node: u32,
    ending: String,
) -> Option<DaemonProcessInfo> {
    if node == engine.identity.node_id {
        return Some(query_or_restart_local_daemon(engine, &ending));
    }
    let member = engine.applied.state().members.get(&node)?.raft_id;
    let answer = engine
        .cluster
        .request_peer(
            member,
            peer_rpc::build_post_request("/life".to_owned(), ending),
            RESPONSE_TIMEOUT,
        )
        .await;
    serde_json::from_slice(&answer.ok()?).ok()
}

/// Describes this daemon instance, and starts a restart if this daemon's run id equals the argument
/// `ending`.
pub fn query_or_restart_local_daemon(engine: &Engine, ending: &str) -> DaemonProcessInfo {
    self_restart::request_restart(ending);
    DaemonProcessInfo {
        run: self_restart::run_id().to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        is_supervised: self_restart::is_run_by_systemd(),
        is_ready: engine.cluster.is_caught_up()
            && engine.cluster.online_leader().is_some()
            && !self_restart::is_restart_requested(),
    }
}
