//! The client side of HTTP requests to peers. The handlers are in the `service` module.

use super::ClusterHandle;
use crate::cluster::peer::PeerTransportError;
use bytes::Bytes;
use http::{Method, Request};
use http_body_util::{BodyExt, Full, Limited};
use std::time::Duration;
use tokio::time::timeout;

/// Timeout for a request that the peer can answer immediately.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// A download ends when nothing arrives for this long. A silent connection ends sooner.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// The size limit of a response. It is large enough for a call's result, a file's content, or a
/// list of a million blob digests.
pub const RESPONSE_BYTES_MAX: usize = 128 << 20;

#[derive(Debug, thiserror::Error)]
pub enum PeerRpcError {
    /// No other member is known.
    #[error("no other node is known")]
    NoPeers,
    #[error("the node is not in the cluster")]
    NoMember,
    /// The request was for this node, which refused it.
    #[error("{0}")]
    Local(&'static str),
    #[error("its answer cannot be read")]
    Unreadable(#[source] serde_json::Error),
    /// The member was unreachable or did not respond.
    #[error("the request failed")]
    Request(#[source] PeerTransportError),
    /// The response body was cut off or exceeds the size limit.
    #[error("the answer was incomplete")]
    Body(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("there was no answer in time")]
    Timeout,
    #[error("timeout: no byte arrived for {} s", SILENCE_MAX.as_secs())]
    Stalled,
    /// The member responded with an error status.
    #[error("a node answered {status}: {text}")]
    Status { status: u16, text: String },
}

impl PeerRpcError {
    /// Whether the member was reached, and the connection then ended before the whole answer.
    pub fn is_cut_off(&self) -> bool {
        matches!(self, Self::Body(_) | Self::Request(PeerTransportError::Lost { .. }))
    }
}

/// Builds a GET request.
pub fn build_get_request(path: String) -> Request<Full<Bytes>> {
    build_request(Method::GET, path, Bytes::new())
}

/// Builds a POST request.
pub fn build_post_request(path: String, body: impl Into<Bytes>) -> Request<Full<Bytes>> {
    build_request(Method::POST, path, body.into())
}

fn build_request(method: Method, path: String, body: Bytes) -> Request<Full<Bytes>> {
    let mut request = Request::new(Full::new(body));
    *request.method_mut() = method;
    // The daemon builds these paths from numbers and plain words, so they always parse.
    *request.uri_mut() = path.parse().unwrap_or_default();
    request
}

/// Reads a response body of at most `bytes_max` bytes. The limit guards against a faulty member.
///
/// # Errors
/// The body was cut off or exceeds the limit.
pub async fn read_limited_body<B>(
    body: B,
    bytes_max: usize,
) -> Result<Bytes, Box<dyn std::error::Error + Send + Sync>>
where
    B: hyper::body::Body<Data = Bytes>,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    Ok(Limited::new(body, bytes_max).collect().await?.to_bytes())
}

fn body_if_success(status: http::StatusCode, body: Bytes) -> Result<Bytes, PeerRpcError> {
    if status.is_success() {
        return Ok(body);
    }
    let text = String::from_utf8_lossy(&body).chars().take(200).collect();
    Err(PeerRpcError::Status { status: status.as_u16(), text })
}

impl ClusterHandle {
    /// Sends a request to a member and reads the complete response within `limit`.
    ///
    /// # Errors
    /// [`PeerRpcError`], also for a non-success status.
    pub async fn request_peer(
        &self,
        member: u64,
        request: Request<Full<Bytes>>,
        limit: Duration,
    ) -> Result<Bytes, PeerRpcError> {
        let peers = self.peers().ok_or(PeerRpcError::NoPeers)?;
        let exchange = async {
            let answer = peers.request(member, request).await.map_err(PeerRpcError::Request)?;
            let status = answer.status();
            let body = read_limited_body(answer.into_body(), RESPONSE_BYTES_MAX).await;
            body_if_success(status, body.map_err(PeerRpcError::Body)?)
        };
        timeout(limit, exchange).await.unwrap_or(Err(PeerRpcError::Timeout))
    }

    /// Sends a GET request to a member, and reads the response for as long as its bytes arrive.
    ///
    /// # Errors
    /// As [`Self::request_peer`].
    pub async fn get_from_peer(
        &self,
        member: u64,
        path: String,
        bytes_max: usize,
    ) -> Result<Bytes, PeerRpcError> {
        let peers = self.peers().ok_or(PeerRpcError::NoPeers)?;
        let stalled = |_| PeerRpcError::Stalled;
        let answer = timeout(SILENCE_MAX, peers.request(member, build_get_request(path))).await;
        let answer = answer.map_err(stalled)?.map_err(PeerRpcError::Request)?;
        let status = answer.status();
        let mut body = Limited::new(answer.into_body(), bytes_max);
        let mut parts = Vec::new();
        while let Some(frame) = timeout(SILENCE_MAX, body.frame()).await.map_err(stalled)? {
            parts.extend(frame.map_err(PeerRpcError::Body)?.into_data().ok());
        }
        body_if_success(status, parts.concat().into())
    }

    /// The raft ids of the other members, ordered: the master, then online members, then offline
    /// members.
    pub fn other_members(&self) -> Vec<u64> {
        let leader = self.role.borrow().leader;
        let state = self.applied.state();
        let mut others: Vec<u64> = state.members.values().map(|member| member.raft_id).collect();
        others.retain(|raft_id| *raft_id != self.raft_id);
        sort_by_preference(&mut others, leader, |raft_id| self.is_online(raft_id));
        others
    }

    /// Sends a GET request to each member in turn until one succeeds.
    ///
    /// # Errors
    /// The last member's error, if all fail.
    pub async fn get_from_any_peer(&self, path: String) -> Result<Bytes, PeerRpcError> {
        let mut last = PeerRpcError::NoPeers;
        for member in self.other_members() {
            match self.get_from_peer(member, path.clone(), RESPONSE_BYTES_MAX).await {
                Ok(body) => return Ok(body),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    /// The master, if it is another node.
    pub fn remote_master(&self) -> Option<u64> {
        let leader = self.role.borrow().leader?;
        (leader != self.raft_id).then_some(leader)
    }
}

/// Each member's state is read only once, because a sort panics if a key changes meanwhile.
fn sort_by_preference(
    members: &mut [u64],
    leader: Option<u64>,
    mut is_online: impl FnMut(u64) -> bool,
) {
    members.sort_by_cached_key(|raft_id| (Some(*raft_id) != leader, !is_online(*raft_id)));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn response_body_is_read_up_to_the_limit() {
        let body = || Full::new(Bytes::from_static(b"12345"));
        assert_eq!(read_limited_body(body(), 5).await.unwrap(), "12345");
        assert!(read_limited_body(body(), 4).await.is_err());
    }

    #[test]
    fn members_may_come_and_go_during_the_sort() {
        let mut random = tiebeam_testkit::SplitMixRng::new(1);
        for _ in 0..100 {
            let mut members = Vec::from_iter(0..70);
            sort_by_preference(&mut members, Some(40), |_| random.below(2) == 0);
            assert_eq!(members[0], 40);
        }
    }
}
