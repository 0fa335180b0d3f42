//! The master's side of a join, with the request and response types.
//!
//! `token` parses join tokens, and `handler` serves join requests. The node's private key is
//! generated on the node and never leaves it.
//!
//! A node brings a token, and gets a certificate, the job `node_add`, and State as its first
//! snapshot. It stays a learner until it is at most 1,000 entries behind and its history has no
//! gap.

pub mod handler;
mod response_stream;
pub mod token;

use serde::{Deserialize, Serialize};

/// The new node's request. It has no `Debug`, because it holds a token.
#[derive(Serialize, Deserialize)]
pub struct JoinRequest {
    /// The join token.
    pub token: String,
    /// The requested node id. The default is the next free one.
    #[serde(default)]
    pub node_id: Option<u32>,
    /// The node's name.
    pub name: String,
    /// `host:port` at which others reach the node.
    pub address: String,
    /// Additional host names, without port, for the node's certificate.
    #[serde(default)]
    pub hosts: Vec<String>,
    /// A certificate signing request (PEM), which proves possession of the node's key.
    pub request: String,
    /// The node's `tiebeamd` version.
    pub version: String,
    /// The highest feature level that the node supports.
    pub feature_level: u32,
}

/// The details that a new node needs to connect to a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberContactInfo {
    pub raft_id: u64,
    /// `host:port`.
    pub address: String,
    /// SHA-256 of the member's public key.
    pub key_hash: String,
}

/// The master's response. It has no `Debug`, because it holds the cluster's keys.
#[derive(Serialize, Deserialize)]
pub struct JoinResponse {
    pub cluster_id: String,
    pub cluster_name: String,
    /// The new node's id.
    pub node_id: u32,
    /// The new node's incarnation: a number that rises each time its node id joins again.
    pub incarnation: u32,
    /// The new node's certificate, PEM.
    pub certificate: String,
    /// The CA certificate, PEM.
    pub ca: String,
    /// The content of `cluster.key`.
    pub cluster_key: String,
    /// All members, including the new node.
    pub members: Vec<MemberContactInfo>,
    /// A base64-encoded snapshot of the replicated state, in which the new node is already a
    /// member. The master streams it.
    #[serde(skip_serializing)]
    pub snapshot: String,
    /// Log index of the snapshot.
    pub index: u64,
    /// Raft term of the snapshot.
    pub term: u64,
}
