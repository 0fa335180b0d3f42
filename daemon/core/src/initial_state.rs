//! The initial State of a cluster, which `tiebeamd init` creates.

use crate::config::path::path;
use crate::config::tree::{ConfigTree, TreeError};
use crate::config::validation::BUILT_IN_GROUPS;
use crate::feature_level;
use crate::leases::Leases;
use crate::replicated_state::{ClusterIdentity, FORMAT, Member, State, UserPasswordCredential};
use serde_json::{Value, json};
use std::sync::Arc;
use tiebeam_proto::time::Time;

/// Index and term of the synthetic snapshot that a cluster begins with.
pub const GENESIS: (u64, u64) = (1, 1);

#[derive(Clone, Debug)]
pub struct InitialClusterParams {
    /// The cluster's id, made at random.
    pub cluster_id: String,
    /// The cluster's name.
    pub cluster_name: String,
    /// The first node's id, name, and advertised `host:port`.
    pub node: (u32, String, String),
    /// The first node's raft id.
    pub raft_id: u64,
    /// SHA-256 of the first node's public key, in hex.
    pub key_hash: String,
    /// PHC string of the password of `admin`.
    pub admin_hash: String,
    /// The wall-clock time at which the cluster is created.
    pub wall: Time,
}

/// A user's entry in the configuration.
pub fn user_config_entry(id: i64, group: &str, additional: &[String]) -> Value {
    json!({
        "id": id,
        "group": group,
        "additional_groups": additional,
        "login_enabled": true,
        "authorized_keys": [],
    })
}

impl State {
    /// The State at index 1: one member, the built-in groups, users `root` and `admin`.
    pub fn from_genesis(genesis: &InitialClusterParams) -> Result<State, TreeError> {
        let g = genesis;
        let node = &g.node.0;
        let name = &g.node.1;
        let address = &g.node.2;
        let groups: serde_json::Map<String, Value> = BUILT_IN_GROUPS
            .iter()
            .map(|(name, id)| ((*name).to_owned(), json!({"id": id})))
            .collect();
        let mut config = ConfigTree::new();
        for (at, value) in [
            (path(&["cluster"]), json!({"id": g.cluster_id, "name": g.cluster_name})),
            (path(&["groups"]), Value::Object(groups)),
            (path(&["users", "root"]), user_config_entry(0, "root", &["exaadm".to_owned()])),
            (path(&["users", "admin"]), user_config_entry(1000, "exaadm", &[])),
            (
                State::node_path(*node),
                json!({
                    "id": node,
                    "name": name,
                    "address": address,
                    "role": "voter",
                    "labels": {},
                    "affinity": 1,
                    "added": g.wall,
                }),
            ),
            (path(&["app"]), json!({})),
        ] {
            config = config.set(&at, &value, 1)?;
        }
        let member = Member {
            raft_id: g.raft_id,
            key_hash: g.key_hash.clone(),
            voter: true,
            joining: false,
            since: 0,
        };
        let admin = UserPasswordCredential {
            hash: Some(g.admin_hash.clone()),
            ..UserPasswordCredential::default()
        };
        Ok(State {
            format: FORMAT,
            feature_level: feature_level::supported(),
            cluster: ClusterIdentity {
                id: g.cluster_id.clone(),
                name: g.cluster_name.clone(),
                incarnation: 1,
            },
            applied: GENESIS.0,
            term: GENESIS.1,
            wall: g.wall,
            config,
            revision: 1,
            members: [(*node, member)].into_iter().collect(),
            credentials: [(Arc::from("admin"), admin)].into_iter().collect(),
            leases: Leases::of_new_cluster(),
            ..State::default()
        })
    }
}
