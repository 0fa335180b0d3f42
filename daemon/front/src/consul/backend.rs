//! What the routes of Consul's API need of the daemon.

use super::reads::{Key, KeyListing, KeyQuery};
use crate::service_trait::RpcCallContext;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tiebeam_proto::RpcError;
use tiebeam_proto::keys::Operation;
use tiebeam_proto::locks::{Refusal, Terms};

/// The outer error is the call's, and the inner one comes from the rules of keys and sessions.
pub type Answer<T> = BoxFuture<'static, Result<Result<T, Refusal>, RpcError>>;

pub trait Backend: Sync {
    fn node_name(&self) -> String;
    fn datacenter(&self) -> String;
    fn voter_addresses(&self) -> Vec<String>;
    fn is_lock_key(&self, key: &str) -> bool;

    /// Reads values or lock keys on this node.
    fn read_keys(&self, call: RpcCallContext, query: KeyQuery) -> Answer<KeyListing>;
    /// Runs on the master. A change whose outcome is unknown is not repeated.
    fn call_leases(&self, call: RpcCallContext, request: LeaseCall) -> Answer<LeaseAnswer>;
    /// Tries a transaction on the values of this node's confirmed State.
    fn plan_change(&self, call: RpcCallContext, operations: Vec<Operation>) -> Answer<Plan>;
    /// Gives the written keys of a plan the indexes that they had at this revision. A key that has
    /// changed since gets one that fails a `cas`.
    fn add_indexes(&self, keys: Vec<Key>, revision: u64) -> BoxFuture<'static, Vec<Key>>;
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LeaseCall {
    Create {
        id: String,
        terms: Terms,
    },
    Destroy {
        id: String,
    },
    Renew {
        id: String,
    },
    /// The sessions that the caller may see, or only this one.
    Sessions {
        id: Option<String>,
    },
    Transact(Vec<Operation>),
}

#[derive(Default, Serialize, Deserialize)]
pub struct LeaseAnswer {
    pub index: u64,
    pub keys: Vec<Key>,
    pub sessions: Vec<SessionInfo>,
}

#[derive(Serialize, Deserialize)]
pub struct SessionInfo {
    pub id: String,
    pub index: u64,
    pub terms: Terms,
}

pub struct Plan {
    pub revision: u64,
    /// A key that the transaction writes has the index 0.
    pub keys: Vec<Key>,
    /// The parameters of `config_change`, unless the transaction only reads.
    pub change: Option<Value>,
}
