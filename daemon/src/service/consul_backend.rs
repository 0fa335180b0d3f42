//! Serves the routes of Consul's API with the engine.

use super::client_service::{ClientRpcService, run_or_forward};
use super::rpc_methods::{consul_leases, key_reads, lock_key_reads, value_txn};
use futures_util::future::{BoxFuture, TryFutureExt};
use serde_json::json;
use tiebeam_core::State;
use tiebeam_core::config::general_settings::string_setting;
use tiebeam_proto::keys::Operation;
use tiebeam_proto::{ErrorCode, Params, RpcError};
use tiebeamd_front::consul::{
    Answer, Backend, Key, KeyListing, KeyQuery, LeaseAnswer, LeaseCall, Plan,
};
use tiebeamd_front::service_trait::RpcCallContext;

impl Backend for ClientRpcService {
    fn node_name(&self) -> String {
        self.0.applied.state().node_name(self.0.identity.node_id)
    }

    fn datacenter(&self) -> String {
        string_setting(&self.0.applied.state().config, "consul", "datacenter")
    }

    fn voter_addresses(&self) -> Vec<String> {
        let state = self.0.applied.state();
        let entries = state.voters().filter_map(|(id, _)| state.config.get(&State::node_path(id)));
        entries.filter_map(|it| it.string_field("address")).map(str::to_owned).collect()
    }

    fn is_lock_key(&self, key: &str) -> bool {
        self.0.applied.state().is_lock_key(key)
    }

    fn read_keys(&self, call: RpcCallContext, query: KeyQuery) -> Answer<KeyListing> {
        match query.is_lock_key {
            true => Box::pin(lock_key_reads::read(self.0.clone(), call, query)),
            false => Box::pin(key_reads::read_keys(self.0.clone(), call, query).map_ok(Ok)),
        }
    }

    fn call_leases(&self, call: RpcCallContext, request: LeaseCall) -> Answer<LeaseAnswer> {
        let engine = self.0.clone();
        Box::pin(async move {
            super::rpc_methods::leases::check_level(&engine.applied.state())?;
            let method = consul_leases::method_for(&request);
            let params = Params::Positional(vec![json!(request)]);
            let answer = run_or_forward(&engine, call, method, params).await?;
            serde_json::from_value(answer).map_err(|_| {
                RpcError::new(ErrorCode::Internal, "the master's answer is unreadable")
            })
        })
    }

    fn plan_change(&self, call: RpcCallContext, operations: Vec<Operation>) -> Answer<Plan> {
        Box::pin(value_txn::plan(self.0.clone(), call, operations))
    }

    fn add_indexes(&self, keys: Vec<Key>, revision: u64) -> BoxFuture<'static, Vec<Key>> {
        Box::pin(value_txn::add_indexes(self.0.clone(), keys, revision))
    }
}
