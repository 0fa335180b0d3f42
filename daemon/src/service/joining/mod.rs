//! The master's side of a join, with the request and response types.
//!
//! `token` reads the text of a token, `handler` answers the node that has one. The node's key is
//! made on the node and never leaves it.

pub mod handler;
pub mod token;

use serde::{Deserialize, Serialize};

/// The new node's request. It has no `Debug`, because it holds a token.
#[derive(Serialize, Deserialize)]
pub struct JoinRequest {
    /// The token's text.
    pub token: String,
    /// The id that it wants; without one it gets the next free one.
    #[serde(default)]
    pub node_id: Option<u32>,
    /// Its name.
    pub name: String,
    /// `host:port` at which others reach it.
    pub address: String,
    /// Further hosts, without port, that its certificate is to be valid for.
    #[serde(default)]
    pub hosts: Vec<String>,
    /// A certificate request (PEM), which proves that it has the key.
    pub request: String,
    /// The version of its program.
    pub version: String,
    /// The newest feature level that it supports.
    pub feature_level: u32,
}

/// Another member, as the new node has to know it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownMember {
    /// Its raft id.
    pub raft_id: u64,
    /// `host:port`.
    pub address: String,
    /// SHA-256 of its public key.
    pub key_hash: String,
}

/// The master's response. It has no `Debug`, because it holds the cluster's keys.
#[derive(Serialize, Deserialize)]
pub struct JoinResponse {
    /// The cluster's id.
    pub cluster_id: String,
    /// Its name.
    pub cluster_name: String,
    /// The node's id.
    pub node_id: u32,
    /// Its incarnation.
    pub incarnation: u32,
    /// Its certificate, PEM.
    pub certificate: String,
    /// The authority's certificate, PEM.
    pub ca: String,
    /// The content of `cluster.key`.
    pub cluster_key: String,
    /// The members, this one included.
    pub members: Vec<KnownMember>,
    /// The bytes of a State in which this node is a member, in base64.
    pub snapshot: String,
    /// Log index of that State.
    pub index: u64,
    /// Its term.
    pub term: u64,
}
