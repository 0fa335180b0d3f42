//! Tests of a cluster of three node processes: the behaviour that clients see, and the guarantees
//! while nodes are killed, paused, added and removed. `tiebeam-tests failover` does this in many
//! rounds.

mod affinity;
mod commands;
mod far_behind;
mod forward;
mod leaving;
mod maintenance;
mod membership;
mod offline;
mod paused;
mod redirect;
mod renewal;
mod retries;
mod rotation;
mod upgrade;

use serde_json::{Value, json};
use tiebeam_tests::cluster::TestCluster;
use tiebeam_tests::{Login, Reply, TestNode};

/// Sends a POST on a new connection.
#[track_caller]
fn post(node: &TestNode, login: &Login, path: &str, body: &Value) -> Reply {
    let reply = node.connect().request("POST", path, login, &[], body.to_string().as_bytes());
    reply.unwrap_or_else(|error| panic!("POST {path} on {}: {error}", node.url))
}

/// A JSON-RPC request.
fn request(method: &str, params: Value) -> Value {
    json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": params})
}

/// The index of a node that is not the master.
fn follower(cluster: &TestCluster) -> usize {
    (cluster.master() + 1) % cluster.nodes.len()
}
