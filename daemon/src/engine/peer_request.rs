//! Requests between nodes that are answered in JSON. A request's type has its route, its response
//! and its handler. `service::peer_requests` lists the types.

use super::Engine;
use crate::cluster::ClusterHandle;
use crate::cluster::peer_rpc::{PeerRpcError, build_get_request, build_post_request};
use http::{Method, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Duration;

/// The status and text that a node sends in place of a response.
#[derive(Clone, Copy)]
pub struct Refusal(pub StatusCode, pub &'static str);

impl Refusal {
    const UNREADABLE: Refusal = Refusal(StatusCode::BAD_REQUEST, "the request cannot be read");
    pub const UNKNOWN: Refusal =
        Refusal(StatusCode::NOT_FOUND, "this version does not know that request");
}

/// Released versions use these routes, so none can change.
pub struct Route {
    pub method: Method,
    pub name: &'static str,
    /// What a sender other than the master gets. With `None`, every node may send the request.
    pub others_get: Option<Refusal>,
    pub unreadable: Refusal,
}

impl Route {
    pub const fn get(name: &'static str) -> Route {
        Route { method: Method::GET, name, others_get: None, unreadable: Refusal::UNREADABLE }
    }

    pub const fn post(name: &'static str) -> Route {
        Route { method: Method::POST, name, others_get: None, unreadable: Refusal::UNREADABLE }
    }

    /// For a request that needs a user's rights. Only the master has checked those.
    pub const fn master_only(mut self) -> Route {
        let refusal = Refusal(StatusCode::FORBIDDEN, "only the master may send this request");
        self.unreadable = refusal;
        self.master_only_or(refusal)
    }

    pub const fn if_unreadable(mut self, text: &'static str) -> Route {
        self.unreadable.1 = text;
        self
    }

    pub const fn master_only_or(mut self, refusal: Refusal) -> Route {
        self.others_get = Some(refusal);
        self
    }
}

pub trait PeerRequest: Serialize + DeserializeOwned + Send {
    const ROUTE: Route;
    type Response: Serialize + DeserializeOwned;

    fn serve(
        self,
        engine: &Arc<Engine>,
    ) -> impl Future<Output = Result<Self::Response, Refusal>> + Send;

    /// The body of a POST, or the rest of a GET's path. A request without fields has none.
    fn encode(&self) -> String {
        serde_json::to_string(self).ok().filter(|text| text != "null").unwrap_or_default()
    }

    fn decode(text: &str) -> Option<Self> {
        serde_json::from_str(if text.is_empty() { "null" } else { text }).ok()
    }
}

impl Engine {
    /// Sends a request to a node, or serves it here. `timeout` applies only to another node.
    pub async fn request<R: PeerRequest>(
        self: &Arc<Self>,
        node: u32,
        request: R,
        timeout: Duration,
    ) -> Result<R::Response, PeerRpcError> {
        if node == self.identity.node_id {
            return request.serve(self).await.map_err(|Refusal(_, why)| PeerRpcError::Local(why));
        }
        let member = self.applied.state().members.get(&node).ok_or(PeerRpcError::NoMember)?.raft_id;
        send(&self.cluster, member, request, timeout).await
    }

    /// Like [`Engine::request`], but does not wait for a node that is known to be offline.
    pub async fn request_if_online<R: PeerRequest>(
        self: &Arc<Self>,
        node: u32,
        request: R,
        timeout: Duration,
    ) -> Option<R::Response> {
        if !self.is_online(node) {
            return None;
        }
        self.request(node, request, timeout).await.ok()
    }

    pub fn is_online(&self, node: u32) -> bool {
        let member = self.applied.state().members.get(&node).map(|member| member.raft_id);
        node == self.identity.node_id
            || member.is_some_and(|member| self.cluster.is_reachable(member))
    }
}

/// Sends a request to another member, by its raft id.
pub async fn send<R: PeerRequest>(
    cluster: &ClusterHandle,
    member: u64,
    request: R,
    timeout: Duration,
) -> Result<R::Response, PeerRpcError> {
    let path = format!("/{}", R::ROUTE.name);
    let request = match request.encode() {
        body if R::ROUTE.method == Method::POST => build_post_request(path, body),
        rest if rest.is_empty() => build_get_request(path),
        rest => build_get_request(format!("{path}/{rest}")),
    };
    let response = cluster.request_peer(member, request, timeout).await?;
    serde_json::from_slice(&response).map_err(PeerRpcError::Unreadable)
}
